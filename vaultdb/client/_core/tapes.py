"""Reads a tape (an append-only sequence of numbered keys under a prefix) in order: first the stored entries with a
scan, and then new ones with a watch. This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.ranges import Paginator, ResumingWatcher
from vaultdb.client._core.requests import KeyRange, ScanPage, WatchRequest
from vaultdb.client._core.steps import Steps
from vaultdb.errors import Compacted, Conflict, CursorExpired


class RawEntry(NamedTuple):
    """An entry of a tape (an append-only sequence of numbered keys) whose value has not been decoded yet."""

    number: int
    value: bytes | None
    """The entry's encoded value. None means that this is not a real entry, but a signal that all entries before
    `number` have been received.
    """
    revision: int


def entry_key(prefix: str, number: int) -> str:
    return f"{prefix}{number:0{limits.TAPE_NUMBER_DIGITS}}"


class TapeReader:
    """Receives the entries of a tape (an append-only sequence of numbered keys) that follow the number `after`. An
    entry is skipped only if it was deleted before it could be read.

    The reader scans only up to the tape's last number, and accepts only the next number from a watch. A key that
    someone has put far ahead of the tape therefore does not make it skip entries. Any method can be interrupted and
    called again.
    """

    def __init__(self, calls: ClientCalls[Any], prefix: str, after: int) -> None:
        self.entries: deque[RawEntry] = deque()
        """The entries that have been received, in order. The caller removes them."""
        self._calls = calls
        self._prefix = prefix
        self._received = after
        self._scan_end = 0
        self._pages: Paginator | None = None
        self._watcher: ResumingWatcher | None = None

    @property
    def is_live(self) -> bool:
        """Whether all stored entries have been received, so that `receive` waits for new ones."""
        return self._watcher is not None and self._pages is None

    def receive(self, wait_s: float) -> Steps[None]:
        """Do the next piece of work, and add any received entries to `entries`. The first call starts reading. Later
        calls fetch one page of the stored entries each and, once all are fetched, wait up to `wait_s` for new entries.
        """
        try:
            if self._watcher is None:
                yield from self._restart()
            elif self._pages is not None:
                yield from self._scan(self._pages)
            else:
                yield from self._watch(self._watcher, wait_s)
        except (CursorExpired, Compacted):
            self.close()

    def close(self) -> None:
        """End the watch. The next `receive` starts with a new scan."""
        if self._watcher is not None:
            self._watcher.close()
        self._watcher = self._pages = None

    def _restart(self) -> Steps[None]:
        calls = self._calls
        last, revision = yield from calls.last_number(self._prefix)
        if last < self._received:
            raise Conflict(
                f"the position {self._received} is beyond the last number of {self._prefix!r}, which is {last}"
            )
        if last > self._received:
            self._pages, self._scan_end = Paginator(calls.executor, ScanPage(self._up_to(last)), calls.timeout_s), last
        watch = WatchRequest(self._up_to(limits.TAPE_NUMBER_MAX), revision + 1)
        self._watcher = ResumingWatcher(calls.executor, watch, calls.timeout_s)

    def _scan(self, pages: Paginator) -> Steps[None]:
        for key, value, revision in (yield from pages.next()).rows:
            if number := self._number_of(key):
                self.entries.append(RawEntry(number, value, revision))
                self._received = number
        if pages.is_exhausted:
            self.entries.append(RawEntry(self._scan_end + 1, None, 0))
            self._received, self._pages = self._scan_end, None

    def _watch(self, watcher: ResumingWatcher, wait_s: float) -> Steps[None]:
        watcher.take_s = wait_s
        for event in (yield from watcher.next()):
            for key, value in event.changes:
                number = 0 if value is None else self._number_of(key)
                if number > self._received + 1:
                    self.close()
                    return
                if number > self._received:
                    self.entries.append(RawEntry(number, value, event.revision))
                    self._received = number

    def _up_to(self, last: int) -> KeyRange:
        return KeyRange(None, entry_key(self._prefix, self._received + 1), entry_key(self._prefix, last + 1))

    def _number_of(self, key: str) -> int:
        """Return the number of an entry, or 0 for another key that sorts among the entries."""
        digits = key[len(self._prefix) :]
        return int(digits) if len(digits) == limits.TAPE_NUMBER_DIGITS and digits.isascii() and digits.isdigit() else 0
