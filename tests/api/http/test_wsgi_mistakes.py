"""Whatever an application sends, the next response on the connection is intact, or the connection is closed."""

from __future__ import annotations

import asyncio
import sys

import h11
import pytest
from werkzeug.wsgi import ClosingIterator

from tests.api.conversation import MemoryConnection, encode_request
from tests.processes import PATIENCE_S
from vaultdb.api.http.server.wsgi import WsgiHandler

LENGTH = ("Content-Length", "2")
FAILED, ABORTED = (500, None), None


def sending(*parts, status="200 OK", headers=()):
    def app(start):
        start(status, list(headers))
        for part in parts:
            yield part(start) if callable(part) else part

    return app


def restart(start):
    start("502 Bad Gateway", [], (ValueError, ValueError(), None))
    return b"sorry"


def writing(start):
    write = start("200 OK", [])
    yield b"a"
    write(b"b")
    yield b"c"


def cancel(_):
    raise asyncio.CancelledError


CASES = {
    "too long": (sending(b"abc", headers=[LENGTH]), (200, b"ab")),
    "too long in parts": (sending(b"a", b"bc", b"d", headers=[LENGTH]), (200, b"ab")),
    "too short": (sending(b"a", headers=[LENGTH]), ABORTED),
    "no body": (sending(headers=[LENGTH]), FAILED),
    "two lengths": (sending(b"ab", headers=[LENGTH, ("Content-Length", "1")]), FAILED),
    "negative length": (sending(b"ab", headers=[("Content-Length", "-1")]), FAILED),
    "own framing": (sending(b"ab", headers=[LENGTH, ("Transfer-Encoding", "chunked")]), (200, b"ab")),
    "line break in a value": (sending(headers=[("A", "1\r\n\r\n")]), FAILED),
    "line break in a name": (sending(headers=[("A\r\n", "1")]), FAILED),
    "interim status": (sending(status="100 Continue"), FAILED),
    "long status": (sending(status="2000 OK"), FAILED),
    "body with 204": (sending(b"ab", status="204 No Content"), (204, b"")),
    "text": (sending("ab"), FAILED),
    "None": (sending(b"a", None), ABORTED),
    "no start": (lambda _: [b"a"], FAILED),
    "second start": (sending(lambda start: start("200 OK", []) and b"a"), FAILED),
    "early error": (sending(b"", restart), (502, b"sorry")),
    "late error": (sending(b"a", restart), ABORTED),
    "write": (writing, (200, b"abc")),
    "exit": (sys.exit, FAILED),
    "late exit": (sending(b"a", sys.exit), ABORTED),
    "StopIteration": (lambda _: next(iter(())), FAILED),
    "cancelled": (cancel, FAILED),
    "failing close": (lambda start: ClosingIterator(sending(b"a")(start), sys.exit), (200, b"a")),
}


def responses_in(data):
    client = h11.Connection(h11.CLIENT)
    client.receive_data(data)
    while client.trailing_data[0]:
        client.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
        client.send(h11.EndOfMessage())
        status, body = client.next_event().status_code, b""
        while isinstance(event := client.next_event(), h11.Data):
            body += event.data
        yield ABORTED if event is h11.NEED_DATA else FAILED if status == 500 else (status, body)
        if client.their_state is h11.DONE:
            client.start_next_cycle()


@pytest.mark.parametrize("in_thread", [False, True])
@pytest.mark.parametrize("case", CASES)
def test_the_next_response_is_intact(case: str, in_thread: bool) -> None:
    first, expected = CASES[case]

    def app(environ, start):
        return (first if environ["PATH_INFO"] == "/" else sending(b"next"))(start)

    app.may_block = lambda _: in_thread

    async def scenario() -> bytes:
        handler = WsgiHandler(app)
        with MemoryConnection(handler.handle) as conversation:
            conversation.send(encode_request("GET /") + encode_request("GET /next", {"Connection": "close"}))
            await conversation.client.ended.wait()
            await handler.drain()
            return conversation.client.received

    found = list(responses_in(asyncio.run(asyncio.wait_for(scenario(), PATIENCE_S))))
    assert found == ([ABORTED] if expected is ABORTED else [expected, (200, b"next")])
