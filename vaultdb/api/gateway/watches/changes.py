"""Fetches changes from storage, and caches a few pages of older changes for watches that are catching up."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Any

from vaultdb import limits
from vaultdb.api.gateway.ipc.channel import IpcChannel
from vaultdb.api.gateway.ipc.query import IpcQuery
from vaultdb.api.model.watches import ChangeEvent, ChangesReply
from vaultdb.kv.store import EVENT_CHANGES, EVENT_REVISION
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


class ChangeReader:
    """Fetches change events from storage, and caches the last few pages."""

    def __init__(self, storage: IpcChannel) -> None:
        self._storage = storage
        self._pages: deque[ChangesReply] = deque(maxlen=PAGES_KEPT)
        self._fetch_slots = asyncio.Semaphore(FETCHES_MAX)
        self._in_flight: set[IpcQuery[ChangesReply | None]] = set()
        self._stopped = False

    async def fetch(self, from_revision: int, *, for_watches: bool = False) -> ChangesReply | None:
        """Fetch the events from `from_revision` on, waiting up to WAIT_MS for one. Returns None if storage does not
        reply.

        The reply has no events if nothing changed, or if they were discarded, in which case `oldest` is above
        `from_revision`. An event's keys are in the order in which they were written. With `for_watches` they are
        sorted, so that the keys of a watched range are adjacent.
        """
        if self._stopped:
            return None
        fields = (from_revision, PAGE_BYTES, deadline_after_ms(WAIT_MS))
        parse = partial(_changes_of, for_watches)
        query = IpcQuery(
            deadline_after_ms(WAIT_MS + _TIMEOUT_MARGIN_MS), ipc.POLL_CHANGES, fields, parse, lambda _: None
        )
        self._in_flight.add(query)
        try:
            self._storage.submit(query)
            changes = await query.future
            if changes is not None and (changes.purges or changes.oldest > from_revision):
                self._pages.clear()  # a purge may also be among the changes that are no longer kept
            return changes
        finally:
            self._in_flight.discard(query)

    async def page(self, from_revision: int) -> ChangesReply | None:
        """Return a page of events from `from_revision` on, for a watch that is catching up, or None if storage does not
        reply. The page may come from the cache. The keys of each event are sorted.
        """
        async with self._fetch_slots:
            for page in self._pages:
                first, last = page.events[0][EVENT_REVISION], page.events[-1][EVENT_REVISION]
                if first <= from_revision <= last:
                    return page._replace(events=page.events[from_revision - first :])
            changes = await self.fetch(from_revision, for_watches=True)
            if changes is not None and changes.events:
                self._pages.append(changes)
            return changes

    def stop(self) -> None:
        """Make all pending and future queries return None."""
        self._stopped = True
        for query in self._in_flight:
            query.expire(sent=True)

    def clear_cache(self) -> None:
        """Drop the cached pages. Called when the last watch has closed."""
        self._pages.clear()


def _changes_of(for_watches: bool, revision: int, oldest: int, events: list[Sequence[Any]]) -> ChangesReply | None:
    purges = any(limits.PURGE_KEY in event[EVENT_CHANGES] for event in events)
    return ChangesReply(revision, oldest, [_without_internal_keys(event, for_watches) for event in events], purges)


def _without_internal_keys(event: Sequence[Any], for_watches: bool) -> ChangeEvent:
    """Return the event without the cluster's internal keys, which clients must not see."""
    revision, clock_ms, flat, by = event if len(event) == 4 else (*event, None)
    if len(flat) == 2:
        return revision, clock_ms, [] if flat[0].startswith(limits.KEYS_END) else flat, by
    pairs = [pair for pair in zip(flat[::2], flat[1::2], strict=True) if not pair[0].startswith(limits.KEYS_END)]
    if for_watches:
        pairs.sort(key=itemgetter(0))
    return revision, clock_ms, [part for pair in pairs for part in pair], by
