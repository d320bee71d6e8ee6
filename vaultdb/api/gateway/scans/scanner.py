"""Executes range scans: single pages, streams and counts. A scan reads either a snapshot of the current state
(views.py) or an earlier revision (historical.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, closing
from functools import partial
from typing import NamedTuple, TypeVar

from vaultdb import limits
from vaultdb.api.gateway.history import HistoryClient
from vaultdb.api.gateway.scans.cursor_table import ALL_CURSORS_MAX
from vaultdb.api.gateway.scans.cursors import CursorCodec, ScanCursor
from vaultdb.api.gateway.scans.historical import HistoricalScan
from vaultdb.api.gateway.scans.views import ViewRegistry, ViewScan
from vaultdb.api.model.concurrency import ConcurrencyLimit, LimitOf
from vaultdb.api.model.levels import STALE, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import ReadIndex
from vaultdb.api.model.scans import (
    PAGE_KEYS_DEFAULT,
    STREAM_KEYS_MAX,
    RangePage,
    Row,
    ScanEncoder,
    ScanSpec,
    ScanState,
)
from vaultdb.errors import Unavailable, VaultError
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, ms_until
from vaultdb.wire import ipc

T = TypeVar("T")

FETCH_KEYS = 1_000
"""The maximum number of keys in one query to storage."""
PAGE_BODY_BYTES = 1 * limits.MIB
"""A page ends once its keys and values reach this size, even if it has fewer keys than requested."""
STREAMS_MAX = 8
"""The maximum number of streamed scans that run at once on one node. Key listings, key counts and pages of earlier
revisions each have a limit of the same size, so that none of them waits for another kind.
"""
PAGES_MAX = 24
"""The maximum number of concurrent requests for a page."""
COUNT_TIMEOUT_MS = 60_000

assert 2 * STREAMS_MAX + PAGES_MAX + ALL_CURSORS_MAX <= limits.VIEWS_MAX


class _StartedScan(NamedTuple):
    scan: ViewScan | HistoricalScan
    rows: list[Row]
    """The keys and values that have been read."""
    cursor_place: ExitStack | None
    """The place for the cursor of a new scan, if it may need one."""
    resources: ExitStack
    """Releases the scan's snapshot and its places."""


