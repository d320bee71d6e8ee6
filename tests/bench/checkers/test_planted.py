"""Each bug that is planted in a correct history is detected, and its timeline fits the requested width."""

from __future__ import annotations

from dataclasses import replace

import pytest

from bench.checkers.history import LockHold, ModelLease, RecordedOp, binding, removed
from bench.checkers.suite import check_history
from bench.checkers.timeline import render
from bench.checkers.violations import ConsistencyViolation
from bench.checkers.watches import WatchSegment, WatchTrace
from tests.bench.checkers.store import (
    COUNTERS,
    MS,
    REGISTERS,
    ModelAdd,
    ModelCas,
    ModelDelete,
    ModelGet,
    ModelMove,
    ModelPut,
    ModelPutMany,
    ModelScan,
    PlantedBug,
    RandomHistory,
    ReferenceStore,
)

SEEDS = range(5)
LATE_NS_MAX = 30 * MS


def violations_of(history: RandomHistory, lock_holds: list[LockHold] | None = None) -> list[ConsistencyViolation]:
    trace = WatchTrace("watcher", "", "", [history.store.segment])
    return check_history(history.operations, [trace], lock_holds or [], LATE_NS_MAX)


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(20))
def test_correct_histories_pass(seed: int) -> None:
    assert violations_of(RandomHistory(seed, 300, unknown=0.1)) == []


def is_completed(operation: RecordedOp, kind: type) -> bool:
    return isinstance(operation.command, kind) and operation.returned_ns is not None


