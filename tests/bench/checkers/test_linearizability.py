"""Tests the search on small histories with known verdicts, and on random correct ones before and after corruption."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass

import pytest

from bench.checkers.history import Changes, RecordedOp, State
from bench.checkers.linearizability import Verdict, partition, search


@dataclass(frozen=True)
class RegisterSwap:
    """Writes `new` and returns the old value. It only reads if `new` is empty."""

    new: str
    keys = frozenset(("register",))

    def step(self, state: State) -> tuple[object, Changes]:
        return int(state.get("register", 0)), {"register": self.new} if self.new else {}


def swap(new: int, invoked: int, returned: int | None, old: int = 0) -> RecordedOp:
    return RecordedOp(0, RegisterSwap(str(new)), invoked, returned, old)


def read(value: int, invoked: int, returned: int | None) -> RecordedOp:
    return RecordedOp(0, RegisterSwap(""), invoked, returned, value)


LINEARIZABLE = {
    "nothing": [],
    "one after the other": [swap(1, 0, 1), read(1, 2, 3), swap(2, 4, 5, old=1), read(2, 6, 7)],
    "a read beside a swap may see it or not": [swap(1, 0, 10), read(0, 1, 2), read(1, 3, 4)],
    "two swaps at once, in the other order": [swap(1, 0, 10, old=2), swap(2, 0, 10), read(1, 11, 12)],
    "an unknown swap that nobody saw": [swap(1, 0, None), read(0, 100, 101)],
    "an unknown swap that took effect late": [swap(1, 0, None), read(0, 100, 101), read(1, 102, 103)],
    "an unknown swap between two others": [swap(1, 0, None), swap(2, 5, 6, old=1), read(2, 7, 8)],
}
NOT_LINEARIZABLE = {
    "a stale read": [swap(1, 0, 1), read(0, 2, 3)],
    "a value that nobody wrote": [read(7, 0, 1)],
    "values go back": [swap(1, 0, 10), read(1, 1, 2), read(0, 3, 4)],
    "a lost swap": [swap(1, 0, 1), swap(2, 2, 3, old=0)],
    "one old value answered twice": [swap(1, 0, 10), swap(2, 0, 10)],
    "an unknown swap that was seen, and is gone": [swap(1, 0, None), read(1, 2, 3), read(0, 4, 5)],
    "an effect before its cause": [read(1, 0, 1), swap(1, 2, 3)],
}


@pytest.mark.parametrize("name", LINEARIZABLE)
def test_linearizable_histories_pass(name: str) -> None:
    assert search(LINEARIZABLE[name]) is Verdict.LINEARIZABLE


@pytest.mark.parametrize("name", NOT_LINEARIZABLE)
def test_wrong_histories_are_found(name: str) -> None:
    assert search(NOT_LINEARIZABLE[name]) is Verdict.NOT_LINEARIZABLE


def random_history(rng: random.Random, operations: int, clients: int) -> list[RecordedOp]:
    """Returns a linearizable history. Each operation takes effect at one instant between its invocation and its reply,
    or later if its outcome is unknown.
    """
    free_at = [0] * clients
    planned: list[tuple[float, RecordedOp]] = []
    for number in range(1, operations + 1):
        client = min(range(clients), key=free_at.__getitem__)
        invoked = free_at[client] + rng.randint(1, 5)
        returned = invoked + rng.randint(1, 30)
        free_at[client] = returned
        op = read(0, invoked, returned) if rng.random() < 0.5 else swap(number, invoked, returned)
        effect = rng.uniform(invoked, returned)
        if rng.random() < 0.1:
            op.returned_ns = None
            effect += rng.choice((0, 50, 1 << 40))
        planned.append((effect, op))
    value = 0
    for _, operation in sorted(planned, key=lambda item: item[0]):
        operation.output = value
        assert isinstance(operation.command, RegisterSwap)
        value = int(operation.command.new or value)
    return [operation for _, operation in planned]


@pytest.mark.parametrize("seed", range(20))
def test_random_histories_pass_until_an_output_is_corrupted(seed: int) -> None:
    rng = random.Random(seed)
    history = random_history(rng, operations=120, clients=6)
    assert search(partition(history)[0]) is Verdict.LINEARIZABLE
    victim = rng.choice([operation for operation in history if operation.returned_ns is not None])
    victim.output = -1
    assert search(partition(history)[0]) is Verdict.NOT_LINEARIZABLE


def test_a_search_that_takes_too_long_is_given_up() -> None:
    history = random_history(random.Random(1), operations=120, clients=6)
    assert search(history, steps_max=10) is Verdict.UNDECIDED


@dataclass(frozen=True)
class TwoKeyCommand:
    """A command on one or two keys: put, append, copy or read."""

    function: str
    key: str
    other: str
    value: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,) if self.function in ("put", "append") else (self.key, self.other))

    def step(self, state: State) -> tuple[object, Changes]:
        value = state.get(self.key, "")
        match self.function:
            case "put":
                return None, {self.key: self.value}
            case "append":
                return None, {self.key: value + self.value}
            case "copy":
                return bool(value), {self.other: value} if value else {}
            case _:
                return (value, state.get(self.other, "")), {}


def brute_force(operations: list[RecordedOp], state: State, done: frozenset[int] = frozenset()) -> bool:
    """Returns whether any order explains the outputs, by trying all of them."""
    left = [number for number in range(len(operations)) if number not in done]
    returns = [returned for number in left if (returned := operations[number].returned_ns) is not None]
    if not returns:
        return True
    for number in left:
        operation = operations[number]
        output, changes = operation.command.step(state)
        fits = operation.returned_ns is None or output == operation.output
        after = {key: value for key, value in {**state, **changes}.items() if value is not None}
        if fits and operation.invoked_ns <= min(returns) and brute_force(operations, after, done | {number}):
            return True
    return False


def test_the_verdict_agrees_with_brute_force() -> None:
    """Uses small histories with multi-key operations, unknown outcomes, equal values and wrong outputs."""
    verdicts: Counter[Verdict] = Counter()
    for seed in range(1_500):
        rng = random.Random(seed)
        planned: list[tuple[float, RecordedOp]] = []
        for client in range(rng.randint(3, 6)):
            function = rng.choice(("put", "append", "copy", "read", "read"))
            invoked, duration = rng.randint(0, 12), rng.randint(0, 8)
            key, other = rng.sample("xyz", 2)
            command = TwoKeyCommand(function, key, other, rng.choice("12"))
            returned = invoked + duration if rng.random() < 0.7 else None
            planned.append((invoked + duration * rng.random(), RecordedOp(client, command, invoked, returned)))
        state: dict[str, str] = {}
        for _, operation in sorted(planned, key=lambda item: item[0]):
            operation.output, changes = operation.command.step(state)
            state |= {key: value for key, value in changes.items() if value is not None}
        operations = [operation for _, operation in planned]
        reads = [op for op in operations if isinstance(op.output, tuple)]
        if len(reads) > 1 and rng.random() < 0.7:
            reads[0].output = reads[1].output
        verdict = search(operations)
        assert (verdict is Verdict.LINEARIZABLE) == brute_force(operations, {}), f"seed {seed}"
        verdicts[verdict] += 1
    assert min(verdicts[Verdict.LINEARIZABLE], verdicts[Verdict.NOT_LINEARIZABLE]) > 50
