"""The history of client operations, and `HistoryChecker`, which checks it against the log.

bench.checkers.linearizability checks the same history independently, without using the log.
"""

from __future__ import annotations

from dataclasses import dataclass

from bench.checkers import history
from tests.simulation.checkers import Violation


@dataclass(frozen=True, slots=True)
class Swap:
    """Sets a key to `new` and returns its old value. If `new` is None, it only reads the key."""

    key: int
    new: int | None

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((str(self.key),))

    def step(self, state: history.State) -> tuple[object, history.Changes]:
        name = str(self.key)
        return int(state.get(name, 0)), {} if self.new is None else {name: str(self.new)}


@dataclass(slots=True)
class Operation(history.RecordedOp):
    """A client operation. Its times come from the simulation's global clock, not from a node's."""

    command: Swap
    floor: tuple[int, int] = (0, 0)
    """The highest position of any operation that had completed when this one was invoked."""
    position: tuple[int, int] = (0, 0)
    """For a swap, its (log index, offset in the entry). For a read, the end of the last entry that it saw."""

    def __str__(self) -> str:
        command = self.command
        what = "reads" if command.new is None else f"swaps in {command.new}"
        return f"client {self.client} {what} key {command.key} → {self.output} at {self.position}"


class HistoryChecker:
    """Checks linearizability by ordering the operations by their log positions. This also checks strict serializability
    across keys.
    """

    def __init__(self) -> None:
        self._highest: tuple[int, int] = (0, 0)
        self._holder: Operation | None = None

    def invoked(self, operation: Operation) -> None:
        operation.floor = self._highest

    def returned(self, operation: Operation) -> None:
        behind = operation.position < operation.floor
        if operation.command.new is not None:
            behind = operation.position <= operation.floor
        if behind:
            raise Violation(f"stale: {operation}, but before it began, position {operation.floor} was answered")
        if operation.position > self._highest:
            self._highest, self._holder = operation.position, operation
