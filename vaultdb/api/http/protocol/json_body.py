"""Parses the JSON bodies of requests: objects with known fields, and arrays of such objects.

The standard library decodes a body, because pydantic's decoder hides repeated fields, and pydantic validates the
objects. An unknown, repeated or mistyped field is refused with an error that names it.

Within an array, the message starts with the position, as in `then[3]: `. Numbers must be signed 64-bit integers. If
the body is not JSON, the error explains the usual mistakes of shells, forms and editors.
"""

from __future__ import annotations

import binascii
import codecs
import json
import json.decoder
import re
from collections.abc import Callable, Mapping
from functools import cache
from typing import Annotated, Any, TypeVar

from pydantic import (
    ConfigDict,
    Field,
    PlainValidator,
    Strict,
    TypeAdapter,
    ValidationError,
    WithJsonSchema,
    WrapValidator,
    with_config,
)
from pydantic_core import ErrorDetails

from vaultdb import limits
from vaultdb.api.http.server import greenlets
from vaultdb.api.model.errors import too_many_operations, with_position
from vaultdb.errors import BadRequest, TooLarge, shown
from vaultdb.kv.commands import INTEGER_MAX, INTEGER_MIN

T = TypeVar("T")

Members = tuple[tuple[str, Any], ...]
"""A JSON object as (name, value) pairs, in which a name may repeat. JSON arrays are lists."""

UNCOUNTED_CHARACTERS_MAX = 256 * limits.KIB
"""Bodies up to this length are parsed without first counting their strings, commas and brackets, because parsing them
takes a few milliseconds at most.
"""
_OPERATION_PARTS = 16
"""An upper bound of the number of strings and commas in one operation, and also of its arrays and objects."""
_TOO_DEEP = "the JSON in the request body is nested too deeply"

scan_string: Callable[[str, int], tuple[str, int]] = json.decoder.scanstring  # type: ignore[attr-defined]
"""Parses the JSON string whose content starts at a position. Returns it, and the position after its closing quote."""
_DECODER = json.JSONDecoder(object_pairs_hook=tuple)
_read_long_numbers = json.JSONDecoder(object_pairs_hook=tuple, parse_int=float).decode

_EXCERPT_CHARACTERS = 20
_AS_UTF8 = "save or send it as UTF-8"
_COMMON_MISTAKES = (
    (
        re.compile(r"'|[A-Za-z_][\w/.-]*+\s*+:"),
        "a double quote is missing",
        '; Windows shells remove it unless you write \\", or send a file with -d @FILE',
    ),
    (re.compile("[\u201c-\u201f\u00ab\u00bb]"), 'a typographic quotation mark is used instead of "', ""),
)
"""Common syntax errors: a pattern for the text at the error's position, a plain description, and advice."""
_OTHER_FORMATS = (
    (re.compile(r"\s*\Z"), "it is empty"),
    (re.compile(r"--[^\r\n]+\r?\n(?i:content-)"), "it is a multipart form, as sent by curl -F"),
    (re.compile(r"(?i:%7B|%5B|%22)"), "it is percent-encoded"),
    (re.compile(r"[\w.%+*\[\]-]++="), "it is a form"),
    (re.compile(r"<[!?A-Za-z]"), "it is XML or HTML"),
)
"""Patterns that recognize bodies in formats other than JSON, each with a description."""


def parse_members(body: bytes, wanted: str, operations_max: int = 1) -> Members:
    """Parse a body that must be a JSON object. `wanted` describes the expected body in error messages.

    Raises BadRequest, or TooLarge for a large body that has more than `operations_max` operations or pairs.
    """
    text = _text_of(body)
    if len(text) > UNCOUNTED_CHARACTERS_MAX:
        _check_parts(text, operations_max)
        greenlets.checkpoint()
    try:
        try:
            document = _read(text)
        except json.JSONDecodeError:
            raise
        except ValueError:  # Python refuses to parse an integer with thousands of digits
            document = _read_long_numbers(text)
    except json.JSONDecodeError as error:
        raise _not_json(error, wanted) from error
    except RecursionError as error:
        raise BadRequest(_TOO_DEEP) from error
    if type(document) is not tuple:
        raise BadRequest(f"the body is {type_name(document)}; it must be {wanted}")
    return document


def _read(text: str) -> Any:
    """Decode JSON. For a small object, it is faster not to look for whitespace around it."""
    if text[:1] == "{" and text[-1] == "}":
        document, end = _DECODER.raw_decode(text)
        if end == len(text):
            return document
    return _DECODER.decode(text)


