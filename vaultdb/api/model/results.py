"""The answers of a node as plain values. The gateway makes them, and `responses` turns them into responses."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from vaultdb.api.model.levels import LEVELS
from vaultdb.errors import Busy, InsufficientStorage, Unavailable
from vaultdb.runtime.histograms import Histogram

Fields = dict[str, Any]
"""The fields with which a process describes itself (STATUS_REPLY)."""


class WriteResult(NamedTuple):
    """A write that is done or, with `queued`, one that is in the leader's replication queue and has no revision yet."""

    revision: int
    """The revision of this command, or the store's current one if the command changed nothing. 0 if queued."""
    keys: int
    """The number of keys written or deleted. 0 if queued."""
    queued: bool = False
    body: Any = None
    """Further results, depending on the kind of command (kv.commands)."""
    replayed: bool = False
    """Whether this is the stored answer to an earlier try of the same write."""


class ReadResult(NamedTuple):
    """One key, as storage had it at `applied_index`."""

    value: bytes | None
    """None if the key does not exist."""
    value_revision: int
    """The revision of the command that wrote the value, or 0 without a value."""
    applied_index: int
    revision: int
    """The store's revision at `applied_index`."""
    staleness_ms: int | None = None
    """The greatest age that the result could have when the read was let through. None if it is not known."""
    deadline_ms: int = 0
    """The log time from which the key may expire, or 0 if it does not expire by itself."""
    lease: int = 0
    """The lease that the key is bound to, or 0 if there is none."""


Versioned = Sequence[Any]
"""A value as storage sends it: [value, revision] or [value, revision, deadline_ms, lease]."""


class ReadValues(NamedTuple):
    """Several keys, as storage had them at one moment, in the order in which they were asked for."""

    found: Sequence[Versioned | None]
    """None stands for a key that does not exist. There are fewer than were asked for if a message has no room
    for all.
    """
    revision: int
    """The store's revision at `applied_index`."""
    applied_index: int
    staleness_ms: int | None = None
    """As in ReadResult."""

    def result(self, position: int = 0, *, with_lease: bool = True) -> ReadResult:
        """The result for one of the keys, with or without its lease."""
        found = self.found[position]
        if found is None:
            return ReadResult(None, 0, self.applied_index, self.revision, self.staleness_ms)
        bounds = found[2:] if with_lease else found[2:3]
        return ReadResult(found[0], found[1], self.applied_index, self.revision, self.staleness_ms, *bounds)


class ReadIndex(NamedTuple):
    """The index that a read must wait for, as consensus named it."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which nobody needs
    age_ms: int | None
    """The time since the leader was last heard from about the index. None if nobody was asked."""


class Digest(NamedTuple):
    """The hash of the state in this node's storage. Nodes with the same index must have the same digest."""

    applied_index: int
    revision: int
    keys: int
    digest: str


class CheckpointInfo(NamedTuple):
    """A checkpoint of this node's storage: the name of its directory, and the position of its state."""

    name: str
    index: int  # type: ignore[assignment]  # shadows tuple.index, which nobody needs
    revision: int


class ProcessStatuses(NamedTuple):
    """The descriptions that consensus and storage gave of themselves. None for a process that did not answer
    in time.
    """

    consensus: Fields | None
    storage: Fields | None


_UNSERVED = (Busy.http_status, Unavailable.http_status, InsufficientStorage.http_status)


@dataclass(slots=True)
class ApiCounters:
    """Counters of the api process. They are plain integers, used only in the event loop."""

    writes: int = 0
    reads: int = 0
    done: int = 0
    """HTTP requests answered with a status below 400."""
    rejected: int = 0
    unserved: int = 0
    """Those of the rejected ones that were in order, but came when this node could not serve them."""
    unknown: int = 0
    failed: int = 0
    """HTTP requests answered with 500, because of an internal error."""
    refused: int = 0
    """HTTP requests refused by the parser or its limits, before they reached a route."""
    resent: int = 0
    """Questions that were repeated after a sibling process was lost or fell silent."""
    stray: int = 0
    """Messages for an earlier instance of this process, or for requests that had been answered already."""
    write_times: Histogram = field(default_factory=Histogram)
    """The time from a write's arrival to its end, whatever that was."""
    read_times: dict[str, Histogram] = field(default_factory=lambda: {name: Histogram() for name in LEVELS})
    """The same for reads of keys, by level."""

    @property
    def answered(self) -> int:
        """The number of HTTP requests that reached a route, whatever their outcome."""
        return self.done + self.rejected + self.unknown + self.failed

    def times(self) -> dict[str, dict[str, Any]]:
        reads = {f"read_{name}": times.snapshot() for name, times in self.read_times.items()}
        return {"write_answered": self.write_times.snapshot()} | reads

    def count(self, status: int) -> None:
        if status < 400:
            self.done += 1
        elif status == 504:
            self.unknown += 1
        elif status == 500:
            self.failed += 1
        else:
            self.rejected += 1
            self.unserved += status in _UNSERVED
