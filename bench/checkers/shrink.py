"""Shrinks a history that is not linearizable to a small counterexample that a person can read."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import replace

from bench.checkers.history import RecordedOp, State
from bench.checkers.linearizability import Verdict, search
from bench.checkers.violations import ConsistencyViolation, operation_span

_STEPS_MAX = 20_000
"""The step limit of each linearizability search. A search that exceeds the limit proves nothing, so the operations
whose removal it was testing stay in the counterexample.
"""


def counterexample(operations: Sequence[RecordedOp], initial: State | None = None) -> ConsistencyViolation:
    """Returns a small counterexample for a group of operations that is not linearizable.

    The output that is reported as wrong is the last output in the shortest prefix of the history that is not
    linearizable. As many earlier operations as possible are then treated as if their outcome were unknown. That only
    allows more orders, so the remaining operations are a violation by themselves.
    """
    returns = sorted(op.returned_ns for op in operations if op.returned_ns is not None)
    wrong_from = bisect_left(returns, True, key=lambda at_ns: _is_violation(_prefix(operations, at_ns), initial))
    last_ns = returns[min(wrong_from, len(returns) - 1)]
    history = _prefix(operations, last_ns)
    indexes = [index for index, op in enumerate(history) if op.returned_ns is not None]
    size = len(indexes)
    while size:
        for begin in range(0, len(indexes), size):
            dropped = indexes[begin : begin + size]
            candidate = [
                replace(op, returned_ns=None) if position in dropped else op for position, op in enumerate(history)
            ]
            if _is_violation(candidate, initial):
                history = candidate
        indexes = [index for index in indexes if history[index].returned_ns is not None]
        size = min(size // 2, len(indexes))
    needed = [op for op in history if op.returned_ns is not None]
    message = "no order of these operations explains every answer"
    return ConsistencyViolation(message, [operation_span(op, op.returned_ns == last_ns) for op in needed])


def _prefix(operations: Sequence[RecordedOp], at_ns: int) -> list[RecordedOp]:
    """Returns the history as it was known at `at_ns`."""
    return [
        op if op.returned_ns is None or op.returned_ns <= at_ns else replace(op, returned_ns=None)
        for op in operations
        if op.invoked_ns <= at_ns
    ]


def _is_violation(operations: Sequence[RecordedOp], initial: State | None) -> bool:
    return search(operations, initial, _STEPS_MAX) is Verdict.NOT_LINEARIZABLE
