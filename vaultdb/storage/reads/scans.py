"""Serves Scan: it returns a page of a key range, or counts its keys, from a snapshot of the database (a "view").

The scans take turns, and each step reads a limited number of rows for one of them. A range of any size therefore delays
no other request, and takes no more memory than a page.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain, count

from vaultdb import limits
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import DatabaseView, RawRow, key_after
from vaultdb.storage.db.layout import DATA, HEADER_BYTES, data_range, decode
from vaultdb.wire import ipc

VIEW_IDLE_NS = 30_000 * NS_PER_MS
VIEW_AGE_NS = 3_600_000 * NS_PER_MS
"""The maximum age of a scan's snapshot, even while it is in use, because it keeps deleted and overwritten data on the
disk.
"""
_VIEW_BUSY_NS = 5_000 * NS_PER_MS
"""A scan's snapshot that has been idle for less than this is not evicted to make room for a new one."""
_SCANS_MAX = 256
"""The most scans that may run at once. Each has its own snapshot of the database, or shares one of the
`limits.VIEWS_MAX` that are kept open between pages.
"""
PAGE_BYTES = 256 * limits.KIB
_FILTER_NS = 1_000 * NS_PER_MS
"""The time that a filtered scan may search for one page. It never takes more than half the time to its deadline."""
_SWEEP_INTERVAL_NS = 250 * NS_PER_MS
_ROW_FRAMING_BYTES = 16
_from_bytes = int.from_bytes

PageRow = tuple[bytes, bytes | None, int]
"""(key, value, revision). The value is None if only keys were requested."""


@dataclass(slots=True)
class _SavedView:
    """A snapshot of the database that is kept open for the further pages of a scan."""

    view: DatabaseView
    number: int
    created_ns: int
    used_ns: int
    scans: int = 0
    """The number of running scans that read from this snapshot."""


