"""Measures how fast a real storage process streams a range, and whether its memory stays flat meanwhile.

    python -m bench scan [--keys 1000000] [--value-bytes 100] [--dir DIRECTORY] [--no-writes] [--du]

Keys are applied as committed entries. Then the whole range is read as the api would read it: in pages from one view,
with the next page requested before the last one is used. In the last pass, keys are overwritten meanwhile, in
entries of 100. Each line of output is one pass: keys per second by the clock, processor time of the storage process per
key, and the resident memory of the process before and after, with its maximum.

With --du, it measures `vaultdb du` and `vaultdb compact` instead. A client reads a key every millisecond, first alone,
then while usage queries follow each other without a pause, and then during a compaction. Each line has the latency of
the reads, and the duration and the result of the other work.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import random
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import zmq
from msgspec.structs import astuple

from vaultdb import config, limits
from vaultdb.kv import commands
from vaultdb.runtime import logs
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.storage import process
from vaultdb.supervisor.ownership import make_private_dir
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack
from vaultdb.wire.sockets import bind_router, connect_dealer

KEYS_PER_ENTRY = 100
PAGE_KEYS = 10_000
TIMEOUT_MS = 60_000
_READ_PAUSE_MS = 1
_PASS_S = 3
_CONFIG = """
data_dir = "{data_dir}"
[[node]]
id = 0
name = "node0"
host = "127.0.0.1"
http_port = 1
peer_port = 2
native_port = 3
[logging]
level = "error"
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--dir", type=Path, default=None)
    parser.add_argument("--writes", action=argparse.BooleanOptionalAction, default=True)
    parser.add_argument("--du", action="store_true")
    arguments = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="vdb", dir=arguments.dir))
    storage = StorageUnderTest(directory)
    try:
        storage.load(arguments.keys, arguments.value_bytes)
        print(f"{arguments.keys:,} keys, values of {arguments.value_bytes} bytes")
        if arguments.du:
            measure_space(storage)
            return
        for title, flags in (
            ("forwards", 0), ("forwards", 0), ("backwards", ipc.REVERSE), ("keys only", ipc.KEYS_ONLY),
            ("count", ipc.COUNT_ONLY),
        ):  # fmt: skip
            report(title, storage.measure(flags, storage.scan(flags)))
        if arguments.writes:
            report("forwards, beside writes", storage.measure(0, storage.scan(0, arguments.value_bytes)))
    finally:
        storage.close()
        shutil.rmtree(directory)


def measure_space(storage: StorageUnderTest) -> None:
    """Print the latency of reads in three situations: on an idle store, during disk usage queries (`vaultdb du`), and
    during a compaction.
    """

    def show(title: str, reads_ms: list[float], other: str = "") -> None:
        p50, p99 = (statistics.quantiles(reads_ms, n=100, method="inclusive")[at] for at in (49, 98))
        print(f"{title:24}reads: p50 {p50:5.2f}, p99 {p99:5.2f}, max {max(reads_ms):6.2f} ms. {other}", flush=True)

    reads_ms: list[float] = []
    end = time.perf_counter() + _PASS_S
    storage.read_while(lambda: time.perf_counter() < end, reads_ms)
    show("alone", reads_ms)
    for title, prefix in (
        ("du, one folder", b""),
        ("du, no folders", b"key/"),
        ("du, 10,000 keys", b"key/" + b"0" * 12),
    ):
        reads_ms, times_ms = [], list[float]()
        while sum(times_ms) < 1_000 * _PASS_S:
            started = time.perf_counter()
            deadline_ns = time.monotonic_ns() + TIMEOUT_MS * 1_000_000
            found = storage.ask(ipc.Usage, [0, 0, deadline_ns, prefix, b"", b"/", False, 100], reads_ms)
            times_ms.append(1_000 * (time.perf_counter() - started))
        took = f"du: p50 {statistics.median(times_ms):.0f}, max {max(times_ms):.0f} ms"
        show(title, reads_ms, f"{took}; {found['keys']:,} keys ({found['accuracy']})")
    reads_ms, started = [], time.perf_counter()
    while (state := storage.ask(ipc.Compact, [1, 0], reads_ms))["running"]:
        pass
    show("compact", reads_ms, f"{time.perf_counter() - started:.1f} s; {state['error'] or 'done'}")


