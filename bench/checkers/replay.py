"""The result of replaying a history: the state at each revision, and the operation that created it, where known."""

from __future__ import annotations

from dataclasses import dataclass, field

from bench.checkers.history import Changes, RecordedOp, binding
from bench.checkers.states import RevisionObservations, VersionedState
from bench.checkers.violations import ConsistencyViolation, operation_span


@dataclass(frozen=True, slots=True)
class ExpiryRevision:
    """A revision in which keys were deleted, although no operation deleted them."""

    revision: int
    leases: frozenset[str]
    """The leases to which these keys were bound."""
    remaining_keys: frozenset[str]
    """The keys that are still bound to one of these leases. There should be none."""


@dataclass
class HistoryReplay:
    states: VersionedState
    observations: RevisionObservations
    changes: dict[int, Changes] = field(default_factory=dict)
    """The keys and values that each revision changed, as a watch would report them."""
    writers: dict[int, RecordedOp] = field(default_factory=dict)
    """Maps a revision to the operation that created it, if that operation's reply reported the revision."""
    candidates: dict[int, list[RecordedOp]] = field(default_factory=dict)
    """Maps each revision that no write reported as its own to the operations that may have created it. None of these
    operations returned a revision.
    """
    may_be_expiry: set[int] = field(default_factory=set)
    """The revisions in `candidates` that could also have been created by the expiry of leases, rather than by an
    operation.
    """
    expiries: list[ExpiryRevision] = field(default_factory=list)
    violations: list[ConsistencyViolation] = field(default_factory=list)

    def may_lag(self, operation: RecordedOp) -> bool:
        """Returns whether the operation is allowed to report an outdated revision, one that precedes acknowledged
        writes to other keys. That is allowed only for a linearizable read of individual keys that all exist and have no
        lease or time to live.
        """
        if not operation.is_point_read or operation.age_ns_max != 0 or operation.revision is None:
            return False
        state = self.states.state(operation.command.keys, operation.revision)
        return all(key in state and binding(key) not in state for key in operation.command.keys)

    def report(self, message: str, wrong: RecordedOp | None = None, *others: RecordedOp | None) -> None:
        """Adds a violation. `wrong` is the offending operation, and `others` are further operations to show with it."""
        involved = {id(op): op for op in (*others, wrong) if op is not None}
        self.violations.append(
            ConsistencyViolation(message, [operation_span(op, op is wrong) for op in involved.values()])
        )
