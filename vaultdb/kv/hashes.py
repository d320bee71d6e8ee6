"""Encodes a Redis hash as a value: a JSON object of string fields, in insertion order.

    {"bid":"100.25","ask":"100.50"}

Any program can therefore read a hash over HTTP, and a value stored over HTTP in this form is a hash. Bytes that are not
valid UTF-8 are written as the lone surrogates \\udc80 to \\udcff, as Python does for file names. An empty object is not
a hash. The state machine treats hashes as ordinary values.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable

from vaultdb import limits

Fields = dict[bytes, bytes]

_quoted: Callable[[str], str] = json.encoder.encode_basestring
_FLAT_OBJECT = re.compile(rb'\{(?:[^"\[{]++|"(?:[^"\\]++|\\.)*+")*+')
"""Matches a JSON object that contains no array or object. Decoding those can take fifty times their size in memory."""
_UNCHECKED_BRACKETS_MAX = 1_000


class RedisHash:
    """A decoded hash that can be changed in time proportional to the change."""

    def __init__(self, fields: Fields, size_bytes: int = 1) -> None:
        """`size_bytes` is the size of the stored value from which `fields` were decoded."""
        self.fields = fields
        self._size_bytes = size_bytes
        """The size of the encoded value, or more if the stored one had needless spaces or escapes."""

    def update(self, changes: Fields) -> bool:
        """Set fields. Returns False, and changes nothing, if the hash would become too large for a value."""
        replaced = {name: self.fields[name] for name in changes if name in self.fields}
        size_bytes = self._size_bytes + _members_bytes(changes) - _members_bytes(replaced)
        if size_bytes > limits.VALUE_BYTES_MAX:
            size_bytes = len(encode_hash(self.fields | changes))
        if size_bytes > limits.VALUE_BYTES_MAX:
            return False
        self.fields.update(changes)
        self._size_bytes = size_bytes
        return True

    def remove(self, names: list[bytes]) -> int:
        """Delete fields, and return how many of them existed."""
        removed = {name: self.fields.pop(name) for name in names if name in self.fields}
        self._size_bytes -= _members_bytes(removed)
        return len(removed)


def _members_bytes(fields: Fields) -> int:
    """Return the encoded size of these fields, each with the comma or brace that follows it."""
    return len(encode_hash(fields)) - 1 if fields else 0


def encode_hash(fields: Fields) -> bytes:
    members = ",".join(f"{_to_json_string(name)}:{_to_json_string(value)}" for name, value in fields.items())
    return f"{{{members}}}".encode(errors="backslashreplace")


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


def _to_json_string(field: bytes) -> str:
    return _quoted(field.decode(errors="surrogateescape"))


def _to_bytes(text: object) -> bytes:
    """Convert a decoded JSON string back to the bytes that it stands for.

    Raise TypeError if `text` is not a string, or ValueError if it has a surrogate that stands for no byte.
    """
    if type(text) is not str:
        raise TypeError(f"the fields and values of a hash must be strings, not {type(text).__name__}")
    return text.encode(errors="surrogateescape")
