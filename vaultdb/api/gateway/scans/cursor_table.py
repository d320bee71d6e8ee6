"""Decides which snapshots are kept for the next page of a scan.

A new scan that finds no room waits, instead of evicting a cursor whose client is still reading. Clients that fetch only
first pages would then wait for their own abandoned cursors, so those are recognised in two ways: one connection has
many cursors that it has never continued, or many such cursors of one token have just been evicted and none was missed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container
from contextlib import ExitStack
from typing import NamedTuple

from vaultdb.api.model.concurrency import LimitOf, current_requester
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

CURSORS_MAX = 32
"""The maximum number of cursors of one token, or of all clients if the node requires no tokens."""
ALL_CURSORS_MAX = 40
ACTIVE_NS = 2 * NS_PER_S
"""A cursor is not evicted for this long after a page, unless it counts as abandoned."""
UNCONTINUED_MAX = 8
"""A connection that has this many cursors which it has never continued replaces the oldest of them."""
ABANDONED_MAX = 16
"""After this many evictions of cursors that a token has never continued, its other such cursors count as abandoned."""


class _Cursor(NamedTuple):
    place: ExitStack
    token: str
    connection: object
    used_ns: int
    is_continued: bool = False


class CursorTable:
    """The cursors of a node, by the numbers of their snapshots ("views")."""

    def __init__(self, limit_of: LimitOf, in_use: Container[int], on_evicted: Callable[[int], None]) -> None:
        """`in_use` contains the snapshots that requests are reading, or are waiting to read."""
        self.limit = limit_of(ALL_CURSORS_MAX, "scans with a cursor")
        self.limit.token_max = CURSORS_MAX
        self.kept: dict[int, _Cursor] = {}
        """The least recently used cursor is first."""
        self._in_use = in_use
        self._on_evicted = on_evicted
        self._abandoned: dict[str, tuple[int, int]] = {}
        """By token, the number of recently evicted cursors that were never continued, and the time of the last."""

    def try_reserve(self) -> ExitStack | None:
        """Return a place for a new cursor, or None if the scan must wait for one with `limit.acquire`."""
        token, connection, *_ = current_requester()
        own = [view for view, one in self.kept.items() if one.connection is connection and not one.is_continued]
        is_replacing = connection is not None and len(own) >= UNCONTINUED_MAX
        self._evict((token,), monotonic_ns(), own[: len(own) - UNCONTINUED_MAX + 1] if is_replacing else ())
        return self.limit.try_acquire()

    def keep(self, view: int, place: ExitStack | None) -> None:
        """Keep a snapshot after a page. For a first page, the cursor takes over `place`."""
        if place is not None:
            self.forget(view)  # A storage process that has restarted may reuse a number.
            self.kept[view] = _Cursor(place.pop_all(), *current_requester()[:2], monotonic_ns())
        elif view in self.kept:
            self.kept[view] = self.kept.pop(view)._replace(used_ns=monotonic_ns(), is_continued=True)

    def forget(self, view: int) -> None:
        if view in self.kept:
            self.kept.pop(view).place.close()

    def on_missed(self) -> None:
        """Note that the current requester has tried to continue a cursor that is gone."""
        self._abandoned.pop(current_requester().token, None)

    def sweep(self, now_ns: int) -> None:
        """Make room for the scans that are waiting. Call this periodically."""
        self._evict(self.limit.queues, now_ns, ())

    def _evict(self, tokens: Collection[str], now_ns: int, replaceable: Container[int]) -> None:
        """Evict idle and abandoned cursors, the least recently used first, while that helps one of `tokens`."""
        limit = self.limit
        self._abandoned = {token: one for token, one in self._abandoned.items() if now_ns - one[1] < ACTIVE_NS}
        for view, cursor in [*self.kept.items()] if tokens else ():
            count, _ = self._abandoned.get(cursor.token, (0, 0))
            idle_ns = now_ns - cursor.used_ns
            is_abandoned = count >= ABANDONED_MAX and not cursor.is_continued
            if view in self._in_use or not (idle_ns >= ACTIVE_NS or is_abandoned or view in replaceable):
                continue
            waiting = (token for token in tokens if not limit.has_room(token))
            if any(token == cursor.token or limit.held[token] < CURSORS_MAX for token in waiting):
                # Much older cursors say nothing about the scans that are starting now.
                if is_abandoned or (ACTIVE_NS <= idle_ns < 2 * ACTIVE_NS and not cursor.is_continued):
                    self._abandoned[cursor.token] = count + 1, now_ns
                self.forget(view)
                self._on_evicted(view)
