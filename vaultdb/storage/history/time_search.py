"""Finds the revision that was current at a given time of day."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb import limits
from vaultdb.kv.store import EVENT_CLOCK_MS
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.db.layout import history_key, history_revision
from vaultdb.storage.db.retention import TIME_SAMPLE_INTERVAL_MS
from vaultdb.storage.history import clock_steps
from vaultdb.storage.history.key_history import KeyHistory, RestoreGap, retained_changes
from vaultdb.storage.history.search import RecordedTimes
from vaultdb.wire.codec import unpack
from vaultdb.wire.history import SearchResult, TimedRevision
from vaultdb.wire.ipc import HistoryQuery


class TimeSearch:
    """Finds the last revision whose recorded time is at or before the requested time, by binary search.

    Before the start of the event history, a time is stored for only about one revision a second, but every change that
    a retention rule keeps has its own time. Within that second, the result is therefore the last change of the
    requested keys at or before the requested time. Those keys were then exactly as at the requested time, even if other
    keys changed in between.

    There is no result if a clock step makes the time ambiguous (clock_steps.py).
    """

    def __init__(
        self, engine: Engine, view: DatabaseView, query: HistoryQuery, until: int, retained: KeyHistory | None
    ) -> None:
        """Prepare a search for the time in `query`, among the revisions up to `until`. `retained` reads the changes
        that retention rules keep, whose times may go back further than the event history. It is None if there are no
        rules.
        """
        oldest = engine.history.extent.oldest
        self.result = SearchResult()
        self._engine = engine
        self._view = view
        self._query = query
        self._time_ms = query.revision
        self._oldest, self._current = oldest, until
        self._retained, self._history_oldest = retained, oldest
        since = None if retained is None else retained.complete_since(query.start, query.end)
        if retained is not None and since is not None:
            self._oldest = min(oldest, max(since, retained.first_sampled_revision or oldest))
        self._low, self._high = self._oldest - 1, until
        self._slices = self._search()

    def advance(self) -> bool:
        return next(self._slices, True)

    def _search(self) -> Iterator[bool]:
        """Run the search as a generator, which yields False whenever other requests should get a turn."""
        while self._low < self._high:
            middle = (self._low + self._high + 1) // 2
            if self._time_of(middle) <= self._time_ms:
                self._low = middle
            else:
                self._high = middle - 1
            yield False
        if self._is_ambiguous():
            self.result.is_time_ambiguous = True
            return
        if (gap := self._gap()) is not None:
            self.result.first_timed = TimedRevision(gap.restored_revision, gap.restored_ms)
            return
        if self._time_of(self._low) and self._latest_time_of(self._low) > self._time_ms:
            yield from self._search_last_second()
        if self._time_of(self._low):
            now_ms = RecordedTimes(self._view).recorded_ms(self._current + 1, self._view.position.clock_ms)
            self.result.rows = [[self._low, self._high, now_ms]]
        elif (first := max(self._low + 1, self._oldest)) <= self._current:
            self.result.first_timed = TimedRevision(first, self._latest_time_of(first))

    def _search_last_second(self) -> Iterator[bool]:
        """Find the last change of the requested keys at or before the requested time. The search starts at the
        preceding revision whose time is stored, which is at most a second earlier.
        """
        assert self._retained is not None, "only revisions older than the event history have approximate times"
        self._low, _ = self._retained.time_sample(self._high)
        while not self._engine.retention.index.is_complete:
            yield False
        span = self._query.start, self._query.end or limits.KEYS_END
        changes = retained_changes(self._engine, *span, self._low, self._high)
        for number, (revision, _, change) in enumerate(changes, 1):
            if change is not None and change.clock_ms and revision > self._low:
                if RecordedTimes(self._view).recorded_ms(revision, change.clock_ms) > self._time_ms:
                    self._high = revision - 1
                    return
                self._low = revision
            if number % limits.STEP_ROWS == 0:
                yield False

    def _latest_time_of(self, revision: int) -> int:
        """Return the latest wall-clock time at which `revision` may have been written. Before the start of the event
        history, times are known only to within a second.
        """
        if self._retained is None or revision >= self._history_oldest:
            return self._time_of(revision)
        stored, clock_ms = self._retained.time_sample(revision)
        return RecordedTimes(self._view).recorded_ms(
            revision, clock_ms if stored == revision else clock_ms + TIME_SAMPLE_INTERVAL_MS - 1
        )

    def _is_ambiguous(self) -> bool:
        def clock_of(revision: int) -> int:
            return self._clock_of(revision) if self._oldest <= revision <= self._current else 0

        view, last_ms = self._view, clock_of(self._low)
        earlier = clock_steps.periods_until(view, self._low, last_ms, clock_of) if last_ms else []
        later = clock_steps.periods_between(view, self._low + 1, self._current, clock_of)
        return clock_steps.is_ambiguous(self._time_ms, last_ms, clock_of(self._low + 1), earlier, later)

    def _gap(self) -> RestoreGap | None:
        """Return the range of revisions lost in a restore that the requested time falls into, or None."""
        gap = None if self._retained is None or self._low < self._oldest else self._retained.gap(self._low)
        return gap if gap is not None and self._time_of(gap.backup_revision) < self._time_ms < gap.restored_ms else None

    def _time_of(self, revision: int) -> int:
        """Return the wall-clock time that was recorded for a revision, or 0 if it is unknown."""
        return (
            0 if revision < self._oldest else RecordedTimes(self._view).recorded_ms(revision, self._clock_of(revision))
        )

    def _clock_of(self, revision: int) -> int:
        """Return the time of a revision on the replicated clock. Before the start of the event history, the result may
        be up to a second early.
        """
        if self._retained is not None and revision < self._history_oldest:
            return self._retained.time_sample(revision)[1]
        found = self._view.last(history_key(self._history_oldest), history_key(revision + 1))
        assert found is not None, "the event history must not have gaps"
        key, packed = found
        clock_ms: int = unpack(packed)[revision - history_revision(key)][EVENT_CLOCK_MS]
        return clock_ms
