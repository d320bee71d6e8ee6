"""The client's requests and replies, independent of the wire format, and the validation of their arguments. This module
does no I/O.

Values are bytes here. Arguments that no node would accept are rejected before anything is sent, with an error that
names the argument. All others are converted to plain types, because the two wire formats would treat a subclass, such
as an enum, differently.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from math import isfinite
from numbers import Integral, Real
from operator import index
from types import MappingProxyType
from typing import Any, Final, Literal, NamedTuple, SupportsIndex

from vaultdb import decimals, limits
from vaultdb.client._core.runtime.retry_log import RetryLog
from vaultdb.errors import BadRequest, TooLarge, shown

Duration = float | timedelta
"""A number of seconds, or a timedelta."""


class Bounded(NamedTuple):
    """The read level `bounded`: includes every write that was committed at least `max_staleness_ms` ago."""

    max_staleness_ms: int | timedelta


Read = Literal["linearizable", "session", "stale"] | Bounded
"""The consistency level of a read (docs/developing/reads.md). A read with `session` includes everything that this
client wrote or saw, on any node.
"""

LEVELS: Final = ("linearizable", "session", "stale")


class ReadLevel(NamedTuple):
    """A consistency level, with the minimum revision that the reply must reflect."""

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
        """Return the range that contains only this key. A key of maximum length is given as a prefix, because nodes
        reject an `end` that is longer than a key may be.
        """
        return KeyRange(key) if len(key.encode()) == limits.KEY_BYTES_MAX else KeyRange(None, key, key + "\0")


# Requests that read.


class Get(NamedTuple):
    key: str
    level: ReadLevel = LINEARIZABLE


class GetMany(NamedTuple):
    """A request that reads several keys independently. The reply has the value of the first key, and of as many
    following keys as fit into it. The read is faster if `with_revisions` is false.
    """

    keys: Sequence[str]
    level: ReadLevel = LINEARIZABLE
    with_revisions: bool = False


class ScanPage(NamedTuple):
    """Reads the first page of a range or, with `cursor`, the next page at the same revision."""

    range: KeyRange
    level: ReadLevel = LINEARIZABLE
    limit: int | None = None
    reverse: bool = False
    keys_only: bool = False
    cursor: str = ""
    at: Mapping[str, str | int] = MappingProxyType({})
    """The query parameter that selects an earlier revision or time, if any. Such a scan needs HTTP, and any node can
    continue it.
    """
    is_final: bool = False
    """Whether the scan ends after `limit` keys, so that the node keeps no cursor. Earlier releases reject it."""


NATIVE_CURSOR = "native:"
"""The prefix of scan cursors that come from a node's Redis protocol ("native") port. Such a scan cannot be continued
over HTTP.
"""


class WatchRequest(NamedTuple):
    """Watches a range from `from_revision` on, or from now on if that is None."""

    range: KeyRange
    from_revision: int | None = None
    conflate: bool = False
    progress_ms: int | None = None
    """The interval between progress events, or None for the node's default. Nodes of earlier releases reject it."""


class ListMembers(NamedTuple):
    """Lists the members, as the responding node knows them."""


class CheckHealth(NamedTuple):
    """Checks that a node's api is running ("live"), or that it can answer a linearizable read ("ready")."""

    check: Literal["live", "ready"]


class HistoryRequest(NamedTuple):
    """An HTTP-only request that reads history or changes its retention. All such requests are safe to repeat."""

    route: str
    query: Mapping[str, str | int]
    level: ReadLevel = LINEARIZABLE
    method: str = "GET"


# Requests that write. Each is atomic, except for Batch.


class Put(NamedTuple):
    key: str
    value: bytes
    """The encoded value. In an operation that `Key.put` returns, this is still the program's own object, which the
    client encodes when it builds the transaction.
    """
    ttl_ms: int | None = None
    lease: str | None = None
    if_revision: int | None = None
    """Write only if the key has this revision; 0 means only if the key does not exist."""


class PutString(Put):
    """A put of a value that Redis commands must not take for a hash. It is valid only in a transaction, and has no
    options.
    """

    __slots__ = ()


class Delete(NamedTuple):
    key: str
    if_revision: int | None = None


class Increment(NamedTuple):
    """The three numbers are either all integers or all decimals, and the sum has the same type."""

    key: str
    by: int | Decimal = 1
    min: int | Decimal | None = None
    max: int | Decimal | None = None

    def amounts(self) -> dict[str, int | str]:
        """Return the given numbers by name, as they are sent. A node recognizes a decimal by its exponent."""
        given = {"by": self.by, "min": self.min, "max": self.max}
        return {
            name: f"{one:e}" if isinstance(one, Decimal) else int(one) for name, one in given.items() if one is not None
        }


