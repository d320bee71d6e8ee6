"""Records what the clients were told, and compares it with the data of a cluster. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

Changes = Mapping[str, str | None]
"""The new value of each key that one revision changed. None stands for a deletion."""


class DrillFailed(Exception):
    """The cluster or a command has broken a promise."""


def expect(condition: object, message: str) -> None:
    if not condition:
        raise DrillFailed(message)


def expect_equal(what: str, found: Mapping[Any, Any], wanted: Mapping[Any, Any]) -> None:
    """Raise DrillFailed with the first differences, unless the mappings are equal."""
    keys = sorted(key for key in {*found, *wanted} if found.get(key) != wanted.get(key))
    examples = "; ".join(f"{key} is {found.get(key)!r} instead of {wanted.get(key)!r}" for key in keys[:3])
    expect(not keys, f"{what}: {len(keys)} differences: {examples}")


class Write(NamedTuple):
    changes: Changes
    trade: str | None = None
    """The value that the write also appended to the tape."""
    number: int | None = None
    """The number of that tape entry, if the writer learned it."""


class Records:
    """The writes of all clients, across all clusters of a drill. The caller must serialise the calls."""

    def __init__(self) -> None:
        self.writes: dict[int, Write] = {}
        """All writes that took effect, by revision, including those that a disaster has lost."""
        self.undecided: list[Write] = []
        self._lost: list[range] = []

    def acknowledge(self, revision: int, write: Write) -> None:
        expect(revision not in self.writes, f"revision {revision} was assigned twice")
        self.writes[revision] = write

    def roll_back(self, revision: int, next_revision: int) -> None:
        """Record that a command claims to have restored `revision`, and to continue at `next_revision`."""
        highest = max(self.writes, default=0)
        expect(next_revision > highest, f"the next revision is {next_revision}, but a client has seen {highest}")
        self._lost.append(range(revision + 1, next_revision))

    def surviving(self) -> dict[int, Write]:
        """Return the writes that the cluster must have, in revision order."""
        return {at: self.writes[at] for at in sorted(self.writes) if not any(at in lost for lost in self._lost)}

    def check_history(self, history: Mapping[int, Changes]) -> None:
        """Check that `history` has exactly the surviving writes. Undecided writes that it has count as acknowledged."""
        for revision in history.keys() - self.writes.keys():
            write = next((one for one in self.undecided if one.changes == history[revision]), None)
            if write is not None:
                self.undecided.remove(write)
                self.acknowledge(revision, write)
        expect_equal("retained history", history, {at: write.changes for at, write in self.surviving().items()})

    def keys_at(self, revision: int) -> dict[str, str]:
        values: dict[str, str | None] = {}
        for at, write in self.surviving().items():
            if at <= revision:
                values.update(write.changes)
        return {key: value for key, value in values.items() if value is not None}

    def tape_at(self, revision: int) -> dict[int, str]:
        """Return the tape's entries by number, and check that the writers were given those numbers."""
        tape: dict[int, str] = {}
        for at, write in self.surviving().items():
            if at <= revision and write.trade is not None:
                number = len(tape) + 1
                expect(write.number in (None, number), f"entry {number} of the tape was given number {write.number}")
                tape[number] = write.trade
        return tape
