"""Codecs convert a program's values to bytes and back. The program chooses the codec; it is never guessed."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from typing import Any, Generic, NamedTuple, NoReturn, TypeVar, get_origin

from vaultdb import decimals
from vaultdb.errors import BadRequest
from vaultdb.runtime.interrupts import raise_if_foreign

V = TypeVar("V")

_PLACEHOLDER = "\ud800"
"""The string that stands in for a Decimal while JSON is encoded. No stored document can contain it, because it cannot
be encoded in UTF-8.
"""
_FIXED_POINT_EXPONENTS = range(-100, 1)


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


_CONVERSIONS = {
    "__dataclass_fields__": "dataclasses.asdict(value)",
    "model_dump": 'value.model_dump(mode="json")',
    "tolist": "value.tolist()",
    "isoformat": "value.isoformat()",
}
"""How to convert a value to a document, by an attribute of its type. NumPy's arrays and scalars both have `tolist`."""


def _conversion(value: object) -> str | None:
    return next((f"convert it with {call}" for name, call in _CONVERSIONS.items() if hasattr(type(value), name)), None)


def _encode_bytes(value: bytes) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        remedy = f"and {how}" if (how := _conversion(value)) else "or pass str(value) and use codec=TEXT"
        codec = "codec=TEXT" if isinstance(value, str) else f"codec=JSON, {remedy}"
        raise BadRequest(
            f"without a codec, a value must be bytes, not {type(value).__name__}; create the client with {codec}"
        )
    return bytes(value)


def _encode_text(value: str) -> bytes:
    if not isinstance(value, str):
        remedy = f"{how}, and" if (how := _conversion(value)) else "convert it with str(value), or"
        raise BadRequest(f"the TEXT codec requires a str, not {type(value).__name__}; {remedy} use codec=JSON")
    return value.encode()


def _decimal_text(value: Decimal) -> str:
    """Return text with exactly the digits of `value`, such as 0.00000010 where `str` returns 1.0E-7."""
    if not value.is_finite():
        raise ValueError(f"{value} is not a finite number")
    return f"{value:f}" if value.as_tuple().exponent in _FIXED_POINT_EXPONENTS else str(value)


def _encode_decimal(value: Decimal) -> bytes:
    if not isinstance(value, Decimal | int) or isinstance(value, bool):
        raise BadRequest(
            f"the DECIMAL codec requires a Decimal or an int, not {type(value).__name__}; convert it with"
            " Decimal(str(value))"
        )
    encoded = _decimal_text(Decimal(value)).encode()
    _decode_decimal(encoded)
    return encoded


def _decode_decimal(value: bytes) -> Decimal:
    number = decimals.parse(value)
    if number is None:
        limit = f"{decimals.BYTES_MAX} characters and 4 exponent digits"
        text = value[:60].decode(errors="replace")
        raise ValueError(f"{text!r} is not a decimal number with at most {limit}")
    return number


def _json_text(value: Any, default: Callable[[Any], Any]) -> str:
    """Serialise a document. `default` converts the objects that JSON has no type for."""
    encoded = json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False, default=default)
    if isinstance(value, dict | list | tuple):
        try:
            # a cheap test: sorting fails if a dictionary mixes str keys with other types
            json.dumps(value, sort_keys=True, default=str)
        except TypeError:
            json.loads(encoded, object_pairs_hook=_check_distinct_keys)
    return encoded


def _refuse(value: object) -> NoReturn:
    remedy = "use codec=DECIMAL_JSON" if isinstance(value, Decimal) else _conversion(value)
    remedy = remedy or "convert it to a dict, list or str"
    raise TypeError(f"this {type(value).__name__!r} is not supported; {remedy}, or define a Codec of your own")


def _encode_json(value: Any) -> bytes:
    return _json_text(value, _refuse).encode()


def _encode_decimal_json(value: Any) -> bytes:
    """Encode a value as JSON, keeping the exact digits of each Decimal. The json module cannot do that, so it writes a
    placeholder for each Decimal, which is then replaced with the digits.
    """
    numbers: list[str] = []

    def placeholder(item: object) -> str:
        if not isinstance(item, Decimal):
            _refuse(item)
        numbers.append(_decimal_text(item))
        return _PLACEHOLDER

    parts = _json_text(value, placeholder).split(f'"{_PLACEHOLDER}"')
    if len(parts) != len(numbers) + 1:
        raise ValueError("it contains a string that cannot be encoded as UTF-8")
    return "".join(part + number for part, number in zip(parts, [*numbers, ""], strict=True)).encode()


def _decode_decimal_json(value: bytes) -> Any:
    return json.loads(value, parse_float=Decimal, parse_constant=Decimal)


def _check_distinct_keys(pairs: list[tuple[str, Any]]) -> None:
    """Raise ValueError if two keys are equal in JSON, such as 1 and "1", because one value would be lost."""
    if len(dict(pairs)) < len(pairs):
        raise ValueError(
            'two keys of a dictionary would become the same JSON string, as 1 and "1" do; use only str keys'
        )


def _encode_msgpack(value: Any) -> bytes:
    packed: bytes = msgpack().packb(value, default=_refuse)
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
        raise BadRequest(f"the MSGPACK codec requires the msgpack package; {advice}") from error
    return msgpack


