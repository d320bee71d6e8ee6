"""One HTTP connection: the format and order of its responses, and how it is closed."""

from __future__ import annotations

import asyncio
import re
import tracemalloc
from collections.abc import Iterator
from concurrent.futures import Executor
from contextlib import contextmanager

import pytest

from tests.api.conversation import MemoryConnection, MemoryTransport, turns
from tests.api.node import LoopNode
from tests.time_slices import expire_after, most_per_iteration
from vaultdb import limits
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.server.connection import _NEVER, PIECE_BYTES, PIPELINED_MAX, STEP_REQUESTS
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.config import ApiSettings
from vaultdb.errors import Unavailable
from vaultdb.kv import commands

GET = b"GET /key/a HTTP/1.1\r\nHost: x\r\n\r\n"
STALE = GET.replace(b"/key/a", b"/key/a?consistency=stale")
PUT = b"PUT /key/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv"
OK = HttpResponse(200, [(b"content-length", b"2")], b"ok")


class RecordingHandler:
    """A handler that records its requests. `answer` responds to the oldest one."""

    def __init__(self) -> None:
        self.requests: list[HttpRequest] = []

    def __call__(self, request: HttpRequest) -> None:
        self.requests.append(request)

    def answer(self) -> None:
        request = self.requests.pop(0)
        request.connection.reply(request, OK)


class HalfClosed(MemoryTransport):
    """A transport that distinguishes a half-close (`has_all`) from a full close."""

    has_all = False

    def write_eof(self) -> None:
        self.has_all = True


@pytest.mark.parametrize(
    ("request_", "body", "closes"),
    [
        (GET, b"ok", False),
        (GET.replace(b"GET", b"HEAD"), b"", False),
        (PUT, b"ok", False),
        (GET.replace(b"Host", b"Connection: close\r\nHost"), b"ok", True),
        (GET.replace(b"1.1", b"1.0"), b"ok", True),
    ],
)
def test_an_answer_has_the_status_the_date_and_its_own_headers(request_: bytes, body: bytes, closes: bool) -> None:
    async def scenario() -> None:
        with MemoryConnection(lambda _: OK) as conversation:
            conversation.send(request_)
            received = conversation.client.received
            assert received.startswith(b"HTTP/1.1 200 OK\r\ndate: ")
            close = b"connection: close\r\n" if closes else b""
            assert received.endswith(b" GMT\r\n" + close + b"content-length: 2\r\n\r\n" + body)
            assert conversation.client.is_closed == closes

    asyncio.run(scenario())


def test_a_client_that_does_not_read_is_sent_no_more_data() -> None:
    """Promise: the amount of unread output is limited, and no request is lost."""

    async def scenario() -> None:
        handler = RecordingHandler()
        with MemoryConnection(handler) as conversation:
            conversation.connection.pause_writing()
            conversation.send(GET)
            assert (handler.requests, conversation.client.received) == ([], b"")
            conversation.connection.resume_writing()
            handler.answer()
            assert conversation.client.statuses == [200]

    asyncio.run(scenario())


@pytest.mark.parametrize("behind", [b"", b"nonsense\r\n\r\n"])
def test_the_connection_ends_with_a_stream_if_nothing_can_follow(behind: bytes) -> None:
    """Catches: a connection is never closed if its client disconnects or sends an invalid request during a stream."""

    async def scenario() -> None:
        handler = RecordingHandler()
        with MemoryConnection(handler) as conversation:
            conversation.send(GET)
            (request,) = handler.requests
            request.connection.begin_stream(request, 200, [])
            request.connection.write_chunk(b"a")
            if behind:
                conversation.send(behind)
            else:
                assert conversation.connection.eof_received()
            request.connection.end_stream(request, is_complete=True)
            assert conversation.client.received.endswith(b"a\r\n0\r\n\r\n")
            assert conversation.client.is_closed

    asyncio.run(scenario())


