"""Executes the reads of one run of a transaction function, and records what they found. This module does no I/O.

Each read is linearizable by itself. If the recorded comparisons all hold at one later moment, the reads would have
returned the same at that moment, which is then the transaction's place in the serial order.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Sequence
from contextlib import suppress
from functools import partial
from os.path import commonprefix

from vaultdb import limits
from vaultdb.client._core.reading.ranges import Paginator
from vaultdb.client._core.requests import Comparison, GetMany, KeyRange, KeyState, RangeState, ScanPage, key_of
from vaultdb.client._core.sending.executor import BACKOFF_S_MIN, RequestExecutor
from vaultdb.client._core.steps import SleepStep, Steps, WaitStep
from vaultdb.client._core.transactions.prefetch import MISSING, Prefetched, Row, prefetch
from vaultdb.client._core.transactions.turns import Waiter, queues_of
from vaultdb.errors import BadRequest, Compacted, CursorExpired, Forbidden, TooLarge

_SINGLE_KEYS_MAX = 16
"""The most historical reads of keys in one run. Each makes a node search its history, so a retry is soon cheaper."""
_SPANNED_KEYS_MAX = 10_000
"""The most keys in a scan that replaces the reads of single keys."""
_NARROW_MISSES_MAX = 4
_DOUBLINGS_MAX = 7
_PREFETCHED_SCANS_MAX = 100
_REVERSED_KEYS_MAX = 1_000
"""Historical scans run only forwards, so the client reverses the range, if it has no more keys than this."""


class ReadSet:
    """The keys and ranges that a transaction function has read."""

    def __init__(
        self,
        executor: RequestExecutor,
        left_s: Callable[[], float],
        new_waiter: Callable[[], Waiter],
        prefetched: Prefetched | None,
    ) -> None:
        """With `prefetched`, the reads return the state at its revision, for as long as it or the history has that."""
        self._executor = executor
        self._left_s = left_s
        self._new_waiter = new_waiter
        self._prefetched = prefetched
        self._single_keys_left = _SINGLE_KEYS_MAX
        self._scans: list[ScanPage] = []
        self._missed: Sequence[str] = ()
        """The first and last key of the read that neither `prefetched` nor the history could serve."""
        self._misses = 0
        """The number of runs so far that had such a read."""
        self.keys: dict[str, KeyState] = {}
        self._ranges: dict[RangeState, list[Comparison]] = {}

    @property
    def is_consistent(self) -> bool:
        """Whether the reads are known to come from one state without asking a node."""
        return self._prefetched is not None or len(self.keys) + len(self._ranges) <= 1

    def comparisons(self) -> list[Comparison]:
        """Return the conditions under which every read would return the same again."""
        keys = [Comparison(key, "revision", "=", found.revision) for key, found in self.keys.items()]
        return keys + [one for comparisons in self._ranges.values() for one in comparisons]

    def changed_by(self, written: Collection[str]) -> set[Hashable]:
        """Return the keys and ranges that were read, and that a write to the keys `written` changes."""
        spans = {one.span for one in self._ranges for key in written if contains(one.span, key)}
        return {*spans, *(key for key in written if key in self.keys)}

    def prefetch(self, earlier: Sequence[ReadSet], revision: int) -> Steps[Prefetched]:
        """Read again what this run and the `earlier` ones have read, all at one revision from `revision` on.

        A function that follows a moving pointer, such as the head of a queue, reads another key in each run. If the
        history has lacked such keys twice, the keys around them are read too. If that does not help either,
        the range is widened to include all of them, and the copy doubles in size with each run.
        """
        self._misses = bool(self._missed) + (earlier[-1]._misses if earlier else 0)
        doublings = max(self._misses - _NARROW_MISSES_MAX, 0)
        for key in self._missed:
            if shared := [commonprefix([key, other]) for run in earlier for other in run._missed]:  # noqa: RUF071
                prefix = (min if doublings else max)(shared, key=len)
                span = KeyRange(prefix[:-1] if prefix[-1:].isalnum() else prefix)
                self._scans.insert(0, ScanPage(span, limit=_SPANNED_KEYS_MAX << min(doublings, _DOUBLINGS_MAX)))
        runs = [self, *reversed(earlier)]
        keys = [*{key: None for run in runs for key in run.keys}][: limits.COMMAND_OPERATIONS_MAX]
        scans = {(page.range, page.limit, page.reverse): page for run in runs for page in run._scans}
        pages = [*scans.values()][:_PREFETCHED_SCANS_MAX]
        return prefetch(self._executor, self._left_s, self._current_rows, keys, pages, revision)

    def fetch(self, keys: Sequence[str]) -> Steps[None]:
        """Add those of `keys` to `self.keys` that have not been read yet."""
        if self._prefetched is not None:
            self.keys |= {key: state for key in keys if (state := self._prefetched.get(key))}
        if not (keys := [key for key in keys if key not in self.keys]):
            return
        batcher = self._executor.batcher()
        assert batcher is not None
        states = yield WaitStep(partial(batcher.submit, GetMany(keys, with_revisions=True)), self._left_s())
        found = dict(zip(keys, states, strict=True))
        if self._prefetched is not None:
            revision = self._prefetched.revision
            if changed := [key for key, state in found.items() if not 0 < state.revision <= revision]:
                found |= yield from self._earlier_states(changed, revision)
        for key, state in found.items():
            self.keys.setdefault(key, state)

    def _earlier_states(self, keys: Sequence[str], revision: int) -> Steps[dict[str, KeyState]]:
        """Return the states of `keys` at `revision`. If that fails, return none, and stop reading at that revision."""
        is_few = len(keys) <= self._single_keys_left
        spans = [*map(KeyRange.of_key, keys)] if is_few else [KeyRange(None, min(keys), max(keys) + "\0")]
        self._single_keys_left -= len(spans)
        rows: list[Row] = []
        if self._single_keys_left >= 0:
            with suppress(Compacted, BadRequest, Forbidden, TooLarge):
                for span in spans:
                    page = ScanPage(span, limit=_SPANNED_KEYS_MAX, at={"at_revision": revision})
                    rows += (yield from self._all_pages(page))[1]
                if len(rows) < _SPANNED_KEYS_MAX:
                    states = {row[0]: KeyState(*row[1:]) for row in rows}
                    return {key: states.get(key, MISSING) for key in keys}
        self._prefetched, self._missed = None, (min(keys), max(keys))
        return {}

    def scan(self, span: KeyRange, limit: int | None, reverse: bool) -> Steps[list[Row]]:
        """Read a range. If it has `limit` keys or more, only the part up to the last one read must stay unchanged."""
        rows = yield from self._rows(page := ScanPage(span, limit=limit, reverse=reverse))
        self._scans.append(page)
        if len(rows) == limit:
            last, _, _ = rows[-1]
            try:
                span = span._replace(start=key_of(last)) if reverse else span._replace(end=key_of(last + "\0"))
            except (BadRequest, TooLarge):  # The key is not UTF-8, or is too long to serve as a bound.
                return (yield from self.scan(span, None, reverse))
        revision, newest = max(((revision, key) for key, _, revision in rows), default=(0, ""))
        state = RangeState(span, len(rows), revision)
        self._ranges[state] = [Comparison(span.prefix or span.start, "range", "=", state)]
        # A restore can take keys back to lower revisions, which the comparison of the range would not notice.
        with suppress(BadRequest):  # There is no key, or it is not UTF-8.
            self._ranges[state].append(Comparison(key_of(newest), "revision", "=", revision))
        return rows

    def _rows(self, first: ScanPage) -> Steps[list[Row]]:
        if self._prefetched is not None:
            if (rows := self._prefetched.scan(first)) is not None:
                return rows
            past = first._replace(at={"at_revision": self._prefetched.revision})
            with suppress(Compacted, BadRequest):  # The first releases have no historical scans.
                if not first.reverse:
                    return (yield from self._all_pages(past))[1]
                _, rows = yield from self._all_pages(past._replace(reverse=False, limit=_REVERSED_KEYS_MAX + 1))
                if len(rows) <= _REVERSED_KEYS_MAX:
                    return rows[::-1][: first.limit]
            self._prefetched, self._missed = None, [*filter(None, first.range)]
        return (yield from self._current_rows(first))[1]

    def _current_rows(self, first: ScanPage) -> Steps[tuple[int, list[Row]]]:
        while True:  # The first page raises Unavailable when the time is over.
            with suppress(CursorExpired):
                return (yield from self._all_pages(first))
            yield SleepStep(BACKOFF_S_MIN)

    def _all_pages(self, first: ScanPage) -> Steps[tuple[int, list[Row]]]:
        return queues_of(self._executor).limit_scan(self._read_pages(first), self._new_waiter(), self._left_s())

    def _read_pages(self, first: ScanPage) -> Steps[tuple[int, list[Row]]]:
        pages = Paginator(self._executor, first, self._left_s())
        rows: list[Row] = []
        while not pages.is_exhausted:
            pages.timeout_s = self._left_s()
            rows += (yield from pages.next()).rows
        return pages.revision, rows


def contains(span: KeyRange, key: str) -> bool:
    return key.startswith(span.prefix or "") and span.start <= key and (not span.end or key < span.end)
