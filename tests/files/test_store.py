"""The HTTP requests that an export sends to the cluster."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from vaultdb.errors import Unauthorized, Unknown
from vaultdb.files.store import TransferStore


class Node(ThreadingHTTPServer):
    """A fake node that has one key, and answers count requests with a timeout."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Answer)
        self.requests: list[str] = []


class _Answer(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        assert isinstance(self.server, Node)
        self.server.requests.append(self.path)
        is_count = "count=true" in self.path
        body = b'{"code":"timeout","detail":"it took too long"}' if is_count else (
            b'{"revision":7}\n{"key":"a","value":"1","revision":3}\n{"count":1,"more":false,"cursor":null}\n'
        )  # fmt: skip
        self.send_response(504 if is_count else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments: object) -> None:
        pass


@pytest.fixture
def nodes() -> Iterator[list[Node]]:
    found = [Node(), Node()]
    for node in found:
        threading.Thread(target=node.serve_forever, args=(0.02,), daemon=True).start()
    yield found
    for node in found:
        node.shutdown()
        node.server_close()


def test_a_count_that_takes_too_long_is_left_out_and_no_other_node_is_asked(nodes: list[Node]) -> None:
    store = TransferStore([("127.0.0.1", node.server_port) for node in nodes], timeout_s=10, retry_timeout_s=0)
    assert store.count("p/") is None
    revision, rows = store.scan("p/")
    assert (revision, list(rows)) == (7, [("a", b"1")])
    assert [len(node.requests) for node in nodes] == [2, 0]
    store.close()


def test_a_refused_retry_does_not_hide_that_a_write_may_have_happened(monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [Unknown("the reply was lost"), Unauthorized("revoked"), Unauthorized("revoked")]

    def fail(*_: object) -> None:
        raise errors.pop(0)

    monkeypatch.setattr(TransferStore, "_request", fail)
    store = TransferStore([("127.0.0.1", 1), ("127.0.0.1", 2)], timeout_s=10, retry_timeout_s=0)
    for expected in (Unknown, Unauthorized):
        with pytest.raises(expected):
            store.put([], "name")
