"""Checks the results of history and diff queries."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice, pairwise, takewhile

from bench.checkers.history import DiffResult, HistoryResult, KeyHistoryResult, RangeHistoryResult
from bench.checkers.states import VersionedState
from bench.checkers.violations import ConsistencyViolation, format_value


def check(states: VersionedState, results: Sequence[HistoryResult]) -> Iterator[ConsistencyViolation]:
    """Yields a violation for each result that disagrees with the replayed states. The store must retain every change of
    the run.
    """
    yield from _check_diffs(states, [result for result in results if isinstance(result, DiffResult)])
    yield from _check_ranges(states, [result for result in results if isinstance(result, RangeHistoryResult)])
    histories = [result for result in results if isinstance(result, KeyHistoryResult)]
    yield from _check_times(histories)
    for history in histories:
        if history.revision > states.last:
            continue
        expected = list(islice(states.changes(history.key, history.revision), history.limit))
        if list(history.changes) != expected:
            yield ConsistencyViolation(
                f"the history of {history.key} up to revision {history.revision} is reported as"
                f" {format_value(history.changes)}, but it is {format_value(expected)}"
            )


def _check_diffs(states: VersionedState, diffs: Sequence[DiffResult]) -> Iterator[ConsistencyViolation]:
    for result in diffs:
        versions = [(key, states.value(key, result.earlier), states.value(key, result.later)) for key in result.keys]
        expected = [(key, before, after) for key, before, after in versions if before != after]
        if result.later <= states.last and list(result.differences) != expected:
            yield ConsistencyViolation(
                f"the differences between the revisions {result.earlier} and {result.later} are reported as"
                f" {format_value(result.differences)}, but they are {format_value(expected)}"
            )


def _check_ranges(states: VersionedState, results: Sequence[RangeHistoryResult]) -> Iterator[ConsistencyViolation]:
    for result in results:
        expected = sorted(change for key in result.keys for change in _changes(states, key, result.first, result.last))
        if result.last <= states.last and (list(result.changes) != expected or result.missing_before is not None):
            missing = "" if result.missing_before is None else f", with some missing before {result.missing_before}"
            yield ConsistencyViolation(
                f"the changes from revision {result.first} to {result.last} are reported as"
                f" {format_value(result.changes)}{missing}, but they are {format_value(expected)}"
            )


def _changes(states: VersionedState, key: str, first: int, last: int) -> Iterator[tuple[int, str, str | None]]:
    for revision, value in takewhile(lambda change: change[0] >= first, states.changes(key, last)):
        yield revision, key, value


def _check_times(histories: Sequence[KeyHistoryResult]) -> Iterator[ConsistencyViolation]:
    """Checks that all nodes report the same time for a revision, and that times never decrease as revisions
    increase.
    """
    times = sorted({pair for history in histories for pair in history.times.items()})
    for (before, earlier), (after, later) in pairwise(times):
        if before == after:
            yield ConsistencyViolation(f"the time of revision {after} is reported as {earlier} and as {later}")
        elif later < earlier:
            yield ConsistencyViolation(
                f"revision {after} was written at {later}, before {before}, which was written at {earlier}"
            )