def lost_write(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Acknowledges a write without executing it, with a revision that another write gets."""
    if is_completed(operation, ModelPut):
        operation.revision = store.revision + 1
        return True
    return False


def double_increment(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Executes an increment twice, as a retry without deduplication would."""
    if is_completed(operation, ModelAdd):
        store.execute(operation)
        store.execute(operation)
        return True
    return False


def double_write_of_unknown_outcome(store: ReferenceStore, operation: RecordedOp) -> bool:
    if isinstance(operation.command, ModelPut) and operation.returned_ns is None:
        store.execute(operation)
        store.execute(operation)
        return True
    return False


def torn_transaction(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Writes only one of the transaction's two keys."""
    if is_completed(operation, ModelMove):
        operation.output, changes = operation.command.step(store.state)
        store.apply({COUNTERS[0]: changes[COUNTERS[0]]})
        operation.revision = store.revision
        return True
    return False


def stale_read(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Reads an old state, and reports that state's revision."""
    old = store.revision - 30
    if is_completed(operation, ModelGet):
        operation.revision, operation.output = old, operation.command.step(store.states[old])[0]
        return True
    return False


def stale_read_that_claims_to_be_new(store: ReferenceStore, operation: RecordedOp) -> bool:
    old = operation.command.step(store.states[store.revision - 30])[0]
    recent = [operation.command.step(state)[0] for state in store.states[-15:]]
    if is_completed(operation, ModelGet) and old not in recent:
        operation.revision, operation.output = store.revision, old
        return True
    return False


def stale_read_without_a_revision(store: ReferenceStore, operation: RecordedOp) -> bool:
    if stale_read_that_claims_to_be_new(store, operation):
        operation.revision = None
        return True
    return False


def torn_scan(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Reads half of the keys from an old state."""
    new, old = (dict(ModelScan().step(state)[0]) for state in (store.state, store.states[store.revision - 30]))  # type: ignore[call-overload]
    mixed = {key: (new if index < 2 else old).get(key) for index, key in enumerate(REGISTERS)}
    output = tuple((key, value) for key, value in mixed.items() if value is not None)
    if is_completed(operation, ModelScan) and dict(output) not in (new, old):
        operation.revision, operation.output = store.revision, output
        return True
    return False


def unwritten_value(store: ReferenceStore, operation: RecordedOp) -> bool:
    if is_completed(operation, ModelGet):
        operation.revision, operation.output = store.revision, "from nowhere"
        return True
    return False


def two_winners(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Lets a compare-and-set succeed although the key has changed."""
    command = operation.command
    if isinstance(command, ModelCas) and operation.returned_ns and store.state.get(command.key) != command.expected:
        store.apply({command.key: command.value, binding(command.key): None})
        operation.revision, operation.output = store.revision, True
        return True
    return False


def refused_and_done(store: ReferenceStore, operation: RecordedOp) -> bool:
    command = operation.command
    if isinstance(command, ModelCas) and operation.returned_ns and store.state.get(command.key) == command.expected:
        store.execute(operation)
        operation.output = False
        return True
    return False


def effect_before_invocation(store: ReferenceStore, operation: RecordedOp) -> bool:
    if is_completed(operation, ModelPut):
        store.execute(operation)
        operation.invoked_ns += 40 * MS
        operation.returned_ns = operation.invoked_ns + MS
        return True
    return False


def effect_after_return(store: ReferenceStore, operation: RecordedOp) -> bool:
    if is_completed(operation, ModelPut):
        store.execute(operation)
        operation.invoked_ns -= 40 * MS
        operation.returned_ns = operation.invoked_ns + MS
        return True
    return False


def wrong_version(store: ReferenceStore, operation: RecordedOp) -> bool:
    if is_completed(operation, ModelGet) and operation.command.keys & store.state.keys():
        store.execute(operation)
        operation.versions = {key: version - 1 for key, version in operation.versions.items()}
        return True
    return False


def spurious_deletion(store: ReferenceStore, operation: RecordedOp) -> bool:
    free = [key for key in REGISTERS if key in store.state and binding(key) not in store.state]
    if is_completed(operation, ModelGet) and free:
        store.apply(removed(free[:1]))
        store.execute(operation)
        return True
    return False


def value_that_came_back(store: ReferenceStore, operation: RecordedOp) -> bool:
    key = REGISTERS[0]
    old = store.states[store.revision - 30].get(key)
    if is_completed(operation, ModelGet) and old not in (None, store.state.get(key)):
        store.apply({key: old})
        store.execute(operation)
        return True
    return False


def early_expiry(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Expires a lease that has more than 20 ms left."""
    store.expire()
    for lease, due_ns in store.due_ns.items():
        bound = [key for key in REGISTERS if store.state.get(binding(key)) == lease.name]
        if due_ns > store.now_ns + 20 * MS and bound:
            store.apply(removed(bound))
            store.execute(operation)
            return True
    return False


def _put_with_ttl(store: ReferenceStore, operation: RecordedOp, never_expire: set[str]) -> bool:
    if is_completed(operation, ModelPut):
        lease = ModelLease("short", 5 * MS)
        operation.command, operation.renews = ModelPutMany("x", frozenset(("quiet/0", "quiet/1")), lease), lease
        store.execute(operation)
        store.never_expire = frozenset(never_expire)
        return True
    return False


def late_expiry(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Never expires the keys of a lease."""
    return _put_with_ttl(store, operation, {"quiet/0", "quiet/1"})


def partial_expiry(store: ReferenceStore, operation: RecordedOp) -> bool:
    """Keeps one of the keys of a lease when it expires."""
    return _put_with_ttl(store, operation, {"quiet/1"})


FAULTS: dict[PlantedBug, str] = {
    lost_write: "which it did not make",
    double_increment: "nobody asked for that",
    double_write_of_unknown_outcome: "that has taken effect before",
    torn_transaction: "but its author made",
    stale_read: "had been seen before it began",
    stale_read_that_claims_to_be_new: "was right at revision",
    stale_read_without_a_revision: "was right at revision",
    torn_scan: "it must be",
    unwritten_value: "the answer is from nowhere",
    two_winners: "nobody asked for that",
    refused_and_done: "the answer is False, but",
    effect_before_invocation: "had been seen before it began",
    effect_after_return: "had been seen before it began",
    wrong_version: "is of revision",
    spurious_deletion: "nobody asked for that",
    value_that_came_back: "nobody asked for that",
    early_expiry: "had gone",
    late_expiry: "after its time was over",
    partial_expiry: "stayed, which it had bound",
}
"""Planted bug → a fragment of the violation message that reports it."""


def planted(fault: PlantedBug, seed: int) -> RandomHistory:
    """Returns the first history, starting from this seed, in which the bug could be planted."""
    unknown = 0.05 if fault is double_write_of_unknown_outcome else 0.0
    histories = (
        RandomHistory(number, 300, unknown=unknown, fault=fault) for number in range(100 * seed, 100 * seed + 100)
    )
    return next(history for history in histories if history.fault is None)


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_planted_faults_are_found(fault: PlantedBug, seed: int) -> None:
    violations = violations_of(planted(fault, seed))
    assert any(FAULTS[fault] in violation.message for violation in violations), [item.message for item in violations]
    for violation in violations:
        assert max(map(len, render(violation, 90).splitlines())) <= 90


def test_faults_of_watches_are_found() -> None:
    """See test_watches.py for each property of watches."""
    for fault in ("lost", "doubled", "torn"):
        history = RandomHistory(7, 300, unknown=0.0)
        frames = history.frames
        second = WatchSegment(None, list(frames))
        index = next(index for index in range(100, len(frames)) if len(frames[index].changes) > 1)
        wrong = replace(frames[index], changes=dict([*frames[index].changes.items()][1:]))
        second.frames[index : index + 1] = {"lost": [], "doubled": [frames[index]] * 2, "torn": [wrong]}[fault]
        traces = [WatchTrace("right", "", "", [history.store.segment]), WatchTrace("wrong", "", "", [second])]
        violations = check_history(history.operations, traces)
        assert violations
        assert all(violation.message.startswith("wrong: ") for violation in violations)


def test_locks_have_one_holder_and_growing_tokens() -> None:
    right = [LockHold("lock", 1, 5, 0, 10), LockHold("lock", 2, 8, 10, 30), LockHold("other", 3, 7, 5, 25)]
    late = LockHold("lock", 4, 6, 20, 20)  # granted so late that its lease had already expired
    assert check_history([], [], [*right, late]) == []
    (two,) = check_history([], [], [*right, LockHold("lock", 4, 9, 29, 40)])
    assert two.message == "lock had two holders at once"
    (token,) = check_history([], [], [*right, LockHold("lock", 4, 8, 30, 40)])
    assert token.message == "the fencing token of lock did not grow"


def test_a_write_with_a_lost_lock_is_found() -> None:
    """A fenced write compares the lock. Here the comparison succeeds although another client holds the lock."""
    acquired = [
        RecordedOp(1, ModelCas("lock", None, "ann"), 0, 1, True, 1),
        RecordedOp(1, ModelDelete("lock"), 2, 3, True, 2),
    ]
    taken = RecordedOp(2, ModelCas("lock", None, "bob"), 4, 5, True, 3)
    fenced = RecordedOp(1, ModelCas("lock", "ann", "ann"), 6, 7, True, 4)
    violations = check_history([*acquired, taken, fenced], [])
    assert violations
