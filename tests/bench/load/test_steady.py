"""Tests of bench/load/steady.py, which generates the load for the fault campaigns."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest

from bench.harness.cluster import wait_until
from bench.load.steady import Writer, lost_writes, running
from vaultdb.client.http import Connection, Response
from vaultdb.errors import Unavailable

STALE, LINEARIZABLE = "consistency=stale", "consistency=linearizable"
ANSWERS = {
    f"/key/there?{STALE}": [503, 503, 200],
    f"/key/late?{STALE}": [404],
    f"/key/late?{LINEARIZABLE}": [503, 200],
    f"/key/changed?{STALE}": [200],
    f"/key/changed?{LINEARIZABLE}": [200],
    f"/key/gone?{STALE}": [503, 404],
    f"/key/gone?{LINEARIZABLE}": [503, 404],
}


@pytest.fixture
def port() -> Iterator[int]:
    """Yield the port of a fake node that sometimes has no leader."""
    answers = {path: list(codes) for path, codes in ANSWERS.items()}

    class Node(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.send_response(answers[self.path].pop(0))
            self.send_header("Content-Length", "1")
            self.end_headers()
            self.wfile.write(b"1")

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Node) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        yield server.server_port
        server.shutdown()
        thread.join()


def test_only_writes_missing_from_a_node_count_as_lost(port: int) -> None:
    """Regression: existing writes were reported as lost when a node without a leader replied with 503."""
    cluster = SimpleNamespace(
        nodes=1, connection=lambda _node, timeout_s: Connection("127.0.0.1", port, timeout_s=timeout_s)
    )
    writer = SimpleNamespace(acknowledged={"there": "1", "late": "1", "changed": "2", "gone": "1"})
    assert lost_writes(cluster, writer) == ["changed", "gone"]  # type: ignore[arg-type]


class OneNodeDown:
    """A fake cluster in which node 0 is unreachable and node 1 accepts every request."""

    nodes = 2

    def connection(self, node: int, _timeout_s: float) -> SimpleNamespace:
        async def request(*_: object) -> Response:
            if node == 0:
                raise Unavailable("down")
            return Response(200, {}, b"")

        return SimpleNamespace(request=request, close=lambda: None)


@pytest.mark.parametrize("avoids", [False, True])
def test_a_failed_node_is_avoided_only_on_request(monkeypatch: pytest.MonkeyPatch, *, avoids: bool) -> None:
    monkeypatch.setattr("bench.load.steady._AVOID_S", 3_600)
    writer = Writer(OneNodeDown(), 1_000, avoids_failed_nodes=avoids)  # type: ignore[arg-type]
    with running(writer):
        wait_until(lambda: len(writer.acknowledged) >= 20, "20 writes are acknowledged")
    assert writer.refused == 1 if avoids else writer.refused >= 10
