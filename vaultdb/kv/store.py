"""The state machine's interface to its storage, and the types of its values, events and results."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Protocol

DONE: Final = 0
REFUSED: Final = 1
"""The outcome of a command that was malformed, and changed nothing."""
FAILED: Final = 2
"""The outcome of a command that changed nothing because one of its conditions did not hold."""

PlainValue = tuple[bytes, int]
"""(value, revision): a value that never expires."""
BoundValue = tuple[bytes, int, int, int]
"""(value, revision, deadline_ms, lease): a value that expires. Either `deadline_ms` or `lease` is 0."""
RootedValue = tuple[bytes, int, int, int, bytes]
"""(summary, revision, deadline_ms, lease, root): a collection (pages.py). Both `deadline_ms` and `lease` may be 0.

A marked string (hashes.py) has the same form, with STRING_MARK in place of the root.
"""
Versioned = PlainValue | BoundValue | RootedValue
"""A stored value. It is a plain tuple for speed, because every read and write of a key creates one. It reaches the api
as a list. Use the functions below to look at it; loops over all keys of a write compare its length instead.
"""
VALUE_FIELD: Final = 0
REVISION_FIELD: Final = 1
ROOT_FIELD: Final = 4
"""The positions of the fields in a Versioned."""
PLAIN_FIELDS: Final = 2
BOUND_FIELDS: Final = 4
COLLECTION_FIELDS: Final = 5
"""The lengths of a PlainValue, a BoundValue and a RootedValue."""
STRING_MARK: Final = b"s"

Binding = tuple[int, int]
"""The deadline in ms and the lease id of a key. At least one of them is 0."""
UNBOUND: Final[Binding] = (0, 0)
"""The binding of a key that never expires."""


def binding_of(versioned: Sequence[Any]) -> Binding:
    return UNBOUND if len(versioned) == PLAIN_FIELDS else (versioned[2], versioned[3])


def bound_value(value: bytes, revision: int, binding: Binding) -> PlainValue | BoundValue:
    """Return the shortest form of a value that has no root."""
    deadline_ms, lease = binding
    return (value, revision, deadline_ms, lease) if deadline_ms or lease else (value, revision)


def root_of(versioned: Sequence[Any] | None) -> bytes:
    """Return the root of a collection, or b"" for any other value and for a missing key."""
    if versioned is None or len(versioned) != COLLECTION_FIELDS:
        return b""
    return b"" if versioned[ROOT_FIELD] == STRING_MARK else versioned[ROOT_FIELD]


def root_or_mark(versioned: Sequence[Any]) -> bytes:
    """Return the root of a collection, STRING_MARK for a marked string, or b"" for any other value."""
    return versioned[ROOT_FIELD] if len(versioned) == COLLECTION_FIELDS else b""


def is_collection(versioned: Sequence[Any]) -> bool:
    """Unlike `root_of`, this also works for the result of GET, which leaves out the root."""
    return len(versioned) == COLLECTION_FIELDS and versioned[ROOT_FIELD] != STRING_MARK


def stored_bytes(versioned: Sequence[Any]) -> int:
    """Return the size of a value, including the root of a collection."""
    return len(versioned[VALUE_FIELD]) + (len(versioned[ROOT_FIELD]) if len(versioned) == COLLECTION_FIELDS else 0)


Changes = dict[bytes, Versioned | None]
"""The new value of each key that a write changes; None removes it."""

Author = str | int | list[Any]
"""Who or what made a revision.

A str is the name of the client's token. An int is one of the causes of automatic deletion below. A list is [cause,
token name], as for a lease that a client has revoked.
"""
TTL_EXPIRED = 1
LEASE_ENDED = 2
LEASE_REVOKED = 3

Event = tuple[Any, ...]
"""The changes of one revision: (revision, clock_ms, changes) or (revision, clock_ms, changes, author).

