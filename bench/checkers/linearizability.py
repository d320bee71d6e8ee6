"""Searches for a linearization: an order of the operations that respects real time and explains every output.

This is the search of Wing and Gong (1993) with Lowe's memoization (2017). It ignores revisions and checks only outputs.
Each key is checked separately, which is enough for linearizability. Keys that one operation touches together form one
partition, so a history that passes has strictly serializable transactions.

An operation is *completed* if it returned, and *unknown* otherwise. A *configuration* is a set of linearized operations
with the resulting state. These rules prune the search:

- A completed operation whose output fits and that changes nothing is linearized at once, since waiting gains nothing.
- Of two configurations with the same completed operations and state, the one with fewer unknown operations suffices.
- Equal unknown operations are linearized in the order in which they were invoked.
- Unknown operations are linearized just before a completed one that touches their keys, and only after the
  configurations without them have been tried.
- A configuration is stored relative to the first operation that it lacks, so search paths merge wherever no operation
  is in flight.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from typing import NamedTuple

from bench.checkers.history import ModelCommand, RecordedOp, State

STEPS_MAX = 300_000
_NEVER_NS = 1 << 63
_MISMATCH = -1
"""Returned instead of the next state if the output of an operation does not fit."""
_NO_CHANGE = -2
"""Returned instead of the next state if the output fits and the operation makes no changes. Writing the value that a
key already has counts as a change.
"""


class Verdict(Enum):
    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNDECIDED = "undecided"
    """The search took too many steps."""


def partition(history: Iterable[RecordedOp]) -> list[list[RecordedOp]]:
    """Splits a history into parts that can be checked independently: the operations on one key, or on a group of keys
    that multi-key operations connect.
    """
    parents: dict[str, str] = {}

    def root(key: str) -> str:
        while parents.setdefault(key, key) != key:
            parents[key] = key = parents[parents[key]]
        return key

    keyed = [(operation, next(iter(operation.command.keys), None)) for operation in history]
    for operation, first in keyed:
        if first is not None:
            for key in operation.command.keys:
                parents[root(key)] = root(first)
    partitions: dict[str, list[RecordedOp]] = {}
    for operation, first in keyed:
        if first is not None:
            partitions.setdefault(root(first), []).append(operation)
    return list(partitions.values())


def search(operations: Sequence[RecordedOp], initial: State | None = None, steps_max: int = STEPS_MAX) -> Verdict:
    """Returns whether `operations`, one part of the result of `partition`, are linearizable. The state starts as
    `initial`, or empty.
    """
    return _LinearizationSearch(operations, initial or {}).run(steps_max)


_Needs = frozenset[frozenset[str]]


def _untouched(needs: _Needs, keys: frozenset[str]) -> _Needs:
    return frozenset(need for need in needs if not need & keys)


def _connected_keys(keys: frozenset[str], joined: Iterable[frozenset[str]]) -> frozenset[str]:
    """Returns `keys` plus all keys that are transitively connected to them by the multi-key operations in `joined`."""
    while more := [others for others in joined if others & keys and others - keys]:
        keys = keys.union(*more)
    return keys


def _earliest_ns(operation: RecordedOp) -> int:
    """Returns the earliest time at which the operation may take effect. For a stale read, that is before it was
    invoked.
    """
    return -_NEVER_NS if operation.age_ns_max is None else operation.invoked_ns - operation.age_ns_max


class _StateCache:
    """Numbers the states that were reached, and caches the transitions between them."""

    def __init__(self, initial: State) -> None:
        self.states = [initial]
        self._numbers = {frozenset(initial.items()): 0}
        self._after: dict[tuple[int, int], int] = {}

    def after(self, number: int, operation: RecordedOp) -> int:
        """Applies `operation` to the state with this number, and returns the number of the resulting state. Returns
        _MISMATCH if the recorded output does not fit, and _NO_CHANGE if the operation changes nothing.
        """
        next_number = self._after.get((number, id(operation)))
        if next_number is None:
            next_number = self._after[number, id(operation)] = self._step(number, operation)
        return next_number

    def _step(self, number: int, operation: RecordedOp) -> int:
        state = self.states[number]
        output, changes = operation.command.step(state)
        if operation.returned_ns is not None and output != operation.output:
            return _MISMATCH
        if not changes:
            return _NO_CHANGE
        next_state = {key: value for key, value in {**state, **changes}.items() if value is not None}
        next_number = self._numbers.setdefault(frozenset(next_state.items()), len(self.states))
        if next_number == len(self.states):
            self.states.append(next_state)
        return next_number


class _Configuration(NamedTuple):
    """A node of the search: the operations that are linearized so far, and the resulting state."""

    first: int
    """The index of the first operation that got a reply and is not linearized yet."""
    done: int
    """A bit set of the operations that got a reply and are linearized. Bit 0 stands for the operation at index
    `first`.
    """
    used: int
    """A bit set of the operations of unknown outcome that are linearized."""
    state: int
    needs: _Needs
    """The set of keys of each operation of unknown outcome that was linearized since the last operation with a reply.
    The next operation with a reply must touch a key in each of these sets. Otherwise the operation of unknown outcome
    could just as well be linearized later, so this order need not be searched.
    """


class _Frontier(NamedTuple):
    """Limits which operations of unknown outcome the search tries next. They must have been invoked by `until_ns`, and
    must affect the keys of an operation with a reply that may come next.
    """

    until_ns: int
    keys: set[frozenset[str]]
    """The set of keys of each operation that got a reply and may be linearized next."""


class _LinearizationSearch:
    """A depth-first search for a linearization. An operation may come next in the order if it was invoked before any of
    the remaining operations returned.
    """

    def __init__(self, operations: Iterable[RecordedOp], initial: State) -> None:
        ordered = sorted(operations, key=_earliest_ns)
        self._completed = [operation for operation in ordered if operation.returned_ns is not None]
        self._unknown = _UnknownOps([operation for operation in ordered if operation.returned_ns is None])
        self._earliest = [_earliest_ns(operation) for operation in self._completed]
        self._returns = [operation.returned_ns or 0 for operation in self._completed]
        self._states = _StateCache(initial)
        self._visited: dict[tuple[int, int, int, _Needs], list[int]] = {}
        """The search nodes visited so far. The key has all fields of a node except `used`, the bit set of the
        linearized operations of unknown outcome. The value lists the `used` sets that were visited with that key.
        """
        self._stack: list[tuple[_Configuration, _Frontier | None]] = [(_Configuration(0, 0, 0, 0, frozenset()), None)]
        """The search nodes that are still to be expanded. If a node is paired with None, operations that got a reply
        are tried next. If it is paired with a _Frontier, operations of unknown outcome are tried next, within the
        limits that the _Frontier sets.
        """

    def run(self, steps_max: int) -> Verdict:
        steps = 0
        while self._stack:
            config, frontier = self._stack.pop()
            if frontier is not None:
                steps += self._try_unknown(config, frontier)
            elif self._try_completed(config):
                return Verdict.LINEARIZABLE
            steps += 1
            if steps > steps_max:
                return Verdict.UNDECIDED
        return Verdict.NOT_LINEARIZABLE

    def _try_completed(self, config: _Configuration) -> bool:
        """Extends `config` by each operation with a reply that may come next. Returns True if all operations with a
        reply are linearized, which ends the search.
        """
        first, done, used, state, needs = config
        changing: list[tuple[int, int]] = []
        keys: set[frozenset[str]] = set()
        earliest_return, index = _NEVER_NS, first
        while index < len(self._completed) and self._earliest[index] <= earliest_return:
            if not done >> (index - first) & 1:
                operation = self._completed[index]
                after = self._states.after(state, operation)
                if after == _NO_CHANGE:
                    done |= 1 << (index - first)
                    needs = needs and _untouched(needs, operation.command.keys)
                else:
                    earliest_return = min(earliest_return, self._returns[index])
                    keys.add(operation.command.keys)
                    if after != _MISMATCH:
                        changing.append((index, after))
            index += 1
        while done & 1:
            first, done = first + 1, done >> 1
        if first == len(self._completed):
            return True
        current = _Configuration(first, done, used, state, needs)
        if current == config or self._is_new(current):
            self._stack.append((current, _Frontier(earliest_return, keys)))
            for index, after in reversed(changing):
                if not needs or not _untouched(needs, self._completed[index].command.keys):
                    self._push(_Configuration(first, done | 1 << (index - first), used, after, frozenset()))
        return False

    def _try_unknown(self, config: _Configuration, frontier: _Frontier) -> int:
        """Extends `config` by each operation of unknown outcome that may come next. Returns how many were examined."""
        ready = list(self._unknown.ready(config.used, frontier.until_ns))
        joined = {operation.command.keys for _, operation in ready if len(operation.command.keys) > 1}
        reached = {_connected_keys(keys, joined) for keys in frontier.keys}
        for number, operation in ready:
            needs = _untouched(config.needs, operation.command.keys) | {operation.command.keys}
            if all(_untouched(needs, keys) for keys in reached):
                continue
            after = self._states.after(config.state, operation)
            if after not in (_NO_CHANGE, config.state):
                self._push(config._replace(used=config.used | 1 << number, state=after, needs=needs))
        return len(ready)

    def _push(self, config: _Configuration) -> None:
        if self._is_new(config):
            self._stack.append((config, None))

    def _is_new(self, config: _Configuration) -> bool:
        """Marks the search node as visited and returns True. Returns False instead if the node is redundant: a visited
        node has reached the same state with the same completed operations, and needed only a subset of this node's
        operations of unknown outcome.
        """
        first, done, used, state, needs = config
        same = self._visited.setdefault((first, done, state, needs), [])
        unconstrained = self._visited.get((first, done, state, frozenset()), []) if needs else same
        if any(not other & ~used for visited in (same, unconstrained) for other in visited):
            return False
        same.append(used)
        return True


class _UnknownOps:
    """The operations that may or may not have happened."""

    def __init__(self, operations: list[RecordedOp]) -> None:
        self.operations = operations
        last: dict[ModelCommand, int] = {}
        self._before = [0] * len(operations)
        """For each operation, a bit mask that selects the last identical request invoked before it, or 0 if there is
        none.
        """
        for number, operation in enumerate(operations):
            if operation.command in last:
                self._before[number] = 1 << last[operation.command]
            last[operation.command] = number

    def ready(self, used: int, latest_ns: int) -> Iterator[tuple[int, RecordedOp]]:
        """Yields (index, operation) for each operation that is not in the bit set `used` and was invoked by
        `latest_ns`. Of several equal operations, only the earliest is yielded.
        """
        for number, operation in enumerate(self.operations):
            if operation.invoked_ns > latest_ns:
                return
            if not used >> number & 1 and not self._before[number] & ~used:
                yield number, operation