class _RunningScan:
    """The progress of one scan request."""

    def __init__(self, scan: ipc.Scan, view: DatabaseView, saved: _SavedView | None) -> None:
        self.scan = scan
        self.saved = saved
        self.position = view.position
        self._view = view
        self._low, self._high = data_range(scan.start, scan.end or limits.KEYS_END)
        self._is_reverse = bool(scan.flags & ipc.REVERSE)
        self.rows: list[PageRow] = []
        self._rows_bytes = 0
        self.count = 0
        self.more = False
        self.next = b""
        """Where the scan continues if `more` is set: the start of the remaining key range, or its end in a reverse
        scan.
        """
        self._filter_until_ns: int | None = None

    def advance(self, now_ns: int) -> bool:
        """Read a limited number of keys, and return whether the page or count is finished."""
        if self.scan.flags & ipc.COUNT_ONLY:
            return self._count()
        if self.scan.flags & ipc.KEYS_ONLY or self.scan.revision_at_least:
            return self._filter(now_ns)
        return self._fill()

    def close(self) -> None:
        """Release the scan's snapshot of the database, which no other scan may be using."""
        self._view.close()

    def _take(self, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]:
        """Return the next RocksDB (key, value) pairs of the range, and whether the range is exhausted."""
        rows, ended = self._view.take(self._low, self._high, keys_max, bytes_max, reverse=self._is_reverse)
        if rows and self._is_reverse:
            self._high = rows[-1][0]
        elif rows:
            self._low = key_after(rows)
        return rows, ended

    def _count(self) -> bool:
        at_least = self.scan.revision_at_least
        if at_least:
            rows, ended = self._take(limits.STEP_ROWS, PAGE_BYTES)
            self.count += sum(_revision(stored) >= at_least for _, stored in rows)
            return ended
        keys, ended = self._view.take_keys(self._low, self._high, limits.STEP_ROWS)
        self.count += len(keys)
        if keys:
            self._low = keys[-1] + b"\x00"
        return ended

    def _fill(self) -> bool:
        """Add the next keys and values to the page, without filtering. Return True when the range is exhausted or the
        page is full.
        """
        wanted = self.scan.keys_max - len(self.rows)
        rows, ended = self._take(min(wanted, limits.STEP_ROWS), PAGE_BYTES - self._rows_bytes)
        is_full = len(rows) == wanted or len(rows) < limits.STEP_ROWS
        if self.rows or not (ended or is_full):  # the size only matters for a page of several steps
            self._rows_bytes += sum(map(len, chain.from_iterable(rows)))
        if self.rows and self._rows_bytes > PAGE_BYTES:  # an oversized row gets a page of its own
            rows, ended, is_full = [], False, True
        self.rows += _page_rows(rows)
        self.more = not ended
        if self.more:
            last = self.rows[-1][0]
            self.next = last if self._is_reverse else last + b"\x00"
        return ended or is_full

    def _filter(self, now_ns: int) -> bool:
        """Add the next keys that pass the scan's revision filter to the page, with their values unless only keys were
        requested. Return whether the page is finished.

        If the time limit passes, the page ends with few keys or none, and `more` is set.
        """
        if self._filter_until_ns is None:
            self._filter_until_ns = min(now_ns + _FILTER_NS, (now_ns + self.scan.deadline_ns) // 2)
        elif now_ns >= self._filter_until_ns:
            self.more = True
            self.next = (self._high if self._is_reverse else self._low)[len(DATA) :]
            return True
        at_least, keys_only = self.scan.revision_at_least, bool(self.scan.flags & ipc.KEYS_ONLY)
        rows, ended = self._take(limits.STEP_ROWS, PAGE_BYTES)
        for key, stored in rows:
            revision = _revision(stored)
            if revision < at_least:
                continue
            value = None if keys_only else decode(stored)[VALUE_FIELD]
            self._rows_bytes += _ROW_FRAMING_BYTES + len(key) + (0 if value is None else len(value))
            if len(self.rows) == self.scan.keys_max or (self.rows and self._rows_bytes > PAGE_BYTES):
                self.more = True
                self.next = key[len(DATA) :] + (b"\x00" if self._is_reverse else b"")
                return True
            self.rows.append((key[len(DATA) :], value, revision))
        return ended


class ScanScheduler:
    """Runs scans, and owns the database snapshots that they read. Call it only when all applied entries have been
    written to RocksDB.
    """

    def __init__(
        self,
        engine: Engine,
        counters: StorageCounters,
        reply: ipc.Send,
        first_view: int,
        pinned_bytes_max: int,
        has_free_space: Callable[[], bool],
    ) -> None:
        """Snapshots that are kept open between pages are numbered from `first_view`. It should be random, so that the
        numbers of an earlier process are not mistaken for current ones.

        While these snapshots keep `pinned_bytes_max` of memtables in memory, a new one must replace an old one. While
        the disk is full, none are kept, because they stop RocksDB from deleting files.
        """
        self._engine = engine
        self._counters = counters
        self._reply = reply
        self._pinned_bytes_max = pinned_bytes_max
        self._has_free_space = has_free_space
        self._numbers = count(first_view)
        self._saved: dict[int, _SavedView] = {}
        self._running: deque[_RunningScan] = deque()
        self._next_sweep_ns = 0
        self._dropped_total = 0

    @property
    def busy(self) -> bool:
        """Whether there is work that can be done right away."""
        return bool(self._running)

    def begin(self, scan: ipc.Scan, now_ns: int) -> None:
        """Start a scan whose `min_index` and `min_revision` have been applied."""
        if len(self._running) >= _SCANS_MAX:
            self._refuse(scan, ipc.BUSY_VIEWS)
            return
        saved: _SavedView | None = None
        if scan.view:
            saved = self._saved.get(scan.view)
            if saved is None:
                self._refuse(scan, ipc.NO_VIEW)
                return
        elif scan.flags & ipc.KEEP:
            if not self._reserve_view(now_ns):
                self._refuse(scan, ipc.BUSY_VIEWS)
                return
            view = self._engine.view_with_history() if scan.flags & ipc.WITH_PAGES else self._engine.view(scan.end)
            saved = _SavedView(view, next(self._numbers), now_ns, now_ns)
            self._saved[saved.number] = saved
        if saved is not None:
            saved.scans += 1
        self._running.append(_RunningScan(scan, self._engine.view(scan.end) if saved is None else saved.view, saved))

    def view_with_pages(self, number: int, now_ns: int) -> tuple[int, DatabaseView | None]:
        """Return a kept snapshot and its number, or NO_VIEW or BUSY_VIEWS and None. The number 0 opens a new snapshot,
        which includes the pages of collections.
        """
        if not number:
            if not self._reserve_view(now_ns):
                return ipc.BUSY_VIEWS, None
            number = next(self._numbers)
            self._saved[number] = _SavedView(self._engine.view_with_history(), number, now_ns, now_ns)
        if (saved := self._saved.get(number)) is None:
            return ipc.NO_VIEW, None
        saved.used_ns = now_ns
        return number, saved.view

    def release(self, view: int) -> None:
        """Release the open snapshot with the number `view`. Scans that are using it still run to their end."""
        saved = self._saved.pop(view, None)
        if saved is not None and not saved.scans:
            saved.view.close()

    def advance(self, now_ns: int) -> None:
        """Read a limited number of keys for the next running scan. `busy` must be true."""
        running = self._running.popleft()
        if running.scan.deadline_ns <= now_ns:
            self._counters.scans_expired_total += 1
            self._end(running, now_ns, keep_view=bool(running.scan.view))
        elif running.advance(now_ns):
            self._answer(running, now_ns)
        else:
            self._running.append(running)

    def statistics(self) -> dict[str, int]:
        return {
            "views": len(self._saved),
            "views_dropped_total": self._dropped_total,
            "under_way": len(self._running),
            "pinned_bytes": self._engine.pinned_bytes,
        }

    def close(self) -> None:
        """Release all open snapshots of the database. Running scans are never answered."""
        for running in self._running:
            running.close()
        for saved in self._saved.values():
            saved.view.close()
        self._running.clear()
        self._saved.clear()

    def _answer(self, running: _RunningScan, now_ns: int) -> None:
        scan = running.scan
        found = running.count if scan.flags & ipc.COUNT_ONLY else len(running.rows)
        self._counters.scans_total += 1
        self._counters.scan_keys_total += found
        keep_view = bool(scan.flags & (ipc.KEEP if running.more else ipc.WITH_PAGES))
        view = self._end(running, now_ns, keep_view)
        index, revision, _ = running.position
        self._reply(
            ipc.Page(
                scan.instance_id, scan.batch, index, revision, view, running.rows, running.more, found, running.next
            )
        )

    def _end(self, running: _RunningScan, now_ns: int, keep_view: bool) -> int:
        """Finish a scan. Return the number of its snapshot if that is kept open for another page, or else 0."""
        saved = running.saved
        if saved is None:
            running.close()
            return 0
        saved.scans -= 1
        saved.used_ns = now_ns
        is_released = saved.number not in self._saved
        if keep_view and not is_released:
            return saved.number
        self._saved.pop(saved.number, None)
        if not saved.scans:
            saved.view.close()
        return 0

    def _refuse(self, scan: ipc.Scan, reason: int) -> None:
        self._counters.scans_refused_total += 1
        index, revision, _ = self._engine.position()
        self._reply(ipc.Page(scan.instance_id, scan.batch, index, revision, reason, [], False, 0, b""))

    def _reserve_view(self, now_ns: int) -> bool:
        """Return whether another snapshot may be kept open, evicting the least recently used one if necessary."""
        if len(self._saved) < limits.VIEWS_MAX and (
            not self._saved or self._engine.pinned_bytes < self._pinned_bytes_max
        ):
            return True
        idle = [saved for saved in self._saved.values() if not saved.scans and now_ns - saved.used_ns > _VIEW_BUSY_NS]
        if not idle:
            return False
        self._drop(min(idle, key=lambda saved: saved.used_ns))
        return True

    def sweep(self, now_ns: int) -> None:
        """Drop the snapshots that are too old or have been idle for too long."""
        if now_ns < self._next_sweep_ns:
            return
        self._next_sweep_ns = now_ns + _SWEEP_INTERVAL_NS
        disk_is_full = bool(self._saved) and not self._has_free_space()
        for saved in list(self._saved.values()):
            is_idle = not saved.scans and now_ns - saved.used_ns > VIEW_IDLE_NS
            if disk_is_full or is_idle or now_ns - saved.created_ns > VIEW_AGE_NS:
                self._drop(saved)

    def _drop(self, saved: _SavedView) -> None:
        self._dropped_total += 1
        self.release(saved.number)


def _revision(stored: bytes) -> int:
    """Return the revision in a key's stored bytes. They need no full decoding if their first byte has no flags set."""
    return decode(stored)[REVISION_FIELD] if stored[0] else _from_bytes(stored[:HEADER_BYTES], "big")


def _page_rows(rows: list[RawRow]) -> list[PageRow]:
    cut = len(DATA)
    return [
        (key[cut:], stored[HEADER_BYTES:], _from_bytes(stored[:HEADER_BYTES], "big"))
        if not stored[0]
        else (key[cut:], *decode(stored)[:2])
        for key, stored in rows
    ]
