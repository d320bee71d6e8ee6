"""Encodes a Redis hash as a value: a JSON object of string fields, in insertion order.

    {"bid":"100.25","ask":"100.50"}

Any program can therefore read a hash over HTTP, and a value stored over HTTP in this form is a hash. Bytes that are not
valid UTF-8 are written as the lone surrogates \\udc80 to \\udcff, as Python does for file names. An empty object is not
a hash. The state machine treats hashes as ordinary values.

A string that a Redis command writes may have the same form. It is then stored with a *mark* (store.py), which decides
only its type. Any other write of the key removes the mark. A string of another form needs none, but may have one.
"""

from __future__ import annotations

import json
import re
from collections import OrderedDict
from collections.abc import Callable

from vaultdb import limits

Fields = dict[bytes, bytes]

_quoted: Callable[[str], str] = json.encoder.encode_basestring
_LOSSLESS = "surrogateescape"
_FLAT_OBJECT = re.compile(rb'\{(?:[^"\[{]++|"(?:[^"\\]++|\\.)*+")*+')
"""Matches a JSON object that contains no array or object. Decoding those can take fifty times their size in memory."""
_ENDINGS = (b'"}', b" }", b"\n}", b"\r}", b"\t}")
_UNCHECKED_BRACKETS_MAX = 1_000
_DECODED_HASH_BYTES, _DECODED_FIELD_BYTES = 500, 120
"""Estimates of the memory that Python objects add to a cached hash, and to each of its fields."""


class RedisHash:
    """A decoded hash that can be changed in time proportional to the change."""

    def __init__(self, fields: Fields, size_bytes: int = 1) -> None:
        """`size_bytes` is the size of the stored value from which `fields` were decoded. The dict is copied before the
        first change.
        """
        self.fields = self._original = fields
        self._size_bytes = size_bytes
        """The size of the encoded value, or more if the stored one had needless spaces or escapes."""

    def update(self, changes: Fields, bytes_max: int) -> bool:
        """Set fields. Returns False, and changes nothing, if the hash would become larger than `bytes_max`."""
        if sum(map(len, changes)) + sum(map(len, changes.values())) > bytes_max:
            return False  # Encoding many megabytes would stall the process.
        replaced = {name: self.fields[name] for name in changes if name in self.fields}
        size_bytes = self._size_bytes + _members_bytes(changes) - _members_bytes(replaced)
        if size_bytes > bytes_max:
            size_bytes = len(encode_hash(self.fields | changes))
        if size_bytes > bytes_max:
            return False
        self._own_fields().update(changes)
        self._size_bytes = size_bytes
        return True

    def remove(self, names: list[bytes]) -> int:
        """Delete fields, and return how many of them existed."""
        removed = {name: self._own_fields().pop(name) for name in names if name in self.fields}
        self._size_bytes -= _members_bytes(removed)
        return len(removed)

    def _own_fields(self) -> Fields:
        if self.fields is self._original:
            self.fields = dict(self.fields)
        return self.fields


class HashCache:
    """Remembers the fields of recently used hashes, because comparing a value is far cheaper than decoding it."""

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, tuple[bytes, Fields, int]] = OrderedDict()
        self.size_bytes = 0

    def decode(self, key: bytes, value: bytes) -> Fields | None:
        """Like `decode_hash`, but the result is shared and must not be changed."""
        if (entry := self._entries.get(key)) is not None and entry[0] == value:
            self._entries.move_to_end(key)
            return entry[1]
        if (fields := decode_hash(value)) is not None:
            self._add(key, value, fields)
        return fields

    def encode(self, key: bytes, fields: Fields) -> bytes:
        value = encode_hash(fields)
        self._add(key, value, dict(fields))
        return value

    def _add(self, key: bytes, value: bytes, fields: Fields) -> None:
        if key in self._entries:
            self.size_bytes -= self._entries.pop(key)[2]
        size_bytes = len(key) + 2 * len(value) + _DECODED_HASH_BYTES + _DECODED_FIELD_BYTES * len(fields)
        self._entries[key] = value, fields, size_bytes
        self.size_bytes += size_bytes
        while self.size_bytes > limits.HASH_CACHE_BYTES_MAX:
            self.size_bytes -= self._entries.popitem(last=False)[1][2]


def _members_bytes(fields: Fields) -> int:
    """Return the encoded size of these fields, each with the comma or brace that follows it."""
    return len(encode_hash(fields)) - 1 if fields else 0


def encode_hash(fields: Fields) -> bytes:
    members = [
        f"{_quoted(name.decode('utf-8', _LOSSLESS))}:{_quoted(value.decode('utf-8', _LOSSLESS))}"
        for name, value in fields.items()
    ]
    return f"{{{','.join(members)}}}".encode(errors="backslashreplace")


def resembles_hash(value: bytes) -> bool:
    """Return whether a value begins and ends like a hash. This is far cheaper than decoding it."""
    return value.startswith(b"{") and value.endswith(_ENDINGS)


def decode_hash(value: bytes) -> Fields | None:
    """Return the fields of a hash, or None if the value is not a hash."""
    if value[:1] != b"{" or value[-1:] != b"}":
        return None
    if value.count(b"[") + value.count(b"{") > _UNCHECKED_BRACKETS_MAX and not _FLAT_OBJECT.fullmatch(value):
        return None
    try:
        members = json.loads(value)
        return {_to_bytes(name): _to_bytes(member) for name, member in members.items()} or None
    except (ValueError, TypeError, RecursionError):
        return None


def _to_bytes(text: object) -> bytes:
    """Convert a decoded JSON string back to the bytes that it stands for.

    Raise TypeError if `text` is not a string, or ValueError if it has a surrogate that stands for no byte.
    """
    if type(text) is not str:
        raise TypeError(f"the fields and values of a hash must be strings, not {type(text).__name__}")
    return text.encode("utf-8", _LOSSLESS)
