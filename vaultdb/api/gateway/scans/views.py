"""Tracks views. A view is a snapshot of the store that storage keeps while a scan reads it.

A view is held by the requests that read it and, between two pages, by a cursor. It is released when nothing holds it.
Storage itself drops views that were not used for half a minute. After that, or after storage restarts, the cursor has
expired. A view keeps memtables in memory and old files on disk, so views are limited in number and lifetime.
"""

from __future__ import annotations

from collections.abc import Sequence

from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.ipc.channel import IpcChannel
from vaultdb.api.gateway.ipc.query import IpcQuery
from vaultdb.api.gateway.pages import StoredPages
from vaultdb.api.gateway.reads import ReadBatcher
from vaultdb.api.gateway.scans.cursor_table import CursorTable
from vaultdb.api.gateway.scans.cursors import ScanCursor
from vaultdb.api.gateway.stages import CONSENSUS, STORAGE, in_stage
from vaultdb.api.model.concurrency import LimitOf
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import ReadIndex
from vaultdb.api.model.scans import Row
from vaultdb.errors import Busy, CursorExpired, Unavailable
from vaultdb.wire import ipc

ScanFields = tuple[bytes, bytes, int, int, int]
"""The fields of `ipc.Scan` from `start` on."""


class ViewRegistry:
    """Fetches pages of scans from storage, and counts the references to the snapshots ("views") that they read."""

    def __init__(self, storage: IpcChannel, reads: ReadBatcher, counters: ApiCounters, limit_of: LimitOf) -> None:
        self._storage = storage
        self._reads = reads
        self._counters = counters
        self.users: dict[int, int] = {}
        """The number of requests that are reading each snapshot, by the snapshot's number."""
        self.cursors = CursorTable(limit_of, self.users, self._release_unused)

    async def first_page(
        self, level: ConsistencyLevel, fields: ScanFields, index_deadline_ns: int, deadline_ns: int
    ) -> tuple[ipc.Page, ReadIndex]:
        """Fetch the first page of a new scan at this consistency level. Raises Unavailable or Busy."""
        with in_stage(CONSENSUS):
            index = await self._reads.index(level, index_deadline_ns)
        page = await self.fetch_page(0, fields, index.index, level.min_revision, deadline_ns)
        if not page.applied_index and index.age_ms is None:
            raise self._reads.no_state_error()
        return page, index

    async def fetch_page(
        self, view: int, fields: ScanFields, index: int, min_revision: int, deadline_ns: int
    ) -> ipc.Page:
        """Fetch one page of a scan from storage. Raises Unavailable, Busy, or CursorExpired if storage no longer has
        the scan's snapshot.
        """

        def on_timeout(sent: bool) -> ipc.Page:
            raise Unavailable(self._reads.timeout_message(sent, min_revision))

        def request(instance_id: int, batch: int) -> ipc.Scan:
            return ipc.Scan(instance_id, batch, index, min_revision, deadline_ns, view, *fields)

        query = IpcQuery(deadline_ns, request, on_timeout)
        self._storage.submit(query)
        with in_stage(STORAGE):
            page = await query.future
        if page.view == ipc.NO_VIEW:
            self.cursors.on_missed()
            raise CursorExpired(
                "the cursor has expired; start the scan again without it. A node keeps a cursor for at most an hour,"
                " and drops it after 30 s without use, or to make room for other scans"
            )
        if page.view < 0:
            raise Busy("too many scans are in progress on this node; try again later")
        return page

    def page_reader(self, view: int, timeout_ns: int, keys: Sequence[bytes]) -> StoredPages:
        """Return a reader for the snapshot of a scan with the flag WITH_PAGES."""
        return StoredPages(self._storage, self._reads, None, timeout_ns, keys, view)

    def on_page(self, page: ipc.Page) -> None:
        """Handle a page of a scan from storage. If its request has been abandoned, release the snapshot that storage
        opened for it.
        """
        query = self._storage.take(page.batch)
        if query is not None and query.is_awaited():
            query.on_reply(page)
            return
        self._counters.stray += 1
        self._release_unused(page.view)

    def acquire(self, view: int) -> None:
        """Add a reference to the storage snapshot with the number `view`."""
        self.users[view] = self.users.get(view, 0) + 1

    def release(self, view: int) -> None:
        """Drop a reference to a storage snapshot. Storage releases the snapshot unless another request or a cursor
        holds it.
        """
        self.users[view] -= 1
        if not self.users[view]:
            del self.users[view]
            self._release_unused(view)

    def _release_unused(self, view: int) -> None:
        if view > 0 and view not in self.users and view not in self.cursors.kept:
            self._storage.notify(ipc.Release(view))


class ViewScan:
    """One request's scan of a snapshot ("view") that storage keeps. The caller must `close` it."""

    def __init__(self, views: ViewRegistry, begin: ScanCursor, level: ConsistencyLevel) -> None:
        """`begin` says where the scan starts. If `begin.view` is 0, storage takes a new snapshot at the consistency
        `level`.
        """
        self.cursor = begin
        """The part of the scan that has not been read yet."""
        self.more = True
        self.staleness_ms: int | None = None
        """The maximum staleness of the scan's snapshot when it was taken, or None if that is unknown."""
        self._views = views
        self._level = level
        self._is_closed = False
        if begin.view:
            views.acquire(begin.view)

    async def next(self, keys_max: int, deadline_ns: int) -> list[Row]:
        """Return up to `keys_max` further keys of the range, each with its value and revision, and update `more`. The
        list may be empty. Raises Rejected.
        """
        cursor = self.cursor
        fields = (cursor.start, cursor.end, keys_max, cursor.flags | ipc.KEEP, cursor.revision_at_least)
        if cursor.view == 0:
            page, index = await self._views.first_page(self._level, fields, deadline_ns, deadline_ns)
            self.staleness_ms = index.age_ms
            if page.view and not self._is_closed:
                self._views.acquire(page.view)
            cursor = cursor._replace(view=page.view, applied_index=page.applied_index, revision=page.revision)
        else:
            page = await self._views.fetch_page(cursor.view, fields, 0, 0, deadline_ns)
            if (page.applied_index, page.revision) != (cursor.applied_index, cursor.revision):
                raise CursorExpired("the cursor has expired; start the scan again without it")
        if (
            page.more or cursor.flags & ipc.WITH_PAGES
        ) and page.view <= 0:  # the rest could only be read from a different state
            raise CursorExpired("the scan's snapshot is no longer available on this node; start the scan again")
        self.more = page.more
        if not page.more:
            self._views.cursors.forget(cursor.view)
        else:
            cursor = cursor._replace(end=page.next) if cursor.flags & ipc.REVERSE else cursor._replace(start=page.next)
        self.cursor = cursor
        return page.rows

    def close(self) -> None:
        """Drop the reference to the storage snapshot. Idempotent."""
        if not self._is_closed:
            self._is_closed = True
            if self.cursor.view:
                self._views.release(self.cursor.view)