def bytes_held_for_a_chunked_body() -> int:
    async def scenario() -> int:
        head = PUT.replace(b"Content-Length: 1", b"Transfer-Encoding: chunked")[:-1]
        handler = RecordingHandler()
        with MemoryConnection(handler) as conversation:
            conversation.send(head)
            (request,) = handler.requests
            request.connection.receive(request, limits.HTTP_BODY_BYTES_MAX)
            chunks, trailers = b"2\r\nab\r\n" * 50_000, b"a:b\r\n" * 50_000
            tracemalloc.start()
            try:
                conversation.send(chunks)
                conversation.send(b"0\r\n" + trailers)
                held_bytes, _ = tracemalloc.get_traced_memory()
            finally:
                tracemalloc.stop()
            conversation.send(b"\r\n")
            assert request.body == b"ab" * 50_000
            return held_bytes

    return asyncio.run(scenario())


def test_a_body_uses_no_more_memory_than_its_size(fresh_process: Executor) -> None:
    """Catches: keeping an object for each chunk, or storing trailers, which are never used."""
    assert fresh_process.submit(bytes_held_for_a_chunked_body).result() < 4 * 100_000


def test_a_pipelining_client_receives_the_last_response() -> None:
    """Catches: closing with unread requests, so that the kernel sends a reset and the client loses the responses."""

    async def scenario() -> None:
        handler = RecordingHandler()
        client = HalfClosed()
        with MemoryConnection(handler, client=client) as conversation:
            conversation.send(GET + GET)
            conversation.connections.begin_shutdown()
            handler.answer()
            conversation.send(GET)
            handler.answer()
            handler.answer()
            assert (client.statuses, client.is_closed) == ([200] * 3, True)
        client = HalfClosed()
        with MemoryConnection(lambda _: OK, client=client) as conversation:
            conversation.connections.begin_shutdown()
            conversation.connection.pause_writing()
            conversation.send(GET + GET)
            assert not client.is_read
            conversation.connection.resume_writing()
            assert (client.statuses, client.is_closed) == ([200, 200], False)
            assert (client.has_all, client.is_read) == (True, True)

    asyncio.run(scenario())


def test_nothing_is_written_to_a_disconnected_client() -> None:
    """Catches: a warning in the log for each client that pipelines and resets."""

    async def scenario() -> None:
        handler = RecordingHandler()
        with MemoryConnection(handler) as conversation:
            conversation.send(GET)
            (request,) = handler.requests
            conversation.client.is_closed = True
            handler.answer()
            conversation.connection.connection_lost(None)
            request.connection.reply(request, OK)
            assert conversation.client.received == b""

    asyncio.run(scenario())


def test_only_the_newest_request_of_a_stopping_server_is_the_last() -> None:
    async def scenario() -> None:
        handler = RecordingHandler()
        with MemoryConnection(handler) as conversation:
            conversation.send(GET + GET)
            conversation.connections.begin_shutdown()
            handler.answer()
            assert not conversation.client.is_closed
            handler.answer()
            assert conversation.client.statuses == [200, 200]
            assert conversation.client.received.count(b"\r\nconnection: close\r\n") == 1
            assert conversation.client.is_closed

    asyncio.run(scenario())


def test_reading_pauses_for_a_client_that_pipelines_requests() -> None:
    """Promise: pipelined requests wait in the client, not in the node's memory. Planted bug: reading is never
    resumed.
    """

    async def scenario() -> None:
        handler = RecordingHandler()
        with MemoryConnection(handler) as conversation:
            conversation.send(GET)
            assert conversation.client.is_read, "nobody would notice that the client goes away"
            conversation.send(GET)
            assert not conversation.client.is_read
            handler.answer()
            assert conversation.client.is_read
            handler.answer()
            assert conversation.client.statuses == [200, 200]

    asyncio.run(scenario())


