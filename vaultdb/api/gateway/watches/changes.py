"""Fetches changes from storage, and caches a few pages of older changes for watches that are catching up. Changes
from before the event history come from the retention rules.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Any

from vaultdb import limits
from vaultdb.api.gateway.ipc.channel import IpcChannel, MakeRequest
from vaultdb.api.gateway.ipc.query import IpcQuery
from vaultdb.api.gateway.watches.page import EventPage
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import ChangeEvent, ChangesReply
from vaultdb.kv.encoding.pages import MARKER
from vaultdb.kv.store import EVENT_CHANGES, EVENT_CLOCK_MS, EVENT_REVISION, author_of
from vaultdb.runtime.clock import deadline_after_ms
from vaultdb.wire import ipc

PAGE_BYTES = 256 * limits.KIB
"""The number of bytes requested in one query. A single event may be larger."""
WAIT_MS = 5_000
"""How long storage holds a query open while it waits for a new change."""
PAGES_KEPT = 8
"""The number of cached pages. Watches that resume after a restart start at similar revisions, and can share them."""
FETCHES_MAX = 4
"""The maximum number of concurrent queries for older changes, for all watches together."""
_TIMEOUT_MARGIN_MS = 2_000
_RETAINED_CHANGES = 400
"""The number of changes requested in one query when a watch reads old changes that only retention rules still keep. The
results are not cached, so this is roughly as many changes as a watch sends to its client in one chunk.
"""
_BUSY_PAUSE_S = 0.2


class ChangeReader:
    """Fetches change events from storage, and caches the last few pages."""

    def __init__(self, storage: IpcChannel) -> None:
        self._storage = storage
        self._pages: deque[EventPage] = deque(maxlen=PAGES_KEPT)
        self._requested: dict[int, asyncio.Event] = {}
        """The first revisions of the pages that are being fetched, each with an event that is set afterwards."""
        self._large: tuple[int, asyncio.Task[ChangesReply | None]] | None = None
        """The large revision that was last requested for watches, and the task that fetches it for all of them."""
        self._fetch_slots = asyncio.Semaphore(FETCHES_MAX)
        self._retained_slots = asyncio.Semaphore(FETCHES_MAX)
        self._in_flight: set[IpcQuery[Any]] = set()
        self._stopped = False

    async def fetch(self, from_revision: int, *, for_watches: bool = False) -> ChangesReply | None:
        """Fetch the events from `from_revision` on, waiting up to WAIT_MS for one. Returns None if storage does not
        reply.

        The reply has no events if nothing changed, or if they were discarded, in which case `oldest` is above
        `from_revision`. An event's keys are in the order in which they were written. With `for_watches` they are
        sorted, so that the keys of a watched range are adjacent. Without it, the values of a large revision are left
        empty, apart from messages and the summaries of collections.
        """
        changes = await self._poll(from_revision)
        if changes is None:
            return None
        if not changes.events and changes.oldest <= from_revision <= changes.revision:
            return await (self._fetch_shared(from_revision) if for_watches else self._fetch_parts(from_revision, False))
        purges = any(limits.PURGE_KEY in event[EVENT_CHANGES] for event in changes.events)
        if purges or changes.oldest > from_revision:
            self.clear_cache()  # a purge may also be among the changes that are no longer kept
        events = [_without_internal_keys(event, for_watches) for event in changes.events]
        return ChangesReply(changes.revision, changes.oldest, events, purges)

    async def _poll(self, from_revision: int, part: int | None = None) -> ipc.Changes | None:
        deadline_ns = deadline_after_ms(WAIT_MS)
        changes: ipc.Changes | None = await self._query(
            partial(
                ipc.PollChanges, from_revision=from_revision, bytes_max=PAGE_BYTES, deadline_ns=deadline_ns, part=part
            )
        )
        return changes

    async def _fetch_shared(self, revision: int) -> ChangesReply | None:
        """Fetch a large revision for watches, one at a time. The work continues if the caller gives up waiting."""
        while self._large is not None and self._large[0] != revision and not self._large[1].done():
            await asyncio.wait((self._large[1],))
        if self._large is None or self._large[0] != revision:
            self._large = revision, asyncio.ensure_future(self._fetch_parts(revision, True))
        large = self._large
        if (changes := await asyncio.shield(large[1])) is None and self._large is large:
            self._large = None
        return changes

    async def _fetch_parts(self, revision: int, for_watches: bool) -> ChangesReply | None:
        """Fetch a large revision as one event. Returns None if that is interrupted."""
        parts: list[Any] = []
        while (changes := await self._poll(revision, len(parts))) is not None and changes.events:
            (part,) = changes.events
            if not for_watches:
                part[EVENT_CHANGES] = _without_plain_values(part[EVENT_CHANGES])
            parts.append(part)
        if changes is None or not parts or not changes.oldest <= revision <= changes.revision:
            return None
        parts[0][EVENT_CHANGES] = [item for part in parts for item in part[EVENT_CHANGES]]
        return ChangesReply(
            changes.revision, changes.oldest, [_without_internal_keys(parts[0], for_watches)], is_large=True
        )

    async def page(self, revision: int) -> EventPage | None:
        """Return a page with this revision, for a watch that is catching up, or None if storage does not reply. The
        page may come from the cache, and may begin earlier. The keys of each event are sorted.
        """
        if (page := self._cached(revision)) is None and revision in self._requested:
            await self._requested[revision].wait()
            page = self._cached(revision)
        if page is not None:
            return page
        fetched = self._requested.setdefault(revision, asyncio.Event())
        try:
            async with self._fetch_slots:
                return self._cached(revision) or await self._fetch_page(revision)
        finally:
            fetched.set()
            if self._requested.get(revision) is fetched:
                del self._requested[revision]

    def _cached(self, revision: int) -> EventPage | None:
        return next((page for page in self._pages if page.has(revision)), None)

    async def _fetch_page(self, from_revision: int) -> EventPage | None:
        if (changes := await self.fetch(from_revision, for_watches=True)) is None:
            return None
        page = EventPage(changes.events, changes.oldest)
        if changes.events and not changes.is_large:
            self._pages.append(page)
        return page

    async def retained_page(self, watched: Range, first: int, last: int) -> EventPage | None:
        """Return a page of the changes to the range `watched`, read from the history that retention rules keep. The
        page starts at revision `first`, and ends at revision `last` or earlier. Returns None if storage does not reply
        or is busy.

        The page has no events if a change may be missing. Otherwise its first and last events contain no keys, and only
        mark the first and last revision that the page covers.
        """
        async with self._retained_slots:
            request = partial(
                ipc.HistoryQuery, min_index=0, min_revision=last, deadline_ns=deadline_after_ms(WAIT_MS),
                kind=ipc.CHANGE_LIST, start=watched.start, end=watched.end,
                revision=first - 1, until=last, rows_max=_RETAINED_CHANGES,
            )  # fmt: skip
            found: ipc.HistoryReply | None = await self._query(request)
            if found is None or found.is_busy:
                await asyncio.sleep(0 if self._stopped else _BUSY_PAUSE_S)
                return None
        if found.oldest > first:
            return EventPage([], found.oldest)
        events = [
            (revision, clock_ms, _without_purged(flat), by) for revision, clock_ms, flat, by, _ in found.result.rows
        ]
        covered = last if found.result.next_revision is None else found.result.next_revision - 1
        return EventPage([(first, 0, [], None), *events, (covered, 0, [], None)])

    async def _query(self, request: MakeRequest) -> Any:
        if self._stopped:
            return None
        deadline_ns = deadline_after_ms(WAIT_MS + _TIMEOUT_MARGIN_MS)
        query: IpcQuery[Any] = IpcQuery(deadline_ns, request, lambda _: None)
        self._in_flight.add(query)
        try:
            self._storage.submit(query)
            return await query.future
        finally:
            self._in_flight.discard(query)

    def stop(self) -> None:
        """Make all pending and future queries return None."""
        self._stopped = True
        for query in self._in_flight:
            query.expire(sent=True)

    def clear_cache(self) -> None:
        """Drop the cached pages, because the last watch has closed or a key may have been purged."""
        self._pages.clear()
        self._large = None


def _without_plain_values(flat: list[Any]) -> list[Any]:
    for at in range(1, len(flat), 2):
        if flat[at] and not (flat[at].startswith(MARKER) or flat[at - 1].startswith(limits.MESSAGE_PREFIX)):
            flat[at] = b""
    return flat


def _without_purged(flat: list[Any]) -> list[Any]:
    return [part for pair in zip(flat[::2], flat[1::2], strict=True) if pair[1] is not False for part in pair]


def _without_internal_keys(event: Sequence[Any], for_watches: bool) -> ChangeEvent:
    """Return the event without the cluster's internal keys, which clients must not see."""
    revision, clock_ms, flat, by = event[EVENT_REVISION], event[EVENT_CLOCK_MS], event[EVENT_CHANGES], author_of(event)
    if len(flat) == 2:
        return revision, clock_ms, [] if flat[0].startswith(limits.KEYS_END) else flat, by
    pairs = [pair for pair in zip(flat[::2], flat[1::2], strict=True) if not pair[0].startswith(limits.KEYS_END)]
    if for_watches:
        pairs.sort(key=itemgetter(0))
    return revision, clock_ms, [part for pair in pairs for part in pair], by