class ScanPass(NamedTuple):
    """The time and memory that one scan of all keys took."""

    keys: int
    seconds: float
    cpu_seconds: float
    before_bytes: int
    after_bytes: int
    most_bytes: int


def report(title: str, done: ScanPass) -> None:
    memory = ", ".join(f"{size / 1e6:.0f}" for size in (done.before_bytes, done.after_bytes, done.most_bytes))
    print(
        f"{title:28}{done.keys / done.seconds:12,.0f} keys/s {done.cpu_seconds / done.keys * 1e6:6.2f} us of processor"
        f" time each; RSS in MB before, after, at most: {memory}",
        flush=True,
    )


class StorageUnderTest:
    """Runs a real storage process, and stands in for the api and consensus processes that it talks to."""

    def __init__(self, directory: Path) -> None:
        path = directory / "config.toml"
        path.write_text(_CONFIG.format(data_dir=directory / "data"), encoding="utf-8")
        self._node = config.load(path, environment={}).node(0)
        os.close(make_private_dir(self._node.runtime_dir, levels=2))
        # Spawn instead of fork: a forked child would wait forever for any RocksDB threads of this process.
        self._process = multiprocessing.get_context("spawn").Process(target=_run, args=(path,))
        self._process.start()
        assert self._process.pid is not None
        self._watched = psutil.Process(self._process.pid)
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._consensus = bind_router(self._context, self._node.consensus_endpoint)
        self._api = connect_dealer(self._context, self._node.storage_endpoint, ipc.API)
        self._subscriber = self._applied = self._streamed = 0
        self._batch = 0
        self._answer: dict[str, Any] | None = None
        self._keys_count = 0
        while not self._subscriber:
            self._receive_report(TIMEOUT_MS)

    def load(self, keys_count: int, value_bytes: int) -> None:
        """Write all keys once, in random order, and wait until the storage process has applied them."""
        self._keys_count = keys_count
        numbers = random.Random(1).sample(range(keys_count), keys_count)
        for first in range(0, keys_count, KEYS_PER_ENTRY):
            self._write(numbers[first : first + KEYS_PER_ENTRY], value_bytes)
        while self._applied < self._streamed:
            self._receive_report(TIMEOUT_MS)

    def measure(self, flags: int, pages: Iterator[int]) -> ScanPass:
        """Run a scan to its end, and return its time and memory use. `pages` yields the number of keys in each page."""
        before_bytes = most_bytes = self._watched.memory_info().rss
        cpu, started = self._cpu_seconds(), time.perf_counter()
        keys = 0
        for number, found in enumerate(pages):
            keys += found
            if number % 20 == 0:
                most_bytes = max(most_bytes, self._watched.memory_info().rss)
        seconds, cpu_seconds = time.perf_counter() - started, self._cpu_seconds() - cpu
        after_bytes = self._watched.memory_info().rss
        assert keys == self._keys_count, f"{keys} keys came, with flags {flags}; there are {self._keys_count}"
        return ScanPass(keys, seconds, cpu_seconds, before_bytes, after_bytes, max(most_bytes, after_bytes))

    def scan(self, flags: int, overwrite_bytes: int = 0) -> Iterator[int]:
        """Scan all keys, and yield the number of keys in each page. The next page is always requested in advance.

        Checks that all pages come from the same snapshot and are in order.
        """
        start = end = b""
        source = random.Random(2)
        self._request_page(0, start, end, flags)
        instant: list[int] | None = None
        last: bytes | None = None
        while True:
            applied_index, revision, view, rows, more, count, rest = self._page()
            instant = instant or [applied_index, revision]
            assert instant == [applied_index, revision], "the pages are of several states"
            if more:
                if flags & ipc.REVERSE:
                    end = rest
                else:
                    start = rest
                self._request_page(view, start, end, flags)
            if rows:
                assert last is None or (rows[0][0] < last if flags & ipc.REVERSE else rows[0][0] > last), "out of order"
                last = rows[-1][0]
            if overwrite_bytes and self._streamed - self._applied < 100:
                for _ in range(10):
                    self._write([source.randrange(self._keys_count) for _ in range(KEYS_PER_ENTRY)], overwrite_bytes)
            yield count
            if not more:
                return

    def ask(self, kind: type[ipc.Message], fields: list[Any], reads_ms: list[float]) -> dict[str, Any]:
        """Send the storage process a disk usage or compaction request of this `kind`, and return its answer. While
        waiting, read keys and append their latencies to `reads_ms`.
        """
        self._answer = None
        self._api.send(ipc.encode(kind(*[1, 0, *fields])))
        self.read_while(lambda: self._answer is None, reads_ms)
        assert self._answer is not None
        return self._answer

    def read_while(self, goes_on: Callable[[], bool], reads_ms: list[float]) -> None:
        """Read random keys one at a time, and append the latency of each read to `reads_ms`."""
        while goes_on():
            time.sleep(_READ_PAUSE_MS / 1_000)
            key = b"key/%016d" % random.randrange(self._keys_count)
            started_ns = time.monotonic_ns()
            self._api.send(ipc.encode(ipc.Read(1, 0, 0, 0, started_ns + TIMEOUT_MS * 1_000_000, [key])))
            while True:
                assert self._api.poll(TIMEOUT_MS), "no reply came"
                reply = ipc.decode(self._api.recv())
                if not isinstance(reply, ipc.Document):
                    break
                self._answer = reply.fields
            reads_ms.append((time.monotonic_ns() - started_ns) / 1e6)

    def close(self) -> None:
        self._context.destroy(linger=0)
        self._process.kill()
        self._process.join()
        shutil.rmtree(self._node.runtime_dir.parent, ignore_errors=True)

    def _request_page(self, view: int, start: bytes, end: bytes, flags: int) -> None:
        self._batch += 1
        deadline_ns = time.monotonic_ns() + TIMEOUT_MS * 1_000_000
        self._api.send(
            ipc.encode(ipc.Scan(1, self._batch, 0, 0, deadline_ns, view, start, end, PAGE_KEYS, flags | ipc.KEEP, 0))
        )

    def _page(self) -> list[Any]:
        assert self._api.poll(TIMEOUT_MS), "no page came"
        page: list[Any]
        _, batch, *page = astuple(ipc.decode(self._api.recv()))
        assert batch == self._batch
        assert page[2] >= 0, "the view is gone"
        return page

    def _write(self, numbers: list[int], value_bytes: int) -> None:
        pairs = [(b"key/%016d" % number, random.Random(number).randbytes(value_bytes)) for number in numbers]
        entry = pack([1, [[1, 1, 1, pack([[1, commands.put(pairs)]])]]])
        self._streamed += 1
        self._consensus.send_multipart(
            [ipc.STORAGE, ipc.encode(ipc.Entries(self._subscriber, self._streamed, [entry]))]
        )
        while (self._streamed - self._applied) * len(entry) > limits.APPLY_WINDOW_BYTES:
            self._receive_report(TIMEOUT_MS)
        while self._consensus.poll(0):
            self._receive_report(0)

    def _receive_report(self, timeout_ms: int) -> None:
        assert self._consensus.poll(timeout_ms), "no report came"
        report = ipc.decode(self._consensus.recv_multipart()[1])
        assert isinstance(report, ipc.Position)
        self._subscriber, self._applied = report.instance_id, report.applied_index

    def _cpu_seconds(self) -> float:
        times = self._watched.cpu_times()
        return float(times.user + times.system)


def _run(path: Path) -> None:
    node = config.load(path, environment={}).node(0)
    supervision = SupervisorLink(os.open(os.devnull, os.O_WRONLY), os.getppid())
    supervision.install_signal_handlers()
    logs.configure(node.config.logging, process="storage")
    process.run(node, supervision)
