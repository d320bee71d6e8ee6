"""A real gateway over the real storage of `vaultdb.testing`, and both front ends over that gateway.

The links between them let a test script what happens only rarely: short and empty pages, unanswered queries, and
restarts. Tests that need none of that can use `MemoryNode`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping
from functools import cached_property
from typing import Any, NamedTuple, TypeVar

import pytest
from msgspec.structs import replace

from tests.api.conversation import MemoryConnection, Reply, SlowTransport, encode_request, turns
from tests.api.frontends import handler_of
from tests.api.links import ScriptedLink, ScriptedNode, as_test
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.kv.state.overlay import ReplicatedState
from vaultdb.runtime.clock import deadline_after_ms, ms_until
from vaultdb.storage.reads import scans
from vaultdb.testing.backends import InMemoryStorage
from vaultdb.wire import ipc

T = TypeVar("T")

PAGE_ROWS = 100
_REVISIONS_PER_BATCH = 100


class AnsweringLink(ScriptedLink):
    """Passes each message to `answer` in a later iteration of the event loop."""

    def try_send(self, frame: bytes) -> bool:
        if super().try_send(frame):
            asyncio.get_running_loop().call_soon(self.answer, self.sent[-1])
        return self.is_reachable

    def answer(self, message: ipc.Message) -> None:
        raise NotImplementedError


class StorageLink(AnsweringLink):
    """A link to real storage, whose clock stands still, so that nothing times out on a busy machine. A scan looks at
    PAGE_ROWS keys for one page, even if none of them matches. While `held` is set, queries get no reply.
    """

    def __init__(self) -> None:
        super().__init__()
        self.held = False
        self.log: list[Mapping[bytes, bytes | None]] = []
        """The changes of each revision, which `restart` writes again."""
        self._resources = contextlib.ExitStack()

    @cached_property
    def real(self) -> InMemoryStorage:
        patch = self._resources.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(limits, "STEP_ROWS", PAGE_ROWS)
        patch.setattr(scans, "_FILTER_NS", 0)
        real = InMemoryStorage(asyncio.get_running_loop(), StorageSettings(), clock=lambda: 0)
        real.link.deliver = self.send_bytes
        self._resources.callback(real.close)
        return real

    @property
    def state(self) -> ReplicatedState:
        return self.real.machine._state

    @property
    def views(self) -> int:
        return self.real._reads.statistics()["scans"]["views"]

    def keep_history(self, revisions: int) -> None:
        self.real._engine.history._revisions_max = revisions

    def write(self, *revisions: Mapping[bytes, bytes | None], author: Any = 0) -> int:
        """Write each mapping as one log entry, at the log time 1000 plus its revision. Return the last revision."""
        state = self.state
        for changes in revisions:
            revision = state.revision + 1
            self.real.machine.begin(state.applied_index + 1, 1_000 + revision)
            state.commit_revision({k: None if v is None else (v, revision) for k, v in changes.items()}, author)
            if len(state.events) == _REVISIONS_PER_BATCH:
                state.write()
        state.write()
        self.log += revisions
        self.real._reads.answer_ready(0)
        return state.revision

    def answer(self, message: ipc.Message) -> None:
        if type(message) is ipc.Scan:
            message = replace(message, keys_max=min(message.keys_max, PAGE_ROWS))
        if not self.closed and (not self.held or type(message) is ipc.Release):
            self.real._on_message(message)

    def restart(self, revision: int | None = None) -> None:
        """Lose the views, the waiting queries and the writes after `revision`. View numbers are used again."""
        self.die()
        self._resources.close()
        vars(self).pop("real", None)
        kept, self.log = self.log[:revision], []
        self.write(*kept)
        self.come_back()

    def close(self) -> None:
        super().close()
        self._resources.close()


class ConsensusLink(AnsweringLink):
    """Answers requests for a read index, with the age `age_ms`, or with the code and message in `refusal`."""

    def __init__(self, storage: StorageLink) -> None:
        super().__init__()
        self.age_ms = 0
        self.refusal: tuple[str, str] | None = None
        self._storage = storage

    def answer(self, message: ipc.Message) -> None:
        kind, number = type(message), message.batch
        if kind == ipc.ReadIndex and self.refusal is not None:
            self.send(ipc.Rejected, number, *self.refusal, 1)
        elif kind == ipc.ReadIndex and not self.closed:
            self.send(ipc.ReadState, number, self._storage.state.applied_index, self.age_ms)


class RangeNode(ScriptedNode):
    """A gateway between the two answering links. Close the gateway at the end."""

    consensus: ConsensusLink
    storage: StorageLink

    def __init__(self) -> None:
        storage = StorageLink()
        super().__init__(ConsensusLink(storage), storage)

    def write(self, *pairs: tuple[bytes, bytes | None]) -> int:  # type: ignore[override]
        """Write one revision directly to storage."""
        return self.storage.write(dict(pairs))


async def settle() -> None:
    """Let the event loop run its ready callbacks and short timers. A single sleep is not enough, because it would end
    after two iterations if the process stalled.
    """
    for _ in range(20):
        await asyncio.sleep(0.001)


def with_range_node(
    test: Callable[[RangeNode], Coroutine[Any, Any, None]],
) -> Callable[[], None]:
    """Run the test in an event loop, and check that no watch, stream or view is still in use afterwards."""

    async def run() -> None:
        node = RangeNode()
        with contextlib.closing(node.gateway) as gateway:
            await asyncio.wait_for(test(node), PATIENCE_S)
            assert len(gateway.watches) == 0, "a watch was left behind"
            assert gateway.scans.streams == 0, "a stream was left behind"
            assert not gateway.scans.views.users, f"views left in use: {gateway.scans.views.users}"

    return as_test(run, test)


# Server-Sent Events, as a client reads them.


class SseEvent(NamedTuple):
    kind: str
    id: int | None
    data: dict[str, Any]


def events_of(text: bytes) -> list[SseEvent]:
    """Parse all complete events in `text`."""
    found = []
    for block in text.decode().split("\n\n")[:-1]:
        fields = dict(line.split(": ", 1) for line in block.split("\n"))
        assert fields.keys() <= {"id", "event", "data"}, block
        found.append(
            SseEvent(fields["event"], int(fields["id"]) if "id" in fields else None, json.loads(fields["data"]))
        )
    return found


class Watcher:
    """Reads the events of a watch as fast as they arrive."""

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
        # This expires before the test's own timeout, because it gives a better message.
        deadline_ns = deadline_after_ms(PATIENCE_S * 500)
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


# Both front ends, each over its own node.


class RangeFrontend:
    """Runs a node in a thread, and sends it requests. `kind` is "http", or "flask" for no fast path."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self._thread.start()
        self.node = self.call(RangeNode)
        self.storage = self.node.storage
        self.handler = handler_of(self.node.gateway, fast_path=kind == "http")

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(PATIENCE_S)

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call `function` in the node's thread."""

        async def call() -> T:
            return function(*arguments)

        return self.run(call())

    def write(self, *pairs: tuple[bytes, bytes | None]) -> int:
        return self.call(self.node.write, *pairs)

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

        async def begin() -> tuple[MemoryConnection, SlowTransport]:
            client = SlowTransport()
            conversation = MemoryConnection(self.handler.handle, client=client)
            conversation.send(encode_request(f"{method} {target}", headers))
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
        self.call(self.node.gateway.close)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(PATIENCE_S)
        self.loop.close()
