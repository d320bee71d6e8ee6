"""Executes range scans: single pages, streams and counts. A scan reads either a snapshot of the current state
(views.py) or an earlier revision (historical.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack
from functools import partial
from typing import TypeVar

from vaultdb import limits
from vaultdb.api.gateway.concurrency import ConcurrencyLimit
from vaultdb.api.gateway.history import HistoryClient
from vaultdb.api.gateway.scans.cursors import CursorCodec, ScanCursor
from vaultdb.api.gateway.scans.historical import HistoricalScan
from vaultdb.api.gateway.scans.views import CURSORS_MAX, ViewRegistry, ViewScan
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
"""The maximum number of streamed scans and key counts that run at once on one node."""
PAGES_MAX = 24
"""The maximum number of concurrent requests for a page."""
COUNT_TIMEOUT_MS = 60_000

assert STREAMS_MAX + PAGES_MAX + CURSORS_MAX <= limits.VIEWS_MAX


class Scanner:
    """Executes scans, and limits how many run at once. Its methods raise Rejected."""

    def __init__(
        self, views: ViewRegistry, history: HistoryClient, timeout_ms: int, before_read: Callable[[], None]
    ) -> None:
        """`timeout_ms` is the timeout for a page, or for one query of a stream. `before_read` is called before
        each page, stream and count, and may raise Rejected.
        """
        self._before_read = before_read
        self.views = views
        self._history = history
        self.cursors = CursorCodec()
        self._timeout_ms = timeout_ms
        self._page_limit = ConcurrencyLimit(PAGES_MAX, "scan requests")
        self._stream_limit = ConcurrencyLimit(STREAMS_MAX, "streamed scans and key counts")
        self.stopping = False

    @property
    def streams(self) -> int:
        """The number of running streams and counts."""
        return self._stream_limit.in_flight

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
        converted: list[T] = []
        size_bytes = 0
        with self._page_limit:
            scan = self._begin(spec)
            try:
                while True:
                    rows = await scan.next(min(limit - len(converted), FETCH_KEYS), deadline_ns)
                    async for part in loop_slices.steps("scan", rows):
                        converted += convert(part)
                        size_bytes += sum([len(key) + len(value or b"") for key, value, _ in part])
                    if not scan.more or len(converted) >= limit or size_bytes >= PAGE_BODY_BYTES:
                        break
                    if ms_until(deadline_ns) < self._timeout_ms / 2:
                        break
                cursor = self.cursor_of(scan, is_finished=spec.is_final and len(converted) >= limit)
                return RangePage(_state_of(scan), cursor, converted)
            finally:
                scan.close()

    async def stream(self, spec: ScanSpec, encoder: ScanEncoder) -> ScanStream:
        """Start a streamed scan. This waits for the first batch of keys, so that an early error is raised here instead
        of being sent as part of the stream.
        """
        self._before_read()
        limit = spec.limit or STREAM_KEYS_MAX
        with ExitStack() as resources:
            resources.enter_context(self._stream_slot())
            scan = self._begin(spec)
            resources.callback(scan.close)
            rows = await scan.next(min(limit, FETCH_KEYS), self.deadline_ns)
            stream = ScanStream(self, scan, rows, limit, encoder, resources.pop_all(), is_final=spec.is_final)
        if (expand := spec.expand) is not None:
            reader_of = partial(self.views.page_reader, scan.cursor.view, self._timeout_ms * NS_PER_MS)
            stream.steps = lambda rows: expand(rows, reader_of)
        return stream

    async def keys(self, spec: ScanSpec) -> ipc.Page:
        """Read up to `spec.limit` keys, without values, from the start of a range or, with `spec.reverse`, from its
        end. Storage keeps no snapshot for further pages. If keys remain, the reply's `more` is true, and its `next` is
        the start of the remaining range, or its end for a reverse scan.
        """
        with self._page_limit:
            fields = (*spec.range, spec.limit or PAGE_KEYS_DEFAULT, ipc.KEYS_ONLY | ipc.REVERSE * spec.reverse, 0)
            return (await self.views.first_page(spec.level, fields, self.deadline_ns, self.deadline_ns))[0]

    async def rows(self, spec: ScanSpec) -> AsyncIterator[list[Row]]:
        """Yield all keys of a range in batches of (key, value, revision) tuples, read from one consistent snapshot.
        `spec.limit` is the number of keys to fetch at a time.
        """
        with self._stream_slot():
            scan = self._begin(spec)
            try:
                while scan.more and not self.stopping:
                    rows = await scan.next(spec.limit or FETCH_KEYS, self.deadline_ns)
                    async for part in loop_slices.steps("scan", rows):
                        yield part
            finally:
                scan.close()
            if scan.more:
                raise Unavailable("this node is stopping")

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

        slot = ExitStack()
        slot.enter_context(self._stream_slot())
        counting = asyncio.ensure_future(counted())
        counting.add_done_callback(_retrieve_exception)
        return await asyncio.shield(counting)

    def stop(self) -> None:
        """Make every streamed scan fail at its next batch of keys, and refuse new streamed scans."""
        self.stopping = True

    def cursor_of(self, scan: ViewScan | HistoricalScan, *, is_finished: bool) -> str | None:
        """Return a cursor for the rest of a scan, or None if the scan is complete or the client `is_finished` with
        it. The scan's snapshot is kept only if there is a cursor.
        """
        if is_finished or not scan.more:
            self.views.forget(scan.cursor.view)
            return None
        if scan.cursor.view:
            self.views.keep(scan.cursor.view)
        return self.cursors.encode(scan.cursor)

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

    def _stream_slot(self) -> ConcurrencyLimit:
        """Return the context manager that limits the number of concurrent streamed scans and key counts. Raises
        Unavailable if the node is stopping.
        """
        if self.stopping:
            raise Unavailable("this node is stopping")
        return self._stream_limit


class ScanStream:
    """Streams all keys of a range to a client. While one batch of keys is being sent, the next batch is fetched."""

    def __init__(
        self,
        scans: Scanner,
        scan: ViewScan | HistoricalScan,
        rows: list[Row],
        limit: int,
        encoder: ScanEncoder,
        resources: ExitStack,
        *,
        is_final: bool,
    ) -> None:
        """`rows` is the first batch of keys and values. Closing the stream closes `resources`, which releases the
        scan's storage snapshot and its place in the limit on concurrent streams.
        """
        self.state = _state_of(scan)
        self.steps: Callable[[list[Row]], AsyncIterator[list[Row] | bytes]] = lambda rows: loop_slices.steps(
            "scan", rows
        )
        self._encoder = encoder
        self._scans = scans
        self._scan = scan
        self._rows = rows
        self._limit = limit
        self._is_final = is_final
        self._resources = resources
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
        yield self._encoder.end(count, self._scans.cursor_of(self._scan, is_finished=self._is_final))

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
