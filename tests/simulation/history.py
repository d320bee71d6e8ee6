"""What clients asked and were answered, and one of two independent verdicts on it: `Witness`. The other one is
bench.checkers.linearizability, which knows nothing of the log.
"""

from __future__ import annotations

from dataclasses import dataclass

from bench.checkers import history
from tests.simulation.checkers import Violation


@dataclass(frozen=True, slots=True)
class Swap:
    """Answers the old value. A read when `new` is None."""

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
    """Instants are true ones."""

    command: Swap
    floor: tuple[int, int] = (0, 0)
    """The highest position that any answered operation had when this one was invoked."""
    position: tuple[int, int] = (0, 0)
    """(log index, place in the entry) of a swap's effect; of a read, the end of the entry that it saw last."""

    def __str__(self) -> str:
        command = self.command
        what = "reads" if command.new is None else f"swaps in {command.new}"
        return f"client {self.client} {what} key {command.key} → {self.output} at {self.position}"


class Witness:
    """Linearizability, with the log as the witness: operations are ordered by the positions that they had in it. Also
    strict serializability across keys.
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
