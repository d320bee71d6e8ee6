"""Commands: one atomic unit of change each, as msgpack arrays. Format version 5 adds NUMBER to format version 4.
Format version 3 differs from format version 2 in nothing but the entries around them (wire/ipc.py).

    [PUT, [k, v, k, v, ...]]                   every key is set, or none; a ttl or lease that one had is gone
    [PUT, [k, v, k, v, ...], ttl_ms, lease]    the same, for a time or as long as the lease; one of the two is 0
    [DELETE, [k, ...]]                         every key is removed; missing ones are passed over
    [TXN, [compare...], [op...], [op...]]      the first ops if all comparisons hold, else the second
    [INCREMENT, k, delta, minimum, maximum]    a signed 64-bit number in decimal; nil is no bound; missing keys are 0
    [DELETE_RANGE, start, end, limit]          the first `limit` keys from `start` to before `end`; b"" is no end
    [LEASE_GRANT, lease, ttl_ms]   [LEASE_KEEP, lease]     [LEASE_REVOKE, lease]
    [SESSION_OPEN, session, ttl_ms]   [SESSION_KEEP, session]   [SESSION_CLOSE, session]

    compare = [k, REVISION, relation, int]     a missing key has revision 0
            | [k, VALUE, relation, bytes]      a missing key differs from every value and is neither less nor greater
            | [k, NUMBER, relation, bytes]     since version 5: like VALUE, but both are read as numbers (decimals.py)
            | [k, EXISTS, EQUAL, bool]
            | [k, STATE, EQUAL, [revision] | [revision, deadline_ms, lease]]    since version 4
    op = [PUT, k, v] | [PUT, k, v, ttl_ms, lease] | [DELETE, k] | [GET, k] | [INCREMENT, k, delta, minimum, maximum]
       | [LOOK, k]     its revision without its value; 0 without one
       | [EXPIRE, k, ttl_ms]    since version 4: the key lives so long from now on; 0: until it is deleted. Value and
                                revision stay, and there is no event. 1, or 0 without such a key

Keys and values are bytes. The numbers are never reused. Commands are checked here, at the door, before they are
proposed: every function raises BadRequest or TooLarge, naming the limit or the field. The state machine takes the
limits for granted, but nothing about the shape.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from vaultdb import decimals, limits
from vaultdb.errors import BadRequest, TooLarge, shown

PUT = 1
DELETE = 2
TXN = 3
INCREMENT = 4
DELETE_RANGE = 5
LEASE_GRANT = 6
LEASE_KEEP = 7
LEASE_REVOKE = 8
SESSION_OPEN = 9
SESSION_KEEP = 10
SESSION_CLOSE = 11
GET = 12
GET_REVISION = 13
EXPIRE = 14
"""GET, GET_REVISION and EXPIRE are valid only as operations of a transaction."""

REVISION = 0
VALUE = 1
EXISTS = 2
STATE = 3
NUMBER = 4

EQUAL = 0
NOT_EQUAL = 1
LESS = 2
GREATER = 3

INTEGER_MIN = -(2**63)
INTEGER_MAX = 2**63 - 1

Command = list[Any]
Compare = list[Any]
Op = list[Any]


def put(pairs: Iterable[tuple[bytes, bytes]], *, ttl_ms: int = 0, lease: int = 0) -> Command:
    """Set all `pairs` atomically."""
    flat: list[bytes] = []
    for key, value in pairs:
        check_key(key)
        _check_value(key, value)
        flat.append(key)
        flat.append(value)
    _check_size(len(flat) // 2, sum(map(len, flat)))
    if not ttl_ms and not lease:
        return [PUT, flat]
    _check_ttl_or_lease(ttl_ms, lease)
    return [PUT, flat, ttl_ms, lease]


def delete(keys: Sequence[bytes]) -> Command:
    """Remove all `keys` atomically."""
    for key in keys:
        check_key(key)
    _check_size(len(keys), sum(map(len, keys)))
    return [DELETE, list(keys)]


def txn(compares: Sequence[Compare], then: Sequence[Op], otherwise: Sequence[Op] = ()) -> Command:
    """Execute `then` if all `compares` hold, else `otherwise`. This is atomic, and each op sees the ops before it."""
    parts = [*compares, *then, *otherwise]
    _check_size(len(parts), sum([len(item) for part in parts for item in part if type(item) is bytes]))
    return [TXN, list(compares), list(then), list(otherwise)]


def compare_revision(key: bytes, revision: int, relation: int = EQUAL) -> Compare:
    """Compare the revision of `key`, which is 0 for a missing key, with `revision`."""
    check_key(key)
    _check_relation(relation)
    _check_integer("revision", revision, 0)
    return [key, REVISION, relation, revision]


def compare_value(key: bytes, value: bytes, relation: int = EQUAL) -> Compare:
    """Compare the value of `key` with `value`, in byte order."""
    check_key(key)
    _check_relation(relation)
    _check_value(key, value)
    return [key, VALUE, relation, value]


def compare_number(key: bytes, number: bytes, relation: int = EQUAL) -> Compare:
    """Compare the value of `key` with `number`, both read as decimal numbers. Requires command version 5."""
    check_key(key)
    _check_relation(relation)
    if decimals.parse(number) is None:
        raise BadRequest(f"{shown(number)} is not a decimal number such as 12, -0.5 or 1e-07")
    return [key, NUMBER, relation, number]


def compare_exists(key: bytes, exists: bool = True) -> Compare:
    check_key(key)
    if type(exists) is not bool:
        raise BadRequest(f"exists is {exists!r}; it is true or false")
    return [key, EXISTS, EQUAL, exists]


def op_put(key: bytes, value: bytes, *, ttl_ms: int = 0, lease: int = 0) -> Op:
    check_key(key)
    _check_value(key, value)
    if not ttl_ms and not lease:
        return [PUT, key, value]
    _check_ttl_or_lease(ttl_ms, lease)
    return [PUT, key, value, ttl_ms, lease]


def op_get(key: bytes) -> Op:
    check_key(key)
    return [GET, key]


def op_get_revision(key: bytes) -> Op:
    check_key(key)
    return [GET_REVISION, key]


def op_delete(key: bytes) -> Op:
    check_key(key)
    return [DELETE, key]


def op_expire(key: bytes, ttl_ms: int) -> Op:
    """Set the TTL of `key`, or remove it if `ttl_ms` is 0. Requires command version 4."""
    check_key(key)
    _check_ttl(ttl_ms, 0, limits.TTL_MS_MAX)
    return [EXPIRE, key, ttl_ms]


def op_increment(key: bytes, delta: int, minimum: int | None = None, maximum: int | None = None) -> Op:
    return increment(key, delta, minimum, maximum)


def increment(key: bytes, delta: int, minimum: int | None = None, maximum: int | None = None) -> Command:
    """Add `delta` to the integer stored under `key`. The command fails if the sum is out of bounds."""
    check_key(key)
    _check_integer("delta", delta, INTEGER_MIN)
    for name, bound in (("minimum", minimum), ("maximum", maximum)):
        if bound is not None:
            _check_integer(name, bound, INTEGER_MIN)
    if minimum is not None and maximum is not None and minimum > maximum:
        raise BadRequest(f"the minimum {minimum} is above the maximum {maximum}")
    return [INCREMENT, key, delta, minimum, maximum]


def delete_range(start: bytes, end: bytes, limit: int = limits.COMMAND_OPERATIONS_MAX) -> Command:
    """Remove the first `limit` keys of a range atomically.

    An empty `start` is before every key, and an empty `end` is after every key that clients can name.
    """
    for key in (start, end):
        _check_key_size(key)
    if end and start >= end:
        raise BadRequest("the range is empty: its start is not before its end")
    _check_integer("limit", limit, 1)
    if limit > limits.COMMAND_OPERATIONS_MAX:
        raise TooLarge(f"the limit is {limit}; at most {limits.COMMAND_OPERATIONS_MAX} keys are removed at once")
    return [DELETE_RANGE, start, end or limits.KEYS_END, limit]


def lease_grant(lease: int, ttl_ms: int) -> Command:
    """Create a lease. The caller chooses its id, `lease`, at random."""
    _check_lease(lease)
    _check_ttl(ttl_ms, 1, limits.TTL_MS_MAX)
    return [LEASE_GRANT, lease, ttl_ms]


def lease_keep(lease: int) -> Command:
    """Renew the lease for its full TTL."""
    _check_lease(lease)
    return [LEASE_KEEP, lease]


def lease_revoke(lease: int) -> Command:
    """End the lease and remove all its keys, atomically."""
    _check_lease(lease)
    return [LEASE_REVOKE, lease]


def session_open(session: bytes, ttl_ms: int) -> Command:
    """Open a session. The caller chooses its id, `session`, at random."""
    _check_session(session)
    _check_ttl(ttl_ms, limits.SESSION_TTL_MS_MIN, limits.SESSION_TTL_MS_MAX)
    return [SESSION_OPEN, session, ttl_ms]


def session_keep(session: bytes) -> Command:
    _check_session(session)
    return [SESSION_KEEP, session]


def session_close(session: bytes) -> Command:
    _check_session(session)
    return [SESSION_CLOSE, session]


def end_of_prefix(prefix: bytes) -> bytes:
    """Return the first key after all keys that start with `prefix`, or b"" (no upper bound) if there is none."""
    shortened = prefix.rstrip(b"\xff")
    return shortened[:-1] + bytes([shortened[-1] + 1]) if shortened else b""


def check_key(key: bytes) -> None:
    """Raise BadRequest if the key is empty, or TooLarge if it is over the limit."""
    if not key:
        raise BadRequest("the key is empty; a key has at least one byte")
    if len(key) > limits.KEY_BYTES_MAX:
        message = f"the key {shown(key)} has {len(key)} bytes; the limit is {limits.KEY_BYTES_MAX}"
        raise TooLarge(message).naming(key=key.decode(errors="replace"))


def _check_key_size(key: bytes) -> None:
    if key:
        check_key(key)


def _check_value(key: bytes, value: bytes) -> None:
    if len(value) > limits.VALUE_BYTES_MAX:
        message = f"the value of {shown(key)} has {len(value)} bytes; the limit is {limits.VALUE_BYTES_MAX}"
        raise TooLarge(message).naming(key=key.decode(errors="replace"))


def _check_size(operations: int, size_bytes: int) -> None:
    if operations == 0:
        raise BadRequest("the command names no key")
    if operations > limits.COMMAND_OPERATIONS_MAX:
        raise TooLarge(f"the command has {operations} operations; the limit is {limits.COMMAND_OPERATIONS_MAX}")
    if size_bytes > limits.COMMAND_BYTES_MAX:
        raise TooLarge(f"the command has {size_bytes} bytes; the limit is {limits.COMMAND_BYTES_MAX}")


def _check_ttl_or_lease(ttl_ms: int, lease: int) -> None:
    if ttl_ms and lease:
        raise BadRequest("a key has a ttl or a lease, not both")
    if lease:
        _check_lease(lease)
    else:
        _check_ttl(ttl_ms, 1, limits.TTL_MS_MAX)


def _check_ttl(ttl_ms: int, minimum: int, maximum: int) -> None:
    if type(ttl_ms) is not int or not minimum <= ttl_ms <= maximum:
        raise BadRequest(f"ttl_ms is {ttl_ms!r}; it is an integer from {minimum} to {maximum}")


def _check_lease(lease: int) -> None:
    if type(lease) is not int or not 1 <= lease <= INTEGER_MAX:
        raise BadRequest(f"the lease is {lease!r}; it is an integer from 1 to {INTEGER_MAX}")


def _check_session(session: bytes) -> None:
    if not 1 <= len(session) <= limits.SESSION_BYTES_MAX:
        raise BadRequest(f"the session has {len(session)} bytes; it has 1 to {limits.SESSION_BYTES_MAX}")


def _check_relation(relation: int) -> None:
    if relation not in (EQUAL, NOT_EQUAL, LESS, GREATER):
        raise BadRequest(f"the relation is {relation!r}; it is one of 0 (=), 1 (!=), 2 (<), 3 (>)")


def _check_integer(name: str, number: int, minimum: int) -> None:
    if type(number) is not int or not minimum <= number <= INTEGER_MAX:
        raise BadRequest(f"{name} is {number!r}; it is an integer from {minimum} to {INTEGER_MAX}")
