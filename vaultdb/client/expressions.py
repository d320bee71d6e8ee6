"""Transactions as Python expressions: `Key("cash").revision == 7`, `Key("cash").increment(-100, min=0)`."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from decimal import Decimal
from enum import Enum
from numbers import Number
from typing import Any

from vaultdb.client._core.requests import (
    UNBOUNDED,
    Append,
    Comparison,
    Delete,
    Duration,
    Get,
    Last,
    Operation,
    Put,
    increment_of,
    integer_of,
    key_of,
    prefix_of,
    seconds_of,
)
from vaultdb.client._core.runtime.retry_log import RetryLog
from vaultdb.client.codecs import DECIMAL, Codec, codec_of, preserves_order, reads_decimal_text, reads_decimals
from vaultdb.errors import BadRequest
from vaultdb.runtime.interrupts import raise_if_foreign

_log = RetryLog()
"""The warnings about expressions, which belong to no client."""


class NameWithCodec(str):
    """The name of a Key that has its own codec. It carries the codec into the key's comparisons and operations."""

    codec: Codec[Any]


class Operand:
    """The revision or the value of a key, for use in a comparison."""

    __slots__ = ("_key", "_what")
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, key: str, what: str) -> None:
        self._key = key
        self._what = what

    def __eq__(self, other: object) -> Comparison:  # type: ignore[override]
        return Comparison(self._key, self._what, "=", _copied(other))

    def __ne__(self, other: object) -> Comparison:  # type: ignore[override]
        return Comparison(self._key, self._what, "!=", _copied(other))

    def __lt__(self, other: Any) -> Comparison:
        return Comparison(self._key, self._what, "<", _copied(other))

    def __gt__(self, other: Any) -> Comparison:
        return Comparison(self._key, self._what, ">", _copied(other))

    def __le__(self, other: Any) -> Comparison:
        return Comparison(self._key, self._what, "<=", _copied(other))

    def __ge__(self, other: Any) -> Comparison:
        return Comparison(self._key, self._what, ">=", _copied(other))


class Key:
    """A key in a transaction, for comparisons and operations.

    All operations have one type, so that type checkers understand lists of different ones.
    """

    __slots__ = ("_name",)

    def __init__(self, name: str, *, codec: Codec[Any] | None = None) -> None:
        """`codec` replaces the client's codec for the values that are put, read and compared through this object."""
        self._name = key_of(name)
        if codec is not None:
            self._name = NameWithCodec(self._name)
            self._name.codec = codec_of(codec)

    @property
    def revision(self) -> Operand:
        """The revision of the key, or 0 if it does not exist. Supports ==, !=, <, <=, > and >=."""
        return Operand(self._name, "revision")

    @property
    def value(self) -> Operand:
        """The key's value. `<`, `<=`, `>` and `>=` compare a number numerically, and the transaction fails with
        NotANumber if the stored value is not a number. So do `==` and `!=` if the codec reads Decimals, as DECIMAL and
        DECIMAL_JSON do, but a document or a word simply differs from a number unless the codec is DECIMAL. The rest
        is compared byte by byte. A missing key differs from every value, and is neither less nor greater.

        Comparing with a number raises BadRequest if the codec is binary and does not preserve numeric order.
        """
        return Operand(self._name, "value")

    @property
    def exists(self) -> Comparison:
        """A comparison that holds if the key exists."""
        return Comparison(self._name, "exists", "=", True)

    @property
    def missing(self) -> Comparison:
        """A comparison that holds if the key does not exist."""
        return Comparison(self._name, "exists", "=", False)

    def put(self, value: Any, *, ttl_s: Duration | None = None, lease: Any = None) -> Operation:
        """Set the key's value. The key expires after `ttl_s` seconds or with `lease`, if either is given."""
        return Put(self._name, _copied(value), ttl_ms_of(ttl_s), lease_of(lease))

    def delete(self) -> Operation:
        """Delete the key, if it exists."""
        return Delete(self._name)

    def get(self) -> Operation:
        """Read the key."""
        return Get(self._name)

    def increment(
        self, by: int | Decimal = 1, *, min: int | Decimal | None = UNBOUNDED, max: int | Decimal | None = UNBOUNDED
    ) -> Operation:
        """Increment the key. If the sum would be outside `min` to `max`, the whole transaction fails with
        OutOfRange.
        """
        return increment_of(self._name, by, min, max, _log)._replace(key=self._name)

    def append(self, value: Any, *, ttl_s: Duration | None = None) -> Operation:
        """Append `value` to the tape (a sequence of numbered keys) whose prefix is this key."""
        prefix_of(self._name)
        return Append(self._name, _copied(value), ttl_ms_of(ttl_s))

    def last_number(self) -> Operation:
        """Read the number of the last entry appended to the tape (a sequence of numbered keys) whose prefix is this
        key.
        """
        return Last(prefix_of(self._name))


def _copied(value: Any) -> Any:
    """Return a copy of a value that is encoded later, so that the program may change the original meanwhile."""
    if isinstance(value, bytes | str | int | float):
        return value
    if isinstance(value, memoryview):
        return memoryview(value.tobytes())
    try:
        return deepcopy(value)
    except Exception as error:  # noqa: BLE001 - A codec may accept an object that cannot be copied.
        raise_if_foreign(error)
        return value


def compare_of(comparison: Comparison, codec: Codec[Any], encode: Callable[[Any], bytes]) -> list[Comparison]:
    """Return the comparisons that the server must make for this one. Raises BadRequest."""
    name, what, relation, operand = comparison
    is_number = isinstance(operand, Number) and not isinstance(operand, bool)
    is_ordering = relation not in ("=", "!=")
    if what == "value" and is_number and (is_ordering or reads_decimals(codec)):
        if reads_decimal_text(codec):
            # Every number sorts between "*" and ":", and the server stops at the first comparison that is false.
            guards = [Comparison(name, what, ">", b"*"), Comparison(name, what, "<", b":")]
            operand = operand.value if isinstance(operand, Enum) else operand
            numeric = comparison._replace(what="number", operand=str(operand))
            return [*guards, numeric] if relation == "=" and codec is not DECIMAL else [numeric]
        if is_ordering and not preserves_order(codec):
            raise BadRequest(
                f"cannot compare {name!r} with a number, because the server cannot read numbers encoded by the"
                f" {codec.name} codec; use `client.using(codec=JSON)` to write and compare this key"
            )
    if what == "value":
        operand = encode(operand)
    elif what == "revision":
        operand = integer_of(f"the revision of {name} must be compared with an integer", operand)
    return [comparison._replace(operand=operand)]


def ttl_ms_of(ttl_s: Duration | None) -> int | None:
    """Convert a time to live to milliseconds, at least 1. None stays None. Raises BadRequest."""
    return None if ttl_s is None else max(round(1000 * seconds_of("ttl_s", ttl_s)), 1)


def lease_of(lease: Any) -> str | None:
    """Return the id of a lease that is given as a string or as an object with an `id` attribute. Raises BadRequest."""
    if (name := getattr(lease, "id", lease)) is None:
        return None
    if isinstance(name, str):
        return str.__str__(name)
    raise BadRequest(f"lease must be the result of `with client.lease()`, or a lease id string, not {lease!r}")
