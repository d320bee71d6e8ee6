"""The values that the client returns: entries, events, snapshots, and the outcome of a transaction."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from datetime import datetime
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Self, TypeVar

from vaultdb import limits
from vaultdb.errors import Unreadable

V = TypeVar("V")

_STEP_BYTES_MAX = limits.MIB
"""The maximum size of each part into which a large revert is split. A part fits into a request even if JSON escapes
every byte.
"""


class Entry(NamedTuple, Generic[V]):
    """A key with its value. `revision` is that of the write that set the value. If the key does not exist, there is no
    value and `revision` is 0.
    """

    key: str
    value: V | None
    revision: int


if TYPE_CHECKING:

    class ExistingEntry(Entry[V]):
        """An Entry that is known to have a value."""

        value: V

else:
    ExistingEntry = Entry


class Snapshot(NamedTuple, Generic[V]):
    """The contents of a range at one revision. A watch from the next revision on returns everything that happened
    since.
    """

    revision: int
    values: Mapping[str, V]


class _Event(NamedTuple, Generic[V]):
    revision: int
    changes: Mapping[str, V | None]
    """The new value of each key that changed; None where it was deleted."""
    deleted: frozenset[str] = frozenset()
    """The keys that were deleted. This distinguishes them from keys whose value is a JSON null."""
    time_ms: int = 0
    """The time of the revision on the cluster's replicated clock. Compare it only with that of other events, not with
    the wall clock.
    """


class Event(_Event[V]):
    """All changes that one revision made in a range. In a watch with `conflate`, an event may combine the changes of
    several revisions, and `revision` is the last of them.

    It is a tuple of `revision`, `changes`, `deleted` and `time_ms`, which programs may unpack. The other attributes are
    not part of the tuple. `by` is the name of the token that made the write, and `cause` is the cause of an automatic
    deletion, as in Version. Both are None if the event combines several revisions.
    """

    by: str | None = None
    cause: str | None = None
    unreadable: Mapping[str, Unreadable] = MappingProxyType({})
    """The error for each key whose new value the codec cannot read. These keys are not in `changes`."""

    def _replace(self, **fields: Any) -> Self:
        """Return a modified copy like any named tuple, preserving the attributes that are not part of the tuple."""
        event = super()._replace(**fields)
        event.__dict__.update(self.__dict__)
        return event


class Version(NamedTuple, Generic[V]):
    """One change of a key."""

    revision: int
    value: V | None
    deleted: bool
    """Whether the key was deleted. This distinguishes a deletion from a JSON null."""
    time: datetime | None
    """The time of the change by the leader's wall clock, in UTC. None if it was not recorded or is no longer kept."""
    by: str | None = None
    """The name of the token that made the write. None if there was no token, or if it was not recorded."""
    cause: str | None = None
    """The cause of an automatic deletion: "ttl_over", "lease_ended" or "lease_revoked". Otherwise None."""


class Change(NamedTuple, Generic[V]):
    """One change in a range of keys. Most fields are those of Version."""

    key: str
    revision: int
    value: V | None
    deleted: bool
    time: datetime | None
    by: str | None
    cause: str | None
    purged: bool = False
    """Whether a purge has erased the value that was put, so that `value` is None."""


@dataclass(frozen=True)
class Purge:
    """The record of a purge, which erased the earlier values of a key."""

    revision: int
    time: datetime | None
    """The time of the purge in UTC, or None if it is not known."""
    by: str | None
    """The name of the token that made the purge, if there was one."""


class History(list[Version[V]]):
    """The changes of a key, newest first."""

    purges: tuple[Purge, ...] = ()
    """The purges of the key, newest first. The changes that they erased are missing from the list."""

    def __repr__(self) -> str:
        return super().__repr__() + (f" purged by {self.purges!r}" if self.purges else "")


