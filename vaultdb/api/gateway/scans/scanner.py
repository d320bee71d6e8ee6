"""Executes range scans: single pages, streams and counts. A scan reads either a view of the current state (views.py) or
an earlier revision (historical.py).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack
from typing import Generic, NamedTuple, TypeVar

from vaultdb import limits
from vaultdb.api.gateway.concurrency import ConcurrencyLimit
from vaultdb.api.gateway.history import HistoryClient
from vaultdb.api.gateway.scans.cursors import CursorCodec, ScanCursor
from vaultdb.api.gateway.scans.historical import HistoricalScan
from vaultdb.api.gateway.scans.views import CURSORS_MAX, PageReply, ViewRegistry, ViewScan
from vaultdb.api.http.endpoints.scans import NDJSON, PAGE_KEYS_DEFAULT, STREAM_KEYS_MAX, ScanSpec
from vaultdb.api.http.protocol import json_rows, responses
from vaultdb.api.http.protocol.json_rows import Row
from vaultdb.api.http.protocol.responses import API_HEADER, HeaderList, HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.model.levels import STALE, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import ReadIndex
from vaultdb.errors import Unavailable, VaultError
from vaultdb.runtime.clock import deadline_after_ms, ms_until
from vaultdb.wire import ipc

T = TypeVar("T")

FETCH_KEYS = 1_000
"""The maximum number of keys in one query to storage. It also bounds the rows encoded in one iteration of the event
loop.
"""
PAGE_BODY_BYTES = 1 * limits.MIB
"""A page ends once its keys and values reach this size, even if it has fewer keys than requested."""
CHUNK_BYTES = 64 * limits.KIB
"""The size of a chunk of a streamed scan. A client must read one and a half chunks within its write timeout."""
STREAMS_MAX = 8
"""The maximum number of concurrent streams and counts on one node."""
PAGES_MAX = 24
"""The maximum number of concurrent requests for a page."""
COUNT_TIMEOUT_MS = 60_000

assert STREAMS_MAX + PAGES_MAX + CURSORS_MAX <= limits.VIEWS_MAX


class RangePage(NamedTuple, Generic[T]):
    """A page as a client gets it."""

    revision: int
    cursor: str | None
    """None if there are no more keys."""
    rows: list[T]


class Scanner:
    """Executes scans, and limits how many run at once. Its methods raise Rejected."""

    def __init__(self, views: ViewRegistry, history: HistoryClient, timeout_ms: int) -> None:
        """`timeout_ms` is the timeout for a page, or for one query of a stream."""
        self.views = views
        self._history = history
        self.cursors = CursorCodec()
        self._timeout_ms = timeout_ms
        self._page_limit = ConcurrencyLimit(PAGES_MAX, "pages are being read")
        self._stream_limit = ConcurrencyLimit(STREAMS_MAX, "streams and counts of keys are under way on this node")
        self.stopping = False

    @property
    def streams(self) -> int:
        """The number of running streams and counts."""
        return self._stream_limit.in_flight

    @property
    def deadline_ns(self) -> int:
        """The deadline of a page that begins now."""
        return deadline_after_ms(self._timeout_ms)

    async def open(self, plan: ScanSpec) -> HttpResponse | ResponseStream:
        """Answer with a page or a count, or begin a stream."""
        if plan.counted:
            page, index = await self.count(plan)
            body = json.dumps({"revision": page.revision, "count": page.keys}).encode()
            position = responses.state_headers(page.revision, page.applied_index, plan.level.name, index.age_ms)
            return responses.page(b"application/json", body, position)
        return await (self._stream(plan) if plan.streamed else self._page_response(plan))

    def range_of(self, plan: ScanSpec) -> Range:
        """Return the range that a scan may read. For a cursor, that is the part of its range that remains."""
        if plan.cursor is None:
            return plan.range
        cursor = self.cursors.decode(plan.cursor)
        return Range(cursor.start, cursor.end)

    async def page(self, plan: ScanSpec, convert: Callable[[list[Row]], list[T]]) -> RangePage[T]:
        """Read one page. `convert` is applied to each batch of rows, and must return one item for each row."""
        return (await self._read_page(plan, convert))[0]

    async def keys(self, plan: ScanSpec) -> PageReply:
        """Read up to `limit` keys, without values, from the start of a range or, with `reverse`, from its end. No view
        is kept. If the reply has `more`, the remaining range begins (or ends) at its `next`.
        """
        with self._page_limit:
            fields = (*plan.range, plan.limit, ipc.KEYS_ONLY | ipc.REVERSE * plan.reverse, 0)
            return (await self.views.first_page(plan.level, fields, self.deadline_ns, self.deadline_ns))[0]

    async def rows(self, plan: ScanSpec) -> AsyncIterator[list[Row]]:
        """Yield all rows of a range in batches, from one consistent view."""
        with self._stream_slot():
            scan = self._begin(plan)
            try:
                while scan.more and not self.stopping:
                    yield await scan.next(FETCH_KEYS, self.deadline_ns)
            finally:
                scan.close()
            if scan.more:
                raise Unavailable("this node is stopping")

    async def count(self, plan: ScanSpec) -> tuple[PageReply, ReadIndex]:
        """Count the keys in a range. The number is in the reply's `keys`. The scan keeps its slot until storage has
        finished, even if the caller is cancelled.
        """

        async def counted() -> tuple[PageReply, ReadIndex]:
            with slot:
                fields = (*plan.range, 0, ipc.COUNT_ONLY, plan.revision_at_least)
                return await self.views.first_page(
                    plan.level, fields, self.deadline_ns, deadline_after_ms(COUNT_TIMEOUT_MS)
                )

        slot = ExitStack()
        slot.enter_context(self._stream_slot())
        counting = asyncio.ensure_future(counted())
        counting.add_done_callback(_retrieve_exception)
        return await asyncio.shield(counting)

    def stop(self) -> None:
        """Make all streams fail at their next batch, and refuse new ones."""
        self.stopping = True

    def cursor_of(self, scan: ViewScan | HistoricalScan) -> str | None:
        """Return a cursor for the rest of a scan and keep its view, or return None if the scan is complete."""
        if not scan.more:
            return None
        if scan.cursor.view:
            self.views.keep(scan.cursor.view)
        return self.cursors.encode(scan.cursor)

    def _begin(self, plan: ScanSpec) -> ViewScan | HistoricalScan:
        if plan.cursor is not None:
            begin = self.cursors.decode(plan.cursor)
            if begin.view:
                return ViewScan(self.views, begin, ConsistencyLevel())
            return HistoricalScan(self._history, begin, STALE._replace(min_revision=begin.revision), None, plan.limit)
        flags = ipc.REVERSE * plan.reverse + ipc.KEYS_ONLY * plan.keys_only
        begin = ScanCursor(0, 0, plan.revision, *plan.range, flags, plan.revision_at_least, plan.level.name)
        if plan.revision == ipc.NOW and plan.moment_ms is None:
            return ViewScan(self.views, begin, plan.level)
        return HistoricalScan(self._history, begin, plan.level, plan.moment_ms, plan.limit)

    async def _page_response(self, plan: ScanSpec) -> HttpResponse:
        page, scan = await self._read_page(plan, json_rows.rows)
        body = f'{{"revision":{page.revision},"keys":[{",".join(page.rows)}],{_rest(page.cursor)}}}\n'.encode()
        return responses.page(b"application/json", body, _position_of(scan))

    async def _read_page(
        self, plan: ScanSpec, convert: Callable[[list[Row]], list[T]]
    ) -> tuple[RangePage[T], ViewScan | HistoricalScan]:
        """Read a page. Once half of the timeout has passed, it is returned with fewer rows than requested, or with
        none.
        """
        limit = plan.limit or PAGE_KEYS_DEFAULT
        deadline_ns = self.deadline_ns
        converted: list[T] = []
        size_bytes = 0
        with self._page_limit:
            scan = self._begin(plan)
            try:
                while True:
                    rows = await scan.next(min(limit - len(converted), FETCH_KEYS), deadline_ns)
                    converted += convert(rows)
                    size_bytes += sum(len(key) + len(value or b"") for key, value, _ in rows)
                    if not scan.more or len(converted) >= limit or size_bytes >= PAGE_BODY_BYTES:
                        break
                    if ms_until(deadline_ns) < self._timeout_ms / 2:
                        break
                return RangePage(scan.cursor.revision, self.cursor_of(scan), converted), scan
            finally:
                scan.close()

    async def _stream(self, plan: ScanSpec) -> ResponseStream:
        """Begin a stream. This waits for the first rows, so that a refusal can still have its own status."""
        limit = plan.limit or STREAM_KEYS_MAX
        with ExitStack() as resources:
            resources.enter_context(self._stream_slot())
            scan = self._begin(plan)
            resources.callback(scan.close)
            rows = await scan.next(min(limit, FETCH_KEYS), self.deadline_ns)
            return ScanStream(self, scan, rows, limit, resources.pop_all())

    def _stream_slot(self) -> ConcurrencyLimit:
        """Return the limit that a stream or count must enter. Raises Unavailable if the node is stopping."""
        if self.stopping:
            raise Unavailable("this node is stopping")
        return self._stream_limit


class ScanStream:
    """A whole range as lines of JSON. While one page is sent, the next one is read."""

    def __init__(
        self, scans: Scanner, scan: ViewScan | HistoricalScan, rows: list[Row], limit: int, resources: ExitStack
    ) -> None:
        """`resources` is closed at the end."""
        self.headers = [API_HEADER, (b"content-type", NDJSON), (b"cache-control", b"no-store"), *_position_of(scan)]
        self._scans = scans
        self._scan = scan
        self._rows = rows
        self._limit = limit
        self._resources = resources
        self._prefetch: asyncio.Future[list[Row]] | None = None

    async def chunks(self) -> AsyncIterator[bytes]:
        yield b'{"revision":%d}\n' % self._scan.cursor.revision
        count = 0
        rows = self._rows
        try:
            while True:
                count += len(rows)
                wanted = min(self._limit - count, FETCH_KEYS)
                if self._scan.more and wanted:
                    self._prefetch = asyncio.ensure_future(self._scan.next(wanted, self._scans.deadline_ns))
                for chunk in _in_chunks(json_rows.rows(rows)):
                    yield chunk
                if self._prefetch is None:
                    break
                rows = await self._prefetch
                self._prefetch = None
                if self._scans.stopping:
                    raise Unavailable("this node is stopping")
        except VaultError as error:
            yield error_line(error)
            return
        yield f'{{"count":{count},{_rest(self._scans.cursor_of(self._scan))}}}\n'.encode()

    def close(self) -> None:
        if self._prefetch is not None:
            self._prefetch.cancel()
        self._resources.close()


def error_line(error: VaultError) -> bytes:
    """Return the last line of a stream that fails after its HTTP status has been sent."""
    fields = {"code": error.code, "title": error.title, "detail": str(error)}
    return (json.dumps({"error": fields}, ensure_ascii=False) + "\n").encode()


def _in_chunks(lines: list[str]) -> list[bytes]:
    """Join lines into chunks of CHUNK_BYTES. A chunk may exceed that size by part of a line."""
    chunks: list[bytes] = []
    some: list[str] = []
    characters = 0
    for line in lines:
        some.append(line)
        characters += len(line)
        if characters >= CHUNK_BYTES:
            chunks.append(("\n".join(some) + "\n").encode())
            some, characters = [], 0
    if some:
        chunks.append(("\n".join(some) + "\n").encode())
    return chunks


def _retrieve_exception(counting: asyncio.Future[tuple[PageReply, ReadIndex]]) -> None:
    """Retrieve a future's exception, so that asyncio does not log it as unhandled."""
    if not counting.cancelled():
        counting.exception()


def _position_of(scan: ViewScan | HistoricalScan) -> HeaderList:
    rest = scan.cursor
    return responses.state_headers(rest.revision, rest.applied_index, rest.consistency, scan.staleness_ms)


def _rest(cursor: str | None) -> str:
    """Return the JSON members "more" and "cursor" of a page."""
    return '"more":false,"cursor":null' if cursor is None else f'"more":true,"cursor":"{cursor}"'