class Append(NamedTuple):
    key: str
    """The key prefix of the tape (an append-only sequence of numbered keys) to append to."""
    value: bytes
    """The encoded value, or the program's own object, as in Put."""
    ttl_ms: int | None = None


class Last(NamedTuple):
    """Reads the number of the last entry appended to the tape (a sequence of numbered keys) whose prefix is `key`. It
    exists only as an operation of a transaction.
    """

    key: str


class DeleteRange(NamedTuple):
    range: KeyRange
    limit: int = limits.COMMAND_OPERATIONS_MAX


class RangeState(NamedTuple):
    """What a scan found: the number of keys, and a revision after which none of them was written. If `span` has both a
    prefix and a start or end, it is their intersection.
    """

    span: KeyRange
    keys: int
    revision: int

    def bounds(self) -> dict[str, str]:
        return {name: bound for name, bound in self.span._asdict().items() if bound} or {"prefix": ""}


class Comparison(NamedTuple):
    """A condition of a transaction. `what` is "revision", "value", "number", "exists" or "range"."""

    key: str
    what: str
    relation: str
    operand: Any
    """What the key is compared with: an int for "revision", bytes for "value", a decimal number as a str for "number",
    a bool for "exists", and a RangeState for "range".

    For "value", this is the program's own object until the client encodes it with the codec.
    """

    def __bool__(self) -> bool:
        raise BadRequest(
            "a Key comparison cannot be used with Python's `and`, `or` or `if`, because the server evaluates it; pass "
            "each comparison to txn() as a separate argument"
        )


SingleWrite = Put | Delete | Increment | Append
Operation = SingleWrite | Get | Last
"""An operation of a transaction. The methods of `Key` create them."""


class Txn(NamedTuple):
    compare: Sequence[Comparison]
    then: Sequence[Operation]
    otherwise: Sequence[Operation] = ()
    hold: int = 0
    """The id of a hold (holds.py), or 0. A hold requires HTTP."""


class PutMany(NamedTuple):
    """A transaction that sets these keys and does nothing else."""

    keys: Sequence[str]
    values: Sequence[bytes]
    ttl_ms: int | None = None
    lease: str | None = None

    def txn(self) -> Txn:
        puts = [Put(key, value, self.ttl_ms, self.lease) for key, value in zip(self.keys, self.values, strict=True)]
        return Txn((), puts)


TRANSACTIONS = (Txn, PutMany)


class Batch(NamedTuple):
    """Independent operations, each of which succeeds or fails by itself."""

    operations: Sequence[Operation | Txn | PutMany]
    boundaries: Sequence[int] = ()
    """If the batch combines several calls, the position at which each one ends. It may be split there."""


class GrantLease(NamedTuple):
    ttl_ms: int


class KeepLease(NamedTuple):
    lease: str


class RevokeLease(NamedTuple):
    lease: str


class OpenSession(NamedTuple):
    """Opens a write session. `key` is an idempotency key: all requests with the same key get the same session."""

    key: str
    ttl_ms: int


class KeepSession(NamedTuple):
    """Renews a write session. Because it changes no key, the client also sends it to make the nodes refuse the
    session's abandoned writes (see sessions.py).
    """

    session: str


class CloseSession(NamedTuple):
    session: str


ReadRequest = Get | GetMany | ScanPage | WatchRequest | ListMembers | CheckHealth | HistoryRequest
WriteRequest = SingleWrite | DeleteRange | Txn | PutMany | Batch | GrantLease | KeepLease | RevokeLease | OpenSession
SingleRequest = SingleWrite | Txn | PutMany | Batch | GetMany
"""The requests that can be batched automatically."""
Request = ReadRequest | WriteRequest | KeepSession | CloseSession


class WriteId(NamedTuple):
    """Identifies a write across retries by its session and sequence number (docs/developing/data-model.md). A batch
    uses one number per operation, starting at `sequence`.
    """

    session: str
    sequence: int
    lowest: int
    """The lowest sequence number for which the client still awaits a reply."""


# Replies.


class KeyState(NamedTuple):
    """The value and revision of a key. If the key does not exist, they are None and 0."""

    value: bytes | None
    revision: int


class PageRows(NamedTuple):
    """One page of a scan."""

    rows: Sequence[tuple[str, bytes, int]]
    """The (key, value, revision) of each key in the page."""
    cursor: str
    """The cursor for the next page, or "" after the last page."""


class TxnReply(NamedTuple):
    """The result of a transaction: whether all comparisons held, and a result for each executed operation."""

    succeeded: bool
    results: Sequence[Result]


Result = KeyState | int | Decimal | bool
"""The result of one operation. A get returns a KeyState, a put the revision, and an increment the new value. An Append
or Last returns the number of the newest entry under its prefix. A delete returns whether the key existed.
"""


