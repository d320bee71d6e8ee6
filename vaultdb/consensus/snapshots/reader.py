"""A thread that reads pieces of checkpoints for the peers that fetch them, at a limited rate.

The thread does the reading, the checksums and the throttling. The event loop only sends the finished pieces.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from crc32c import crc32c

from vaultdb.consensus.mailbox import Mailbox
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

_BURST_NS = NS_PER_S // 20
"""The most unused time that the rate limiter saves up for a burst."""
_JOIN_TIMEOUT_S = 5.0


class PieceRequest(NamedTuple):
    """A request for a piece of a snapshot's file. `route` is the routing id of the connection on which to reply."""

    route: bytes
    snapshot: str
    path: Path
    file: int
    offset: int
    length: int


class PieceResult(NamedTuple):
    """The data and checksum of a requested piece, or the reason why it could not be read."""

    request: PieceRequest
    data: bytes
    crc: int
    failure: str = ""
    """The reason why the piece could not be read, or "" on success."""


class PieceReader:
    """Reads requested pieces in a thread, and posts them to `done`. The event loop calls `submit` and `close`.

    A piece is skipped if `is_wanted` returns False just before it would be read.
    """

    def __init__(self, bytes_per_s: int, is_wanted: Callable[[PieceRequest], bool], done: Mailbox[PieceResult]) -> None:
        self._ns_per_byte = NS_PER_S / bytes_per_s
        self._is_wanted = is_wanted
        self._done = done
        self._requests: SimpleQueue[PieceRequest | None] = SimpleQueue()
        self._stopping = threading.Event()
        self._free_at_ns = 0
        self._worker = threading.Thread(target=self._run, name="snapshot-reader", daemon=True)
        self._worker.start()

    def submit(self, request: PieceRequest) -> None:
        """Queue a request. The caller limits how many are in flight."""
        self._requests.put(request)

    def close(self) -> None:
        self._stopping.set()
        self._requests.put(None)
        self._worker.join(_JOIN_TIMEOUT_S)

    def _run(self) -> None:
        while (request := self._requests.get()) is not None and not self._stopping.is_set():
            if self._is_wanted(request):
                self._wait_for_limit(request.length)
                self._done.put(_read(request))

    def _wait_for_limit(self, length: int) -> None:
        now_ns = monotonic_ns()
        self._free_at_ns = max(self._free_at_ns, now_ns - _BURST_NS)
        if self._free_at_ns > now_ns:
            self._stopping.wait((self._free_at_ns - now_ns) / NS_PER_S)
        self._free_at_ns += int(length * self._ns_per_byte)


def _read(request: PieceRequest) -> PieceResult:
    try:
        fd = os.open(request.path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            data = os.pread(fd, request.length, request.offset)
        finally:
            os.close(fd)
    except OSError as error:
        return PieceResult(request, b"", 0, f"{request.path} cannot be read: {error.strerror}")
    if len(data) != request.length:
        return PieceResult(request, b"", 0, f"{request.path} is shorter than its manifest says")
    return PieceResult(request, data, crc32c(data))
