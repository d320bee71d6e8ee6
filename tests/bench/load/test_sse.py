"""The requests that the watch client sends."""

from __future__ import annotations

import asyncio

import pytest

from bench.load.sse import SseWatch
from tests.ipv6 import needs_ipv6
from vaultdb.errors import Unavailable


@needs_ipv6
def test_an_ipv6_host_is_bracketed() -> None:
    """Without brackets, a server would mistake the end of the address for a port and reject the request (RFC 9110,
    section 7.2).
    """
    heads: list[bytes] = []

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 503 Service Unavailable\r\n\r\nbusy")
        writer.close()

    async def run() -> int:
        server = await asyncio.start_server(refuse, "::1", 0)
        port: int = server.sockets[0].getsockname()[1]
        with pytest.raises(Unavailable, match=rf"\[::1\]:{port} refused the watch: 503 busy"):
            await SseWatch.open("::1", port, "prefix=a")
        server.close()
        return port

    port = asyncio.run(run())
    assert f"\r\nHost: [::1]:{port}\r\n".encode() in heads[0]
