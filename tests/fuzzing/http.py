"""Fuzzes the parsing of HTTP requests, from the raw bytes of a connection to a command."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import NamedTuple, NoReturn, Self

import h11

from bench.load import messages
from tests.api.conversation import MemoryConnection, turns
from tests.api.frontends import handler_of
from tests.fuzzing.target import cut, target
from vaultdb import limits
from vaultdb.api.gateway.scans.cursors import CursorCodec, ScanCursor
from vaultdb.api.http.protocol import conditions
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.model.awaitable_keys import AwaitableKeys
from vaultdb.errors import BadRequest, CursorExpired, Unavailable
from vaultdb.kv.validation import is_valid_command
from vaultdb.versions import NEWEST
from vaultdb.wire.codec import pack, unpack

_HTTP = messages.http()
_WORDS = (
    *(
        b"\r\n\r\n",
        b" ",
        b":",
        b"\t",
        b"%2F",
        b"%zz",
        b"?",
        b"&",
        b"#",
        b"\r\n ",
        b"GET ",
        b"HEAD ",
        b"HTTP/1.0",
        b"\xc3\xa9",
    ),
    *(
        b"Content-Length: 3\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"Transfer-Encoding: x, chunked\r\n",
        b"Host: y\r\n",
    ),
    *(b"Connection: close\r\n", b"Connection: Upgrade\r\nUpgrade: h2c\r\n", b"Expect: 100-continue\r\n", b"0\r\n\r\n"),
    *(b"GET /key/a HTTP/1.1\r\nHost: x\r\n\r\n", b"http://u@y:1", b'W/"1"', b"Idempotency-Key: a\r\n", b"\xff"),
)


class Request(NamedTuple):
    method: str
    target: bytes
    body: bytes


class _Server:
    """Records every complete request, and responds with status 200."""

    def __init__(self) -> None:
        self.requests: list[Request] = []

    def __call__(self, request: HttpRequest) -> HttpResponse | None:
        if not request.is_complete:
            request.connection.receive(request, limits.HTTP_BODY_BYTES_MAX)
            return None
        target = request.path + (b"?" + request.query if request.query else b"")
        self.requests.append(Request(request.method, target, request.body))
        return HttpResponse(200, [(b"content-length", b"0")], b"")


async def _served(pieces: Iterable[bytes]) -> tuple[list[Request], int]:
    """Return the complete requests and the number of 200 responses.

    Error responses are ignored, because they depend on how much of the input had arrived.
    """
    server = _Server()
    with MemoryConnection(server) as conversation:
        for piece in pieces:
            if conversation.client.is_closed:
                break
            conversation.send(piece)
        return server.requests, conversation.client.received.count(b"HTTP/1.1 200")


def _by_h11(data: bytes) -> list[Request]:
    """Return the requests that h11 parses before its first error."""
    found: list[Request] = []
    connection = h11.Connection(h11.SERVER)
    connection.receive_data(data)
    connection.receive_data(b"")
    request, body = None, b""
    try:
        while (event := connection.next_event()) not in (h11.NEED_DATA, h11.PAUSED):
            if isinstance(event, h11.Request):
                request, body = event, b""
            elif isinstance(event, h11.Data):
                body += event.data
            elif isinstance(event, h11.EndOfMessage):
                assert request is not None
                found.append(Request(request.method.decode(), request.target, body))
                connection.send(h11.Response(status_code=200, headers=[("content-length", "0")]))
                connection.send(h11.EndOfMessage())
                connection.start_next_cycle()
            else:
                break
    except (h11.RemoteProtocolError, h11.LocalProtocolError):
        pass
    return found


_loop = asyncio.new_event_loop()


@target(_HTTP, _WORDS, weight=4)
def http_connection(data: bytes) -> None:
    """api/http/server/connection.py: the same requests and answers however the bytes are cut, and none that another
    reader, h11, would see where this one sees something else.
    """
    requests, answered = _loop.run_until_complete(_served([data]))
    assert _loop.run_until_complete(_served(cut(data))) == (requests, answered)
    assert answered == len(requests)
    for ours, theirs in zip(requests, _by_h11(data), strict=False):
        assert (ours.method, ours.body) == (theirs.method, theirs.body)
        if theirs.target.startswith(b"/"):
            assert ours.target == theirs.target.removesuffix(b"?")


class _RefusingNode(AwaitableKeys):
    """Checks the commands that it gets, and refuses everything."""

    def propose(self, commands: Iterable[object], *_: object, **_options: object) -> NoReturn:
        assert all(is_valid_command(unpack(pack(command)), NEWEST.commands) for command in commands)
        raise Unavailable("refused")

    def reserve_reads(self, _count: int) -> Self:
        return self

    def __getattr__(self, _name: str) -> NoReturn:
        raise Unavailable("refused")


async def _first_status(data: bytes, *, fast_path: bool) -> bytes:
    with MemoryConnection(handler_of(_RefusingNode(), fast_path=fast_path).handle) as conversation:
        conversation.send(data)
        await turns(10)
    await turns(10)
    return conversation.client.received[9:12]


@target(_HTTP, _WORDS, weight=3)
def http_request(data: bytes) -> None:
    """api/http: a request is refused or becomes a valid command, with the same status on the fast path and in Flask."""
    fast, slow = (_loop.run_until_complete(_first_status(data, fast_path=is_on)) for is_on in (True, False))
    assert fast == slow != b"500", (data, fast, slow)


_cursors = CursorCodec()
_cursors._secret = bytes(32)  # so that the seed input is the same in every process
_CURSOR = ScanCursor(7, 100, 90, b"a", b"z", 1, 0, "linearizable")


@target([_cursors.encode(_CURSOR).encode()], [b"=", b"-", b"_", b"A"])
def http_cursor(text: bytes) -> None:
    """api/gateway/scans/cursors.py: one that a client has changed is refused, and never another."""
    try:
        assert _cursors.decode(text.decode("latin-1")) == _CURSOR
    except (BadRequest, CursorExpired):
        assert text != _cursors.encode(_CURSOR).encode()


@target([b'"7"', b"*", b'"7", "8" , "9223372036854775807"'], [b'"', b"W/", b",", b"\xc2\xb2"])
def http_condition(value: bytes) -> None:
    """api/http/protocol/conditions.py: the tags that are compared are among those that stand there."""
    try:
        revisions = conditions.if_match_revisions(value)
    except BadRequest:
        return
    assert {b"%d" % revision for revision in revisions} <= set(value.split(b'"')[1::2])
