"""The consensus and storage backends of an in-memory node.

Storage uses the same state machine, database, scans and history as a real node. Consensus commits every proposal
immediately.
"""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from vaultdb import versions
from vaultdb.api.model import admin
from vaultdb.config import StorageSettings
from vaultdb.errors import BrokenInvariant, ChangeRefused, NotFound
from vaultdb.kv.machine import StateMachine
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, wall_ms
from vaultdb.runtime.slices import Scheduler
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.apply.results import split_into_messages
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.history.retention_worker import RetentionWorker
from vaultdb.storage.reads.dispatcher import ReadDispatcher
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

_NODE_ID = 0
"""The id of the only member."""
_NO_LIMIT = 1 << 62


class InMemoryLink:
    """An in-process replacement for the API's connection to the consensus or storage process. Each message is delivered
    in the next iteration of the event loop.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, handler: ipc.Send) -> None:
        self._loop = loop
        self._on_message = handler
        self.deliver: Callable[[bytes], None]

    def start(
        self, on_message: Callable[[bytes], None], _on_writable: Callable[[], None], _on_lost: Callable[[], None]
    ) -> None:
        self.deliver = on_message

    def try_send(self, frame: bytes) -> bool:
        self._loop.call_soon(self._on_message, ipc.decode(frame))
        return True

    def reply(self, message: ipc.Message) -> None:
        self.deliver(ipc.encode(message))

    def close(self) -> None:
        """Do nothing: the link holds no resources."""


class InMemoryStorage:
    """Replaces the storage process of a node: it applies log entries to an in-memory database, and answers reads."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: StorageSettings,
        clock: Callable[[], int] = monotonic_ns,
        *,
        in_use: versions.Versions = versions.NEWEST,
    ) -> None:
        """`clock` returns the time in nanoseconds by which requests and idle scans time out. `in_use` has the versions
        of the formats that the first log entry activates.
        """
        self._loop = loop
        self._clock = clock
        self.link = InMemoryLink(loop, self._on_message)
        with tempfile.TemporaryDirectory(prefix="vdb") as directory:
            self._engine = engine = Engine(Path(directory), settings, in_memory=True)
        store = CachedStore(engine, ValueCache(settings.cache_bytes))
        counters = StorageCounters()
        self.machine = StateMachine(store)
        self._applier = Applier(self.machine, _NODE_ID, counters)
        self._scheduler = Scheduler()
        self._reads = ReadDispatcher(
            machine=self.machine,
            store=store,
            engine=engine,
            counters=counters,
            reply=self.link.reply,
            scheduler=self._scheduler,
            first_view=1,
            pinned_bytes_max=_NO_LIMIT,
            has_free_space=lambda: True,
        )
        self._applier.apply(1, [pack([versions.to_dict(in_use)])])
        self._applier.write()
        self._retention_worker = RetentionWorker(engine, lambda: True, clock=lambda: 0)

    def apply(self, stamp_ms: int, proposals: list[list[Any]]) -> None:
        """Apply the next log entry, and send its results to the gateway. `stamp_ms` is both the time by which keys
        expire and the time of day that the history records.
        """
        self._applier.apply(self.machine.applied_index + 1, [pack([stamp_ms, proposals, 0])])
        for instance_id, results in (self._applier.write() or {}).items():
            for part in split_into_messages(results):
                self.link.reply(ipc.Results(instance_id, part))
        self._reads.advance(self._clock())
        self._finish_retention_work(stamp_ms * NS_PER_MS)
        self._reads.answer_ready(self._clock())
        self.advance()

    def _finish_retention_work(self, now_ns: int) -> None:
        """Finish the work for retention rules and purges before the next request.

        The work is scheduled by the node's simulated clock, so that no test depends on how long it runs.
        """
        while self._retention_worker.next_ns <= now_ns:
            self._retention_worker.advance(now_ns)

    def advance(self) -> None:
        """Continue the running scans, history queries and hashes of the data, and answer the requests for new changes
        whose wait has timed out.
        """
        self._reads.advance(self._clock())
        self._scheduler.run_slice()
        if self._scheduler.busy:
            self._loop.call_soon(self.advance)

    def close(self) -> None:
        """Close the database. This must not be left to the garbage collector, which might run in a forked process,
        where RocksDB would wait forever for threads that do not exist there.
        """
        self._reads.close()
        self._retention_worker.close()
        with contextlib.suppress(BrokenInvariant):  # rocksdict closes, then reports that it cannot sync files in memory
            self._engine.close()

    def _on_message(self, message: ipc.Message) -> None:
        if self._reads.handle(message, self._clock()):
            self.advance()
        elif isinstance(message, ipc.Disk):
            self.link.reply(
                ipc.Rejected(message.instance_id, message.batch, NotFound.code, "an in-memory node has no disk", None)
            )


class InMemoryConsensus:
    """Replaces the consensus process of a node: it commits every write at once, and stores no log. The clock by which
    keys expire moves only through `advance`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, storage: InMemoryStorage, host: str, http_port: int) -> None:
        self.link = InMemoryLink(loop, self._on_message)
        self._storage = storage
        self.clock_ms = wall_ms()
        self.member = {"id": _NODE_ID, "host": host, "http_port": http_port, "native_port": 0}
        self._members = {"cluster_id": host, "leader": _NODE_ID, "members": [self.member]}

    def advance(self, duration_ms: int) -> None:
        """Advance the clock by which keys expire, and apply as many log entries as it takes to expire everything that
        is due.
        """
        machine = self._storage.machine
        self.clock_ms += duration_ms
        self._storage.apply(self.clock_ms, [])
        while 0 < machine.next_due_ms <= self.clock_ms:
            self._storage.apply(self.clock_ms, [])

    def _on_message(self, message: ipc.Message) -> None:
        match message:
            case ipc.Status(instance_id, batch):
                self.link.reply(ipc.Document(instance_id, batch, {"log_time_ms": self.clock_ms}))
            case ipc.Admin(instance_id, batch, _, admin.MEMBERS | admin.MEMBERS_HERE, _):
                self.link.reply(ipc.Document(instance_id, batch, self._members))
            case ipc.Admin(instance_id, batch, _, admin.VERSIONS, _):
                self.link.reply(ipc.Document(instance_id, batch, {"in_use": versions.NEWEST._asdict()}))
            case ipc.Admin(instance_id, batch):
                error = ChangeRefused("an in-memory node is always the only member")
                self.link.reply(ipc.Rejected(instance_id, batch, error.code, str(error), error.retry_after_s))
            case ipc.ReadIndex(instance_id, batch):
                self.link.reply(ipc.ReadState(instance_id, batch, self._storage.machine.applied_index, 0))
            case ipc.Propose(instance_id, batch, _, queued, payload):
                if queued:
                    self.link.reply(ipc.Queued(instance_id, batch, True))
                self._storage.apply(self.clock_ms, [[_NODE_ID, instance_id, batch, payload]])
