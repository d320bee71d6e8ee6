"""Stores the state at every revision, and when each revision was first seen."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import accumulate, groupby
from typing import NamedTuple

from bench.checkers.history import Changes, RecordedOp, State, binding


class VersionedState:
    """A multi-version map from key and revision to value. Revisions must be added in order."""

    def __init__(self, initial: State, revision: int) -> None:
        self._rows: dict[str, tuple[list[int], list[str | None]]] = defaultdict(lambda: ([], []))
        self._bound: dict[str, set[str]] = defaultdict(set)
        self.last = revision
        self.latest: dict[str, str] = {}
        """The state at the last revision."""
        self.add(revision, initial)

    def add(self, revision: int, changes: Changes) -> None:
        self.last = revision
        for key, value in changes.items():
            before = self.latest.pop(key, None)
            if value is not None:
                self.latest[key] = value
            if key.startswith("\0"):
                self._bound[before or ""].discard(key[1:])
                self._bound[value or ""].add(key[1:])
            revisions, values = self._rows[key]
            revisions.append(revision)
            values.append(value)

    def bound(self, lease: str) -> frozenset[str]:
        """Returns the keys that are bound to the lease now."""
        return frozenset(self._bound.get(lease, ()))

    def bindings(self) -> Iterator[tuple[str, str, int, int]]:
        """Yields (key, lease, first, end) for each period in which a key was attached to a lease: from revision `first`
        up to but excluding `end`.
        """
        for row, (revisions, values) in self._rows.items():
            if row.startswith("\0"):
                for value, first, end in zip(values, revisions, [*revisions[1:], self.last + 1], strict=True):
                    if value is not None:
                        yield row[1:], value, first, end

    def value(self, key: str, revision: int) -> tuple[str | None, int]:
        """Returns the value and the revision that wrote it, or None and 0 if the key did not exist."""
        revisions, values = self._rows.get(key, ((), ()))
        index = bisect_right(revisions, revision) - 1
        return (None, 0) if index < 0 or values[index] is None else (values[index], revisions[index])

    def changes(self, key: str, revision: int) -> Iterator[tuple[int, str | None]]:
        """Yields the changes of a key up to a revision, the latest first: the revision of each, and the new value."""
        revisions, values = self._rows.get(key, ((), ()))
        for index in reversed(range(bisect_right(revisions, revision))):
            yield revisions[index], values[index]

    def state(self, keys: Iterable[str], revision: int) -> State:
        """Returns the state at a revision, as far as a command that touches only `keys` can see it."""
        rows = ((row, self.value(row, revision)[0]) for key in keys for row in (key, binding(key)))
        return {row: value for row, value in rows if value is not None}

    def change_points(self, keys: Iterable[str], first: int, last: int) -> Iterator[int]:
        """Yields the revisions after `first`, up to and including `last`, at which any of these keys changed, the
        latest first. Finally yields `first`. Together these revisions cover every state that the keys had in that
        range.
        """
        latest_first = []
        for key in keys:
            revisions = self._rows.get(key, ((), ()))[0]
            indexes = range(bisect_right(revisions, last) - 1, bisect_right(revisions, first) - 1, -1)
            latest_first.append(map(revisions.__getitem__, indexes))
        yield from (revision for revision, _ in groupby(merge(*latest_first, reverse=True)))
        yield first


class RevisionObservation(NamedTuple):
    at_ns: int
    revision: int
    operation: RecordedOp | None
    """The operation that returned the revision, or None if a watch reported it."""


def _higher(first: RevisionObservation, second: RevisionObservation) -> RevisionObservation:
    return second if second.revision > first.revision else first


class RevisionObservations:
    """An index of the time at which each revision was first seen by any client or watcher."""

    def __init__(self, observations: Iterable[RevisionObservation]) -> None:
        ordered = sorted(observations, key=lambda observation: observation.at_ns)
        self._instants = [observation.at_ns for observation in ordered]
        self._highest = list(accumulate(ordered, _higher))

    def before(self, at_ns: int) -> RevisionObservation:
        """Returns the highest revision that any client or watcher had seen before `at_ns`, with the time and the
        operation that saw it.
        """
        index = bisect_left(self._instants, at_ns)
        return self._highest[index - 1] if index else RevisionObservation(0, 0, None)

    def first(self, revision: int) -> RevisionObservation | None:
        """Returns the first observation of this revision or a later one, or None."""
        index = bisect_left(self._highest, revision, key=lambda observation: observation.revision)
        return self._highest[index] if index < len(self._highest) else None