`changes` is [key, value, key, ...], with each key once, and None as the value of a removed key. The author is recorded
only if it is known, and only since version 4 of the commands. Since version 5, a revision that writes values with a TTL
or lease has a fifth field, with the number of each such key in `changes`; its author may then be None. A revision that
writes marked strings (hashes.py) lists their numbers in a sixth field. Like Versioned, it is a plain tuple for speed.
"""
EVENT_REVISION: Final = 0
EVENT_CLOCK_MS: Final = 1
EVENT_CHANGES: Final = 2
EVENT_AUTHOR: Final = 3
EVENT_BOUND: Final = 4
EVENT_MARKED: Final = 5
"""The positions of the fields in an Event."""


def bound_keys(event: Sequence[Any]) -> set[bytes]:
    """Return the keys that an event has written with a TTL or lease."""
    return {event[EVENT_CHANGES][2 * number] for numbers in event[EVENT_BOUND:EVENT_MARKED] for number in numbers}


def marked_keys(event: Sequence[Any]) -> set[bytes]:
    """Return the keys that an event has written as marked strings."""
    return {event[EVENT_CHANGES][2 * number] for numbers in event[EVENT_MARKED:] for number in numbers}


def split_changes(flat: list[Any], part_bytes: int) -> Iterator[list[Any]]:
    """Split the changes of an event into parts. Each ends with the key and value that reach `part_bytes`."""
    begin = size_bytes = 0
    for end in range(2, len(flat) + 1, 2):
        size_bytes += len(flat[end - 2]) + len(flat[end - 1] or b"")
        if size_bytes >= part_bytes or end == len(flat):
            yield flat[begin:end]
            begin, size_bytes = end, 0


def author_of(event: Sequence[Any]) -> Author | None:
    author: Author | None = event[EVENT_AUTHOR] if len(event) > EVENT_AUTHOR else None
    return author


def is_expiry(author: Author | None) -> bool:
    """Return whether a change with this author removed a key because its TTL or lease had ended."""
    return isinstance(author, int | list)


class FullResult(NamedTuple):
    """The result of a command. It reaches the api as a list."""

    request: int
    outcome: int
    revision: int
    """The revision that the command made, or the current revision if it changed nothing."""
    keys: int
    """The number of keys that were written or removed."""
    body: Any = None
    """The command's return value, such as a TxnBody, or the description of its failure."""
    replayed: bool = False
    """Whether this is the stored result of an earlier attempt."""


PlainResult = tuple[int, int, int, int]
"""The first four fields of a FullResult whose other fields have their defaults. Puts and deletes return this form,
which is cheaper to build and to send.
"""
Result = PlainResult | FullResult


class TxnBody(NamedTuple):
    """Names the items of the list that a transaction returns. The last item is left out unless it is true."""

    succeeded: bool
    """Whether all comparisons held."""
    op_results: list[Any]
    """The result of each operation in the branch that was executed."""
    is_in_line: bool = False
    """Whether the transaction's ticket is in the waiting line (turns.py)."""


NO_ROWS: Mapping[bytes, bytes | None] = MappingProxyType({})


class AppliedPosition(NamedTuple):
    """The position of a replica in the log. All three numbers only grow."""

    applied_index: int = 0
    revision: int = 0
    """The number of commands and expiries that have changed data."""
    clock_ms: int = 0
    """The clock by which keys expire, which is the highest timestamp of an applied entry."""


class Store(Protocol):
    """The storage that the state machine needs. An error from it propagates, and leaves the machine unusable.

    Data and rows are separate key spaces. Rows are the machine's bookkeeping, under keys that start with 0x02 or 0x03
    (rows.py). A range whose end is b"" has no upper bound.
    """

    def position(self) -> AppliedPosition:
        """Return the position of the last write, which is all zeros for a new store."""

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        """Return the value of each key, or None for a missing key."""

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of `keys` that exist, in the same order."""

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` data keys in [start, end), in key order."""

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the record under each key, or None, from the state machine's own key space. That key space holds
        bookkeeping such as leases, and is separate from the users' keys.
        """

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` of the state machine's internal records in [start, end), as (key, value) in key
        order.
        """

    def write(
        self,
        changes: Changes,
        position: AppliedPosition,
        rows: Mapping[bytes, bytes | None] = NO_ROWS,
        events: Sequence[Event] = (),
    ) -> None:
        """Store the data `changes`, the internal records `rows` and `position` atomically. Append `events` to the
        history.
        """
