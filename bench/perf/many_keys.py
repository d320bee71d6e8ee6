"""Measures what many keys cost the storage process: state machine, cache and RocksDB in one thread, without sockets.

    python -m bench many-keys [--keys 10000000] [--value-bytes 100] [--per-turn 100] [--dir DIRECTORY]
                              [--set storage.memtable_bytes=33554432 ...]

New keys are written at full speed in random order, one per command, with `--per-turn` commands in a RocksDB batch.
There is a line of output per hundred thousand keys up to a million, and per million after that. It shows the rate since
the last line, by the clock and by the processor time of this thread and of the whole process (including flushes and
compactions), write amplification, size on disk, and memory. At the end the last rate is compared with the first one,
and keys are read at random once compaction has finished. Then a new process opens the database, with its files out of
the page cache, after a clean stop and after a kill -9, and the time to the first value read is measured.
"""

from __future__ import annotations

import os
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psutil

from bench.harness import tables
from bench.harness.cluster import wait_until
from bench.harness.results import plain_parser
from bench.perf.large_data import SETTLES_WITHIN_MS, is_settled
from vaultdb import config, limits
from vaultdb.config import StorageSettings
from vaultdb.kv import commands
from vaultdb.kv.machine import StateMachine
from vaultdb.runtime.garbage_collector import tune_garbage_collector
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher

COLUMNS = ("keys stored", "puts/s", "write amplification", "disk (MB)", "memory (MB)")
"""The headings of the summary table. It has a row for each power of ten of stored keys, and a row for the final
number, whose sizes are taken after compaction has finished.
"""
STEP_KEYS = 100_000
LARGE_STEP_KEYS = 1_000_000
READ_KEYS = 100_000
_SCATTER = 0x9E3779B97F4A7C15
"""An odd multiplier that scrambles key numbers. Modulo 2**64 it maps distinct numbers to distinct keys."""


def main() -> None:
    parser = plain_parser(__doc__)
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--per-turn", type=int, default=100)
    parser.add_argument("--dir", type=Path, default=None)
    parser.add_argument("--set", action="append", default=[], metavar="storage.FIELD=VALUE")
    arguments = parser.parse_args()
    settings = config.load(Path(__file__).parents[2] / "config" / "local.toml", overrides=arguments.set).storage
    tune_garbage_collector()
    directory = Path(tempfile.mkdtemp(prefix="vdb-bench", dir=arguments.dir))
    try:
        load(directory / "db", settings, arguments.keys, arguments.value_bytes, arguments.per_turn)
        measure_start("after a clean stop", directory / "db", settings)
        measure_start("after a kill -9", directory / "db", settings)
    finally:
        shutil.rmtree(directory)


def key_of(number: int) -> bytes:
    return b"key/%016x" % (number * _SCATTER & 0xFFFF_FFFF_FFFF_FFFF)


def steps(keys_count: int) -> Iterator[tuple[int, int]]:
    """Split the key numbers into ranges, after each of which a line of results is printed, and yield (first, end) for
    each.
    """
    first = 0
    while first < keys_count:
        size = STEP_KEYS if first < LARGE_STEP_KEYS else LARGE_STEP_KEYS
        yield first, min(first + size, keys_count)
        first += size


