"""The requests of a client to a node, and their answers, independent of the transport, which defines their format.
Pure.

Values are bytes here. Arguments that no node would accept are refused when a request is created. So the error is about
the argument, and nothing has been sent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from numbers import Real
from operator import index
from types import MappingProxyType
from typing import Any, Literal, NamedTuple, SupportsIndex

from vaultdb import limits
from vaultdb.errors import BadRequest, TooLarge, shown


class Bounded(NamedTuple):
    """The read level `bounded`: includes every write that was acknowledged at least `max_staleness_ms` ago."""

    max_staleness_ms: int


Read = Literal["linearizable", "session", "stale"] | Bounded
"""The guarantee of a read (docs/reads.md). A read with `session` includes everything that this client wrote or saw, on
any node.
"""

LEVELS = ("linearizable", "session", "stale")


class ReadLevel(NamedTuple):
    """A read level, with the revision that the answer must have reached."""

    read: Read = "linearizable"
    min_revision: int = 0


LINEARIZABLE = ReadLevel()
STALE = ReadLevel("stale")


class KeyRange(NamedTuple):
    """The keys from `start` up to but not including `end`; an empty `end` means no end. With `prefix`, the keys that
    begin with it.
    """

    prefix: str | None = None
    start: str = ""
    end: str = ""

    @staticmethod
    def of_key(key: str) -> KeyRange:
        """The range that has only this key. Nodes refuse an end that is longer than a key may be, so a key of the
        greatest length is named as a prefix.
        """
        return KeyRange(key) if len(key.encode()) == limits.KEY_BYTES_MAX else KeyRange(None, key, key + "\0")


# Requests that read.


class Get(NamedTuple):
    key: str
    level: ReadLevel = LINEARIZABLE


class GetMany(NamedTuple):
    """Reads values, each key by itself. The answer has at least the first value, and as many more as there is room
    for. It is quicker without the revisions.
    """

    keys: Sequence[str]
    level: ReadLevel = LINEARIZABLE
    with_revisions: bool = False


class ScanPage(NamedTuple):
    """The first keys of a range, or with a `cursor` the next ones of the same state. Only HTTP has earlier states."""

    range: KeyRange
    level: ReadLevel = LINEARIZABLE
    limit: int | None = None
    reverse: bool = False
    keys_only: bool = False
    cursor: str = ""
    at: Mapping[str, str | int] = MappingProxyType({})
    """The parameter that names an earlier state. Every node can then go on with its cursor."""


class WatchRequest(NamedTuple):
    """Changes in a range from `from_revision` on, or from now on if that is None."""

    range: KeyRange
    from_revision: int | None = None
    conflate: bool = False


class ListMembers(NamedTuple):
    """Asks for the members, as the node that answers knows them."""


class HistoryRequest(NamedTuple):
    """A request about earlier revisions, which only HTTP has. Those that change what is kept do no harm if they happen
    twice.
    """

    route: str
    query: Mapping[str, str | int]
    level: ReadLevel = LINEARIZABLE
    method: str = "GET"


# Requests that write. Each is one atomic step, except for Batch.


class Put(NamedTuple):
    key: str
    value: bytes
    """In a transaction that the client has not encoded yet, as the program gave it."""
    ttl_ms: int | None = None
    lease: str | None = None
    if_revision: int | None = None
    """0: there is no such key."""


class Delete(NamedTuple):
    key: str
    if_revision: int | None = None


class Increment(NamedTuple):
    key: str
    by: int = 1
    min: int | None = None
    max: int | None = None


class DeleteRange(NamedTuple):
    range: KeyRange
    limit: int = limits.COMMAND_OPERATIONS_MAX


class Comparison(NamedTuple):
    """`what` is "revision", "value", "number" or "exists"."""

    key: str
    what: str
    relation: str
    operand: Any
    """An int, bytes, a number as str, or a bool. Before the client encodes it, a value is as the program gave it."""

    def __bool__(self) -> bool:
        raise BadRequest("a comparison is made by the server: give txn each one by itself, not joined by `and` or `or`")


Operation = Put | Delete | Increment | Get


class Txn(NamedTuple):
    compare: Sequence[Comparison]
    then: Sequence[Operation]
    otherwise: Sequence[Operation] = ()


class PutMany(NamedTuple):
    """A transaction that sets these keys and does nothing else."""

    keys: Sequence[str]
    values: Sequence[bytes]
    ttl_ms: int | None = None
    lease: str | None = None

    def txn(self) -> Txn:
        puts = [Put(key, value, self.ttl_ms, self.lease) for key, value in zip(self.keys, self.values, strict=True)]
        return Txn((), puts)


class Batch(NamedTuple):
    """Independent operations, each with an outcome of its own."""

    operations: Sequence[Operation]


class GrantLease(NamedTuple):
    ttl_ms: int


class KeepLease(NamedTuple):
    lease: str


class RevokeLease(NamedTuple):
    lease: str


class OpenSession(NamedTuple):
    """Opens a session. All requests with the same `key` get the same session."""

    key: str
    ttl_ms: int


ReadRequest = Get | GetMany | ScanPage | WatchRequest | ListMembers | HistoryRequest
WriteRequest = (
    Put | Delete | Increment | DeleteRange | Txn | PutMany | Batch | GrantLease | KeepLease | RevokeLease | OpenSession
)
SingleRequest = Put | Delete | Increment | GetMany
"""The requests that a program makes with a single call."""
Request = ReadRequest | WriteRequest


class WriteId(NamedTuple):
    """The name of a write, which stays the same however often it is sent: the number `sequence` in a session
    (docs/data-model.md). A batch has as many numbers as operations, beginning with `sequence`.
    """

    session: str
    sequence: int
    lowest: int
    """All answers to lower numbers have arrived."""


# Answers.


class KeyState(NamedTuple):
    """The value of a key. If the key does not exist, there is no value and the revision is 0."""

    value: bytes | None
    revision: int


class PageRows(NamedTuple):
    """A page."""

    rows: Sequence[tuple[str, bytes, int]]
    """Key, value, revision."""
    cursor: str
    """Empty after the last page."""


class TxnReply(NamedTuple):
    """The result of a transaction: whether all comparisons held, and a result for each operation that was
    carried out.
    """

    succeeded: bool
    results: Sequence[Result]


Result = KeyState | int | bool
"""The result of one operation: Found for a get, the revision for a put, the sum for an increment, and for a delete
whether the key existed.
"""


class MemberAddress(NamedTuple):
    host: str
    http_port: int
    native_port: int


class MemberList(NamedTuple):
    """The members of a cluster. `cluster` is its id, which is empty until it has one."""

    cluster: str
    leader: MemberAddress | None
    all: Sequence[MemberAddress]


class NodeReply(NamedTuple):
    """`result` depends on the request:

    Get: Found. GetMany: a value or None for each, or with revisions Found. Page: Rows. Past: the JSON document.
    Put, Delete, Increment: a Result. Txn, PutMany: Decided. Batch: a Result or an error for each.
    DeleteRange: the number of keys, and whether some are left. Grant, OpenSession: the name. ListMembers: Members.
    Watch: the Stream of its events (steps.py).
    """

    result: object
    revision: int
    """The revision of the state that was read, or that the write produced."""


class RawEvent(NamedTuple):
    """One event of a watch."""

    revision: int
    previous: int
    """The revision of the previous event with changes in this watch, or the position at which the watch began."""
    changes: Sequence[tuple[str, bytes | None]]
    """The value None means that the key was deleted. Without changes, the event says that everything up to `revision`
    has been sent.
    """
    time_ms: int = 0
    by: str | None = None
    cause: str | None = None


# Checks that are made before anything is sent.


def key_of(key: object) -> str:
    """Raises BadRequest or TooLarge."""
    if not isinstance(key, str):
        raise BadRequest(f"a key is a str, not {type(key).__name__}: {str(key)[:60]}")
    if not key:
        raise BadRequest("a key has one character at least")
    if len(key) > limits.KEY_BYTES_MAX // 4 and len(key.encode(errors="replace")) > limits.KEY_BYTES_MAX:
        raise TooLarge(f"the key {shown(key)} is longer than {limits.KEY_BYTES_MAX} bytes")
    if not key.isascii():
        try:
            key.encode()
        except UnicodeEncodeError as error:
            raise BadRequest(f"the key {key[:60]!a} has no UTF-8") from error
    return key


def keys_of(keys: Iterable[object]) -> list[str]:
    """Like `key_of`, for many keys. Raises BadRequest or TooLarge."""
    if isinstance(keys, str | bytes):
        raise BadRequest(f"many keys are a list or another collection, not one {type(keys).__name__}: {keys[:60]!r}")
    found = list(keys)
    try:  # all at once
        if "".join(found).isascii() and min(map(len, found)) and max(map(len, found)) <= limits.KEY_BYTES_MAX:  # type: ignore[arg-type]
            return found  # type: ignore[return-value]
    except (TypeError, ValueError):
        pass  # find the wrong one below
    return [key_of(key) for key in found]


def value_of(value: object) -> bytes:
    """Check the bytes that a codec returned. Raises BadRequest or TooLarge."""
    if not isinstance(value, bytes | bytearray | memoryview):
        raise BadRequest(f"`encode` of a codec returns bytes, not {type(value).__name__}")
    if len(value) > limits.VALUE_BYTES_MAX:
        raise TooLarge(f"the value has {len(value)} bytes; the limit is {limits.VALUE_BYTES_MAX}")
    return bytes(value)


def increment_of(key: object, by: SupportsIndex, min: SupportsIndex | None, max: SupportsIndex | None) -> Increment:
    """An increment by any integers, including those of numpy. Raises BadRequest or TooLarge."""
    try:
        return Increment(
            key_of(key), index(by), None if min is None else index(min), None if max is None else index(max)
        )
    except TypeError as error:
        raise BadRequest(f"by, min and max are whole numbers, not {by!r}, {min!r} and {max!r}") from error


def integer_of(what: str, given: SupportsIndex, least: int | None = None) -> int:
    """Check an integer, which can be one of numpy. `what` begins the sentence of the error. Raises BadRequest."""
    try:
        number = index(given)
    except TypeError as error:
        raise BadRequest(f"{what}, not {given!r}") from error
    if least is not None and number < least:
        raise BadRequest(f"{what}, not {given!r}")
    return number


def seconds_of(what: str, seconds: object, *, least: str = "above 0") -> float:
    """Check a number of seconds, which can be one of numpy. `least` is "above 0" or "from 0 on". Raises BadRequest."""
    number = seconds if isinstance(seconds, int | float) else float(seconds) if isinstance(seconds, Real) else -1
    if 0 <= number < float("inf") and (number or least != "above 0"):
        return number
    raise BadRequest(f"{what} is a number of seconds {least}, not {seconds!r}")


def read_of(read: Read) -> Read:
    """Raises BadRequest."""
    if isinstance(read, Bounded) or read in LEVELS:
        return read
    raise BadRequest(f"there is no read level {read!r}: it is one of {', '.join(LEVELS)}, or Bounded(max_staleness_ms)")
