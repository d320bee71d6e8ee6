"""The records and errors that all readers yield, and helpers to fingerprint and group them. This module does no I/O."""

from __future__ import annotations

import hashlib
import json
from array import array
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.errors import Rejected, shown
from vaultdb.kv.encoding.parts import LEASED_FIELD, marked_string

Location = int | str
"""Where a record was read from: a line number, or the path of a file in a directory."""


class ImportRecord(NamedTuple):
    location: Location
    key: str
    value: bytes


class PartRecord(ImportRecord):
    """A record whose value is one part of its key (kv/encoding/parts.py)."""

    more = False


class ExportedPart(bytes):
    """A part of a key as a JSON object, which takes the place of its value in an export."""

    more = False
    is_leased = False

    @classmethod
    def of(cls, fields: dict[str, Any]) -> ExportedPart:
        exported = {name: one for name, one in fields.items() if name != LEASED_FIELD}
        part = cls(json.dumps(exported, ensure_ascii=False).encode())
        part.more, part.is_leased = fields["more"], LEASED_FIELD in fields
        return part

    @classmethod
    def of_string(cls, value: bytes) -> ExportedPart:
        """Return the part of a marked string (kv/encoding/hashes.py)."""
        return cls.of(json.loads(marked_string(value).packed()))


class RecordError(NamedTuple):
    """The reason why the input at `location` is not a valid record. Reading continues after it."""

    location: Location
    reason: str

    def __str__(self) -> str:
        return f"{format_location(self.location)}: {self.reason}"


class UnreadableFile(Rejected):
    """An import or export cannot proceed with this file. If an option would help, the message names it."""


def format_location(location: Location) -> str:
    return f"line {location}" if isinstance(location, int) else location


def pluralize(number: int, thing: str) -> str:
    return f"{number:,} {thing}{'' if number == 1 else 's'}"


def join_key(parts: Sequence[str], separator: str) -> str:
    """Join several columns or fields into a key. Raises ValueError if one of them is empty."""
    if len(parts) > 1 and not all(parts):
        raise ValueError(f"a part of the key is empty (part {parts.index('') + 1} of {len(parts)})")
    return separator.join(parts)


ROW_NUMBER = "the row number"


def row_key(number: int) -> str:
    """Format a row's number as a part of its key, so that the keys sort like the rows."""
    return f"{number:09}"


def make_record(location: Location, prefix: str, key: str, value: str | bytes) -> ImportRecord | RecordError:
    """Return a record with `prefix` before its key, or an error if the cluster would reject the key or value."""
    if not key:
        return RecordError(location, "the key is empty")
    try:
        key_bytes = len((prefix + key).encode())
        content = value.encode() if isinstance(value, str) else value
    except UnicodeEncodeError as error:
        return RecordError(location, f"{shown(key)} has an incomplete character at position {error.start}")
    if key_bytes > limits.KEY_BYTES_MAX:
        return RecordError(
            location, f"the key {shown(key)} has {key_bytes:,} bytes; the maximum is {limits.KEY_BYTES_MAX:,}"
        )
    if content.startswith(limits.COLLECTION_MARKER):
        return RecordError(location, "the value is the summary of a Redis collection, which lacks its elements")
    if len(content) > limits.VALUE_BYTES_MAX:
        return RecordError(location, f"the value has {len(content):,} bytes; the maximum is {limits.VALUE_BYTES_MAX:,}")
    return ImportRecord(location, prefix + key, content)


class Fingerprint:
    """A hash of a sequence of records, independent of the file format that they came from."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()

    def add(self, found: ImportRecord) -> None:
        key = found.key.encode()
        self._hash.update(b"%d %d " % (len(key), len(found.value)))
        self._hash.update(key)
        self._hash.update(found.value)

    def text(self) -> str:
        return self._hash.hexdigest()[:32]


class DuplicateFinder:
    """Finds duplicate keys by their hashes, using 16 bytes of memory per key."""

    _PARTS = 256

    def __init__(self) -> None:
        self._hashes = [array("q") for _ in range(self._PARTS)]
        self._ordinals = [array("q") for _ in range(self._PARTS)]
        self._count = 0

    def skip(self) -> None:
        self._count += 1

    def add(self, key: str) -> None:
        number = hash(key)
        part = number % self._PARTS
        self._hashes[part].append(number)
        self._ordinals[part].append(self._count)
        self._count += 1

    def pairs(self) -> list[tuple[int, int]]:
        """Return (index of the duplicate, index of the first occurrence) for each duplicate key, counting records from
        0.
        """
        found = []
        for hashes, ordinals in zip(self._hashes, self._ordinals, strict=True):
            if len(set(hashes)) == len(hashes):
                continue
            first: dict[int, int] = {}
            for number, ordinal in zip(hashes, ordinals, strict=True):
                if (earlier := first.setdefault(number, ordinal)) != ordinal:
                    found.append((ordinal, earlier))
        return sorted(found)


def groups(records: Iterable[ImportRecord], count_max: int, bytes_max: int) -> Iterator[list[ImportRecord]]:
    """Split records into groups of at most `count_max` records and `bytes_max` bytes. Starting again at any group
    boundary gives the same groups, which a resumed import relies on.
    """
    group: list[ImportRecord] = []
    size = 0
    for one in records:
        bytes_one = len(one.key) * 4 + len(one.value)
        if group and (len(group) == count_max or size + bytes_one > bytes_max):
            yield group
            group, size = [], 0
        group.append(one)
        size += bytes_one
    if group:
        yield group