def load(path: Path, settings: StorageSettings, keys_count: int, value_bytes: int, batch_size: int) -> None:
    engine = Engine(path, settings)
    machine = StateMachine(CachedStore(engine, ValueCache(settings.cache_bytes)))
    flusher = Flusher(engine, settings, DiskSpace(path, reserve_bytes=0))
    noise = os.urandom(value_bytes + limits.MIB)  # random, so that RocksDB cannot compress a block
    print(f"{'keys':>12}{'put/s':>10}{'us':>7}{'us, all':>9}{'amplif.':>9}{'disk MB':>9}{'RSS MB':>8}  files per level")
    first_rate = worst_rate = rate = 0.0
    summary = []
    for first, end in steps(keys_count):
        started, cpu, cpu_all = time.perf_counter(), time.thread_time(), time.process_time()
        for number in range(first, end, batch_size):
            requests: list[object] = []
            for one in range(number, min(number + batch_size, end)):
                at = one * 127 % limits.MIB
                requests.append([one, [commands.PUT, [key_of(one), noise[at : at + value_bytes]]]])
            machine.begin(machine.applied_index + 1, stamp_ms=1)
            machine.apply(requests)
            machine.write()
            flusher.poll(time.monotonic_ns())
        rate = (end - first) / (time.perf_counter() - started)
        first_rate = first_rate or rate
        worst_rate = min(worst_rate or rate, rate)
        cpu_us = (time.thread_time() - cpu) * 1e6 / (end - first)
        cpu_all_us = (time.process_time() - cpu_all) * 1e6 / (end - first)
        print(f"{end:12,}{rate:10,.0f}{cpu_us:7.2f}{cpu_all_us:9.2f}{figures(engine)}", flush=True)
        if end < keys_count and str(end).rstrip("0") == "1":
            summary.append((f"{end:,}", f"{rate:,.0f}", *footprint(engine)))
    flusher.close()
    started = time.perf_counter()
    wait_until(lambda: is_settled(engine.statistics()), "compaction has finished", SETTLES_WITHIN_MS)
    print(f"compaction finished {time.perf_counter() - started:.1f} s after the last write:{figures(engine)}")
    summary.append((f"{keys_count:,}", f"{rate:,.0f}", *footprint(engine)))
    print(tables.table(COLUMNS, summary))
    print(f"the last rate is {rate / first_rate:.2f} of the first, the worst {worst_rate / first_rate:.2f}")
    for keys_per_read in (1, 100):
        measure_reads(engine, keys_count, keys_per_read)
    engine.close()


def measure_reads(engine: Engine, keys_count: int, keys_per_read: int) -> None:
    """Measure reads from RocksDB that bypass VaultDB's own cache."""
    source = random.Random(keys_per_read)
    wanted = [key_of(source.randrange(keys_count)) for _ in range(min(keys_count, READ_KEYS))]
    cpu = time.thread_time()
    for first in range(0, len(wanted), keys_per_read):
        found = engine.read(wanted[first : first + keys_per_read])
        assert None not in found
    cpu_us = (time.thread_time() - cpu) * 1e6 / len(wanted)
    print(f"get, {keys_per_read} a read, from RocksDB: {cpu_us:.2f} us of processor time a key")


def footprint(engine: Engine) -> tuple[str, str, str]:
    """Format the write amplification, the size on disk in MB, and the resident memory in MB."""
    found, resident = engine.statistics(), psutil.Process().memory_info().rss
    return f"{found['write_amplification']:.2f}", f"{found['sst_bytes'] / 1e6:,.0f}", f"{resident / 1e6:.0f}"


def figures(engine: Engine) -> str:
    found = engine.statistics()
    levels = "/".join(str(found[f"level{level}_files"]) for level in range(7))
    amplification, disk, resident = footprint(engine)
    stalled = f", stalled {found['write_stall_us'] / 1e6:.1f} s" if found["write_stall_us"] else ""
    return f"{amplification:>9}{disk:>9}{resident:>8}  {levels}{stalled}"


def measure_start(title: str, path: Path, settings: StorageSettings) -> None:
    """Measure the time to open the database and read a key. A child process does so, and exits without closing it."""
    for file in path.iterdir():
        with file.open("rb") as opened:
            os.fsync(opened.fileno())
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    child = os.fork()
    if child == 0:
        started = time.perf_counter()
        engine = Engine(path, settings)
        opened_s = time.perf_counter() - started
        (value,) = engine.read([key_of(0)])
        serving_s = time.perf_counter() - started
        resident = psutil.Process().memory_info().rss / 1e6
        print(
            f"start {title}: open {opened_s * 1e3:.0f} ms, first value {serving_s * 1e3:.0f} ms, RSS {resident:.0f} MB"
        )
        sys.stdout.flush()
        os._exit(0 if value is not None else 1)
    assert os.waitpid(child, 0)[1] == 0, "the first key is not there"
