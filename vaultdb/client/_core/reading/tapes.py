"""Reads a tape (an append-only sequence of numbered keys under a prefix) in order: first the stored entries with a
scan, and then new ones with a watch. Also deletes old entries. This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.reading.identity import ClusterIdentity
from vaultdb.client._core.reading.ranges import Paginator, ResumingWatcher
from vaultdb.client._core.requests import Delete, KeyRange, ScanPage, WatchRequest
from vaultdb.client._core.steps import Steps
from vaultdb.errors import Compacted, Conflict, CursorExpired, Incomplete, TooLarge, VaultError
from vaultdb.runtime.interrupts import is_foreign

_SCAN_KEYS = 1_000
"""The number of entries that are read ahead, or deleted in one transaction."""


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


def _entry_range(prefix: str, after: int, last: int) -> KeyRange:
    return KeyRange(None, entry_key(prefix, after + 1), entry_key(prefix, last + 1))


def _number_of(prefix: str, key: str) -> int:
    """Return the number of an entry, or 0 for another key that sorts among the entries."""
    digits = key[len(prefix) :]
    return int(digits) if len(digits) == limits.TAPE_NUMBER_DIGITS and digits.isascii() and digits.isdigit() else 0


class _EntryScan:
    """Reads the stored entries that follow the number `after`, up to `last`. It uses a series of short scans, so that
    the node normally keeps no cursor while the caller processes the entries.
    """

    def __init__(
        self,
        calls: ClientCalls[Any],
        prefix: str,
        after: int,
        last: int,
        *,
        keys_only: bool = False,
        cluster: ClusterIdentity | None = None,
    ) -> None:
        self._cluster = cluster
        self.after = after
        self._calls = calls
        self._prefix = prefix
        self._last = last
        self._keys_only = keys_only
        self._begin(_SCAN_KEYS)

    @property
    def is_exhausted(self) -> bool:
        return self.after >= self._last

    def next(self, timeout_s: float) -> Steps[list[RawEntry]]:
        """Return the next entries, which may be none."""
        pages = self._pages
        pages.timeout_s = timeout_s
        try:
            rows = (yield from pages.next()).rows
        except CursorExpired:
            if self.after == self._begun_after:
                raise
            self._begin(_SCAN_KEYS)
            return []
        entries = [
            RawEntry(number, value, revision)
            for key, value, revision in rows
            if (number := _number_of(self._prefix, key))
        ]
        if entries:
            self.after = entries[-1].number
        if pages.remaining == 0:
            # If the scan found only other keys, repeating it with a limit would not get past them.
            self._begin(_SCAN_KEYS if self.after > self._begun_after else None)
        elif pages.is_exhausted:
            self.after = self._last
        return entries

    def _begin(self, limit: int | None) -> None:
        self._begun_after = self.after
        first = ScanPage(_entry_range(self._prefix, self.after, self._last), limit=limit, keys_only=self._keys_only)
        self._pages = Paginator(self._calls.executor, first, self._calls.timeout_s, self._cluster)


def delete_entries(calls: ClientCalls[Any], prefix: str, last: int) -> Steps[int]:
    """Delete the entries up to the number `last`, oldest first, and return how many there were. They are deleted by
    key, because the entries of a tape such as `acct10` sort among those of `acct1`.
    """
    scan, deleted, step_keys = _EntryScan(calls, prefix, 0, last, keys_only=True), 0, _SCAN_KEYS
    try:
        while not scan.is_exhausted:
            entries = yield from scan.next(calls.timeout_s)
            deletes = [Delete(entry_key(prefix, entry.number)) for entry in entries]
            while step := deletes[:step_keys]:
                try:
                    deleted += sum((yield from calls.txn((), step, (), True)).results)
                except TooLarge:  # The deleted values count towards the read limit of a transaction.
                    if len(step) == 1:
                        raise
                    step_keys = len(step) // 2
                else:
                    del deletes[:step_keys]
    except VaultError as error:
        if deleted:
            raise Incomplete(deleted, error) from error
        raise
    return deleted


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
        self.cluster = ClusterIdentity()
        """Once the cluster is replaced, `entries` must not be used, because numbers may have been assigned again."""
        self._pages: _EntryScan | None = None
        self._watcher: ResumingWatcher | None = None

    @property
    def is_live(self) -> bool:
        """Whether all stored entries have been received, so that `receive` waits for new ones."""
        return self._watcher is not None and self._pages is None

    def receive(self, wait_s: float, timeout_s: float) -> Steps[None]:
        """Do the next piece of work, and add any received entries to `entries`. The first call starts reading. Later
        calls fetch one page of the stored entries each and, once all are fetched, wait up to `wait_s` for new entries.
        `timeout_s` limits the retries while no node answers.
        """
        try:
            if self._watcher is None:
                yield from self._restart(timeout_s)
            elif self._pages is not None:
                yield from self._scan(self._pages, timeout_s)
            else:
                self._watcher.timeout_s = timeout_s
                yield from self._watch(self._watcher, wait_s)
        except (CursorExpired, Compacted):
            self.close()
        except BaseException as error:  # An interrupt may have lost entries that the scan or the watch has passed.
            if not isinstance(error, VaultError | GeneratorExit) or is_foreign(error):
                self.close()
            raise

    def close(self) -> None:
        """End the watch. The next `receive` starts with a new scan."""
        if self._watcher is not None:
            self._watcher.close()
        self._watcher = self._pages = None

    def _restart(self, timeout_s: float) -> Steps[None]:
        calls = ClientCalls(self._calls.executor, self._calls.codec, timeout_s=timeout_s)
        last, revision = yield from calls.last_number(self._prefix)
        if last < self._received:
            raise Conflict(
                f"position {self._received} is beyond the end of the tape {self._prefix!r}; the last entry is number "
                f"{last}"
            )
        if last > self._received:
            self._pages = _EntryScan(calls, self._prefix, self._received, last, cluster=self.cluster)
        watch = WatchRequest(_entry_range(self._prefix, self._received, limits.TAPE_NUMBER_MAX), revision + 1)
        self._watcher = ResumingWatcher(calls.executor, watch, calls.timeout_s, self.cluster)

    def _scan(self, pages: _EntryScan, timeout_s: float) -> Steps[None]:
        self.entries += yield from pages.next(timeout_s)
        self._received = pages.after
        if pages.is_exhausted:
            self.entries.append(RawEntry(self._received + 1, None, 0))
            self._pages = None

    def _watch(self, watcher: ResumingWatcher, wait_s: float) -> Steps[None]:
        watcher.take_s = wait_s
        for event in (yield from watcher.next()):
            for key, value in event.changes:
                number = 0 if value is None else _number_of(self._prefix, key)
                if number > self._received + 1:
                    self.close()
                    return
                if number > self._received:
                    self.entries += [RawEntry(number, value, event.revision)]
                    self._received = number
