"""Searches the event history once for many pages of a scan or diff, and keeps the result for the following pages.

The history has no index, so a search of its own for each page would make the time of a scan grow with the square of its
size. What is kept never becomes wrong, because an earlier state does not change unless it is purged.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from vaultdb import limits
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.history.search import ChangedKeys, DiffSearch, HistorySearch, ReadCurrent
from vaultdb.wire import ipc
from vaultdb.wire.history import SearchResult
from vaultdb.wire.ipc import HistoryQuery

_KEYS_MAX = 128_000
_BYTES_MAX = 16 * limits.MIB
"""The most keys and bytes that one search finds. They take about 50 MB of memory."""
_SCANS_MAX = 2
"""The most scans for which the changes of many pages are kept in memory at once. Any further scan searches the event
history again for each page.
"""
_PAGE_ROWS_MIN = 1_000
"""The smallest page size, in results, for which later pages are prepared in advance. A client that asks for fewer
results probably wants no further page.
"""

PageSearch = Callable[[ChangedKeys | None], HistorySearch]
"""A function that starts the search for one page. Its argument holds the changed keys that an earlier search has found,
or is None if there was no such search.
"""


@dataclass(eq=False)
class _Scan:
    identity: tuple[object, ...]
    """What all pages of this scan have in common, so that a later page is recognised: the end of the key range, the
    revisions that it asks about, and the latest purge (an erasure of history on request).
    """
    deadline_ns: int
    """The deadline of the scan's latest query. The scan is dropped if no further page is requested by then."""
    known: ChangedKeys | None = None

    def covers(self, key: bytes) -> bool:
        known = self.known
        return known is not None and known.start <= key and (known.next_key is None or key < known.next_key)


class ReadAhead:
    """Speeds up paginated queries about earlier revisions, by searching the event history once for many pages and
    keeping the result.
    """

    def __init__(self) -> None:
        self._scans: list[_Scan] = []

    def search(
        self, view: DatabaseView, query: HistoryQuery, until: int, oldest: int, read_current: ReadCurrent,
        page: PageSearch,
    ) -> HistorySearch:  # fmt: skip
        """Return the search for one page of a query that lists the keys at an earlier revision, or the differences
        between two revisions. The search reuses the changes that were found for an earlier page, if there are any.
        """
        is_diff = query.kind == ipc.DIFFERENCES
        identity = (query.end, query.revision, until if is_diff else None, read_current(limits.PURGE_KEY))
        for scan in self._scans:
            if scan.identity == identity and scan.covers(query.start):
                scan.deadline_ns = max(scan.deadline_ns, query.deadline_ns)
                return _ScanPage(self._scans, scan, None, page)
        if query.rows_max < _PAGE_ROWS_MIN or len(self._scans) >= _SCANS_MAX:
            return page(None)
        many = replace(query, rows_max=_KEYS_MAX)
        ahead = DiffSearch(view, many, until, oldest, read_current, include_later=is_diff, bytes_max=_BYTES_MAX)
        self._scans.append(_Scan(identity, query.deadline_ns))
        return _ScanPage(self._scans, self._scans[-1], ahead, page)

    def expire(self, now_ns: int) -> None:
        if self._scans:
            self._scans[:] = [scan for scan in self._scans if scan.deadline_ns > now_ns]


class _ScanPage:
    """The search for one page of a paginated history query.

    `ahead`, if given, is a search that runs first and finds the changed keys for many pages. They are cached in `scan`,
    which is removed from the list `scans` when no further page can use them.
    """

    def __init__(self, scans: list[_Scan], scan: _Scan, ahead: DiffSearch | None, page: PageSearch) -> None:
        self.result = SearchResult()
        self._scans, self._scan, self._ahead, self._begin_page = scans, scan, ahead, page
        self._page: HistorySearch | None = None

    def advance(self) -> bool:
        if self._ahead is not None:
            if self._ahead.read_slice():
                self._scan.known, self._ahead = self._ahead.changed_keys(), None
            return False
        self._page = self._page or self._begin_page(self._scan.known)
        if not self._page.advance():
            return False
        self.result = self._page.result
        if self._scan in self._scans and (self.result.next_key is None or not self._scan.covers(self.result.next_key)):
            self._scans.remove(self._scan)
        return True
