"""Lists the changes of a key range between two revisions, oldest first.

Changes from before the event history come from the retention rules, through their index by revision
(db/revision_index.py). The others come from the event history. Both are read forwards from the first revision of the
page, so the cost of a page does not depend on the pages before it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import chain
from operator import itemgetter
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.kv.store import Author
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import DatabaseView, key_after
from vaultdb.storage.db.layout import history_key, history_revision
from vaultdb.storage.db.retention import ROW_WEIGHT
from vaultdb.storage.history.key_history import KeyHistory, retained_changes
from vaultdb.storage.history.search import RecordedTimes, common_prefix
from vaultdb.wire.codec import unpack
from vaultdb.wire.history import SearchResult
from vaultdb.wire.ipc import HistoryQuery

_PAGE_BYTES = 256 * limits.KIB
_PAGE_MS = 500
"""A page ends after this time even if it is empty, so that a long search never times out."""
_CHANGE_WEIGHT = 4 * ROW_WEIGHT


class _Examined(NamedTuple):
    """One step of the search, with the changes that it has found at `revision`. All earlier revisions are done."""

    revision: int
    weight: int
    """An estimate of the step's work, in bytes read."""
    pairs: list[tuple[bytes, Any]]
    """The keys and their new values, which are bytes, None for a deletion, or False if they were purged."""
    clock_ms: int = 0
    author: Author | None = None


class ChangeSearch:
    """Finds one page of the changes after `query.revision` and up to `until`. A page has only whole revisions."""

    def __init__(self, engine: Engine, view: DatabaseView, query: HistoryQuery, until: int) -> None:
        self.result = SearchResult()
        self.oldest = engine.history.extent.oldest
        """Once the search is finished, the oldest revision such that all changes of the range since then are still
        stored.
        """
        self._engine = engine
        self._view = view
        self._query = query
        self._start, self._end = query.start, query.end or limits.KEYS_END
        self._until = until
        self._slices = self._search()

    def advance(self) -> bool:
        return next(self._slices, True)

    def _search(self) -> Iterator[bool]:
        """Run the search as a generator, which yields False whenever other requests should get a turn."""
        retention, after = self._engine.retention, self._query.revision
        steps = self._in_history(max(after + 1, self.oldest))
        if after + 1 >= self.oldest or not retention.prefixes:
            yield from self._fill_page(steps)
            return
        while not retention.index.is_complete:
            yield False
        yield from self._fill_page(chain(self._in_retention(min(self._until, self.oldest - 1)), steps))
        # Retained changes are not read from the view, so this must come last to cover those that were pruned meanwhile.
        while (removed := retention.index.last_removal(self._start, self._end)) is None:
            yield False
        with closing(self._engine.view_with_history()) as view:
            retained = KeyHistory(view)
            since, gap = retained.complete_since(self._query.start, self._query.end), retained.gap(after)
        if since is not None:
            self.oldest = min(self.oldest, max(since, removed, 0 if gap is None else gap.restored_revision) + 1)

    def _fill_page(self, steps: Iterator[_Examined]) -> Iterator[bool]:
        found: dict[int, _Examined] = {}
        stop_ns, is_late = deadline_after_ms(_PAGE_MS), False
        last = changes = size_bytes = weight = 0
        for step in steps:
            if 0 < last < step.revision and (is_late or changes >= self._query.rows_max or size_bytes >= _PAGE_BYTES):
                self.result.next_revision = step.revision
                break
            last = step.revision
            if step.pairs:
                if (earlier := found.setdefault(last, step)) is not step:
                    earlier.pairs.extend(step.pairs)
                    if step.clock_ms > earlier.clock_ms:  # values that a new rule has copied have no time or author
                        found[last] = step._replace(pairs=earlier.pairs)
                changes += len(step.pairs)
                size_bytes += sum(len(key) + len(value or b"") for key, value in step.pairs)
            weight += step.weight + _CHANGE_WEIGHT * len(step.pairs)
            if weight >= limits.STEP_BYTES:
                yield False
                weight, is_late = 0, monotonic_ns() >= stop_ns
        times = RecordedTimes(self._view)
        self.result.rows = [_row(step, times) for step in reversed(found.values())][::-1]

    def _in_retention(self, until: int) -> Iterator[_Examined]:
        for revision, key, change in retained_changes(
            self._engine, self._start, self._end, self._query.revision, until
        ):
            if change is None:
                yield _Examined(revision, ROW_WEIGHT, [])
            else:
                weight = ROW_WEIGHT + len(change.value or b"")
                yield _Examined(revision, weight, [(key, change.value)], change.clock_ms, change.author)

    def _in_history(self, first: int) -> Iterator[_Examined]:
        start, end, prefix = self._start, self._end, common_prefix(self._start, self._end)
        high = history_key(self._until + 1)
        row = self._view.last(history_key(self.oldest), history_key(first + 1)) if first <= self._until else None
        low, ended = (high, True) if row is None else (history_key(history_revision(row[0])), False)
        while not ended:
            rows, ended = self._view.take(low, high, limits.STEP_ROWS, limits.STEP_BYTES)
            for row_key, packed in rows:
                yield _Examined(max(first, history_revision(row_key)), len(packed), [])
                for revision, clock_ms, flat, *author in unpack(packed) if prefix in packed else ():
                    if first <= revision <= self._until:
                        pairs = [
                            (key, value)
                            for key, value in zip(flat[::2], flat[1::2], strict=True)
                            if start <= key < end and not key.startswith(limits.MESSAGE_PREFIX)
                        ]
                        yield _Examined(revision, ROW_WEIGHT, pairs, clock_ms, *author[:1])
            low = high if ended else key_after(rows)


def _row(found: _Examined, times: RecordedTimes) -> list[Any]:
    revision, _, pairs, clock_ms, author = found
    flat = [part for pair in sorted(pairs, key=itemgetter(0)) for part in pair]
    return [revision, clock_ms, flat, author, clock_ms and times.recorded_ms(revision, clock_ms)]
