"""Scans of the state at an earlier revision."""

from __future__ import annotations

from vaultdb.api.past import Past
from vaultdb.api.requests.cursors import Cursor
from vaultdb.api.requests.json_rows import Row
from vaultdb.api.requests.levels import STALE, Level
from vaultdb.api.requests.range_requests import PAGE_KEYS_MAX, PastPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.wire import ipc


class PastWalk:
    """The progress of one request, as with `views.Walk`. The state needs no view, because it does not change any more.

    Each question to storage may read the whole history, so it asks for many rows, and keeps those that are not wanted
    yet.
    """

    def __init__(self, past: Past, begin: Cursor, level: Level, moment_ms: int | None, limit: int | None) -> None:
        self.rest = begin
        self.more = True
        self.staleness_ms: int | None = None
        self._past = past
        self._level = level
        self._moment_ms = moment_ms
        self._keys_max = min(limit or PAGE_KEYS_MAX, PAGE_KEYS_MAX)
        self._rows: list[Row] = []
        self._next: bytes | None = begin.start
        """Where the rest begins that has not been asked for, if there is any."""

    async def next(self, keys_max: int, _deadline_ns: int) -> list[Row]:
        """The next rows, of which there may be none. Raises Rejected."""
        if not self._rows:
            await self._ask()
        taken, self._rows = self._rows[:keys_max], self._rows[keys_max:]
        start = self._rows[0][0] if self._rows else self._next
        self.more = start is not None
        self.rest = self.rest._replace(start=start or b"")
        return taken

    async def _ask(self) -> None:
        rest = self.rest
        span, self._moment_ms, moment_ms = Range(rest.start, rest.end), None, self._moment_ms
        plan = PastPlan(ipc.KEYS, span, rest.revision, level=self._level, limit=self._keys_max, moment_ms=moment_ms)
        revision, found, index = await self._past.keys(plan)
        if rest.revision < 0:
            self.staleness_ms = index.age_ms
        self.rest = rest._replace(revision=revision, applied_index=found.applied_index)
        self._level = STALE._replace(min_revision=revision)
        self._next = found.next
        keys_only = bool(rest.flags & ipc.KEYS_ONLY)
        self._rows = [(key, None if keys_only else value, written) for key, value, written in found.rows]

    def close(self) -> None:
        """There is nothing to give back."""
