"""Dispatches the api's requests: reads, scans, polls for changes, history and usage queries, and state hashes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from vaultdb.kv.machine import StateMachine
from vaultdb.runtime.slices import Scheduler
from vaultdb.storage.apply.stalls import StallGuard
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.history.reader import HistoryReader
from vaultdb.storage.integrity.digest import DigestQueue
from vaultdb.storage.reads.pages import read_pages
from vaultdb.storage.reads.polls import HistoryPolls
from vaultdb.storage.reads.scans import ScanScheduler
from vaultdb.storage.reads.usage import UsageReader
from vaultdb.storage.reads.values import ValueReader
from vaultdb.storage.reads.wait_queue import ReadWaitQueue
from vaultdb.wire import ipc

_Reader = ValueReader | ScanScheduler | HistoryReader | UsageReader | DigestQueue


class ReadDispatcher:
    """Answers read requests from RocksDB and its cache. Call it only when all applied entries have been written
    there.
    """

    def __init__(
        self,
        *,
        machine: StateMachine,
        store: CachedStore,
        engine: Engine,
        counters: StorageCounters,
        reply: ipc.Send,
        scheduler: Scheduler,
        first_view: int,
        pinned_bytes_max: int,
        has_free_space: Callable[[], bool],
        stall: StallGuard | None = None,
    ) -> None:
        """A paginated scan keeps a snapshot of the database open. These snapshots are numbered from `first_view`, may
        keep about `pinned_bytes_max` of memtables in memory, and are dropped while `has_free_space` returns False.
        """
        self._machine = machine
        self._stall = stall or StallGuard()
        self._store = store
        self._reply = reply
        self._history = engine.history
        self._counters = counters
        self._scheduler = scheduler
        self._now_ns = 0
        self.has_new_work = False
        """Whether a long request has begun since the last `advance`."""
        self._waiting = ReadWaitQueue()
        self._digests = DigestQueue(engine, reply)
        self._values = ValueReader(store, counters, reply)
        self._scans = ScanScheduler(engine, counters, reply, first_view, pinned_bytes_max, has_free_space)
        self._history_reader = HistoryReader(engine, reply)
        self._usage = UsageReader(engine, reply)
        self._polls = HistoryPolls(engine, machine, reply)
        readers: dict[str, _Reader] = {
            "large read": self._values,
            "scan": self._scans,
            "history query": self._history_reader,
            "usage query": self._usage,
            "requested state hash": self._digests,
        }
        self._jobs = [(name, reader, partial(self._step, reader)) for name, reader in readers.items()]

    @property
    def next_ns(self) -> int | None:
        """The time by which `advance` must be called even if nothing else happens, or None."""
        return 0 if self._history_reader.busy else self._polls.next_ns  # queries may have waited for a purge

    @property
    def reads_waiting(self) -> int:
        return len(self._waiting)

    @property
    def reads_expired(self) -> int:
        return self._counters.reads_expired_total + self._waiting.expired

    def handle(self, message: ipc.Message | None, now_ns: int) -> bool:
        """Answer the message, or hold it until it can be answered. Return False if this class does not handle it."""
        match message:
            case ipc.Scan() if message.view:
                self._begin(message, now_ns)
            case ipc.StateQuery():
                self._begin_or_wait(message, now_ns)
            case ipc.Release():
                self._scans.release(message.view)
            case ipc.PollChanges():
                self._polls.submit(message, now_ns)
            case ipc.Digest():
                self.has_new_work = True
                if not self._digests.add(message):
                    self._counters.digests_dropped_total += 1
            case _:
                return False
        return True

    def answer_ready(self, now_ns: int) -> None:
        """Answer the requests that waited for the entries that were just written."""
        clock_ns = now_ns if now_ns >= self._stall.until_ns else self._stall.timeout_clock_ns(now_ns)
        for request in self._waiting.pop_ready(self._machine.applied_index, self._machine.revision, clock_ns):
            self._begin(request, clock_ns)
        self._polls.advance(now_ns)

    def advance(self, now_ns: int) -> None:
        """Drop what has expired, and queue a job for each kind of long request that has work. Call this before each
        slice of the scheduler.
        """
        self._polls.advance(now_ns)
        now_ns = self._stall.timeout_clock_ns(now_ns)
        self._now_ns, self.has_new_work = now_ns, False
        self._waiting.sweep(now_ns)
        self._scans.sweep(now_ns)
        self._history_reader.sweep(now_ns)
        for name, reader, job in self._jobs:
            if reader.busy:
                self._scheduler.add(name, job)

    def _step(self, reader: _Reader) -> bool:
        reader.advance(self._now_ns)
        return not reader.busy

    def close(self) -> None:
        """Release all open snapshots of the database. Pending requests are never answered."""
        for _, _, job in self._jobs:
            self._scheduler.cancel(job)
        self._digests.close()
        self._scans.close()
        self._history_reader.close()
        self._usage.close()

    def statistics(self) -> dict[str, dict[str, int]]:
        return {"scans": self._scans.statistics(), "history": self._history.statistics() | self._polls.statistics()}

    def _begin_or_wait(self, request: ipc.StateQuery, now_ns: int) -> None:
        machine = self._machine
        if request.deadline_ns <= now_ns and request.deadline_ns <= self._stall.timeout_clock_ns(now_ns):
            self._counters.reads_expired_total += 1
        elif request.min_index <= machine.applied_index and request.min_revision <= machine.revision:
            self._begin(request, now_ns)
        elif not self._waiting.add(request):
            self._counters.reads_dropped_total += 1

    def _begin(self, request: ipc.StateQuery, now_ns: int) -> None:
        match request:
            case ipc.Read():
                self._values.begin(request)
                self.has_new_work |= self._values.busy
                return
            case ipc.ReadPages():
                self._reply(read_pages(request, self._store, self._scans, now_ns))
                return
            case ipc.Scan():
                self._scans.begin(request, now_ns)
            case ipc.HistoryQuery():
                self._history_reader.begin(request)
            case ipc.Usage():
                self._usage.begin(request)
        self.has_new_work = True
