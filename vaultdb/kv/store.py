"""The types at the two edges of the state machine: questions to its storage, and results."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol

DONE = 0
REFUSED = 1
"""The command was malformed; nothing changed."""
FAILED = 2
"""A condition of the command did not hold; nothing changed."""

Versioned = tuple[bytes, int] | tuple[bytes, int, int, int]
"""A value and the revision that wrote it; and, if it is bound to one, a deadline in log time and a lease: one is 0."""

Changes = dict[bytes, Versioned | None]
"""The new value of each key that a write changes; None removes it."""

Author = str | int | list[Any]
"""Who or what made a revision: the name of a token, or one of the reasons below, for which keys go without a command
that names them, or [reason, token].
"""
TTL_EXPIRED = 1
LEASE_ENDED = 2
LEASE_REVOKED = 3

Event = tuple[Any, ...]
"""(revision, clock_ms, flat) or (revision, clock_ms, flat, by): one revision, its log time, and [key, value, key, ...],
each key once, with None where it was removed. `by` is there if it is known, and only since version 4 of the commands.
"""

Result = list[Any]
"""[request, outcome, revision, count] or [request, outcome, revision, count, body, replayed], as it travels to the api.

The revision is the command's own, or the current one if it changed nothing; the count is of keys written or removed.
"""

NO_ROWS: Mapping[bytes, bytes | None] = MappingProxyType({})


class AppliedPosition(NamedTuple):
    """Where a replica stands. All three only grow."""

    applied_index: int = 0
    revision: int = 0
    """Commands and expiries that changed something, counted without gaps."""
    clock_ms: int = 0
    """Log time: the highest stamp of an applied entry."""


class Store(Protocol):
    """The storage, as the machine needs it. Any error that it raises passes through and makes the machine unusable.

    Data and rows are two key spaces. Rows are the machine's bookkeeping, under keys that begin with 0x02 or 0x03
    (rows.py). In ranges, b"" as the end is no end.
    """

    def position(self) -> AppliedPosition:
        """As of the last write; all zero for a new store."""

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        """Values in the order asked."""

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        """Those of `keys` that hold a value, in the order asked."""

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        """The first `limit` data keys from `start` to before `end`, in key order."""

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Bookkeeping rows in the order asked."""

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """The first `limit` bookkeeping rows from `start` to before `end`, in key order."""

    def write(
        self,
        changes: Changes,
        position: AppliedPosition,
        rows: Mapping[bytes, bytes | None] = NO_ROWS,
        events: Sequence[Event] = (),
    ) -> None:
        """Make `changes`, `rows` and `position` the stored state, all or nothing, and `events` its latest history."""
