"""A real gateway over fake storage and consensus with views and changes, and both front ends over that gateway.

The fakes let a test script what real storage does only rarely: short and empty pages, reused view numbers, repeated
events, and a revision that falls back after a restart. Tests that need none of that can use `vaultdb.testing`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from typing import Any, NamedTuple, TypeVar, cast
from urllib.parse import unquote_to_bytes
from wsgiref.util import setup_testing_defaults

from tests.api.conversation import MemoryConnection, SlowTransport, turns
from tests.api.frontends import Reply
from tests.processes import PATIENCE_S
from vaultdb.api.flask_app import create_app
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.gateway import Gateway
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import BlockingStream
from vaultdb.api.http.routing import dispatch
from vaultdb.api.http.routing.route import RangePlan
from vaultdb.api.http.server.handler import HttpHandler
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadResult
from vaultdb.config import ApiSettings
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns, ms_until
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack

T = TypeVar("T")

ME = 4711
PAGE_ROWS = 100
VIEWS = 64


class FakeView(NamedTuple):
    data: dict[bytes, tuple[bytes, int]]
    applied: int
    revision: int


class FakeRangeStore:
    """The store: each write is one revision. `oldest` may be raised, as trimming does."""

    def __init__(self) -> None:
        self.data: dict[bytes, tuple[bytes, int]] = {}
        self.revision = 0
        self.events: dict[int, list[Any]] = {}
        self.oldest = 1
        self.views: dict[int, FakeView] = {}
        self.released: list[int] = []
        self.next_view = 1

    def write(self, *pairs: tuple[bytes, bytes | None]) -> int:
        self.revision += 1
        for key, value in pairs:
            if value is None:
                self.data.pop(key, None)
            else:
                self.data[key] = (value, self.revision)
        self.events[self.revision] = [self.revision, 1_000 + self.revision, [part for pair in pairs for part in pair]]
        return self.revision

    def trim_below(self, oldest: int) -> None:
        self.oldest = oldest
        self.events = {revision: event for revision, event in self.events.items() if revision >= oldest}

    def scan(self, view: int, start: bytes, end: bytes, keys_max: int, flags: int, at_least: int) -> list[Any]:
        """The fields of PAGE behind the number of the batch. It looks at PAGE_ROWS keys, whether they are wanted or
        not.
        """
        if view == 0:
            if len(self.views) >= VIEWS:
                return [self.revision, self.revision, ipc.BUSY_VIEWS, [], False, 0, b""]
            view, self.next_view = self.next_view, self.next_view + 1
            self.views[view] = FakeView(dict(self.data), self.revision, self.revision)
        if view not in self.views:
            return [self.revision, self.revision, ipc.NO_VIEW, [], False, 0, b""]
        data, applied, revision = self.views[view]
        is_reverse = bool(flags & ipc.REVERSE)
        keys = sorted((key for key in data if key >= start and (not end or key < end)), reverse=is_reverse)
        looked_at = keys if flags & ipc.COUNT_ONLY else keys[: min(keys_max, PAGE_ROWS)]
        wanted = [key for key in looked_at if data[key][1] >= at_least]
        rows = [[key, None if flags & ipc.KEYS_ONLY else data[key][0], data[key][1]] for key in wanted]
        more, count = len(keys) > len(looked_at), len(wanted)
        next_ = b"" if not more else looked_at[-1] + (b"" if is_reverse else b"\0")
        if flags & ipc.COUNT_ONLY:
            rows = []
        if not (more and flags & ipc.KEEP):
            del self.views[view]
            view = 0
        return [applied, revision, view, rows, more, count, next_]


class FakeLink:
    """A link to a fake sibling process that replies in a later iteration. `there` says whether it is reachable."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.there = True
        self.sent: list[list[Any]] = []
        self._loop = loop

    def start(
        self, on_message: Callable[[bytes], None], on_writable: Callable[[], None], on_lost: Callable[[], None]
    ) -> None:
        self._on_message, self.on_writable, self.on_lost = on_message, on_writable, on_lost

    def try_send(self, frame: bytes) -> bool:
        if self.there:
            message = unpack(frame)
            self.sent.append(message)
            self._loop.call_soon(self.take, *message)
        return self.there

    def take(self, kind: int, instance_id: int, *fields: Any) -> None:
        raise NotImplementedError

    def say(self, kind: int, *fields: Any) -> None:
        if self.there:
            self._on_message(pack((kind, ME, *fields)))

    def die(self) -> None:
        self.there = False
        self.on_lost()

    def come_back(self) -> None:
        self.there = True
        self.on_writable()

    def close(self) -> None:
        self.there = False


