"""NodeHttpClient and AsyncNodeHttpClient behave alike, also when the server misbehaves."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.processes import PATIENCE_S
from vaultdb.client.http import AsyncNodeHttpClient, Connection
from vaultdb.client.node_http import BadResponse, NodeHttpClient, Response
from vaultdb.errors import BadRequest, Busy, Unavailable, Unknown

BUSY = b'{"outcome":"rejected","code":"%s","detail":"too many"}' % Busy.code.encode()
RESPONSES = {
    b"/ok": b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}",
    b"/busy": b"HTTP/1.1 429 Busy\r\nRetry-After: 3\r\nContent-Length: %d\r\n\r\n%s" % (len(BUSY), BUSY),
    b"/silent": b"",
    b"/close/no-length": b"HTTP/1.0 200 OK\r\n\r\nall of it",
    b"/close/cut": b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut",
    b"/endless-header": b"HTTP/1.1 200 OK\r\nName: " + b"x" * 100_000,
    b"/close/other": b"-ERR unknown command\r\n",
}
Send = Callable[..., Response]


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    connections = 0


class Handler(socketserver.StreamRequestHandler):
    server: Server

    def handle(self) -> None:
        self.server.connections += 1
        with contextlib.suppress(OSError):
            while line := self.rfile.readline():
                path = line.split()[1]
                while self.rfile.readline().strip():
                    pass
                self.wfile.write(RESPONSES[path])
                if path.startswith(b"/close/"):
                    return


@pytest.fixture
def server() -> Iterator[Server]:
    with Server(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, args=(0.01,), daemon=True).start()
        yield running
        running.shutdown()


@pytest.fixture(params=[NodeHttpClient, AsyncNodeHttpClient, Connection])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Send]]:
    """A function that creates a client for a port, and returns a blocking function that sends a GET with it."""
    with asyncio.Runner() as runner, contextlib.ExitStack() as stack:

        def create(port: int, timeout_s: float = PATIENCE_S) -> Send:
            client = stack.enter_context(contextlib.closing(request.param("127.0.0.1", port, timeout_s=timeout_s)))

            def get(path: str, **options: Any) -> Response:
                result = client.request("GET", path, **options)
                return result if isinstance(result, Response) else runner.run(result)

            return get

        yield create
        stack.close()
        runner.run(asyncio.sleep(0))


def test_requests_share_a_connection_and_errors_are_decoded(server: Server, connect: Callable[..., Send]) -> None:
    get = connect(server.server_address[1])
    assert get("/ok").document() == {}
    error = get("/busy").error()
    assert (type(error), str(error), error.retry_after_s) == (Busy, "too many", 3)
    assert server.connections == 1


def test_a_response_without_a_length_ends_with_the_connection(server: Server, connect: Callable[..., Send]) -> None:
    assert connect(server.server_address[1])("/close/no-length").body == b"all of it"


@pytest.mark.parametrize(
    ("path", "kind", "message"),
    [
        ("/close/cut", Unknown, "closed the connection"),
        ("/close/other", BadResponse, "did not respond with HTTP"),
        ("/endless-header", BadResponse, "response headers exceed the limit"),
        ("/busy", BadResponse, "limit of 10 bytes"),
    ],
)
def test_the_client_reconnects_after_a_bad_response(
    server: Server, connect: Callable[..., Send], path: str, kind: type[Unknown], message: str
) -> None:
    get = connect(server.server_address[1])
    with pytest.raises(kind, match=message):
        get(path, bytes_max=10)
    assert (get("/ok").status, server.connections) == (200, 2)


def test_a_timeout_is_the_cause_of_its_error(server: Server, connect: Callable[..., Send]) -> None:
    with pytest.raises((Unknown, Unavailable)) as raised:  # on a busy machine, connecting may time out already
        connect(server.server_address[1], 0.2)("/silent")
    assert isinstance(raised.value.__cause__, TimeoutError)


def test_a_refused_connection_is_unavailable(connect: Callable[..., Send]) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(Unavailable, match="cannot be reached") as raised:
            connect(unused.getsockname()[1])("/ok")
    assert isinstance(raised.value.__cause__, ConnectionRefusedError)


def test_a_line_break_in_a_header_is_not_sent(server: Server, connect: Callable[..., Send]) -> None:
    with pytest.raises(BadRequest, match="line breaks"):
        connect(server.server_address[1])("/ok", headers=[("Name", "a\nb")])
    assert server.connections == 0


def test_a_stream_outlives_its_client_and_raises_the_error_of_the_node(server: Server) -> None:
    client = NodeHttpClient("127.0.0.1", server.server_address[1], timeout_s=PATIENCE_S)
    with client.stream("GET", "/ok") as stream:
        client.close()
        assert (stream.length, stream.read()) == (2, b"{}")
    with pytest.raises(Busy):
        client.stream("GET", "/busy")
