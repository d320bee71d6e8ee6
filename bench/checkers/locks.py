"""Checks locks and elections: there are never two holders at once, and fencing tokens increase.

A holder that lost the lock must not be able to write with its token. The revision checker covers that: such a write
compares the lock, and is replayed on the state of its revision like any other operation.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby

from bench.checkers.history import LockHold
from bench.checkers.violations import ConsistencyViolation, TimelineSpan


def check(lock_holds: Iterable[LockHold]) -> list[ConsistencyViolation]:
    violations = []
    ordered = sorted(
        (hold for hold in lock_holds if hold.until_ns > hold.from_ns), key=lambda hold: (hold.lock, hold.from_ns)
    )
    for lock, holds in groupby(ordered, key=lambda hold: hold.lock):
        last: LockHold | None = None
        for hold in holds:
            if last is not None and hold.from_ns < last.until_ns:
                violations.append(_violation(f"{lock} had two holders at once", last, hold))
            elif last is not None and hold.token <= last.token:
                violations.append(_violation(f"the fencing token of {lock} did not grow", last, hold))
            if last is None or hold.until_ns > last.until_ns:
                last = hold
    return violations


def _violation(message: str, before: LockHold, wrong: LockHold) -> ConsistencyViolation:
    spans = [
        TimelineSpan(
            f"client {hold.client}",
            f"holds {hold.lock}",
            f"token {hold.token}",
            hold.from_ns,
            hold.until_ns,
            hold is wrong,
        )
        for hold in (before, wrong)
    ]
    return ConsistencyViolation(message, spans)