class FakeConsensusLink(FakeLink):
    def __init__(self, loop: asyncio.AbstractEventLoop, memory: FakeRangeStore) -> None:
        super().__init__(loop)
        self.memory = memory
        self.age_ms = 0
        self.refusal: tuple[str, str] | None = None

    def take(self, kind: int, _instance_id: int, *fields: Any) -> None:
        if kind == ipc.READ_INDEX:
            if self.refusal is not None:
                self.say(ipc.REJECTED, fields[0], *self.refusal, 1)
            else:
                self.say(ipc.READ_STATE, fields[0], self.memory.revision, self.age_ms)


class FakeStorageLink(FakeLink):
    """A fake storage process. While `held` is set, it records queries without replying."""

    def __init__(self, loop: asyncio.AbstractEventLoop, memory: FakeRangeStore) -> None:
        super().__init__(loop)
        self.memory = memory
        self.held = False
        self.overlap = 0
        """HISTORY is answered with so many events of before, too."""
        self.waiting: list[tuple[int, int, int]] = []
        """HISTORY: number, from_revision, bytes_max."""

    def take(self, kind: int, _instance_id: int, *fields: Any) -> None:
        memory = self.memory
        if kind == ipc.RELEASE:
            memory.released.append(fields[0])
            memory.views.pop(fields[0], None)
        elif self.held:
            pass
        elif kind == ipc.READ:
            number, _, min_revision, _, keys = fields
            if memory.revision >= min_revision:
                found = [memory.data.get(key) for key in keys]
                self.say(ipc.VALUES, number, memory.revision, memory.revision, found)
        elif kind == ipc.SCAN:
            number, _, _, _, *scan = fields
            self.say(ipc.PAGE, number, *memory.scan(*scan))
        elif kind == ipc.POLL_CHANGES:
            number, from_revision, bytes_max, _ = fields
            self.waiting.append((number, from_revision, bytes_max))
            self.tell()
        elif kind == ipc.HISTORY_QUERY:  # there are no retention rules
            self.say(ipc.HISTORY_REPLY, fields[0], memory.revision, memory.revision, memory.oldest, [], None, [])

    def tell(self) -> None:
        """Reply to the waiting queries that can be answered now."""
        memory = self.memory
        waiting, self.waiting = self.waiting, []
        for number, from_revision, bytes_max in waiting:
            events: list[Any] = []
            size_bytes = 0
            for revision in range(max(1, from_revision - self.overlap), memory.revision + 1):
                if revision not in memory.events or size_bytes > bytes_max:
                    break
                events.append(memory.events[revision])
                size_bytes += sum(len(part or b"") for part in memory.events[revision][2])
            if events[self.overlap :] or from_revision < memory.oldest:
                self.say(ipc.CHANGES, number, memory.revision, memory.oldest, events)
            else:
                self.waiting.append((number, from_revision, bytes_max))

    def restart(self) -> None:
        """Simulate a restart, which loses views and waiting queries but not the data."""
        self.waiting.clear()
        self.memory.views.clear()
        self.die()
        self.come_back()