class Difference(NamedTuple, Generic[V]):
    """A key that differs between two revisions."""

    key: str
    before: Entry[V] | None
    """The earlier state, or None if it is no longer kept."""
    after: Entry[V]
    bound: bool
    """Whether the key has a ttl or a lease now."""


@dataclass(frozen=True)
class RevertPreview(Generic[V]):
    """What a revert would do. Pass it to `revert` to make exactly these changes."""

    differences: Sequence[Difference[V]]
    """The keys that would change from `after`, their current state, back to `before`."""
    had_ttl: Sequence[str]
    """The keys in `differences` that had a ttl or a lease in their earlier state. They would be restored without it,
    and never expire.
    """
    _stored: Sequence[Difference[bytes]] = field(repr=False)
    _strings: Set[str] = field(default=frozenset(), repr=False)
    """The keys whose earlier values were Redis strings that look like hashes."""

    def steps(self) -> list[RevertPreview[V]]:
        """Split the preview into parts that `revert` can make in one atomic write each, in key order. There is only one
        part if the whole preview fits: up to 5,000 keys and 4 MiB.
        """
        # Each key is in a comparison and in an operation.
        keys_max = limits.COMMAND_OPERATIONS_MAX // 2
        sizes = [2 * len(one.key.encode()) + len((one.before and one.before.value) or b"") for one in self._stored]
        if len(sizes) <= keys_max and sum(sizes) <= limits.COMMAND_BYTES_MAX:
            return [self]
        starts, step_bytes = [0], 0
        for at, size_bytes in enumerate(sizes):
            if at - starts[-1] == keys_max or (step_bytes and step_bytes + size_bytes > _STEP_BYTES_MAX):
                starts.append(at)
                step_bytes = 0
            step_bytes += size_bytes
        had_ttl, parts = set(self.had_ttl), map(slice, starts, [*starts[1:], None])
        return [
            RevertPreview(
                self.differences[part],
                [one.key for one in self._stored[part] if one.key in had_ttl],
                self._stored[part],
                self._strings,
            )
            for part in parts
        ]


@dataclass(frozen=True)
class RetentionRule:
    """A rule that decides how much history is kept for the keys that begin with `prefix`."""

    prefix: str
    age_s: float | None = None
    """The maximum age of the kept changes, or None for no limit."""
    count: int | None = None
    """The maximum number of changes kept per key, or None for no limit."""


class TapeEntry(NamedTuple, Generic[V]):
    """An entry of a tape (an append-only sequence of numbered keys), as a consumer returns it."""

    number: int
    key: str
    value: V
    revision: int

    @property
    def id(self) -> str:
        """An idempotency key for this entry. Unlike the number, it is not given to another entry after a restore."""
        return f"{self.key}@{self.revision}"


class ConsumerStatus(NamedTuple):
    """How far one consumer has read a tape (an append-only sequence of numbered keys)."""

    prefix: str
    name: str
    position: int
    """The number of the last entry that the consumer has committed."""
    last_number: int
    owner: str | None
    """The name of the process that is now reading as this consumer, or None if there is none."""

    @property
    def lag(self) -> int:
        """The number of entries that were appended after the position."""
        return self.last_number - self.position


class _Outcome(NamedTuple):
    succeeded: bool
    results: Sequence[Any]
    revision: int


if TYPE_CHECKING:
    _Tuple = tuple[Any, ...]  # pyright treats a tuple of known length as always true, ignoring its __bool__
else:
    _Tuple = _Outcome


class Outcome(_Tuple):
    """The outcome of a transaction. It is true if the comparisons held."""

    succeeded: bool
    results: Sequence[Any]
    """One result for each executed operation. A put returns the revision, an increment the new value, an append the new
    entry's number, a get an Entry, and a delete whether the key existed.
    """
    revision: int
    if TYPE_CHECKING:

        def __new__(cls, succeeded: bool, results: Sequence[Any], revision: int) -> Self: ...

    def __bool__(self) -> bool:
        return self.succeeded