@pytest.mark.parametrize("replies", ["by returning", "within the call", "later"])
def test_pipelined_requests_are_parsed_in_bounded_batches(replies: str) -> None:
    """Each batch gets its own loop iteration, and the socket is not read again until the last batch."""
    bodies = [b"%04d" % number for number in range(2_000)]
    handled: list[bytes] = []

    def handle(request: HttpRequest) -> HttpResponse | None:
        if not request.is_complete:
            request.connection.receive(request, limits.HTTP_BODY_BYTES_MAX)
            return None
        handled.append(request.body)
        if replies == "within the call":
            request.connection.reply(request, OK)
        elif replies == "later":
            asyncio.get_running_loop().call_soon(request.connection.reply, request, OK)
        return OK if replies == "by returning" else None

    async def scenario() -> None:
        batch_max = PIPELINED_MAX + PIECE_BYTES // len(PUT)
        with MemoryConnection(handle) as conversation:
            conversation.send(b"".join(PUT.replace(b"1\r\n\r\nv", b"4\r\n\r\n" + body) for body in bodies))
            assert len(handled) <= batch_max
            for _ in range(2 * len(bodies)):
                assert len(conversation.connection._requests) <= batch_max
                assert not conversation.client.is_read or len(handled) >= len(bodies) - 1
                await asyncio.sleep(0)
            assert handled == bodies
            assert conversation.client.statuses == [200] * len(bodies)
            assert (conversation.client.is_read, conversation.client.is_closed) == (True, False)

    asyncio.run(scenario())


def test_a_pipeline_is_answered_in_time_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    expire_after(monkeypatch, 1)

    async def scenario() -> None:
        with MemoryConnection(lambda _: OK) as pipeline, MemoryConnection(lambda _: OK) as single:
            pipeline.send(GET.ljust(64, b"\n") * 300)
            single.send(GET)
            assert single.client.statuses == [200]
            pipeline.connections.begin_shutdown()  # The requests that have been received are still answered.
            assert await most_per_iteration(lambda: len(pipeline.client.statuses), 300) <= STEP_REQUESTS + 1
            assert pipeline.client.is_closed

    asyncio.run(scenario())


