"""The portable form of a key, in which it is exported and imported: a sequence of JSON objects, its *parts*.

    {"vaultdb_type":"zset","part":0,"more":false,"ttl_ms":5000,"elements":[["a",1.5],[{"base64":"/w=="},"inf"]]}

A part has rows in one or more *sections*, whose shapes are in SHAPES. Only the last part has a ttl.

A marked string (hashes.py) has "redis_string":true. Unless it has a ttl, its element is in the field "value", where
programs that read an export find the value of any other key.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from msgspec import MsgspecError, convert, json

from vaultdb import limits

TYPE_FIELD = "vaultdb_type"
MARK_FIELD = "redis_string"
LEASED_FIELD = "leased"
"""Marks the parts of a key that has a lease. It occurs only in a scan, and is never written to a file."""
ELEMENTS, COUNTERS, GROUPS, CONSUMERS, PENDING = "elements", "counters", "groups", "consumers", "pending"
ROWS_MAX = 4_000
BYTES_MAX = 256 * limits.KIB
"""A part ends with the row that reaches this size."""
PACKED_BYTES_MAX = limits.REDIS_REQUEST_BYTES_MAX - limits.MIB
_ID = re.compile(r"([0-9]{1,20})-([0-9]{1,20})")
_CONTROL = re.compile(rb"[\x00-\x07\x0b\x0e-\x1f]")
_INFINITY = float("inf")
_SUFFIX = b".vaultdb-import"
_PROGRESS = b"-progress"

Row = tuple[str, Any]
"""The name of a section, and one of its rows."""


class Part(NamedTuple):
    kind: str
    number: int
    more: bool
    sections: dict[str, list[Any]]
    ttl_ms: int = 0
    is_marked: bool = False

    def packed(self) -> bytes:
        head = {TYPE_FIELD: self.kind, "part": self.number, "more": self.more}
        ttl = {"ttl_ms": self.ttl_ms} if self.ttl_ms else {}
        body = {name: to_json(rows) for name, rows in self.sections.items()}
        if self.is_marked:
            body = {MARK_FIELD: True} | (body if ttl else {"value": body[ELEMENTS][0]})
        return json.encode(head | ttl | body)


def marked_string(value: bytes) -> Part:
    """Return the only part of a marked string that has no ttl."""
    return Part("string", 0, False, {ELEMENTS: [value]}, is_marked=True)


def temporary_keys(key: bytes) -> list[bytes]:
    """Return the keys that hold the parts imported so far, and the number of the next. They extend the key, so that the
    same rights apply.
    """
    stem = key[: limits.KEY_BYTES_MAX - len(_SUFFIX + _PROGRESS)] + _SUFFIX
    return [stem, stem + _PROGRESS]


def split(kind: str, rows: Iterable[Row]) -> Iterator[Part]:
    """Divide the rows of a key into at least one part."""
    part, count, size_bytes = Part(kind, 0, True, {}), 0, 0
    for section, row in rows:
        if count == ROWS_MAX or size_bytes >= BYTES_MAX:
            yield part
            part, count, size_bytes = Part(kind, part.number + 1, True, {}), 0, 0
        part.sections.setdefault(section, []).append(row)
        count += 1
        size_bytes += size_of(row)
    yield part._replace(more=False)


def size_of(row: Any) -> int:
    """Estimate the size of a row in JSON."""
    return len(row) + 3 if isinstance(row, bytes) else sum(map(size_of, row)) if isinstance(row, list) else 8


def to_json(row: Any) -> Any:
    """Prepare rows for msgspec, which encodes the remaining bytes as base64."""
    if isinstance(row, bytes):
        try:
            return {"base64": row} if _CONTROL.search(row) else row.decode()
        except UnicodeDecodeError:
            return {"base64": row}
    if isinstance(row, list):
        return [*map(to_json, row)]
    return str(row) if row in (_INFINITY, -_INFINITY) else row


def _bytes(value: Any) -> bytes:
    is_binary = isinstance(value, dict) and value.keys() == {"base64"}
    content = convert(value["base64"], bytes) if is_binary else convert(value, str).encode()
    if len(content) > limits.VALUE_BYTES_MAX:
        raise ValueError(f"an element exceeds the size limit of {limits.VALUE_BYTES_MAX} bytes")
    return content


def _score(value: Any) -> float:
    return float(value) if value in ("inf", "-inf") else convert(value, float)


def _count(value: Any) -> int:
    if type(value) is not int or not 0 <= value < 1 << 63:
        raise ValueError("a count or time is not an integer of at least 0")
    return value


def _id(value: Any) -> bytes:
    if not (found := _ID.fullmatch(convert(value, str))) or max(map(int, found.groups())) >> 64:
        raise ValueError("a stream id does not have the form 1700000000000-0")
    return found[0].encode()


def _fields(value: Any) -> Iterator[bytes]:
    if not isinstance(value, list) or not value or len(value) % 2:
        raise ValueError("a stream entry does not consist of fields and values")
    return map(_bytes, value)  # There may be very many, so `parse` paces them like the rows.


def _array(*columns: Callable[[Any], Any]) -> Callable[[Any], list[Any]]:
    def parse(value: Any) -> list[Any]:
        if not isinstance(value, list) or len(value) != len(columns):
            raise ValueError(f"a row is not an array of {len(columns)} values")
        return [column(one) for column, one in zip(columns, value, strict=True)]

    return parse


SHAPES: dict[str, dict[str, Callable[[Any], Any]]] = {
    "string": {ELEMENTS: _bytes},
    "list": {ELEMENTS: _bytes},
    "set": {ELEMENTS: _bytes},
    "hash": {ELEMENTS: _array(_bytes, _bytes)},
    "zset": {ELEMENTS: _array(_bytes, _score)},
    "stream": {
        ELEMENTS: _array(_id, _fields),
        COUNTERS: _array(_id, _id, _count),  # last id, highest deleted id, entries added
        GROUPS: _array(_bytes, _id, lambda read: read if read is None else _count(read)),  # name, last id, entries read
        CONSUMERS: _array(_bytes, _bytes, _count),  # group, name, time last seen
        PENDING: _array(_bytes, _id, _bytes, _count, _count),  # group, id, consumer, time of delivery, deliveries
    },
}
RELEASED = (b"", 0)
"""The consumer and time of a pending entry that Redis' XNACK has released. It has no owner, and anyone can claim it."""


