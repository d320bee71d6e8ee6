"""Periodically verifies the closed segments of the log, to find damage while other nodes still have intact copies."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

from vaultdb import limits
from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.files import segment_numbers, segment_path, translate_read_errors
from vaultdb.errors import CorruptData, IoFailed, VaultError
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, wall_ms

_CHUNK_BYTES = 128 * limits.KIB
_PASS_INTERVAL_NS = 3_600 * NS_PER_S
"""The minimum time between the starts of two checks of the whole log, so that a short log is not read constantly."""


def check_segment(path: Path, number: int) -> Iterator[int]:
    """Read a closed segment from the disk and verify all checksums, yielding the bytes read since the last yield.

    It holds about _CHUNK_BYTES in memory. Raises CorruptData or OSError, including FileNotFoundError if the segment was
    deleted before it was opened.
    """
    with translate_read_errors(number), path.open("rb", buffering=_CHUNK_BYTES) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # read the disk, not the page cache
        size = os.fstat(file.fileno()).st_size
        start = read = 0
        while start < size:
            frame = fmt.decode_frame(file.read(fmt.FRAME_BYTES))
            if frame is None or start + fmt.FRAME_BYTES + frame.length > size:
                raise _damaged(path, start)
            crc = fmt.crc_seed(number, start, frame.kind)
            left = frame.length
            while left:
                chunk = file.read(min(left, _CHUNK_BYTES))
                if not chunk:
                    raise _damaged(path, start)
                crc = fmt.crc_of(chunk, crc)
                left -= len(chunk)
                read += len(chunk)
                if read >= _CHUNK_BYTES:
                    yield read
                    read = 0
            if crc != frame.crc:
                raise _damaged(path, start)
            start += fmt.FRAME_BYTES + frame.length
            read += fmt.FRAME_BYTES
        yield read


def _damaged(path: Path, offset: int) -> CorruptData:
    return CorruptData(
        f"log segment {path.name} is damaged at offset {offset}, in data that was already synced to disk"
    )


class LogScrub:
    """A thread that verifies all closed segments in `directory`, at most once an hour.

    It reads at most `bytes_per_s`; 0 disables it. It opens the files itself, and shares no state with the log.
    """

    def __init__(self, directory: Path, bytes_per_s: int, pass_interval_ns: int = _PASS_INTERVAL_NS) -> None:
        self._directory = directory
        self._bytes_per_s = bytes_per_s
        self._pass_interval_ns = pass_interval_ns
        self._failure: VaultError | None = None
        self._closing = threading.Event()
        self.passes_total = 0
        self.bytes_total = 0
        self.finished_ms = 0
        """The wall-clock time at which the last pass finished, or 0 if none has."""
        self._worker = threading.Thread(target=self._run, name="log-scrub", daemon=True)
        if bytes_per_s:
            self._worker.start()

    def check(self) -> None:
        """Raise the error that ended the thread, if any: CorruptData or IoFailed."""
        if self._failure is not None:
            raise self._failure

    def stats(self) -> dict[str, int]:
        return {
            "passes_total": self.passes_total,
            "bytes_total": self.bytes_total,
            "finished_ms": self.finished_ms,
        }

    def close(self) -> None:
        self._closing.set()
        if self._worker.is_alive():
            self._worker.join()

    def _run(self) -> None:
        try:
            while not self._closing.is_set():
                started_ns = monotonic_ns()
                self._pass()
                self._pause(self._pass_interval_ns - (monotonic_ns() - started_ns))
        except Exception as error:  # noqa: BLE001 - the loop must hear of whatever ends this thread
            self._failure = (
                error
                if isinstance(error, VaultError)
                else IoFailed(f"the background check of the log failed: {error!r}")
            )

    def _pass(self) -> None:
        for number in segment_numbers(self._directory)[:-1]:
            with contextlib.suppress(FileNotFoundError):
                for count in check_segment(segment_path(self._directory, number), number):
                    self.bytes_total += count
                    self._pause(count * NS_PER_S // self._bytes_per_s)
                    if self._closing.is_set():
                        return
        self.finished_ms = wall_ms()
        self.passes_total += 1

    def _pause(self, duration_ns: int) -> None:
        self._closing.wait(max(0, duration_ns) / NS_PER_S)
