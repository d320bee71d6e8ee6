"""The requests of clients and their answers: the record that every checker judges."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Protocol

State = Mapping[str, str]
"""Key → value. A key that is missing does not exist. A bound key has a second row, `binding(key)`, with the name of its
lease.
"""
Changes = Mapping[str, str | None]
"""Key → new value, or None if it is deleted. Empty if the command changed nothing."""


class Command(Protocol):
    """A request as a pure function of the state. Equal commands are equal objects.

    The answer must tell whether the command changed anything: no two states give the same answer, one with changes and
    one without. The state has no revisions. A condition on the revision of a key is expressed as one on its value, so
    every write that such a condition may meet must write a unique value.
    """

    @property
    def keys(self) -> frozenset[str]:
        """Every key that it may read or change."""
        ...

    def step(self, state: State) -> tuple[object, Changes]:
        """Returns the answer that a correct store gives in this state, and the changes that the command makes."""
        ...


@dataclass(frozen=True, slots=True)
class Lease:
    """A lease. The keys that are bound to it are deleted when it ends. A time to live is a lease of the one write that
    has it.
    """

    name: str
    """Unique among all leases and all writes with a time to live."""
    ttl_ns: int


@dataclass(slots=True)
class Operation:
    """One request of one client. Times are those of the machine's monotonic clock."""

    client: int
    command: Command
    invoked_ns: int
    returned_ns: int | None = None
    """None if the outcome is unknown. The command may then take effect once, at any time after `invoked_ns`, or never.
    """
    answer: object = None
    """The answer, in the form that `Command.step` returns. A request that was refused, so that nothing happened, is not
    recorded as an operation.
    """
    revision: int | None = None
    """The revision of the state that a read saw, or that a write made. None if the store does not tell."""
    age_ns_max: int | None = 0
    """How stale a read may be: it sees every write that was acknowledged at least this long before it was invoked. 0
    for a linearizable read, None for one that may see any earlier state.
    """
    revision_min: int = 0
    """The lowest revision that a read may see."""
    versions: Mapping[str, int] = field(default_factory=dict)
    """Key → revision of its value, for the keys whose revision the answer names."""
    renews: Lease | None = None
    """The lease whose time starts again: one that this operation grants or keeps alive, or the time to live of its
    write.
    """


@dataclass(frozen=True, slots=True)
class Holding:
    """The time for which one client held a lock or was the elected leader, as far as the client could know."""

    lock: str
    client: int
    token: int
    """The fencing token."""
    from_ns: int
    """When the client had been told that it holds the lock."""
    until_ns: int
    """The last time at which the client could believe so. After it the client asked for the release, or its lease may
    have ended.
    """


@dataclass(frozen=True, slots=True)
class Telling:
    """The last changes of a key up to a revision, as a client was told them: the latest first."""

    key: str
    revision: int
    changes: Sequence[tuple[int, str | None]]
    """The revision of each, and the new value, or None if the key was deleted."""
    limit: int
    """The most changes that the client asked for."""
    times: Mapping[int, datetime] = field(default_factory=dict)
    """Revision → the time of day that the store recorded for it."""


@dataclass(frozen=True)
class Comparison:
    """The keys that differ between two revisions, as a client was told them."""

    keys: Sequence[str]
    """All keys that may ever be in the range that was compared, in their order."""
    earlier: int
    later: int
    differences: Sequence[tuple[str, tuple[str | None, int], tuple[str | None, int]]]
    """Each key with its value and revision at both; None and 0 if it did not exist."""


def binding(key: str) -> str:
    """Returns the row that names the lease of `key`. Watches do not report it."""
    return f"\0{key}"


def visible(changes: Changes) -> Changes:
    """Returns the changes as watches report them, without bindings."""
    return {key: value for key, value in changes.items() if not key.startswith("\0")}


def put(values: Mapping[str, str], lease: Lease | None = None) -> dict[str, str | None]:
    """Returns the changes of a write that binds its keys to `lease`, or removes their bindings if it is None."""
    name = None if lease is None else lease.name
    return {**values, **{binding(key): name for key in values}}


def removed(keys: Iterable[str]) -> dict[str, str | None]:
    """Returns the changes of a write that deletes these keys, all of which exist."""
    return {row: None for key in keys for row in (key, binding(key))}


@dataclass(frozen=True, slots=True)
class End:
    """The end of a lease, because a client revokes it or because its time is over. The answer is the number of deleted
    keys.
    """

    lease: str
    keys: frozenset[str]
    """Every key that is ever bound to the lease."""

    def step(self, state: State) -> tuple[object, Changes]:
        bound = [key for key in self.keys if state.get(binding(key)) == self.lease]
        return len(bound), removed(bound)
