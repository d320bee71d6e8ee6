"""The probe with which Sentinel asks another member whether it is ready."""

import asyncio

import pytest

from vaultdb.api.status import member_probe
from vaultdb.config import NodeAddress


def probe_of_server(*, reply_after_s, timeout_ms, is_listening=True):
    async def reply(reader, writer):
        try:
            if await reader.read(4096):
                await asyncio.sleep(reply_after_s)
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
        finally:
            writer.close()

    async def run():
        async with await asyncio.start_server(reply, "127.0.0.1", 0) as server:
            member = NodeAddress(1, "node1", "127.0.0.1", server.sockets[0].getsockname()[1], 1, 2)
            if not is_listening:
                server.close()
            return await member_probe.probe(member, timeout_ms, None)

    return asyncio.run(run())


def test_a_member_that_refuses_connections_is_not_ready():
    assert probe_of_server(reply_after_s=0, timeout_ms=30_000) is True
    assert probe_of_server(reply_after_s=0, timeout_ms=30_000, is_listening=False) is False


@pytest.mark.parametrize(("round_trip_ms", "reply_after_s", "expected"), [(0, 30, None), (10_000, 0.2, True)])
def test_only_a_distant_member_gets_more_time(monkeypatch, round_trip_ms, reply_after_s, expected):
    async def measured(_timer):
        return round_trip_ms

    monkeypatch.setattr(member_probe.RoundTripTimer, "measure_ms", measured)
    assert probe_of_server(reply_after_s=reply_after_s, timeout_ms=50) is expected
