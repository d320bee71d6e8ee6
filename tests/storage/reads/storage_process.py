"""Runs a real storage process, and scans its keys in pages as the api does."""

from __future__ import annotations

import multiprocessing
import os
import random
import shutil
import time
from collections.abc import Iterator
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


class ScanPass(NamedTuple):
    """The resident memory of the storage process before a scan of all keys, and the most during it."""

    before_bytes: int
    most_bytes: int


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
        """Run a scan to its end, and return its memory use. `pages` yields the number of keys in each page."""
        before_bytes = most_bytes = self._watched.memory_info().rss
        keys = 0
        for number, found in enumerate(pages):
            keys += found
            if number % 20 == 0:
                most_bytes = max(most_bytes, self._watched.memory_info().rss)
        after_bytes = self._watched.memory_info().rss
        assert keys == self._keys_count, f"{keys} keys came, with flags {flags}; there are {self._keys_count}"
        return ScanPass(before_bytes, max(most_bytes, after_bytes))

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
        source = random.Random(self._streamed)
        pairs = [(b"key/%016d" % number, source.randbytes(value_bytes)) for number in numbers]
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


def _run(path: Path) -> None:
    node = config.load(path, environment={}).node(0)
    supervision = SupervisorLink(os.open(os.devnull, os.O_WRONLY), os.getppid())
    supervision.install_signal_handlers()
    logs.configure(node.config.logging, process="storage")
    process.run(node, supervision)