def test_requests_that_wait_to_be_parsed_are_part_of_the_pipeline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches: between two time slices, the client's deadline ran, and it was throttled as at a pipeline's end."""
    expire_after(monkeypatch, 1)

    async def scenario() -> None:
        has_more = []
        with MemoryConnection(lambda request: has_more.append(request.connection.is_pipelining) or OK) as pipeline:
            pipeline.send(GET.ljust(64, b"\n") * 300)
            while len(has_more) < 300:
                assert pipeline.connection.deadline_ns == _NEVER
                await asyncio.sleep(0)
            assert has_more == [True] * 299 + [False]
            assert pipeline.connection.deadline_ns != _NEVER

    asyncio.run(scenario())


def test_no_pipelined_request_is_executed_after_the_last_answer() -> None:
    async def scenario() -> None:
        handled: list[HttpRequest] = []

        def handle(request: HttpRequest) -> HttpResponse:
            handled.append(request)
            return OK

        with MemoryConnection(handle) as conversation:
            conversation.send(GET * 500 + GET.replace(b"Host", b"Connection: close\r\nHost") + PUT * 500)
            await turns()
            assert conversation.client.statuses == [200] * len(handled) == [200] * 501
            assert conversation.client.is_closed

    asyncio.run(scenario())


def test_a_body_is_read_once_the_handler_wants_it() -> None:
    """Promise: the body is read even if the handler asks for it late, as it does after a token lookup. Planted bug:
    reading stays paused.
    """

    async def scenario() -> None:
        handler = RecordingHandler()
        with MemoryConnection(handler) as conversation:
            conversation.send(PUT.replace(b"Host", b"Expect: 100-continue\r\nHost")[:-1])
            assert not conversation.client.is_read
            (request,) = handler.requests
            request.connection.receive(request, limits.HTTP_BODY_BYTES_MAX)
            assert conversation.client.is_read
            assert conversation.client.statuses == [100]
            conversation.send(b"v")
            assert handler.requests == [request, request]
            assert (request.is_complete, request.body) == (True, b"v")

    asyncio.run(scenario())


class Keys(LoopNode):
    """A node with one key. It holds back its replies until the test calls `release`."""

    def __init__(self) -> None:
        super().__init__()
        self.backends.write(commands.put([(b"a", b"1")]))
        self.is_paused = True


@contextmanager
def conversation_with(node: Keys, counters: ApiCounters) -> Iterator[MemoryConnection]:
    handler = FastPathHandler(node, default_app(), counters)
    settings = ApiSettings(connections_max=100, body_timeout_ms=60_000, idle_timeout_ms=60_000)
    connections = handler.connections(settings)
    with MemoryConnection(handler.handle, connections=connections) as conversation:
        yield conversation


def test_a_request_behind_a_pending_one_is_answered_in_order() -> None:
    async def scenario() -> None:
        node = Keys()
        with conversation_with(node, ApiCounters()) as conversation:
            conversation.send(GET)
            conversation.send(GET.replace(b"/key/a", b"/health/live"))
            await turns()
            assert (conversation.client.statuses, len(node.levels)) == ([], 1)
            node.release()
            await turns()
            assert conversation.client.statuses == [200, 200]
            assert conversation.client.received.endswith(b'{"live": true}')

    asyncio.run(scenario())


def test_a_ready_response_is_sent_immediately() -> None:
    """Promise: a cache hit is answered immediately, without a task or another loop iteration."""

    async def scenario() -> None:
        node, counters = Keys(), ApiCounters()
        node.cache = {b"a": b"1"}
        with conversation_with(node, counters) as conversation:
            conversation.send(STALE)
            conversation.send(STALE + STALE)
            assert conversation.client.statuses == [200] * 3
            assert counters.http.done == 3

    asyncio.run(scenario())


def test_a_refusal_is_an_answer_and_is_counted() -> None:
    async def scenario() -> None:
        node, counters = Keys(), ApiCounters()
        node.refusal = Unavailable("no leader")
        with conversation_with(node, counters) as conversation:
            conversation.send(PUT)
            node.release()
            assert conversation.client.statuses == [503]
            assert (counters.http.rejected, counters.http.refused) == (1, 0)

    asyncio.run(scenario())


@pytest.mark.parametrize("request_", [GET, PUT, GET.replace(b"GET", b"DELETE")])
def test_an_oversized_key_is_refused_even_if_its_request_is_cached(request_: bytes) -> None:
    async def scenario() -> None:
        node = Keys()
        node.is_paused = False
        with conversation_with(node, ApiCounters()) as conversation:
            for key in (b"a", b"b", b"k" * limits.KEY_BYTES_MAX, b"k" * (limits.KEY_BYTES_MAX + 1)):
                conversation.send(request_.replace(b"/a ", b"/%b " % key))
                await turns()
            *others, last = conversation.client.statuses
            assert last == 413
            assert 413 not in others

    asyncio.run(scenario())


def post(path: str, body: str) -> bytes:
    return f"POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


@pytest.mark.parametrize(
    "requests",
    [
        pytest.param([post("/key", f'{{"{key}": "{key}"}}') for key in "bcb"], id="post"),
        pytest.param([post(f"/key/{key}/increment", f'{{"by": {by}}}') for key, by in ("b1", "c2", "b3")], id="add"),
        pytest.param([post(f"/key{key}/increment", '{"by": 1}') for key in ("/b", "")], id="no key"),
        pytest.param([post("/txn", f'{{"then": [{{"get": "{key}"}}]}}') for key in "aba"], id="transactions"),
        pytest.param([post("/key", '{"b": 1}'), post("/key", '{"b": x}'), post("/key", '{"b":""}')], id="refused"),
    ],
)
def test_a_request_like_an_earlier_one_is_answered_as_if_it_were_the_first(requests: list[bytes]) -> None:
    """Planted bug: the key or the body of the earlier request is used again."""

    async def answers(*, are_known: bool) -> bytes:
        node = Keys()
        node.is_paused = False
        with conversation_with(node, ApiCounters()) as conversation:
            known = conversation.connections.request_cache
            for request in requests:
                if not are_known:
                    known._heads.clear()
                conversation.send(request)
                await turns()
            assert len(known._heads) <= 1
            return re.sub(b"date: .*", b"", conversation.client.received)

    assert asyncio.run(answers(are_known=True)) == asyncio.run(answers(are_known=False))


def test_running_out_of_memory_is_not_reported_as_a_client_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the response is 400, "this is not HTTP/1.1", which clients do not retry on another node."""

    def no_memory(*_: object) -> None:
        raise MemoryError

    async def scenario() -> None:
        with MemoryConnection(lambda _: OK) as conversation:
            conversation.send(PUT)
            assert conversation.client.received.startswith(b"HTTP/1.1 503 ")

    monkeypatch.setattr("vaultdb.api.http.server.connection.HttpConnection.on_body", no_memory)
    asyncio.run(scenario())
