"""Measures the cost of the write-ahead log without a cluster: syncs for different segment layouts, recovery, and
memory.

    python -m bench wal --layouts [--writers 1 5] [--seconds 0.5] [--rounds 20]
    python -m bench wal --recovery [--gib 1.0]
    python -m bench wal --memory

All three accept --dir DIRECTORY, on the disk to measure. `--layouts` compares three ways to lay out a segment:
appending, which also moves the end of the file; allocating in advance with fallocate, which leaves every block marked
as unwritten; and overwriting, as in a recycled or zero-filled file. Every writer is a process with its own file. The
layouts take many short turns, because disks are shared. The output has the median of all turns, and the best turn of
each layout.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import random
import resource
import shutil
import statistics
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.config import LogSettings
from vaultdb.consensus.log.index import BYTES_PER_ENTRY
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Entry, EntryKind

RECORD_BYTES = (100, 8_000)
"""The range of record sizes, with uniform distribution: 4 KiB on average."""
SEGMENT_BYTES = 4 * limits.MIB
VOTERS = Membership((1, 2, 3))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("--layouts", action="store_true")
    what.add_argument("--recovery", action="store_true")
    what.add_argument("--memory", action="store_true")
    parser.add_argument("--writers", type=int, nargs="+", default=[1, 5])
    parser.add_argument("--seconds", type=float, default=0.5)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--gib", type=float, default=1.0)
    parser.add_argument("--dir", type=Path, default=None)
    arguments = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="vdb-bench", dir=arguments.dir))
    try:
        if arguments.layouts:
            for writers in arguments.writers:
                compare_layouts(directory, writers, arguments.seconds, arguments.rounds)
        elif arguments.recovery:
            measure_recovery(directory, round(arguments.gib * (1 << 30)))
        else:
            measure_memory(directory)
    finally:
        shutil.rmtree(directory)


# Layouts.


class Layout:
    """The baseline layout: each record is appended to the end of the file."""

    def __init__(self, path: Path) -> None:
        self.fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        self.size = 0
        self.prepare()
        os.fsync(self.fd)

    def prepare(self) -> None:
        """Prepare the file. This is not measured."""

    def write(self, record: bytes) -> None:
        self.size += os.pwrite(self.fd, record, self.size)
        os.fdatasync(self.fd)


class Fallocated(Layout):
    """Allocates the whole segment in advance with fallocate."""

    def prepare(self) -> None:
        os.posix_fallocate(self.fd, 0, SEGMENT_BYTES + RECORD_BYTES[1])


class Recycled(Layout):
    """Overwrites a file that was fully written before, as if an old segment were reused."""

    def prepare(self) -> None:
        os.pwrite(self.fd, os.urandom(SEGMENT_BYTES + RECORD_BYTES[1]), 0)


class FilledAhead(Layout):
    """A layout that keeps the file filled with zeros ahead of the records. When a record reaches beyond the zeros, more
    zeros are written together with it.
    """

    chunk_bytes = 256 * limits.KIB

    def prepare(self) -> None:
        self.filled = 0

    def write(self, record: bytes) -> None:
        end = self.size + len(record)
        if end > self.filled:
            self.filled = end + self.chunk_bytes
            record += bytes(self.chunk_bytes)
        os.pwrite(self.fd, record, self.size)
        os.fdatasync(self.fd)
        self.size = end


class FilledFarAhead(FilledAhead):
    chunk_bytes = 1 * limits.MIB


LAYOUTS: dict[str, type[Layout]] = {
    "appended": Layout,
    "fallocated": Fallocated,
    "recycled": Recycled,
    "filled 256 KiB ahead": FilledAhead,
    "filled 1 MiB ahead": FilledFarAhead,
}


class LayoutTiming(NamedTuple):
    """The rate and latency of syncs in one run of a layout."""

    syncs_per_s: float
    p50_us: float
    p99_us: float


def compare_layouts(directory: Path, writers: int, seconds: float, rounds: int) -> None:
    runs: dict[str, list[LayoutTiming]] = {name: [] for name in LAYOUTS}
    for _ in range(rounds):
        for name in LAYOUTS:
            runs[name].append(run_layout(directory, name, writers, seconds))
    appended = statistics.median(run.syncs_per_s for run in runs["appended"])
    for name, of_layout in runs.items():
        rate, p50, p99 = (statistics.median(column) for column in zip(*of_layout, strict=True))
        best = max(of_layout)
        print(
            f"{writers} writers, {name:20} {rate:8,.0f} syncs/s in all ({rate / appended - 1:+.0%})"
            f"   p50 {p50:6,.0f} us   p99 {p99:7,.0f} us"
            f"   best {best.syncs_per_s:8,.0f} syncs/s, p50 {best.p50_us:6,.0f} us"
        )


def run_layout(directory: Path, name: str, writers: int, seconds: float) -> LayoutTiming:
    fork = multiprocessing.get_context("fork")
    times: multiprocessing.SimpleQueue[list[float]] = fork.SimpleQueue()
    start = fork.Barrier(writers)

    def work() -> None:
        path = directory / f"{os.getpid()}.log"
        layout = LAYOUTS[name](path)
        start.wait()
        times.put(write_for(seconds, path, layout))
        path.unlink()

    processes = [fork.Process(target=work) for _ in range(writers)]
    for process in processes:
        process.start()
    all_us = sorted(one for _ in processes for one in times.get())
    for process in processes:
        process.join()
    return LayoutTiming(len(all_us) / seconds, all_us[len(all_us) // 2], all_us[len(all_us) * 99 // 100])


def write_for(seconds: float, path: Path, layout: Layout) -> list[float]:
    """Write and sync records one after another. Returns the microseconds that each took."""
    rng = random.Random(os.getpid())
    data = rng.randbytes(RECORD_BYTES[1])
    times: list[float] = []
    left_s = seconds
    while left_s > 0:
        if layout.size > SEGMENT_BYTES:
            os.close(layout.fd)
            layout = type(layout)(path)
        size = rng.randint(*RECORD_BYTES)
        started = time.perf_counter()
        layout.write(data[:size])
        took_s = time.perf_counter() - started
        times.append(took_s * 1e6)
        left_s -= took_s
    os.close(layout.fd)
    return times


# Recovery and memory.


def measure_recovery(directory: Path, size: int) -> None:
    for title, payload_bytes in (
        ("one put of 100 B an entry", 130),
        ("20 puts of 100 B an entry", 2_600),
        ("entries of 1 MiB", limits.MIB),
    ):
        path = directory / str(payload_bytes)
        entries = write_log(path, size, payload_bytes)
        times = []
        for _ in range(3):
            started, cpu_started = time.perf_counter(), time.process_time()
            log = open_log(path)
            times.append((time.perf_counter() - started, time.process_time() - cpu_started))
            log.close()
        wall_s, cpu_s = min(times)
        print(
            f"{title}: {size / (1 << 30):.2f} GiB, {entries:,} entries recovered in {wall_s:.2f} s"
            f" ({cpu_s:.2f} s of processor time, {size / (1 << 20) / wall_s:,.0f} MiB/s), file in the page cache;"
            f" peak {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:.0f} MiB resident"
        )
        shutil.rmtree(path)


def measure_memory(directory: Path) -> None:
    """Measure the memory that the index uses per entry."""
    before = resident_bytes()
    entries = write_log(directory / "log", 64 * limits.MIB, 0)
    log = open_log(directory / "log")
    grown = (resident_bytes() - before) / entries
    print(
        f"{entries:,} entries in the index: {BYTES_PER_ENTRY} B each by its columns;"
        f" the process grew by {grown:.0f} B each, what recovery took for a moment included"
    )
    log.close()


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()


def open_log(path: Path) -> WriteAheadLog:
    return WriteAheadLog(path, "bench", 1, VOTERS)


def write_log(path: Path, size: int, payload_bytes: int) -> int:
    """Write a log of `size` bytes with one entry per record, without syncs. Returns the number of entries."""
    log = open_log(path)
    tail = log.tail()
    payload = random.Random(1).randbytes(payload_bytes)
    segment_bytes = LogSettings().segment_bytes
    fdatasync = os.fdatasync
    setattr(os, "fdatasync", lambda _fd: None)  # noqa: B010
    index = 0
    try:
        while log.size_bytes < size:
            index += 1
            log.written(tail.write(None, [Entry(1, index, EntryKind.COMMAND, payload)], segment_bytes))
    finally:
        os.fdatasync = fdatasync
    tail.close()
    log.close()
    return index
