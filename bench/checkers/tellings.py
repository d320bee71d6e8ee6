"""Checks what clients were told about the history of keys."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice, pairwise

from bench.checkers.history import Comparison, Telling
from bench.checkers.past import Past
from bench.checkers.violations import Violation, said


def check(past: Past, told: Sequence[Telling | Comparison]) -> Iterator[Violation]:
    """Yields a violation for each telling that is not what the watch of the run has shown. The store must keep every
    change of the run.
    """
    yield from _check_comparisons(past, [one for one in told if isinstance(one, Comparison)])
    tellings = [one for one in told if isinstance(one, Telling)]
    yield from _check_times(tellings)
    for telling in tellings:
        if telling.revision > past.last:
            continue
        expected = list(islice(past.changes(telling.key, telling.revision), telling.limit))
        if list(telling.changes) != expected:
            yield Violation(
                f"the history of {telling.key} up to revision {telling.revision} is told as"
                f" {said(telling.changes)}, but it is {said(expected)}"
            )


def _check_comparisons(past: Past, comparisons: Sequence[Comparison]) -> Iterator[Violation]:
    for one in comparisons:
        states = [(key, past.value(key, one.earlier), past.value(key, one.later)) for key in one.keys]
        expected = [(key, before, after) for key, before, after in states if before != after]
        if one.later <= past.last and list(one.differences) != expected:
            yield Violation(
                f"the differences between the revisions {one.earlier} and {one.later} are told as"
                f" {said(one.differences)}, but they are {said(expected)}"
            )


def _check_times(tellings: Sequence[Telling]) -> Iterator[Violation]:
    """Every node tells the same time of a revision, and no later revision has an earlier one."""
    told = sorted({pair for telling in tellings for pair in telling.times.items()})
    for (before, earlier), (after, later) in pairwise(told):
        if before == after:
            yield Violation(f"the time of revision {after} is told as {earlier} and as {later}")
        elif later < earlier:
            yield Violation(f"revision {after} was written at {later}, before {before}, which was written at {earlier}")