class FakeRangeNode:
    """A real gateway over the fake processes. Create it in a running event loop."""

    def __init__(self, **settings: Any) -> None:
        loop = asyncio.get_running_loop()
        self.memory = FakeRangeStore()
        self.consensus, self.storage = FakeConsensusLink(loop, self.memory), FakeStorageLink(loop, self.memory)
        self.counters = ApiCounters()
        self.gateway = Gateway(
            loop,
            self.consensus,
            self.storage,
            ApiSettings(**settings),
            instance_id=ME,
            counters=self.counters,
        )

    def write(self, *pairs: tuple[bytes, bytes | None]) -> int:
        revision = self.memory.write(*pairs)
        self.storage.tell()
        return revision

    def later(self, ms: int) -> None:
        self.gateway.sweep(monotonic_ns() + ms * 1_000_000)


async def settle() -> None:
    """Let the event loop run what is ready, and its short timers. One sleep would not do: if the process stalls, that
    ends after two iterations.
    """
    for _ in range(20):
        await asyncio.sleep(0.001)


def in_world(
    test: Callable[[FakeRangeNode], Coroutine[Any, Any, None]],
) -> Callable[[], None]:
    """Run the test in a loop. At its end no view is left in use, and no watch."""

    async def run() -> None:
        world = FakeRangeNode()
        await asyncio.wait_for(test(world), PATIENCE_S)
        gateway = world.gateway
        assert len(gateway.watches) == 0, "a watch was left behind"
        assert gateway.scans.streams == 0, "a stream was left behind"
        assert not gateway.scans.views.users, f"views left in use: {gateway.scans.views.users}"
        gateway.close()

    def wrapper() -> None:
        asyncio.run(run())

    wrapper.__name__, wrapper.__doc__ = test.__name__, test.__doc__
    return wrapper


# Server-Sent Events, as a client reads them.


class SseEvent(NamedTuple):
    kind: str
    id: int | None
    data: dict[str, Any]


def events_of(text: bytes) -> list[SseEvent]:
    """Every whole event in the text."""
    found = []
    for block in text.decode().split("\n\n")[:-1]:
        fields = dict(line.split(": ", 1) for line in block.split("\n"))
        assert fields.keys() <= {"id", "event", "data"}, block
        found.append(
            SseEvent(fields["event"], int(fields["id"]) if "id" in fields else None, json.loads(fields["data"]))
        )
    return found


class Watcher:
    """Reads a watch of the gateway as fast as it comes."""

    def __init__(self, stream: Any) -> None:
        self.stream = stream
        self.events: list[SseEvent] = []
        self.pieces = 0
        self.ended = False
        self._task = asyncio.ensure_future(self._read())

    async def _read(self) -> None:
        rest = b""
        async for chunk in self.stream.chunks():
            self.pieces += 1
            whole, end, rest = (rest + chunk).rpartition(b"\n\n")
            self.events += events_of(whole + end)
        self.ended = True

    @property
    def changes(self) -> list[SseEvent]:
        return [event for event in self.events if event.kind == "change"]

    @property
    def revisions(self) -> list[int]:
        return [event.data["revision"] for event in self.changes]

    async def until(self, condition: Callable[[], object], what: str = "events") -> None:
        deadline_ns = deadline_after_ms(PATIENCE_S * 500)  # before the test's own timeout, for the better message
        while ms_until(deadline_ns) > 0:
            if condition():
                return
            await asyncio.sleep(0.002)
        raise AssertionError(f"no {what}; there were {self.events[-5:]}")

    async def close(self) -> None:
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task
        self.stream.close()


# Both frontends over a world of their own.


