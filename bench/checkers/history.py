"""The types of a recorded history, which is the input of every checker."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Protocol

UNMODELLED_PREFIX = "__redis_db3__/"
"""The prefix of the keys whose changes are not attributed to operations, because events show only their summaries."""

State = Mapping[str, str]
"""The contents of the store, as a map from key to value. A key that is attached to a lease has a second entry, under
`binding(key)`, with the name of that lease. The last number of a tape is under `binding(prefix)`.
"""
Changes = Mapping[str, str | None]
"""The changes that a command makes: a map from each changed key to its new value, or to None if the key is deleted."""


class ModelCommand(Protocol):
    """A request, modelled as a pure function of the state. Equivalent commands must compare equal.

    The output must reveal whether the command changed anything: the same output must not occur both with and without
    changes. The state has no revisions, so a condition on a key's revision is modelled as a condition on its value.
    Every write to a key that such conditions test must therefore write a unique value.
    """

    @property
    def keys(self) -> frozenset[str]:
        """Every key that the command may read or change. For an append to a tape, whose key is not known in advance,
        the set contains the tape's prefix.
        """
        ...

    def step(self, state: State) -> tuple[object, Changes]:
        """Returns the output that a correct store gives in this state, and the changes that the command makes."""
        ...


@dataclass(frozen=True, slots=True)
class ModelLease:
    """A lease. The keys that are bound to it are deleted when it ends. A write with a time to live is modelled as
    having its own lease.
    """

    name: str
    """A name that is unique among all leases and all writes with a time to live."""
    ttl_ns: int


@dataclass(slots=True)
class RecordedOp:
    """One request of one client, with its outcome. Times are on the machine's monotonic clock."""

    client: int
    command: ModelCommand
    invoked_ns: int
    returned_ns: int | None = None
    """The time of the reply, or None if the outcome is unknown. The command may then take effect once, at any time
    after `invoked_ns`, or never.
    """
    output: object = None
    """The output, in the form that `ModelCommand.step` returns. A request that was refused without any effect is not
    recorded as an operation.
    """
    revision: int | None = None
    """The revision that a read saw or that a write created, or None if the store did not report it."""
    age_ns_max: int | None = 0
    """How stale a read may be. The read must see every write that was acknowledged at least this long before the read
    was invoked. The value is 0 for a linearizable read, and None for a read that may see any earlier state.
    """
    revision_min: int = 0
    """The lowest revision that a read may see."""
    versions: Mapping[str, int] = field(default_factory=dict)
    """Maps a key to the revision that last wrote it. Only keys for which the reply reported that revision are
    included.
    """
    renews: ModelLease | None = None
    """The lease whose time to live this operation starts or resets: by a grant, a keepalive, or a write with a time to
    live.
    """
    is_point_read: bool = False
    """Whether the request only reads keys that it names, unlike a scan or a transaction."""


@dataclass(frozen=True, slots=True)
class LockHold:
    """The interval during which one client was entitled to believe that it held a lock or was the elected leader."""

    lock: str
    client: int
    token: int
    """The fencing token."""
    from_ns: int
    """The time at which the client learned that it held the lock."""
    until_ns: int
    """The last time at which the client could rely on the lock. Afterwards it requested the release, or its lease may
    have expired.
    """


@dataclass(frozen=True, slots=True)
class KeyHistoryResult:
    """The result of a history query: the last changes of a key up to a revision, the latest first."""

    key: str
    revision: int
    changes: Sequence[tuple[int, str | None]]
    """The revision and new value of each change. The value is None if the key was deleted."""
    limit: int
    """The maximum number of changes that the client requested."""
    times: Mapping[int, datetime] = field(default_factory=dict)
    """Revision → the time of day that the store recorded for it."""


@dataclass(frozen=True)
class DiffResult:
    """The result of a diff query: the keys that differ between two revisions."""

    keys: Sequence[str]
    """All keys that may ever be in the compared range, in sorted order."""
    earlier: int
    later: int
    differences: Sequence[tuple[str, tuple[str | None, int], tuple[str | None, int]]]
    """Each key that differs, with its (value, revision) before and after. A missing key has (None, 0)."""


@dataclass(frozen=True)
class RangeHistoryResult:
    """The result of a history query for a range: all of its changes from one revision to another, the oldest first."""

    keys: Sequence[str]
    """All keys that may ever be in the range."""
    first: int
    last: int
    changes: Sequence[tuple[int, str, str | None]]
    """The revision, key and new value of each change."""
    missing_before: int | None = None
    """The revision before which, according to the store, the list of changes may be incomplete. None if the store
    reported it as complete.
    """


HistoryResult = KeyHistoryResult | DiffResult | RangeHistoryResult


def binding(key: str) -> str:
    """Returns the internal key under which a `State` stores the name of the lease that `key` is attached to. Watches do
    not report it.
    """
    return f"\0{key}"


def visible(changes: Changes) -> Changes:
    """Returns the changes as watches report them, without the internal entries that attach keys to leases."""
    return {key: value for key, value in changes.items() if not key.startswith("\0")}


def put(values: Mapping[str, str], lease: ModelLease | None = None) -> dict[str, str | None]:
    """Returns the changes of a write that sets `values` and attaches the keys to `lease`, or detaches them from any
    lease if it is None.
    """
    name = None if lease is None else lease.name
    return {**values, **{binding(key): name for key in values}}


def removed(keys: Iterable[str]) -> dict[str, str | None]:
    """Returns the changes of a write that deletes these keys, all of which exist."""
    return {row: None for key in keys for row in (key, binding(key))}


@dataclass(frozen=True, slots=True)
class EndOp:
    """The end of a lease, by revocation or expiry. The output is the number of deleted keys."""

    lease: str
    keys: frozenset[str]
    """Every key that is ever bound to the lease."""

    def step(self, state: State) -> tuple[object, Changes]:
        bound = [key for key in self.keys if state.get(binding(key)) == self.lease]
        return len(bound), removed(bound)
