"""Hashes of Redis as values: the JSON object of their fields, each a string, in the order in which they came.

    {"bid":"100.25","ask":"100.50"}

So HTTP shows a hash as any program reads it, and what HTTP stores in this form is a hash. Bytes that are no UTF-8 stand
as the lone surrogates \\udc80 to \\udcff, as Python has them in file names. An object without fields is no hash. The
state machine knows nothing of this.
"""

from __future__ import annotations

import json
from collections.abc import Callable

from vaultdb import limits

Fields = dict[bytes, bytes]

_quoted: Callable[[str], str] = json.encoder.encode_basestring


class RedisHash:
    """A decoded hash that can be changed in time proportional to the change."""

    def __init__(self, fields: Fields, size_bytes: int = 1) -> None:
        """`size_bytes` is the size of the value that it was decoded from."""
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
    """The size of these fields within a value, each with the comma or brace that follows it."""
    return len(encode_hash(fields)) - 1 if fields else 0


def encode_hash(fields: Fields) -> bytes:
    members = ",".join(f"{_to_json_string(name)}:{_to_json_string(value)}" for name, value in fields.items())
    return f"{{{members}}}".encode(errors="backslashreplace")


def decode_hash(value: bytes) -> Fields | None:
    """None: this is no hash."""
    if value[:1] != b"{" or value[-1:] != b"}":
        return None
    try:
        members = json.loads(value)
        return {_to_bytes(name): _to_bytes(member) for name, member in members.items()} or None
    except (ValueError, TypeError, RecursionError):
        return None


def _to_json_string(field: bytes) -> str:
    return _quoted(field.decode(errors="surrogateescape"))


def _to_bytes(text: object) -> bytes:
    """Raises TypeError, or ValueError for surrogates that no byte has."""
    if type(text) is not str:
        raise TypeError("not a string")
    return text.encode(errors="surrogateescape")
