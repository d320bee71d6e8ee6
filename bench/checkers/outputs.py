"""Checks that each operation returned what a sequential replay gives at its revision, and that this revision respects
real-time order.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, islice

from bench.checkers.history import RecordedOp, State, visible
from bench.checkers.matching import unmatched
from bench.checkers.replay import HistoryReplay
from bench.checkers.violations import format_value

_LOOK_BACK_MAX = 1_000
"""The number of earlier states that are searched for a state in which a wrong output would have been correct."""
_SHOWN_MAX = 3


class OutputChecker:
    def __init__(self, replay: HistoryReplay) -> None:
        self._account = replay
        writes = sorted(((writer.invoked_ns, revision) for revision, writer in replay.writers.items()), reverse=True)
        self._invoked = [at_ns for at_ns, _ in reversed(writes)]
        self._lowest = [*accumulate((revision for _, revision in writes), min)][::-1]
        """For each time in `_invoked`, the lowest revision created by an operation that was invoked then or later."""

    def check(self, operations: Sequence[RecordedOp]) -> None:
        replay = self._account
        unplaced = {}
        for operation in operations:
            if operation.returned_ns is None:
                continue
            if operation.revision is not None:
                self._check(operation, operation.revision)
            elif not self._fits_any_revision(operation):
                unplaced[id(operation)] = operation
        possible_revisions: dict[int, list[int]] = {op_id: [] for op_id in unplaced}
        for revision, candidates in replay.candidates.items():
            for operation in candidates:
                if id(operation) in possible_revisions:
                    possible_revisions[id(operation)].append(revision)
        for op_id in unmatched(possible_revisions):
            operation = unplaced[op_id]
            revision = self._window(operation)[1]
            self._report_output(operation, revision, operation.command.step(self._state(operation, revision))[0])
        written_revisions = replay.candidates.keys() - replay.may_be_expiry
        for revision in unmatched(
            {
                candidate: [id(writer) for writer in replay.candidates[candidate]]
                for candidate in sorted(written_revisions)
            }
        ):
            message = f"revision {revision} was made by an operation that has taken effect before"
            replay.report(message, replay.candidates[revision][0])

    def _check(self, operation: RecordedOp, revision: int) -> None:
        """Checks an operation that returned `revision`."""
        replay = self._account
        if revision > replay.states.last:
            return
        is_writer = replay.writers.get(revision) is operation
        output, changes = operation.command.step(self._state(operation, revision - is_writer))
        if output != operation.output or (visible(changes) and not is_writer):
            self._report_output(operation, revision, output)
        elif revision < operation.revision_min:
            replay.report(f"the read asked for revision {operation.revision_min} and saw {revision}", operation)
        elif operation.age_ns_max is not None:
            before = replay.observations.before(operation.invoked_ns - operation.age_ns_max)
            required = before.revision
            if required > revision and replay.may_lag(operation):
                required = next(replay.states.change_points(operation.command.keys, revision, required))
            if required >= revision + (not is_writer):
                message = f"it is at revision {revision}, but {before.revision} had been seen before it began"
                replay.report(message, operation, None if is_writer else replay.writers.get(required), before.operation)
        for key, version in operation.versions.items():
            written = replay.states.value(key, revision)[1]
            if written != version:
                replay.report(f"{key} is of revision {written}, not {version}", operation, replay.writers.get(written))

    def _state(self, operation: RecordedOp, revision: int) -> State:
        return self._account.states.state(operation.command.keys, revision)

    def _window(self, operation: RecordedOp) -> tuple[int, int]:
        """Returns the first and the last revision that a completed operation can have seen."""
        replay, first = self._account, operation.revision_min
        if operation.age_ns_max is not None:
            first = max(first, replay.observations.before(operation.invoked_ns - operation.age_ns_max).revision)
        index = bisect_right(self._invoked, operation.returned_ns or 0)
        return first, min([replay.states.last, *(revision - 1 for revision in self._lowest[index : index + 1])])

    def _fits_any_revision(self, operation: RecordedOp) -> bool:
        """For an operation that reported no revision, returns whether there is a revision that it can have seen, at
        which its output is correct and it changes nothing.
        """
        states, command = self._account.states, operation.command
        for revision in states.change_points(command.keys, *self._window(operation)):
            output, changes = command.step(self._state(operation, revision))
            versions = {key: states.value(key, revision)[1] for key in operation.versions}
            if output == operation.output and not visible(changes) and versions == operation.versions:
                return True
        return False

    def _report_output(self, operation: RecordedOp, revision: int, output: object) -> None:
        replay, keys = self._account, operation.command.keys
        if output == operation.output:
            message = f"the write returned revision {revision}, which it did not make"
            replay.report(message, operation, replay.writers.get(revision))
            return
        actual = format_value(operation.output)
        message = f"the answer is {actual}, but at revision {revision} it must be {format_value(output)}"
        for earlier in islice(replay.states.change_points(keys, 0, revision - 1), _LOOK_BACK_MAX):
            if operation.command.step(self._state(operation, earlier))[0] == operation.output:
                message += f"; {actual} was right at revision {earlier}"
                break
        written = sorted({replay.states.value(key, revision)[1] for key in keys})
        replay.report(message, operation, *(replay.writers.get(version) for version in written[-_SHOWN_MAX:]))
