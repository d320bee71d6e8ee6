"""Fuzzes the Python client's parsers of responses, which may come from a node or from any other server."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable
from typing import Any

from bench.load.messages import READS, WRITES
from tests.fuzzing.target import cut, target
from vaultdb.client._core.requests import ListMembers, RawEvent
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._transport import http_format, native_format
from vaultdb.client._transport.wires import HttpWire
from vaultdb.errors import VaultError
from vaultdb.net.tokens import NO_TOKEN

_REQUESTS = (*READS, *WRITES, ListMembers())
_DOCUMENTS: tuple[dict[str, Any], ...] = (
    {"revision": 7},
    {"revision": 7, "deleted": 1, "more": False},
    {"key": "n", "value": 3, "revision": 7, "lease": "1f", "session": "0a"},
    {"code": "not_found", "detail": "no such key", "outcome": "rejected"},
    {"keys": [{"key": "a", "value": "1", "revision": 3}], "more": True, "cursor": "c", "revision": 7},
    {"results": [{"status": 200, "value_base64": "/w==", "revision": 3}, {"status": 412, "code": "x", "detail": "y"}]},
    {"succeeded": True, "revision": 7, "results": [{"revision": 7}, {"deleted": True}, {"value": 2}, {"value": "1"}]},
    {
        "cluster_id": "c0ffee",
        "leader": 0,
        "members": [{"id": 0, "host": "h", "http_port": 1, "peer_port": 2, "native_port": 3}],
    },
)
_HEADERS = b'Vaultdb-Revision: 7\r\nETag: "3"\r\nRetry-After: 1\r\n'


def _answer(status: int, document: object) -> bytes:
    body = json.dumps(document).encode()
    return b"HTTP/1.1 %d OK\r\n%bContent-Length: %d\r\n\r\n%b" % (status, _HEADERS, len(body), body)


_WORDS = (
    b"HTTP/1.1 404",
    b"HTTP/1.1 503",
    b"null",
    b"[]",
    b"{}",
    b'""',
    b"1e999",
    b"-1",
    b"\xff",
    b"Connection: close\r\n",
)


@target([_answer(status, document) for document in _DOCUMENTS for status in (200, 404)], _WORDS)
def client_http_answer(data: bytes) -> None:
    """client/_transport/wires.py and client/_transport/http_format.py: whatever answers, the caller gets an answer or a
    VaultError.
    """
    wire, response = HttpWire(NodeEndpoint("host", 1, 0).http, NO_TOKEN), native_format.INCOMPLETE
    with contextlib.suppress(VaultError):
        for piece in cut(data):
            wire.feed(piece)
            if (response := wire.reply()) is not native_format.INCOMPLETE:
                break
    if isinstance(response, http_format.RawResponse):
        for request in _REQUESTS:
            with contextlib.suppress(VaultError):
                http_format.decode_response(request, response)


_REPLIES = (
    *(
        b":7\r\n",
        b"$-1\r\n",
        b"*3\r\n:7\r\n$1\r\n1\r\n:3\r\n",
        b"*3\r\n:7\r\n:1\r\n:0\r\n",
        b"*2\r\n:7\r\n$2\r\n1f\r\n",
    ),
    *(b"*5\r\n:7\r\n$1\r\nc\r\n$1\r\na\r\n$1\r\n1\r\n:3\r\n", b"*4\r\n:7\r\n:1\r\n:7\r\n*2\r\n$1\r\n1\r\n:3\r\n"),
    b'-ERR no such key\t{"code": "not_found", "outcome": "rejected", "retry_after_s": 1}\r\n',
    b">9\r\n$12\r\nvault.change\r\n$1\r\nw\r\n:7\r\n:6\r\n:1000\r\n$3\r\nann\r\n_\r\n$1\r\na\r\n_\r\n",
    b">4\r\n$14\r\nvault.progress\r\n$1\r\nw\r\n:7\r\n:6\r\n",
    b">5\r\n$9\r\nvault.end\r\n$1\r\nw\r\n$9\r\ncompacted\r\n$3\r\nold\r\n:7\r\n",
)


@target(_REPLIES, (b"*0\r\n", b"$0\r\n\r\n", b"_\r\n", b"#t\r\n", b",inf\r\n", b"%1\r\n", b"+OK\r\n", b"\t{}", b"\xff"))
def client_native_answer(data: bytes) -> None:
    """client/_transport/native_format.py: the same over the native port."""
    reader = native_format.reader()
    reader.feed(data)
    with contextlib.suppress(VaultError, TypeError):  # hiredis makes no map whose keys are arrays
        while (reply := reader.gets()) is not native_format.INCOMPLETE:
            for request in _REQUESTS[:-1]:
                with contextlib.suppress(VaultError):
                    native_format.decode_reply(request, reply)


_EVENTS = (
    b'id: 7\ndata: {"revision": 7, "previous": 6, "time_ms": 5, "changes": [{"key": "a", "value": "1"}]}\n\n'
    b'id: 8\ndata: {"revision": 8, "previous": 7, "changes": [{"key": "a", "deleted": true}]}\n\n',
    b'event: progress\nid: 9\ndata: {"revision": 9, "previous": 8}\n\n',
    b'event: compacted\ndata: {"oldest_revision": 4, "reason": "old"}\n\n',
)


def _parse_events(pieces: Iterable[bytes]) -> list[RawEvent]:
    events, result = http_format.SseParser(), list[RawEvent]()
    with contextlib.suppress(VaultError):
        for piece in pieces:
            result += events.feed(piece)
    return result


@target(_EVENTS, (b"\n\n", b": ", b"data: ", b"event: dropped\n", b"null", b"[]", b"{}"))
def client_events(data: bytes) -> None:
    """client/_transport/http_format.py: the events of a watch, however they are cut, and a VaultError for what is
    none.
    """
    result = _parse_events([data])
    in_pieces = _parse_events(cut(data))
    assert in_pieces[: len(result)] == result
