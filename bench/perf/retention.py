"""Measures the cost of retention rules in the storage process, and simulates two days of which one is retained.

    python -m bench retention [--revisions 10000000] [--keys 10000] [--dir DIRECTORY]

It first measures the CPU time of a put without a rule, with a rule for other keys, and with a rule for all keys. The
three alternate, so that a busy machine affects them alike. Then it simulates two days of log time with `--revisions`
puts each, at full speed, under a rule that retains the last day. Each line of output shows the rows retained, the
memory of the process, and the time of a read at a random retained time. All of these reads are verified. Meanwhile the
changes are followed as a watch would follow them. At the end, the last day is replayed from the retained history, and
must match what the watch has seen.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import shutil
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from zlib import crc32

import psutil

from bench.perf.storage import shuffled
from vaultdb import limits
from vaultdb.config import LoggingSettings, StorageSettings
from vaultdb.kv import commands, retention
from vaultdb.kv.machine import StateMachine
from vaultdb.kv.retention import PrefixRule
from vaultdb.kv.validation import RawArray
from vaultdb.runtime import logs
from vaultdb.runtime.garbage_collector import tune_garbage_collector
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.storage.history.change_search import ChangeSearch
from vaultdb.storage.history.key_history import KeyHistory
from vaultdb.storage.history.retention_worker import RetentionWorker
from vaultdb.wire import ipc
from vaultdb.wire.ipc import HistoryQuery

SECOND_MS = 1_000
HOUR_MS = 3_600 * SECOND_MS
DAY_MS = 24 * HOUR_MS
ROUNDS = 5
PUTS = 100_000
VALUE = random.Random(1).randbytes(100)
BATCH_SIZE = 100
READS = 500
REPORTS = 10
_WATCH_BATCH = 5_000


class EmbeddedStorage:
    """The state machine, cache and RocksDB of a storage process, running in this process without sockets."""

    def __init__(self, path: Path, *rules: PrefixRule) -> None:
        settings = StorageSettings()
        self.engine = Engine(path, settings)
        self.machine = StateMachine(CachedStore(self.engine, ValueCache(settings.cache_bytes)))
        self._flusher = Flusher(self.engine, settings, DiskSpace(path, reserve_bytes=0))
        self.upkeep = RetentionWorker(self.engine, lambda: True)
        self.apply([[commands.PUT, [limits.RETENTION_KEY, retention.encode_rules(rules)]]], 1)
        while self.upkeep.statistics()["rules_incomplete"]:
            self.upkeep.advance(time.monotonic_ns())

    def apply(self, batch: list[RawArray], stamp_ms: int) -> None:
        self.machine.begin(self.machine.applied_index + 1, stamp_ms)
        self.machine.apply([[number, command] for number, command in enumerate(batch)])
        self.machine.write()
        self._flusher.poll(time.monotonic_ns())

    def close(self) -> None:
        self.upkeep.close()
        self._flusher.close()
        self.engine.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--revisions", type=int, default=10_000_000, help="of a day")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--dir", type=Path, default=None)
    arguments = parser.parse_args()
    tune_garbage_collector()
    logs.configure(LoggingSettings(level="error"), process="bench")
    directory = Path(tempfile.mkdtemp(prefix="vdb-bench", dir=arguments.dir))
    try:
        measure_puts(directory)
        if arguments.revisions:
            simulate_days(directory / "days", arguments.revisions, arguments.keys)
    finally:
        shutil.rmtree(directory)


def measure_puts(directory: Path) -> None:
    stores = {
        "without a rule": EmbeddedStorage(directory / "none"),
        "with a rule for other keys": EmbeddedStorage(directory / "other", PrefixRule(b"risk/")),
        "with a rule for all keys": EmbeddedStorage(directory / "all", PrefixRule(b"")),
    }
    keys = shuffled([b"key/%012d" % number for number in range(PUTS)])
    for batch_size in (1, BATCH_SIZE):
        times: dict[str, list[float]] = {title: [] for title in stores}
        puts = keys[: PUTS // 10] if batch_size == 1 else keys
        for _ in range(ROUNDS):
            for title, storage in stores.items():
                batch = [[commands.PUT, [key, VALUE]] for key in puts]
                started = time.thread_time()
                for at in range(0, len(batch), batch_size):
                    storage.apply(batch[at : at + batch_size], 1)
                times[title].append((time.thread_time() - started) * 1e6 / len(batch))
        for title, some in times.items():
            print(f"put, {batch_size:3} a turn, {title:28}{statistics.median(some):8.2f} us of processor time")
    for storage in stores.values():
        storage.close()


class SimulatedDays:
    """Applies puts with simulated timestamps that advance at an even pace, so that days pass at full speed.

    The key, value and time of a put are computed from its revision, so reads can be verified without storing anything.
    """

    def __init__(self, storage: EmbeddedStorage, revisions_a_day: int, keys: int) -> None:
        self._storage = storage
        self._batch_ms = DAY_MS * BATCH_SIZE / revisions_a_day
        self._keys = [b"key/%06d" % number for number in range(keys)]
        self._first = self._unseen = storage.machine.revision + 1
        self._random = random.Random(2)
        self._watched: Counter[int] = Counter()
        """Maps each simulated hour to the sum of the checksums of its changes, computed as they happened, as a watch
        would receive them.
        """

    def apply_batch(self) -> None:
        storage = self._storage
        revisions = range(storage.machine.revision + 1, storage.machine.revision + 1 + BATCH_SIZE)
        batch = [[commands.PUT, [self._key(revision), _value(revision)]] for revision in revisions]
        storage.apply(batch, self._time_ms(revisions[0]))
        storage.upkeep.advance(time.monotonic_ns())
        if storage.machine.revision - self._unseen >= _WATCH_BATCH:
            self._watch()

    def read_us(self) -> float:
        """Read keys at random times of the last day. Returns the processor time of one read."""
        engine = self._storage.engine
        now_ms = engine.position().clock_ms
        begin_ms = max(self._time_ms(self._first + BATCH_SIZE) + SECOND_MS, now_ms - DAY_MS + SECOND_MS)
        with contextlib.closing(engine.view_with_history()) as view:
            history = KeyHistory(view)
            started = time.thread_time()
            for _ in range(READS):
                at_ms = self._random.randint(begin_ms, now_ms)
                revision = engine.retention.revision_at(at_ms)
                assert at_ms - SECOND_MS - self._batch_ms <= self._time_ms(revision) <= at_ms
                assert history.state_at(self._key(revision), revision) == [_value(revision), revision]
        return (time.thread_time() - started) * 1e6 / READS

    def replay(self) -> int:
        """Read the changes of the last day's whole hours from the retained history, and assert that they match those
        that a watch saw as they happened. Returns the number of changes.
        """
        self._watch()
        position = self._storage.engine.position()
        first_hour = (position.clock_ms - DAY_MS) // HOUR_MS + 1
        replayed: Counter[int] = Counter()
        count = 0
        for revision, clock_ms, (key, value), *_ in self._retained_events():
            if clock_ms // HOUR_MS >= first_hour:
                replayed[clock_ms // HOUR_MS] += hash((revision, clock_ms, key, value))
                count += 1
        assert replayed == {hour: checksum for hour, checksum in self._watched.items() if hour >= first_hour}
        return count

    def _retained_events(self) -> Iterator[list[Any]]:
        """Yield the event of every revision that is kept, read in pages as for `GET /history?prefix=`."""
        engine = self._storage.engine
        first: int | None = 1
        while first is not None:
            query = HistoryQuery(0, 0, 0, 0, 0, ipc.CHANGE_LIST, b"", b"", first - 1, ipc.NOW, BATCH_SIZE)
            with contextlib.closing(engine.view_with_history()) as view:
                search = ChangeSearch(engine, view, query, view.position.revision)
                while not search.advance():
                    pass
            yield from search.result.rows
            first = search.result.next_revision

    def _watch(self) -> None:
        while self._unseen <= self._storage.machine.revision:
            for revision, clock_ms, (key, value), *_ in self._storage.engine.history.read(self._unseen, limits.MIB):
                self._watched[clock_ms // HOUR_MS] += hash((revision, clock_ms, key, value))
                self._unseen = revision + 1

    def _key(self, revision: int) -> bytes:
        return self._keys[crc32(b"%d" % revision) % len(self._keys)]

    def _time_ms(self, revision: int) -> int:
        return 1 + int((revision - self._first) // BATCH_SIZE * self._batch_ms)


def _value(revision: int) -> bytes:
    return b"%d" % revision


def simulate_days(path: Path, revisions_a_day: int, keys: int) -> None:
    storage = EmbeddedStorage(path, PrefixRule(b"", age_ms=DAY_MS))
    days, process = SimulatedDays(storage, revisions_a_day, keys), psutil.Process()
    for _ in range(REPORTS):
        for _ in range(2 * revisions_a_day // BATCH_SIZE // REPORTS):
            days.apply_batch()
        kept = storage.upkeep.statistics()
        print(
            f"{storage.machine.revision:11,} revisions: {kept['rows']:11,} rows kept,"
            f" {kept['removed_total']:11,} removed, {process.memory_info().rss // limits.MIB:4} MiB of memory,"
            f" {days.read_us():6.0f} us a read",
            flush=True,
        )
    started = time.thread_time()
    count = days.replay()
    replay_us = (time.thread_time() - started) * 1e6 / count
    print(f"the replay of {count:,} changes is what the watch has seen, and took {replay_us:.0f} us a change")
    storage.close()