def _check_parts(text: str, operations_max: int) -> None:
    """Raise TooLarge if a body has more strings and commas than `operations_max` operations can have, or BadRequest if
    it has more arrays and objects. This runs before parsing, which could take much time and memory.
    """
    parts_max = operations_max * _OPERATION_PARTS
    if text.count('"') // 2 + text.count(",") < parts_max and text.count("[") + text.count("{") < parts_max:
        return  # This estimate is faster. It can only be too high, because it includes the contents of strings.
    position = parts = containers = 0
    while parts <= parts_max:
        greenlets.checkpoint()
        quote = text.find('"', position)
        between = text[position : quote if quote >= 0 else None]
        parts += 1 + between.count(",")
        containers += between.count("[") + between.count("{")
        if quote < 0:
            break
        try:
            _, position = scan_string(text, quote + 1)
        except json.JSONDecodeError:
            break  # the parser will fail here too
    if parts > parts_max:
        raise too_many_operations(operations_max)
    if containers > parts_max:
        raise BadRequest(_TOO_DEEP)


def type_name(value: Any) -> str:
    """Return the JSON type of a value, such as "an array", for an error message."""
    return "true" if value is True else "false" if value is False else _KINDS[type(value)]


_KINDS = {tuple: "an object", list: "an array", str: "a string", int: "a number", float: "a number", type(None): "null"}


def _text_of(body: bytes) -> str:
    """The text of a body, without the byte order mark that some editors write before UTF-8. Raises BadRequest for any
    other encoding.
    """
    if body[:2] != b'{"':
        encoding = json.detect_encoding(body)
        if not encoding.startswith("utf-8"):
            raise BadRequest(f"the body appears to be encoded as {encoding.upper()}; {_AS_UTF8}")
        body = body.removeprefix(codecs.BOM_UTF8)
    try:
        return body.decode()
    except UnicodeDecodeError as error:
        message = f"the body is not UTF-8: {error.reason} at byte {error.start}; {_AS_UTF8}"
        raise BadRequest(message) from error


def _not_json(error: json.JSONDecodeError, wanted: str) -> BadRequest:
    """Return the error for a body that is not JSON. `wanted` describes the expected body, in case it has another format
    entirely.
    """
    text, position = error.doc, error.pos
    if not text[:position].strip():
        for pattern, what in _OTHER_FORMATS:
            if pattern.match(text, position):
                return BadRequest(f"the body is not JSON: {what}; send {wanted}")
    excerpt = text[position : position + _EXCERPT_CHARACTERS]
    where = f"at character {position}, {'near ' + shown(excerpt) if excerpt else 'where the body ends'}"
    for pattern, fault, advice in _COMMON_MISTAKES:
        if pattern.match(text, position):
            return BadRequest(f"the body is not JSON: {fault} {where}{advice}")
    return BadRequest(f"the body is not JSON: {error.msg} {where}")


# Models.


class WrongType(ValueError):
    """The value is not of the type that the field takes. The message names that type."""


class WrongFormat(WrongType):
    """Like WrongType, for a field whose value can be invalid even if its JSON type is correct."""


def model(*variants: str, example: Mapping[str, Any] | None = None) -> Callable[[T], T]:
    """Decorate the TypedDict of a JSON object in a request.

    If only some combinations of its fields are valid, `variants` lists them for /openapi.json, as in "put value
    ttl_ms?". The code that uses the object checks the combination.
    """

    def variant(names: list[str], properties: dict[str, Any]) -> dict[str, Any]:
        fields = {name.removesuffix("?"): properties[name.removesuffix("?")] for name in names}
        required = [name for name in names if not name.endswith("?")]
        return {"type": "object", "properties": fields, "required": required, "additionalProperties": False}

    def describe(schema: dict[str, Any]) -> None:
        schema["additionalProperties"] = False
        if variants:
            properties = schema["properties"]
            schema.clear()
            schema["oneOf"] = [variant(names.split(), properties) for names in variants]
        if example is not None:
            schema["examples"] = [example]

    decorate: Callable[[Any], Any] = with_config(ConfigDict(strict=True, json_schema_extra=describe))
    return decorate


def parse(shape: type, body: bytes, operations_max: int = 1) -> dict[str, Any]:
    """Validate a body against a TypedDict that is decorated with `model`. Its arrays may have `operations_max` items in
    total. Raises BadRequest or TooLarge.
    """
    return validate_body(shape, parse_members(body, _description(shape), operations_max), operations_max)