class BlockingService:
    """`flask_app.Service` for a node in another thread, as far as ranges need it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, node: Node) -> None:
        self._loop, self._node = loop, node

    def read(self, key: bytes, *, level: ConsistencyLevel) -> ReadResult:
        return self._wait_for(self._node.read(key, level=level))

    def open(self, plan: RangePlan) -> HttpResponse | BlockingStream:
        opened = self._wait_for(dispatch.execute(self._node, plan, b""))
        if isinstance(opened, HttpResponse):
            return opened
        return BlockingStream(
            opened.headers,
            self._following(opened.chunks()),
            lambda: self._loop.call_soon_threadsafe(opened.close),
        )

    def _following(self, chunks: AsyncIterator[bytes]) -> Iterator[bytes]:
        async def following() -> bytes:
            return await anext(chunks, b"")

        while chunk := self._wait_for(following()):
            yield chunk

    def _wait_for(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(PATIENCE_S)


class RangeFrontend:
    """Runs a node in a thread, and sends it requests. `kind` selects the front end: "flask" or "http"."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self._thread.start()
        self.world = self.run(self._make())
        self.memory = self.world.memory
        self.app = create_app(cast(Any, BlockingService(self.loop, self.node)))
        self.handler = HttpHandler(self.node, self.app, ApiCounters())

    async def _make(self) -> FakeRangeNode:
        world = FakeRangeNode()
        self.node = cast(Node, world.gateway)
        return world

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(PATIENCE_S)

    def write(self, *pairs: tuple[bytes, bytes | None]) -> int:
        async def write() -> int:
            return self.world.write(*pairs)

        return self.run(write())

    def request(self, method: str, target: str, headers: Mapping[str, str] | None = None) -> Reply:
        """Return the complete response. Do not use this for a watch, which never ends."""
        with self.open(method, target, headers) as (status, fields, chunks):
            body = b"".join(chunks)
        return Reply(status, fields, body)

    @contextlib.contextmanager
    def open(
        self, method: str, target: str, headers: Mapping[str, str] | None = None
    ) -> Iterator[tuple[int, dict[str, str], Iterator[bytes]]]:
        """Yield the status, the headers and an iterator over the body. The client disconnects on exit."""
        opened = self._flask if self.kind == "flask" else self._http
        with opened(method, target, headers or {}) as found:
            yield found

    @contextlib.contextmanager
    def _flask(self, method: str, target: str, headers: Mapping[str, str]) -> Iterator[Any]:
        path, _, query = target.partition("?")
        environ: dict[str, Any] = {"REQUEST_METHOD": method, "QUERY_STRING": query}
        environ["PATH_INFO"] = unquote_to_bytes(path).decode("latin-1")
        environ |= {"HTTP_" + name.upper().replace("-", "_"): value for name, value in headers.items()}
        setup_testing_defaults(environ)
        started: list[Any] = []

        def start_response(status: str, fields: list[tuple[str, str]], _exc_info: Any = None) -> Any:
            started[:] = [int(status.split()[0]), {name.lower(): value for name, value in fields}]
            return None

        chunks: Any = self.app(environ, start_response)
        try:
            yield (*started, iter(chunks))
        finally:
            chunks.close()

    @contextlib.contextmanager
    def _http(self, method: str, target: str, headers: Mapping[str, str]) -> Iterator[Any]:
        lines = [f"{method} {target} HTTP/1.1", "Host: x", *(f"{name}: {value}" for name, value in headers.items())]

        async def begin() -> tuple[MemoryConnection, SlowTransport]:
            client = SlowTransport()
            conversation = MemoryConnection(self.handler.handle, client=client)
            conversation.say("\r\n".join((*lines, "\r\n")).encode())
            return conversation, client

        async def end() -> None:
            conversation.__exit__()
            await turns()

        conversation, client = self.run(begin())
        head, _, whole = self.run(client.take()).partition(b"\r\n\r\n")
        status, *found = head.decode().split("\r\n")
        fields = dict(line.lower().split(": ", 1) for line in found)

        def chunks() -> Iterator[bytes]:
            if "transfer-encoding" not in fields:
                yield whole
                return
            while (chunk := self.run(client.take())) != b"0\r\n\r\n":
                size, _, content = chunk.partition(b"\r\n")
                assert int(size, 16) == len(content) - 2
                yield content[:-2]

        try:
            yield int(status.split()[1]), fields, chunks()
        finally:
            self.run(end())

    def close(self) -> None:
        async def end() -> None:
            self.world.gateway.close()

        self.run(end())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(PATIENCE_S)
        self.loop.close()