class Scanner:
    """Executes scans, and limits how many run at once. Its methods raise Rejected."""

    def __init__(
        self,
        views: ViewRegistry,
        history: HistoryClient,
        timeout_ms: int,
        before_read: Callable[[], None],
        limit_of: LimitOf,
    ) -> None:
        """`timeout_ms` is the timeout for a page, or for one query of a stream. `before_read` is called before
        each page, stream and count, and may raise Rejected.
        """
        self._before_read = before_read
        self.views = views
        self._history = history
        self.cursors = CursorCodec()
        self._timeout_ms = timeout_ms
        self._page_limit = limit_of(PAGES_MAX, "scan requests")
        self._historical_limit = limit_of(STREAMS_MAX, "scans of earlier revisions")
        self._stream_limit = limit_of(STREAMS_MAX, "streamed scans")
        self._listing_limit = limit_of(STREAMS_MAX, "key listings")
        self._count_limit = limit_of(STREAMS_MAX, "key counts")
        self.stopping = False

    @property
    def streams(self) -> int:
        """The number of running streams, listings and counts."""
        return self._stream_limit.in_flight + self._listing_limit.in_flight + self._count_limit.in_flight

    @property
    def deadline_ns(self) -> int:
        """The deadline of a page that begins now."""
        return deadline_after_ms(self._timeout_ms)

    def range_of(self, spec: ScanSpec) -> Range:
        """Return the range that a scan may read. For a cursor, that is the part of its range that remains."""
        if spec.cursor is None:
            return spec.range
        cursor = self.cursors.decode(spec.cursor)
        return Range(cursor.start, cursor.end)

    async def page(self, spec: ScanSpec, convert: Callable[[list[Row]], list[T]]) -> RangePage[T]:
        """Read one page of a scan. `convert` is called with each batch of (key, value, revision) tuples, and must
        return one item for each tuple.

        Once half of the timeout has passed, the page is returned with fewer keys than requested, or with none.
        """
        self._before_read()
        limit = spec.limit or PAGE_KEYS_DEFAULT
        deadline_ns = self.deadline_ns

        async def fill(scan: ViewScan | HistoricalScan) -> tuple[list[Row], bool]:
            rows: list[Row] = []
            size_bytes = 0
            while True:
                rows += (found := await scan.next(min(limit - len(rows), FETCH_KEYS), deadline_ns))
                size_bytes += sum([len(key) + len(value or b"") for key, value, _ in found])
                is_full = len(rows) >= limit or size_bytes >= PAGE_BODY_BYTES
                if is_full or not scan.more or ms_until(deadline_ns) < self._timeout_ms / 2:
                    return rows, not (spec.is_final and len(rows) >= limit)

        scan, rows, place, resources = await self._start(spec, None, fill, deadline_ns)
        with resources:
            converted = [item async for part in loop_slices.steps("scan", rows) for item in convert(part)]
            cursor = self.cursor_of(scan, place, is_finished=spec.is_final and len(rows) >= limit)
            return RangePage(_state_of(scan), cursor, converted)

    async def stream(self, spec: ScanSpec, encoder: ScanEncoder) -> ScanStream:
        """Start a streamed scan. This waits for the first batch of keys, so that an early error is raised here instead
        of being sent as part of the stream.
        """
        self._before_read()
        limit = spec.limit or STREAM_KEYS_MAX
        self._check_running()

        async def first_rows(scan: ViewScan | HistoricalScan) -> tuple[list[Row], bool]:
            return await scan.next(min(limit, FETCH_KEYS), self.deadline_ns), bool(spec.limit) and not spec.is_final

        started = await self._start(spec, self._stream_limit, first_rows, self.deadline_ns)
        stream = ScanStream(self, started, limit, encoder, is_final=spec.is_final)
        if (expand := spec.expand) is not None:
            reader_of = partial(self.views.page_reader, started.scan.cursor.view, self._timeout_ms * NS_PER_MS)
            stream.steps = lambda rows: expand(rows, reader_of)
        return stream

    async def keys(self, spec: ScanSpec) -> ipc.Page:
        """Read up to `spec.limit` keys, without values, from the start of a range or, with `spec.reverse`, from its
        end. Storage keeps no snapshot for further pages. If keys remain, the reply's `more` is true, and its `next` is
        the start of the remaining range, or its end for a reverse scan.
        """
        with await self._page_limit.acquire():
            fields = (*spec.range, spec.limit or PAGE_KEYS_DEFAULT, ipc.KEYS_ONLY | ipc.REVERSE * spec.reverse, 0)
            return (await self.views.first_page(spec.level, fields, self.deadline_ns, self.deadline_ns))[0]

    async def rows(self, spec: ScanSpec) -> AsyncIterator[list[Row]]:
        """Yield all keys of a range in batches of (key, value, revision) tuples, read from one consistent snapshot.
        `spec.limit` is the number of keys to fetch at a time.

        A range that fits into one batch does not wait for long listings, but is read like a page.
        """
        self._check_running()
        if (place := self._listing_limit.try_acquire()) is None:
            with await self._page_limit.acquire(), closing(self._begin(spec)) as scan:
                rows = await scan.next(spec.limit or FETCH_KEYS, self.deadline_ns)
            if not scan.more:
                async for part in loop_slices.steps("scan", rows):
                    yield part
                return
            del rows
        with place or await self._listing_limit.acquire(), closing(self._begin(spec)) as scan:
            while scan.more:
                self._check_running()
                rows = await scan.next(spec.limit or FETCH_KEYS, self.deadline_ns)
                async for part in loop_slices.steps("scan", rows):
                    yield part

    async def count(self, spec: ScanSpec) -> tuple[ipc.Page, ReadIndex]:
        """Count the keys in a range. The number is in the reply's `keys`. The count occupies one of the STREAMS_MAX
        slots until storage has finished, even if the caller is cancelled.
        """
        if not spec.is_monitoring:
            self._before_read()

        async def counted() -> tuple[ipc.Page, ReadIndex]:
            with slot:
                fields = (*spec.range, 0, ipc.COUNT_ONLY, spec.revision_at_least)
                return await self.views.first_page(
                    spec.level, fields, self.deadline_ns, deadline_after_ms(COUNT_TIMEOUT_MS)
                )

        self._check_running()
        slot = await self._count_limit.acquire()
        counting = asyncio.ensure_future(counted())
        counting.add_done_callback(_retrieve_exception)
        return await asyncio.shield(counting)

    def stop(self) -> None:
        """Make every streamed scan fail at its next batch of keys, and refuse new streamed scans."""
        self.stopping = True

    def cursor_of(self, scan: ViewScan | HistoricalScan, place: ExitStack | None, *, is_finished: bool) -> str | None:
        """Return a cursor for the rest of a scan, or None if the scan is complete or the client `is_finished` with
        it. The scan's snapshot is kept only if there is a cursor.
        """
        if is_finished or not scan.more:
            self.views.cursors.forget(scan.cursor.view)
            return None
        if scan.cursor.view:
            self.views.cursors.keep(scan.cursor.view, place)
        return self.cursors.encode(scan.cursor)

    async def _start(
        self,
        spec: ScanSpec,
        limit: ConcurrencyLimit | None,
        read: Callable[[ViewScan | HistoricalScan], Awaitable[tuple[list[Row], bool]]],
        deadline_ns: int,
    ) -> _StartedScan:
        """Wait for a place in `limit`, or else in that for pages, and call `read`. It returns the first rows, and
        whether the client wants a cursor for the rest.

        Only reading shows whether a new scan needs a cursor. If there is then no room for one, the scan gives up its
        place and its snapshot, waits for room, and starts again.
        """
        place = None
        while True:
            with ExitStack() as resources:
                if place is not None:
                    resources.push(place)
                scan = resources.enter_context(closing(self._begin(spec)))  # This protects a cursor during the wait.
                pages = self._page_limit if isinstance(scan, ViewScan) else self._historical_limit
                resources.push(await (limit or pages).acquire(deadline_ns))
                rows, wants_cursor = await read(scan)
                needs_place = wants_cursor and scan.more and scan.cursor.view and spec.cursor is None and place is None
                if needs_place and (place := self.views.cursors.try_reserve()) is not None:
                    resources.push(place)
                if place is not None or not needs_place:
                    return _StartedScan(scan, rows, place, resources.pop_all())
            del rows
            place = await self.views.cursors.limit.acquire(deadline_ns)

    def _begin(self, spec: ScanSpec) -> ViewScan | HistoricalScan:
        if spec.cursor is not None:
            begin = self.cursors.decode(spec.cursor)
            if begin.view:
                return ViewScan(self.views, begin, ConsistencyLevel())
            level = STALE._replace(min_revision=begin.revision)
            return HistoricalScan(self._history, begin, spec._replace(level=level, time_ms=None))
        flags = ipc.REVERSE * spec.reverse + ipc.KEYS_ONLY * spec.keys_only + ipc.WITH_PAGES * bool(spec.expand)
        begin = ScanCursor(0, 0, spec.revision, *spec.range, flags, spec.revision_at_least, spec.level.name)
        if spec.revision == ipc.NOW and spec.time_ms is None:
            return ViewScan(self.views, begin, spec.level)
        return HistoricalScan(self._history, begin, spec)

    def _check_running(self) -> None:
        if self.stopping:
            raise Unavailable("this node is stopping")


