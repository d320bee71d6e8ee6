"""The results that a node returns to the front ends, as plain values."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from vaultdb.errors import VaultError
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD, TxnBody, binding_of

Fields = dict[str, Any]
"""A JSON object, such as the status of a process or the result of an admin request."""


class WriteResult(NamedTuple):
    """The result of a committed write or, with `queued`, of one that the leader has accepted but not committed yet."""

    revision: int
    """The revision of this command, or the store's current one if the command changed nothing. 0 if queued."""
    keys: int
    """The number of keys written or deleted. 0 if queued."""
    queued: bool = False
    body: Any = None
    """The rest of the result, whose form depends on the kind of command (kv/commands.py)."""
    replayed: bool = False
    """Whether this is the stored result of an earlier attempt of the same write."""

    @property
    def succeeded(self) -> bool:
        """For a transaction, whether all its comparisons held."""
        return TxnBody(*self.body).succeeded

    @property
    def op_results(self) -> list[Any]:
        """For a transaction, the result of each operation in the branch that was executed."""
        return TxnBody(*self.body).op_results

    @property
    def is_in_line(self) -> bool:
        """For a transaction with a ticket, whether that ticket is in the waiting line (kv/waiting/turns.py)."""
        return TxnBody(*self.body).is_in_line


class ReadResult(NamedTuple):
    """One key, as storage had it at `applied_index`."""

    value: bytes | None
    """The value, or None if the key does not exist."""
    value_revision: int
    """The revision of the command that wrote the value, or 0 without a value."""
    applied_index: int
    revision: int
    """The store's revision at `applied_index`."""
    staleness_ms: int | None = None
    """An upper bound on how stale the data was when the read was admitted, or None if no bound is known."""
    deadline_ms: int = 0
    """The time from which the key may expire, by the cluster's replicated clock, or 0 if it does not expire by
    itself.
    """
    lease: int = 0
    """The lease that the key is bound to, or 0 if there is none."""


Versioned = Sequence[Any]
"""A PlainValue, BoundValue or RootedValue (kv/store.py), as a list if storage has sent it.

It is not converted, because that would slow down the read of every key.
"""


class ReadValues(NamedTuple):
    """Several keys, as storage had them at one moment, in the order in which they were asked for."""

    found: Sequence[Versioned | None]
    """The value of each key, or None for a key that does not exist. The list is shorter than requested if the values
    did not fit into one message.
    """
    revision: int
    """The store's revision at `applied_index`."""
    applied_index: int
    staleness_ms: int | None = None
    """An upper bound on how stale the data was when the read was admitted, or None if no bound is known."""

    def result(self, position: int = 0, *, with_lease: bool = True) -> ReadResult:
        """Return the result for the key at `position`. Its lease is hidden unless `with_lease` is set."""
        found = self.found[position]
        if found is None:
            return ReadResult(None, 0, self.applied_index, self.revision, self.staleness_ms)
        value, value_revision = found[VALUE_FIELD], found[REVISION_FIELD]
        deadline_ms, lease = binding_of(found)
        lease = lease if with_lease else 0
        return ReadResult(
            value, value_revision, self.applied_index, self.revision, self.staleness_ms, deadline_ms, lease
        )


class ReadIndex(NamedTuple):
    """The log index that storage must have applied before it can answer a read."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which is not used
    age_ms: int | None
    """The time since the leader confirmed the index, or None if the read did not involve consensus."""
    is_committed: bool = True
    """False if the index comes from a read lease, and its entry may still be replaced by a new leader."""


class Digest(NamedTuple):
    """A hash of the data in this node's storage. Nodes that have applied the same log index must have the same hash."""

    applied_index: int
    revision: int
    keys: int
    digest: str


class CheckpointInfo(NamedTuple):
    """A checkpoint of this node's storage: the name of its directory, and the log index and revision that it has
    reached.
    """

    name: str
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is not used
    revision: int


class ProcessStatuses(NamedTuple):
    """The status of the consensus and storage processes. Each is None if the process did not reply in time."""

    consensus: Fields | None
    storage: Fields | None


OnValues = Callable[[ReadValues | None, Exception | None], None]
"""The callback of a read. It gets either the values and None, or None and the error."""

WriteOutcome = WriteResult | VaultError
"""The outcome of one command."""
Recheck = Callable[[Callable[[], None]], None]
"""Decides whether a write that has waited is still proposed. If so, it calls its argument, and may first replace items
in the list of commands by others for the same keys. If not, the write is dropped without a call of its callback.
"""
OnOutcomes = Callable[[list[WriteOutcome]], None]
"""Called with the outcomes of all commands, in their order."""
