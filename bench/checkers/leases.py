"""Checks leases and times to live: no key is deleted too early or too late, and all keys of a lease are deleted
together.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from itertools import accumulate

from bench.checkers.history import ModelLease, RecordedOp
from bench.checkers.replay import HistoryReplay

RESOLUTION_NS = 1_000_000
"""The tolerance for a key that expires early. It is needed because the store counts time in whole milliseconds."""


def check(replay: HistoryReplay, operations: Sequence[RecordedOp], late_ns_max: int | None = None) -> None:
    """Adds lease violations to `replay`. `late_ns_max` is how long a key may outlive its lease; None skips that
    check.
    """
    renewals: dict[ModelLease, list[RecordedOp]] = defaultdict(list)
    for operation in operations:
        if operation.renews is not None:
            renewals[operation.renews].append(operation)
    by_name = {lease.name: lease for lease in renewals}
    ended: dict[str, int] = {}
    for expiry in replay.expiries:
        if expiry.remaining_keys:
            keys = ", ".join(sorted(expiry.remaining_keys))
            replay.report(f"a lease ended with revision {expiry.revision}, but {keys} stayed, which it had bound")
        for name in expiry.leases & by_name.keys():
            ended[name] = expiry.revision
            _check_early(replay, expiry.revision, by_name[name], renewals[by_name[name]])
    readers = _ReaderIndex([operation for operation in operations if not replay.may_lag(operation)])
    for key, name, first, end in replay.states.bindings():
        if first > ended.get(name, first):
            replay.report(
                f"{key} was bound to a lease that had ended with revision {ended[name]}", replay.writers.get(first)
            )
        if name in by_name and late_ns_max is not None:
            _check_late(replay, key, by_name[name], renewals[by_name[name]], readers.last_before(end), late_ns_max)


def _check_early(replay: HistoryReplay, revision: int, lease: ModelLease, renewals: Sequence[RecordedOp]) -> None:
    observation = replay.observations.first(revision)
    if observation is None:
        return
    confirmed = [op for op in renewals if op.returned_ns is not None] or renewals
    last = max(
        (op for op in confirmed if op.invoked_ns < observation.at_ns), key=lambda op: op.invoked_ns, default=None
    )
    if last is None or last.invoked_ns + lease.ttl_ns > observation.at_ns + RESOLUTION_NS:
        when = "before" if last is None else f"{(observation.at_ns - last.invoked_ns) / 1e6:,.1f} ms after"
        message = (
            f"what should live for {lease.ttl_ns / 1e6:,.0f} ms had gone {when} its time began: revision {revision}"
        )
        replay.report(message, observation.operation, last)
    for op in confirmed:
        if op.returned_ns is not None and op.invoked_ns > observation.at_ns:
            replay.report(f"a lease was kept alive that had ended with revision {revision}", op, observation.operation)


def _check_late(
    replay: HistoryReplay,
    key: str,
    lease: ModelLease,
    renewals: Sequence[RecordedOp],
    reader: RecordedOp | None,
    late_ns_max: int,
) -> None:
    """Reports a key that outlived its lease by more than `late_ns_max`. `reader` is the last operation that saw the
    key.
    """
    last = max(renewals, key=lambda op: op.returned_ns or 1 << 63)
    if reader is None or last.returned_ns is None:
        return
    late_ns = reader.invoked_ns - last.returned_ns - lease.ttl_ns
    if late_ns > late_ns_max:
        replay.report(f"{key} was still there {late_ns / 1e6:,.0f} ms after its time was over", reader, last)


class _ReaderIndex:
    """An index of the completed linearizable operations by revision."""

    def __init__(self, operations: Sequence[RecordedOp]) -> None:
        reads = [
            (op.revision, op)
            for op in operations
            if op.revision is not None and op.returned_ns is not None and op.age_ns_max == 0
        ]
        reads.sort(key=lambda item: item[0])
        self._revisions = [revision for revision, _ in reads]
        self._latest = list(accumulate((op for _, op in reads), _later))

    def last_before(self, revision: int) -> RecordedOp | None:
        """Returns the operation that was invoked last among those that saw a state before `revision`."""
        index = bisect_left(self._revisions, revision)
        return self._latest[index - 1] if index else None


def _later(first: RecordedOp, second: RecordedOp) -> RecordedOp:
    return max(first, second, key=lambda operation: operation.invoked_ns)