class MemberAddress(NamedTuple):
    host: str
    http_port: int
    native_port: int
    is_behind: bool = False
    """Whether the leader reports that the member is disconnected or lacks many entries."""


class MemberList(NamedTuple):
    """The members of a cluster. `cluster` is its id, which is empty until it has one."""

    cluster: str
    leader: MemberAddress | None
    all: Sequence[MemberAddress]
    has_read_leases: bool = False
    """Whether followers can answer linearizable reads without asking the leader."""


class NodeReply(NamedTuple):
    """A node's decoded reply. The type of `result` depends on the request:

    Get                      KeyState
    GetMany                  for each key, its value or None; with revisions, its KeyState
    ScanPage                 PageRows
    HistoryRequest           the JSON document
    SingleWrite              Result
    Txn, PutMany             TxnReply
    Batch                    for each operation, a Result, the NodeReply of a transaction, or an error
    DeleteRange              the number of deleted keys, and whether more remain
    GrantLease, OpenSession  the id
    ListMembers              MemberList
    WatchRequest             EventStream
    """

    result: object
    revision: int
    """The revision of the state that was read, or that the write produced."""


class RawEvent(NamedTuple):
    """A watch event whose values have not been decoded yet."""

    revision: int
    previous: int
    """The revision of the previous event with changes in this watch. Before the first such event, it is the revision
    after which the watch began.
    """
    changes: Sequence[tuple[str, bytes | None]]
    """The changed keys with their new values, None for a deletion. An event without changes reports progress:
    everything up to `revision` has been sent.
    """
    time_ms: int = 0
    by: str | None = None
    cause: str | None = None


# Validation of arguments.


def text_of(what: str, given: object) -> str:
    """Validate a string, and return it as a plain str. Raises BadRequest."""
    if not isinstance(given, str):
        raise BadRequest(f"{what} must be a str, not {type(given).__name__}: {str(given)[:60]}")
    return str.__str__(given)  # For a member of an enum, `str` would return the name instead of the value.


def formatted(given: Any) -> str:
    """Format any object, so that "7", b"7", 7 and 7.0 give the same text. This decides the key of a lock, so clients
    that format a name differently do not exclude each other.
    """
    if isinstance(given, bytes | bytearray | memoryview):
        text = (data := bytes(given)).decode(errors="replace")
        return text if text.encode() == data else repr(data)
    is_other_number = type(given) not in (int, bool) and isinstance(given, Real | Decimal)
    if is_other_number and isfinite(given) and given == int(given):
        given = int(given)
    return str.__str__(given if isinstance(given, str) else format(given))


def key_of(key: object) -> str:
    """Validate and return a key. Raises BadRequest or TooLarge."""
    if type(key) is not str:
        key = text_of("a key", key)
    if not key:
        raise BadRequest("a key must not be empty")
    if len(key) > limits.KEY_BYTES_MAX // 4 and len(key.encode(errors="replace")) > limits.KEY_BYTES_MAX:
        raise TooLarge(f"the key {shown(key)} is longer than {limits.KEY_BYTES_MAX} bytes")
    if not key.isascii():
        try:
            key.encode()
        except UnicodeEncodeError as error:
            raise BadRequest(
                f"the key {key[:60]!a} is not valid UTF-8; only Redis clients can address such a key"
            ) from error
    return key


def boundary_of(what: str, given: object) -> str:
    """Validate and return the prefix, start or end of a range, which may be empty. Raises BadRequest or TooLarge."""
    return text_of(what, given) and key_of(given)


def prefix_of(prefix: object) -> str:
    """Validate and return the key prefix of a tape (a sequence of numbered keys). Raises BadRequest or TooLarge."""
    if not isinstance(prefix, str) or not prefix:
        raise BadRequest(f"a tape's prefix must be a non-empty str, not {prefix!r:.60}")
    if len(prefix.encode(errors="replace")) > limits.TAPE_PREFIX_BYTES_MAX:
        limit = f"{limits.TAPE_PREFIX_BYTES_MAX} bytes, which leaves no room for the entry number"
        raise TooLarge(f"the prefix {shown(prefix)} is longer than {limit}")
    return key_of(prefix)


def keys_of(keys: Iterable[object]) -> list[str]:
    """Validate many keys, and return them as a list. Raises BadRequest or TooLarge."""
    if isinstance(keys, str | bytes):
        raise BadRequest(
            f"expected a list or another collection of keys, not a single {type(keys).__name__}: {keys[:60]!r}"
        )
    found: list[Any] = list(keys)
    is_plain = {*map(type, found)} == {str} and "".join(found).isascii()
    if is_plain and all(found) and max(map(len, found)) <= limits.KEY_BYTES_MAX:
        return found
    return [key_of(key) for key in found]


