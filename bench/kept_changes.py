"""Measures what rules of retention cost a storage process, and plays two days of which one is kept.

    python -m bench.kept_changes [--revisions 10000000] [--keys 10000] [--dir DIRECTORY]

First the processor time of a put without a rule, with a rule for other keys, and with one for all keys: in turn, so
that a busy machine disturbs all of them alike. Then two days of log time with `--revisions` puts each, as fast as they
go, of which a rule keeps the last day. Each line tells the rows kept, the memory of the process, and the time of a read
at a random time that is kept. All of these reads are checked. Meanwhile the changes are followed as a watch does; at
the end, the last day is replayed from what is kept, and must be what the watch has seen.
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
from pathlib import Path
from zlib import crc32

import psutil

from bench.storage_micro import shuffled
from vaultdb import limits, logs
from vaultdb.config import LoggingSettings, StorageSettings
from vaultdb.kv import commands, retention
from vaultdb.kv.machine import Machine
from vaultdb.kv.retention import Rule
from vaultdb.storage.cache import Cache
from vaultdb.storage.disk_space import DiskSpace
from vaultdb.storage.engine import Engine
from vaultdb.storage.flusher import Flusher
from vaultdb.storage.key_history import KeyHistory
from vaultdb.storage.store import CachedStore
from vaultdb.storage.upkeep import Upkeep
from vaultdb.supervision import calm_garbage_collector

SECOND_MS = 1_000
HOUR_MS = 3_600 * SECOND_MS
DAY_MS = 24 * HOUR_MS
ROUNDS = 5
PUTS = 100_000
VALUE = random.Random(1).randbytes(100)
A_TURN = 100
READS = 500
REPORTS = 10
_WATCHED_TOGETHER = 5_000


class Storage:
    """The parts of a storage process, without its sockets."""

    def __init__(self, path: Path, *rules: Rule) -> None:
        settings = StorageSettings()
        self.engine = Engine(path, settings)
        self.machine = Machine(CachedStore(self.engine, Cache(settings.cache_bytes)))
        self._flusher = Flusher(self.engine, settings, DiskSpace(path, reserve_bytes=0))
        self.upkeep = Upkeep(self.engine, lambda: True)
        self.apply([[commands.PUT, [limits.RETENTION_KEY, retention.packed(rules)]]], 1)
        while self.upkeep.statistics()["rules_incomplete"]:
            self.upkeep.advance(time.monotonic_ns())

    def apply(self, orders: list[commands.Command], stamp_ms: int) -> None:
        self.machine.begin(self.machine.applied_index + 1, stamp_ms)
        self.machine.apply([[number, command] for number, command in enumerate(orders)])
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
    calm_garbage_collector()
    logs.configure(LoggingSettings(level="error"), process="bench")
    directory = Path(tempfile.mkdtemp(prefix="vdb-bench", dir=arguments.dir))
    try:
        measure_puts(directory)
        if arguments.revisions:
            play_days(directory / "days", arguments.revisions, arguments.keys)
    finally:
        shutil.rmtree(directory)


def measure_puts(directory: Path) -> None:
    stores = {
        "without a rule": Storage(directory / "none"),
        "with a rule for other keys": Storage(directory / "other", Rule(b"risk/")),
        "with a rule for all keys": Storage(directory / "all", Rule(b"")),
    }
    keys = shuffled([b"key/%012d" % number for number in range(PUTS)])
    for a_turn in (1, A_TURN):
        times: dict[str, list[float]] = {title: [] for title in stores}
        puts = keys[: PUTS // 10] if a_turn == 1 else keys
        for _ in range(ROUNDS):
            for title, storage in stores.items():
                orders = [[commands.PUT, [key, VALUE]] for key in puts]
                started = time.thread_time()
                for at in range(0, len(orders), a_turn):
                    storage.apply(orders[at : at + a_turn], 1)
                times[title].append((time.thread_time() - started) * 1e6 / len(orders))
        for title, some in times.items():
            print(f"put, {a_turn:3} a turn, {title:28}{statistics.median(some):8.2f} us of processor time")
    for storage in stores.values():
        storage.close()


class Days:
    """Puts at an even pace. Each revision determines its key, its value and its time, so nothing is remembered."""

    def __init__(self, storage: Storage, revisions_a_day: int, keys: int) -> None:
        self._storage = storage
        self._turn_ms = DAY_MS * A_TURN / revisions_a_day
        self._keys = [b"key/%06d" % number for number in range(keys)]
        self._first = self._unseen = storage.machine.revision + 1
        self._random = random.Random(2)
        self._watched: Counter[int] = Counter()
        """By the hour, the sum of the checksums of the changes that the watch has seen."""

    def play_turn(self) -> None:
        storage = self._storage
        revisions = range(storage.machine.revision + 1, storage.machine.revision + 1 + A_TURN)
        orders = [[commands.PUT, [self._key(revision), _value(revision)]] for revision in revisions]
        storage.apply(orders, self._time_ms(revisions[0]))
        storage.upkeep.advance(time.monotonic_ns())
        if storage.machine.revision - self._unseen >= _WATCHED_TOGETHER:
            self._watch()

    def read_us(self) -> float:
        """Reads keys at random times of the last day. Returns the processor time of one read."""
        engine = self._storage.engine
        now_ms = engine.position().clock_ms
        begin_ms = max(self._time_ms(self._first + A_TURN) + SECOND_MS, now_ms - DAY_MS + SECOND_MS)
        with contextlib.closing(engine.view_with_history()) as view:
            history = KeyHistory(view)
            started = time.thread_time()
            for _ in range(READS):
                at_ms = self._random.randint(begin_ms, now_ms)
                revision = engine.retention.revision_at(at_ms)
                assert at_ms - SECOND_MS - self._turn_ms <= self._time_ms(revision) <= at_ms
                assert history.at(self._key(revision), revision) == [_value(revision), revision]
        return (time.thread_time() - started) * 1e6 / READS

    def replay(self) -> int:
        """Compares the whole hours of the last day with what the watch has seen. Returns the number of changes."""
        self._watch()
        position = self._storage.engine.position()
        first_hour = (position.clock_ms - DAY_MS) // HOUR_MS + 1
        replayed: Counter[int] = Counter()
        count = 0
        with contextlib.closing(self._storage.engine.view_with_history()) as view:
            history = KeyHistory(view)
            for key in self._keys:
                changes, _ = history.changes(key, position.revision, position.revision, 1 << 40)
                for revision, clock_ms, value, _ in changes:
                    if clock_ms // HOUR_MS >= first_hour:
                        replayed[clock_ms // HOUR_MS] += hash((revision, clock_ms, key, value))
                        count += 1
        assert replayed == {hour: checksum for hour, checksum in self._watched.items() if hour >= first_hour}
        return count

    def _watch(self) -> None:
        while self._unseen <= self._storage.machine.revision:
            for revision, clock_ms, (key, value), *_ in self._storage.engine.history.read(self._unseen, limits.MIB):
                self._watched[clock_ms // HOUR_MS] += hash((revision, clock_ms, key, value))
                self._unseen = revision + 1

    def _key(self, revision: int) -> bytes:
        return self._keys[crc32(b"%d" % revision) % len(self._keys)]

    def _time_ms(self, revision: int) -> int:
        return 1 + int((revision - self._first) // A_TURN * self._turn_ms)


def _value(revision: int) -> bytes:
    return b"%d" % revision


def play_days(path: Path, revisions_a_day: int, keys: int) -> None:
    storage = Storage(path, Rule(b"", age_ms=DAY_MS))
    days, process = Days(storage, revisions_a_day, keys), psutil.Process()
    for _ in range(REPORTS):
        for _ in range(2 * revisions_a_day // A_TURN // REPORTS):
            days.play_turn()
        kept = storage.upkeep.statistics()
        print(
            f"{storage.machine.revision:11,} revisions: {kept['rows']:11,} rows kept,"
            f" {kept['removed_total']:11,} removed, {process.memory_info().rss // limits.MIB:4} MiB of memory,"
            f" {days.read_us():6.0f} us a read",
            flush=True,
        )
    print(f"the replay of {days.replay():,} changes is what the watch has seen")
    storage.close()


if __name__ == "__main__":
    main()
