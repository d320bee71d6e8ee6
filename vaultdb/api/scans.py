"""Scans under way: pages and streams of one view each (views.py) or of an earlier revision (past_scans.py), and
counts.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack
from typing import Generic, NamedTuple, TypeVar

from vaultdb import limits
from vaultdb.api.past import Past
from vaultdb.api.past_scans import PastWalk
from vaultdb.api.requests import json_rows, responses
from vaultdb.api.requests.cursors import Cursor, Cursors
from vaultdb.api.requests.json_rows import Row
from vaultdb.api.requests.levels import STALE, Level
from vaultdb.api.requests.range_requests import NDJSON, PAGE_KEYS_DEFAULT, STREAM_KEYS_MAX, ScanPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.api.requests.responses import MARK, HeaderList, Response
from vaultdb.api.requests.results import ReadIndex
from vaultdb.api.room import Room
from vaultdb.api.streams import Stream
from vaultdb.api.views import CURSORS_MAX, Page, Views, Walk
from vaultdb.clock import deadline_after_ms, ms_until
from vaultdb.errors import Unavailable, VaultError
from vaultdb.wire import ipc

T = TypeVar("T")

ASK_KEYS = 1_000
"""The number of keys in one question to storage, and so of the rows that are converted to JSON in one turn of
the loop.
"""
PAGE_BODY_BYTES = 1 * limits.MIB
"""The most bytes of keys and values in a page. A page has fewer keys than requested rather than more bytes."""
CHUNK_BYTES = 64 * limits.KIB
"""The size of a piece of a stream. A client must take one and a half of these in the time that it has."""
STREAMS_MAX = 8
"""The most streams and counts under way on one node."""
PAGES_MAX = 24
"""The most requests for a page under way."""
COUNT_TIMEOUT_MS = 60_000

assert STREAMS_MAX + PAGES_MAX + CURSORS_MAX <= limits.VIEWS_MAX


class Sheet(NamedTuple, Generic[T]):
    """A page as a client gets it."""

    revision: int
    cursor: str | None
    """None if there are no more keys."""
    rows: list[T]


class Scans:
    """Carries out scans. Its methods raise Rejected."""

    def __init__(self, views: Views, past: Past, timeout_ms: int) -> None:
        """`timeout_ms` is the time for a page, or for one question of a stream."""
        self.views = views
        self._past = past
        self.cursors = Cursors()
        self._timeout_ms = timeout_ms
        self._pages = Room(PAGES_MAX, "pages are being read")
        self._streams = Room(STREAMS_MAX, "streams and counts of keys are under way on this node")
        self.stopping = False

    @property
    def streams(self) -> int:
        """Streams and counts under way."""
        return self._streams.taken

    @property
    def deadline_ns(self) -> int:
        """The deadline of a page that begins now."""
        return deadline_after_ms(self._timeout_ms)

    async def open(self, plan: ScanPlan) -> Response | Stream:
        """Answer with a page or a count, or begin a stream."""
        if plan.counted:
            page, index = await self.count(plan)
            body = json.dumps({"revision": page.revision, "count": page.keys}).encode()
            position = responses.state_headers(page.revision, page.applied_index, plan.level.name, index.age_ms)
            return responses.page(b"application/json", body, position)
        return await (self._stream(plan) if plan.streamed else self._page(plan))

    def range_of(self, plan: ScanPlan) -> Range:
        """The range that a scan may read. With a cursor, that is the range of the first page."""
        if plan.cursor is None:
            return plan.range
        cursor = self.cursors.decode(plan.cursor)
        return Range(cursor.start, cursor.end)

    async def sheet(self, plan: ScanPlan, shape: Callable[[list[Row]], list[T]]) -> Sheet[T]:
        """A page whose rows were converted by `shape`, one item for each row."""
        return (await self._sheet(plan, shape))[0]

    async def keys(self, plan: ScanPlan) -> Page:
        """The first keys of a range or, with `plan.reverse`, the last, without their values. There are at most
        `plan.limit`. No view is kept for the rest, which begins or ends at `next` if there is `more`.
        """
        with self._pages:
            fields = (*plan.range, plan.limit, ipc.KEYS_ONLY | ipc.REVERSE * plan.reverse, 0)
            return (await self.views.first(plan.level, fields, self.deadline_ns, self.deadline_ns))[0]

    async def rows(self, plan: ScanPlan) -> AsyncIterator[list[Row]]:
        """All rows of a range, as they are at one moment."""
        with self._stream_under_way():
            walk = self._begin(plan)
            try:
                while walk.more and not self.stopping:
                    yield await walk.next(ASK_KEYS, self.deadline_ns)
            finally:
                walk.close()
            if walk.more:
                raise Unavailable("this node is stopping")

    async def count(self, plan: ScanPlan) -> tuple[Page, ReadIndex]:
        """Count the keys in a range. The number is in `keys` of the page. The scan's slot is held until storage has
        finished, even if the client has given up.
        """

        async def counted() -> tuple[Page, ReadIndex]:
            with slot:
                fields = (*plan.range, 0, ipc.COUNT_ONLY, plan.revision_at_least)
                return await self.views.first(plan.level, fields, self.deadline_ns, deadline_after_ms(COUNT_TIMEOUT_MS))

        slot = ExitStack()
        slot.enter_context(self._stream_under_way())
        counting = asyncio.ensure_future(counted())
        counting.add_done_callback(_look_at)
        return await asyncio.shield(counting)

    def stop(self) -> None:
        """End all streams at their next page."""
        self.stopping = True

    def cursor_of(self, walk: Walk | PastWalk) -> str | None:
        """A cursor for the rest of a scan, whose view is kept. None if there is no rest."""
        if not walk.more:
            return None
        if walk.rest.view:
            self.views.keep(walk.rest.view)
        return self.cursors.encode(walk.rest)

    def _begin(self, plan: ScanPlan) -> Walk | PastWalk:
        if plan.cursor is not None:
            begin = self.cursors.decode(plan.cursor)
            if begin.view:
                return Walk(self.views, begin, Level())
            return PastWalk(self._past, begin, STALE._replace(min_revision=begin.revision), None, plan.limit)
        flags = ipc.REVERSE * plan.reverse + ipc.KEYS_ONLY * plan.keys_only
        begin = Cursor(0, 0, plan.revision, *plan.range, flags, plan.revision_at_least, plan.level.name)
        if plan.revision == ipc.NOW and plan.moment_ms is None:
            return Walk(self.views, begin, plan.level)
        return PastWalk(self._past, begin, plan.level, plan.moment_ms, plan.limit)

    async def _page(self, plan: ScanPlan) -> Response:
        sheet, walk = await self._sheet(plan, json_rows.rows)
        body = f'{{"revision":{sheet.revision},"keys":[{",".join(sheet.rows)}],{_rest(sheet.cursor)}}}\n'.encode()
        return responses.page(b"application/json", body, _position_of(walk))

    async def _sheet(self, plan: ScanPlan, shape: Callable[[list[Row]], list[T]]) -> tuple[Sheet[T], Walk | PastWalk]:
        """Read a page. It has fewer rows than requested, or none, if half of its time has passed; the rest is left to
        the next page.
        """
        limit = plan.limit or PAGE_KEYS_DEFAULT
        deadline_ns = self.deadline_ns
        shaped: list[T] = []
        size_bytes = 0
        with self._pages:
            walk = self._begin(plan)
            try:
                while True:
                    rows = await walk.next(min(limit - len(shaped), ASK_KEYS), deadline_ns)
                    shaped += shape(rows)
                    size_bytes += sum(len(key) + len(value or b"") for key, value, _ in rows)
                    if not walk.more or len(shaped) >= limit or size_bytes >= PAGE_BODY_BYTES:
                        break
                    if ms_until(deadline_ns) < self._timeout_ms / 2:
                        break
                return Sheet(walk.rest.revision, self.cursor_of(walk), shaped), walk
            finally:
                walk.close()

    async def _stream(self, plan: ScanPlan) -> Stream:
        """Begin a stream. This waits for the first rows, so that a refusal can still have its own status."""
        limit = plan.limit or STREAM_KEYS_MAX
        with ExitStack() as held:
            held.enter_context(self._stream_under_way())
            walk = self._begin(plan)
            held.callback(walk.close)
            rows = await walk.next(min(limit, ASK_KEYS), self.deadline_ns)
            return ScanStream(self, walk, rows, limit, held.pop_all())

    def _stream_under_way(self) -> Room:
        """Raises Unavailable."""
        if self.stopping:
            raise Unavailable("this node is stopping")
        return self._streams


class ScanStream:
    """A whole range as lines of JSON. While one page is sent, the next one is read."""

    def __init__(self, scans: Scans, walk: Walk | PastWalk, rows: list[Row], limit: int, held: ExitStack) -> None:
        """`held` is closed at the end."""
        self.headers = [MARK, (b"content-type", NDJSON), (b"cache-control", b"no-store"), *_position_of(walk)]
        self._scans = scans
        self._walk = walk
        self._rows = rows
        self._limit = limit
        self._held = held
        self._upcoming: asyncio.Future[list[Row]] | None = None

    async def chunks(self) -> AsyncIterator[bytes]:
        yield b'{"revision":%d}\n' % self._walk.rest.revision
        count = 0
        rows = self._rows
        try:
            while True:
                count += len(rows)
                wanted = min(self._limit - count, ASK_KEYS)
                if self._walk.more and wanted:
                    self._upcoming = asyncio.ensure_future(self._walk.next(wanted, self._scans.deadline_ns))
                for chunk in _in_chunks(json_rows.rows(rows)):
                    yield chunk
                if self._upcoming is None:
                    break
                rows = await self._upcoming
                self._upcoming = None
                if self._scans.stopping:
                    raise Unavailable("this node is stopping")
        except VaultError as error:
            yield error_line(error)
            return
        yield f'{{"count":{count},{_rest(self._scans.cursor_of(self._walk))}}}\n'.encode()

    def close(self) -> None:
        if self._upcoming is not None:
            self._upcoming.cancel()
        self._held.close()


def error_line(error: VaultError) -> bytes:
    """The last line of a stream that ends too early. It is too late to send a status."""
    fields = {"code": error.code, "title": error.title, "detail": str(error)}
    return (json.dumps({"error": fields}, ensure_ascii=False) + "\n").encode()


def _in_chunks(lines: list[str]) -> list[bytes]:
    """Join the lines to pieces of CHUNK_BYTES, each of which may exceed that by part of a line."""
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


def _look_at(counting: asyncio.Future[tuple[Page, ReadIndex]]) -> None:
    """Retrieve the exception of a future, because asyncio would complain otherwise."""
    if not counting.cancelled():
        counting.exception()


def _position_of(walk: Walk | PastWalk) -> HeaderList:
    rest = walk.rest
    return responses.state_headers(rest.revision, rest.applied_index, rest.consistency, walk.staleness_ms)


def _rest(cursor: str | None) -> str:
    """The fields of a page that say whether and where it goes on."""
    return '"more":false,"cursor":null' if cursor is None else f'"more":true,"cursor":"{cursor}"'