def parse(text: bytes, paced: Callable[[Iterable[Any]], Iterator[Any]] = iter) -> Part:
    """Decode and check a part. Raises ValueError. Every long loop runs through `paced`, which may suspend it."""
    try:
        fields = json.decode(text, type=dict[str, Any])
        kind = convert(fields.pop(TYPE_FIELD, ""), str)
        number, ttl_ms = _count(fields.pop("part", 0)), _count(fields.pop("ttl_ms", 0))
        more = convert(fields.pop("more", False), bool)
        is_marked = kind == "string" and convert(fields.pop(MARK_FIELD, False), bool)
        if kind == "string" and "value" in fields and ELEMENTS not in fields:
            fields[ELEMENTS] = [fields.pop("value")]
        if kind not in SHAPES:
            raise ValueError(f"{TYPE_FIELD} must be one of {', '.join(SHAPES)}")
        if unknown := fields.keys() - SHAPES[kind].keys():
            raise ValueError(f"a {kind} has no field {min(unknown)[:40]!r}")
        sections = {name: [*map(SHAPES[kind][name], paced(convert(rows, list)))] for name, rows in fields.items()}
        for entry in sections.get(ELEMENTS, ()) if kind == "stream" else ():
            entry[1] = [*paced(entry[1])]
    except (MsgspecError, RecursionError) as error:
        raise ValueError(f"the part is malformed: {error}") from None
    if not any(sections.values()):
        raise ValueError("the part has no elements")
    if kind == "string" and (number or more or len(sections[ELEMENTS]) != 1):
        raise ValueError("a string must have one part with one element")
    if ttl_ms and more:
        raise ValueError("only the last part of a key can have a TTL")
    return Part(kind, number, more, sections, min(ttl_ms, limits.REDIS_TTL_MS_MAX), is_marked)