@cache
def _description(shape: type) -> str:
    return f"a JSON object whose fields are {', '.join(shape.__annotations__)}" if shape.__annotations__ else "{}"


def validate_body(shape: type, members: Members, operations_max: int) -> dict[str, Any]:
    """Like `parse`, but for the result of `parse_members`."""
    if sum([len(value) for _, value in members if type(value) is list]) > operations_max:
        raise too_many_operations(operations_max)
    return validate(shape, members)


def validate(shape: type, members: Any) -> dict[str, Any]:
    """Validate one JSON object. Raises WrongType if `members` is not one, or Rejected if a field is invalid."""
    if type(members) is not tuple:
        raise WrongType("a JSON object")
    fields, (known, validate_fields) = dict(members), _validator(shape)
    if len(fields) < len(members) or not known.issuperset(fields):
        seen = set()
        for name, _ in members:
            if name not in known or name in seen:
                unknown = f"unknown; valid fields: {', '.join(shape.__annotations__) or 'none'}"
                message = f"the field {shown(name)} is {'given twice' if name in seen else unknown}"
                raise BadRequest(message).naming(field=name)
            seen.add(name)
    try:
        return validate_fields(fields)
    except ValidationError as error:
        order: list[int | str] = [*fields, *shape.__annotations__]
        first = min(error.errors(), key=lambda one: order.index(one["loc"][0]))
        raise BadRequest(f'the field "{first["loc"][0]}" {_reason(first)}').naming(field=first["loc"][0]) from None


@cache
def _validator(shape: type) -> tuple[frozenset[str], Callable[[object], dict[str, Any]]]:
    return frozenset(shape.__annotations__), TypeAdapter(shape).validator.validate_python


def _reason(error: ErrorDetails) -> str:
    if error["type"] == "missing":
        return "is missing"
    if wanted := _WANTED_TYPES.get(error["type"]) or error.get("ctx", {}).get("error"):
        found = "invalid" if isinstance(wanted, WrongFormat) else type_name(error["input"])
        return f"is {found}; it must be {wanted}"
    value = type_name(error["input"]) if isinstance(error["input"], list | tuple) else json.dumps(error["input"])[:60]
    return f"{re.sub('^[A-Za-z]+ should', 'must', error['msg'])}; it is {value}"


_WANTED_TYPES = {
    "int_type": "a 64-bit integer, without a decimal point or exponent",
    "bool_type": "true or false",
    "string_type": "a JSON string",
    "bytes_type": "a JSON string",
    "string_unicode": "valid Unicode text, without an unpaired surrogate",
}


def items(name: str, parse_item: Callable[[Any], object]) -> WrapValidator:
    """Annotate the array `name` with the function that validates and converts each of its objects."""

    def parse_array(values: Any, _default: object) -> list[object]:
        if type(values) is not list:
            raise WrongType("an array of objects")
        parsed: list[object] = []
        for value in greenlets.sliced(values):
            try:
                parsed.append(parse_item(value))
            except WrongType as error:
                place = f"{name}[{len(parsed)}]"
                raise BadRequest(f"{place} is {type_name(value)}; it must be {error}").naming(operation=place) from None
            except (BadRequest, TooLarge) as error:
                raise with_position(error, f"{name}[{len(parsed)}]") from error
        return parsed

    return WrapValidator(parse_array)


def _decode_base64(value: Any) -> bytes:
    try:
        return binascii.a2b_base64(value, strict_mode=True)
    except (TypeError, ValueError) as error:
        raise WrongFormat("base64 with padding (RFC 4648)") from error


# The builders in kv/commands.py enforce the limits that only appear in the JSON Schemas here.
Text = Annotated[bytes, Strict(False), WithJsonSchema({"type": "string"})]
Key = Annotated[Text, WithJsonSchema({"type": "string", "minLength": 1, "maxLength": limits.KEY_BYTES_MAX})]
Base64 = Annotated[
    bytes, PlainValidator(_decode_base64), WithJsonSchema({"type": "string", "contentEncoding": "base64"})
]
Integer = Annotated[int, Field(ge=INTEGER_MIN, le=INTEGER_MAX)]
Count = Annotated[Integer, WithJsonSchema({"type": "integer", "format": "int64", "minimum": 0})]
TtlMs = Annotated[
    Integer, WithJsonSchema({"type": "integer", "format": "int64", "minimum": 1, "maximum": limits.TTL_MS_MAX})
]