def given_keys(keys: Iterable[str]) -> dict[str, str]:
    """Map each distinct plain key to the program's own object, such as an enum member, which is its key in a result."""
    keys = keys if isinstance(keys, str | bytes) else list(keys)
    return dict(zip(keys_of(keys), keys, strict=True))


def value_of(value: object) -> bytes:
    """Check the bytes that a codec returned. Raises BadRequest or TooLarge."""
    if not isinstance(value, bytes | bytearray | memoryview):
        raise BadRequest(f"a codec's `encode` must return bytes, not {type(value).__name__}")
    if len(value := bytes(value)) > limits.VALUE_BYTES_MAX:
        raise TooLarge(f"the value is {len(value)} bytes long; the limit is {limits.VALUE_BYTES_MAX}")
    return value


class _Unbounded:
    def __repr__(self) -> str:
        return "UNBOUNDED"


UNBOUNDED: Any = _Unbounded()
"""The default of an increment's bounds. It differs from None, which is also the value of a missing key."""


def increment_of(key: object, by: Any, min: Any, max: Any, log: RetryLog) -> Increment:
    """Build an increment from any integer types, including NumPy's. If one of the numbers is a Decimal, the increment
    is decimal. Raises BadRequest or TooLarge.
    """
    if min is None or max is None:
        log.warn_once(
            f"this increment has {'min' if min is None else 'max'}=None, which is no bound at all; if the bound was"
            " read from a key, that key does not exist. Omit the argument if you want no bound"
        )
    min, max = None if min is UNBOUNDED else min, None if max is UNBOUNDED else max
    is_decimal = isinstance(by, Decimal) or isinstance(min, Decimal) or isinstance(max, Decimal)
    convert = _decimal_of if is_decimal else index
    try:
        return Increment(
            key_of(key), convert(by), None if min is None else convert(min), None if max is None else convert(max)
        )
    except TypeError as error:
        bounds = "".join(f", {name}={bound!r}" for name, bound in (("min", min), ("max", max)) if bound is not None)
        raise BadRequest(
            f"the amount and limits of an increment must be int or Decimal values; got by={by!r}{bounds}"
        ) from error


def _decimal_of(given: Decimal | SupportsIndex) -> Decimal:
    number = Decimal(given if isinstance(given, Decimal) else index(given))
    if decimals.fixed_point(number) is None:
        wanted = f"at most {decimals.BYTES_MAX} characters long without an exponent" if number.is_finite() else "finite"
        raise BadRequest(f"cannot use {number!s:.60} in an increment: the number must be {wanted}")
    return number


def integer_of(what: str, given: SupportsIndex, least: int | None = None) -> int:
    """Validate and return an integer, which may have a NumPy type. Raises BadRequest, with a message that begins with
    `what`, if it is not an integer or is below `least`.
    """
    try:
        number = index(given)
    except TypeError as error:
        raise BadRequest(f"{what}, not {given!r}") from error
    if least is not None and number < least:
        raise BadRequest(f"{what}, not {given!r}")
    return number


def seconds_of(what: str, seconds: object, *, least: str = "positive") -> float:
    """Validate and return a number of seconds, which may have a NumPy type or be a timedelta. Zero is rejected if
    `least` is "positive", and accepted if it is "non-negative". Raises BadRequest.
    """
    if type(seconds) is int or type(seconds) is float:
        number = seconds
    elif isinstance(seconds, timedelta):
        number = seconds.total_seconds()
    elif isinstance(seconds, Integral):  # NumPy's durations are Integral in any unit, but have no `__index__`.
        number = integer_of(f"{what} must be a {least} number of seconds", seconds)
    else:
        number = float(seconds) if isinstance(seconds, Real) else -1
    if 0 <= number < float("inf") and (number or least != "positive"):
        return number
    raise BadRequest(f"{what} must be a {least} number of seconds, not {seconds!r}")


def read_of(read: Read) -> Read:
    """Validate and return a read level. Raises BadRequest."""
    if read in LEVELS:
        return read if type(read) is str else LEVELS[LEVELS.index(read)]
    if isinstance(read, Bounded):
        if type(bound := read.max_staleness_ms) is int and bound >= 0:
            return read
        if (
            text := formatted(bound // timedelta(milliseconds=1) if isinstance(bound, timedelta) else bound)
        ).isdecimal():
            return Bounded(int(text))
        raise BadRequest(f"max_staleness_ms must be a non-negative integer, not {bound!r}")
    raise BadRequest(f"unknown read level {read!r}; use {', '.join(map(repr, LEVELS))} or Bounded(max_staleness_ms)")
