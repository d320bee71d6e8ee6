"""Codecs convert a program's values to bytes and back. The program chooses the codec; it is never guessed."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Generic, NamedTuple, TypeVar

from vaultdb.errors import BadRequest

V = TypeVar("V")


class Codec(NamedTuple, Generic[V]):
    """A named pair of conversion functions. `encode` returns bytes. `decode` raises ValueError for bytes that it cannot
    read.
    """

    name: str
    encode: Callable[[V], bytes]
    decode: Callable[[bytes], V]

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Pickle the built-in codecs by name, because clients compare them by identity."""
        return self.name if globals().get(self.name) is self else (Codec, tuple(self))


def _encode_bytes(value: bytes) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        codec = "codec=TEXT" if isinstance(value, str) else "codec=JSON, or put str(value) with codec=TEXT"
        raise BadRequest(f"a value is bytes, not {type(value).__name__}: give the client {codec}")
    return bytes(value)


def _encode_text(value: str) -> bytes:
    if not isinstance(value, str):
        raise BadRequest(f"the codec TEXT takes str, not {type(value).__name__}: put str(value), or use codec=JSON")
    return value.encode()


def _encode_json(value: Any) -> bytes:
    encoded = json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
    if isinstance(value, dict | list | tuple):
        try:
            # a cheap test: sorting fails if a dictionary mixes str keys with other types
            json.dumps(value, sort_keys=True)
        except TypeError:
            json.loads(encoded, object_pairs_hook=_check_distinct_keys)
    return encoded.encode()


def _check_distinct_keys(pairs: list[tuple[str, Any]]) -> None:
    """Raise ValueError if two keys are equal in JSON, such as 1 and "1", because one value would be lost."""
    if len(dict(pairs)) < len(pairs):
        raise ValueError("two keys of a dictionary are the same in JSON")


def _encode_msgpack(value: Any) -> bytes:
    packed: bytes = msgpack().packb(value)
    _decode_msgpack(packed)  # a tuple can be written as the key of a dictionary, but not read
    return packed


def _decode_msgpack(value: bytes) -> Any:
    return msgpack().unpackb(value, strict_map_key=False)


def msgpack() -> Any:
    """Import and return msgpack, an optional dependency that only MSGPACK needs. Raises BadRequest if it is not
    installed.
    """
    try:
        import msgpack
    except ModuleNotFoundError as error:
        advice = f"run `{sys.executable} -m pip install msgpack`"
        raise BadRequest(f"the codec MSGPACK needs the package msgpack: {advice}") from error
    return msgpack


BYTES: Codec[bytes] = Codec("BYTES", _encode_bytes, bytes)
TEXT: Codec[str] = Codec("TEXT", _encode_text, bytes.decode)
JSON: Codec[Any] = Codec("JSON", _encode_json, json.loads)
MSGPACK: Codec[Any] = Codec("MSGPACK", _encode_msgpack, _decode_msgpack)
BUILT_IN = (BYTES, TEXT, JSON, MSGPACK)
"""The built-in codecs. They refuse to encode any value that they could not decode again."""

_SAMPLES = (-70_000, -256, -10, -9, -1, 0, 1, 9, 10, 99, 100, 127, 128, 255, 256, 1_000, 65_535, 65_536, 10**9)


def reads_decimal_text(codec: Codec[Any]) -> bool:
    """Return whether the codec can decode decimal text, the form in which nodes increment and compare numbers."""
    if codec in BUILT_IN:
        return codec is not MSGPACK
    try:
        return all(codec.decode(b"%d" % number) in (number, str(number), b"%d" % number) for number in (5, 1234))
    except Exception:  # noqa: BLE001 - a program's codec may raise anything
        return False


def preserves_order(codec: Codec[Any]) -> bool:
    """Return whether encoded numbers sort bytewise in numeric order, as unsigned big-endian integers do."""
    encoded = []
    for number in _SAMPLES:
        with suppress(Exception):  # the codec does not have to take every number
            encoded.append(bytes(codec.encode(number)))
    return len(encoded) > 1 and encoded == sorted(encoded)
