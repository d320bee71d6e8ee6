"""Scans of the state at an earlier revision."""

from __future__ import annotations

from vaultdb.api.gateway.history import HistoryClient
from vaultdb.api.gateway.scans.cursors import ScanCursor
from vaultdb.api.model.history import HistorySpec
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import PAGE_KEYS_MAX, Row, ScanSpec
from vaultdb.wire import ipc


class HistoricalScan:
    """A scan of an earlier revision, with the same interface as `ViewScan`.

    It needs no snapshot in storage, because an earlier state cannot change. Each query may read the whole history, so
    the scan fetches many rows at once and buffers them.
    """

    def __init__(self, history: HistoryClient, begin: ScanCursor, spec: ScanSpec) -> None:
        self.cursor = begin
        self.more = True
        self.staleness_ms: int | None = None
        self._history = history
        self._level = spec.level
        self._time_ms = spec.time_ms
        self._marked = spec.marked
        self._keys_max = min(spec.limit or PAGE_KEYS_MAX, PAGE_KEYS_MAX)
        self._rows: list[Row] = []
        self._next: bytes | None = begin.start
        """The first key that has not been fetched yet, or None if all have been."""

    async def next(self, keys_max: int, _deadline_ns: int) -> list[Row]:
        """Return up to `keys_max` further keys of the range, each with its value and revision. The list may be empty.
        Raises Rejected.
        """
        if not self._rows:
            await self._fetch()
        taken, self._rows = self._rows[:keys_max], self._rows[keys_max:]
        start = self._rows[0][0] if self._rows else self._next
        self.more = start is not None
        self.cursor = self.cursor._replace(start=start or b"")
        return taken

    async def _fetch(self) -> None:
        cursor = self.cursor
        span, self._time_ms, time_ms = Range(cursor.start, cursor.end), None, self._time_ms
        spec = HistorySpec(ipc.KEYS, span, cursor.revision, level=self._level, limit=self._keys_max, time_ms=time_ms)
        revision, found, index = await self._history.keys(spec)
        if cursor.revision < 0:
            self.staleness_ms = index.age_ms
        self.cursor = cursor._replace(revision=revision, applied_index=found.applied_index)
        self._level = STALE._replace(min_revision=revision)
        self._next = found.result.next_key
        keys_only = bool(cursor.flags & ipc.KEYS_ONLY)
        self._rows = [(key, None if keys_only else value, written) for key, value, written, *_ in found.result.rows]
        if self._marked is not None:
            self._marked.update([row[0] for row in found.result.rows if row[3:]])

    def close(self) -> None:
        """Do nothing: this kind of scan holds no resources in storage."""