class ScanStream:
    """Streams all keys of a range to a client. While one batch of keys is being sent, the next batch is fetched."""

    def __init__(
        self, scans: Scanner, started: _StartedScan, limit: int, encoder: ScanEncoder, *, is_final: bool
    ) -> None:
        self._scan, self._rows, self._cursor_place, self._resources = started
        self.state = _state_of(self._scan)
        self.steps: Callable[[list[Row]], AsyncIterator[list[Row] | bytes]] = lambda rows: loop_slices.steps(
            "scan", rows
        )
        self._encoder = encoder
        self._scans = scans
        self._limit = limit
        self._is_final = is_final
        self._prefetch: asyncio.Future[list[Row]] | None = None

    async def chunks(self) -> AsyncIterator[bytes]:
        yield self._encoder.begin(self.state.revision)
        count = 0
        rows = self._rows
        try:
            while True:
                count += len(rows)
                wanted = min(self._limit - count, FETCH_KEYS)
                if self._scan.more and wanted:
                    self._prefetch = asyncio.ensure_future(self._scan.next(wanted, self._scans.deadline_ns))
                async for part in self.steps(rows):
                    for chunk in [part] if isinstance(part, bytes) else self._encoder.rows(part):
                        yield chunk
                if self._prefetch is None:
                    break
                rows = await self._prefetch
                self._prefetch = None
                if self._scans.stopping:
                    raise Unavailable("this node is stopping")
        except VaultError as error:
            yield self._encoder.error(error)
            return
        yield self._encoder.end(
            count, self._scans.cursor_of(self._scan, self._cursor_place, is_finished=self._is_final)
        )

    def close(self) -> None:
        if self._prefetch is not None:
            self._prefetch.cancel()
        self._resources.close()


def _retrieve_exception(counting: asyncio.Future[tuple[ipc.Page, ReadIndex]]) -> None:
    """Retrieve a future's exception, so that asyncio does not log it as unhandled."""
    if not counting.cancelled():
        counting.exception()


def _state_of(scan: ViewScan | HistoricalScan) -> ScanState:
    cursor = scan.cursor
    return ScanState(cursor.revision, cursor.applied_index, cursor.consistency, scan.staleness_ms)