class _ModelFormat:
    """Converts the instances of one type with pydantic. Only the type is pickled."""

    def __init__(self, model: Any) -> None:
        try:
            from pydantic import PydanticUserError, TypeAdapter
        except ModuleNotFoundError as error:
            advice = f"run `{sys.executable} -m pip install pydantic`"
            raise BadRequest(f"model_codec requires the pydantic package; {advice}") from error
        if not isinstance(model, type) and get_origin(model) is None:
            raise BadRequest(f"model_codec requires a class, not an instance of {type(model).__name__}")
        try:
            self._model, self._adapter = model, TypeAdapter(model)
        except PydanticUserError as error:
            raise BadRequest(f"pydantic cannot convert {model!r}: {error.message}") from error

    def __reduce__(self) -> tuple[Any, ...]:
        return _ModelFormat, (self._model,)

    def encode(self, value: Any) -> bytes:
        adapter = self._adapter
        encoded = adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False)
        before, after = (adapter.dump_python(one, warnings=False) for one in (value, self.decode(encoded)))
        if field := _changed_field(before, after, "value"):
            raise ValueError(f"{field} would be different when it is read; check its type and its alias")
        return encoded

    def decode(self, stored: bytes) -> Any:
        """pydantic reads a JSON number as a float, even for a Decimal. Other writers may have stored such numbers."""
        numbers: list[str] = []
        json.loads(stored, parse_float=numbers.append)
        if all(Decimal(text).compare_total(Decimal(repr(float(text)))) == 0 for text in numbers):
            return self._adapter.validate_json(stored)
        return self._adapter.validate_python(_decode_decimal_json(stored), strict=False)


def _changed_field(before: Any, after: Any, path: str) -> str:
    """Return the path of the first difference between two documents, or an empty string."""
    if isinstance(before, list | tuple) and isinstance(after, list | tuple):
        before, after = dict(enumerate(before)), dict(enumerate(after))
    if isinstance(before, dict) and isinstance(after, dict) and before.keys() == after.keys():
        return next(filter(None, (_changed_field(before[key], after[key], f"{path}.{key}") for key in before)), "")
    if isinstance(before, datetime) and isinstance(after, datetime):  # In a repeated hour, `==` would be false.
        before, after = before.isoformat(), after.isoformat()
    return "" if before == after else path


def model_codec(model: type[V]) -> Codec[V]:
    """Return a codec that stores a dataclass or a pydantic model as JSON, and refuses values that would not be read
    back exactly. It requires pydantic.
    """
    converter = _ModelFormat(model)
    return Codec(getattr(model, "__name__", str(model)), converter.encode, converter.decode)


BYTES: Codec[bytes] = Codec("BYTES", _encode_bytes, bytes)
"""Stores bytes unchanged. This is the default codec."""
TEXT: Codec[str] = Codec("TEXT", _encode_text, bytes.decode)
"""Stores a str as UTF-8."""
JSON: Codec[Any] = Codec("JSON", _encode_json, json.loads)
"""Stores a document as JSON, and reads fractional numbers as floats. It refuses Decimals, NaN and infinity."""
MSGPACK: Codec[Any] = Codec("MSGPACK", _encode_msgpack, _decode_msgpack)
"""Stores a document as MessagePack. It requires the msgpack package."""
DECIMAL: Codec[Decimal] = Codec("DECIMAL", _encode_decimal, _decode_decimal)
"""Stores a Decimal or an int as text with its exact digits, and reads it as a Decimal. It refuses floats."""
DECIMAL_JSON: Codec[Any] = Codec("DECIMAL_JSON", _encode_decimal_json, _decode_decimal_json)
"""Stores a document as JSON with the exact digits of each Decimal, and reads fractional numbers as Decimals."""
BUILT_IN = (BYTES, TEXT, JSON, MSGPACK, DECIMAL, DECIMAL_JSON)
"""The built-in codecs. They refuse to encode any value that they could not decode again."""

_SAMPLES = (-70_000, -256, -10, -9, -1, 0, 1, 9, 10, 99, 100, 127, 128, 255, 256, 1_000, 65_535, 65_536, 10**9)


def codec_of(codec: Codec[V]) -> Codec[V]:
    """Validate and return a codec. Raises BadRequest."""
    if not isinstance(codec, Codec):
        names = ", ".join(one.name for one in BUILT_IN)
        raise BadRequest(f"codec must be {names} or a Codec of your own, not {codec!r}")
    if codec is MSGPACK:
        msgpack()
    return codec


def reads_decimal_text(codec: Codec[Any]) -> bool:
    """Return whether the codec can decode decimal text, the form in which nodes increment and compare numbers."""
    if codec in BUILT_IN:
        return codec is not MSGPACK
    try:
        return all(codec.decode(b"%d" % number) in (number, str(number), b"%d" % number) for number in (5, 1234))
    except Exception as error:  # noqa: BLE001 - a program's codec may raise anything
        raise_if_foreign(error)
        return False


def reads_decimals(codec: Codec[Any]) -> bool:
    """Return whether the codec decodes a fractional number as a Decimal."""
    if codec in BUILT_IN:
        return codec is DECIMAL or codec is DECIMAL_JSON
    try:
        return isinstance(codec.decode(b"0.5"), Decimal)
    except Exception as error:  # noqa: BLE001 - a program's codec may raise anything
        raise_if_foreign(error)
        return False


def preserves_order(codec: Codec[Any]) -> bool:
    """Return whether encoded numbers sort bytewise in numeric order, as unsigned big-endian integers do."""
    encoded = []
    for number in _SAMPLES:
        try:
            encoded.append(bytes(codec.encode(number)))
        except Exception as error:  # noqa: BLE001 - the codec does not have to take every number
            raise_if_foreign(error)
    return len(encoded) > 1 and encoded == sorted(encoded)
