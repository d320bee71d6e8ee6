"""Parses the JSON bodies of requests: objects with known fields, and arrays of such objects.

The standard library's C decoder reads them. An unknown, repeated or mistyped field is refused with an error that names
it. Within an array, the message starts with the position, as in `then[3]: `. Numbers must be signed 64-bit integers. If
the body is not JSON, the error explains the usual mistakes of shells, forms and editors.
"""

from __future__ import annotations

import binascii
import codecs
import json
import json.decoder
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from vaultdb import limits
from vaultdb.api.model.errors import too_many_operations, with_position
from vaultdb.errors import BadRequest, TooLarge, shown
from vaultdb.kv.commands import INTEGER_MAX, INTEGER_MIN

T = TypeVar("T")

Members = tuple[tuple[str, Any], ...]
"""A JSON object as (name, value) pairs, in which a name may repeat. JSON arrays are lists."""
FieldParser = Callable[[Any], Any]
"""Checks and converts the value of one field. Raises WrongType."""
FieldParsers = Mapping[str, FieldParser]


UNCOUNTED_CHARACTERS_MAX = 256 * limits.KIB
"""Bodies up to this length are parsed without first counting their strings and commas, because parsing them takes a few
milliseconds at most.
"""
_OPERATION_PARTS = 16
"""An upper bound of the number of strings and commas in one operation."""

scan_string: Callable[[str, int], tuple[str, int]] = json.decoder.scanstring  # type: ignore[attr-defined]
"""Parses the JSON string whose content starts at a position. Returns it, and the position after its closing quote."""
_read = json.JSONDecoder(object_pairs_hook=tuple).decode
_read_long_numbers = json.JSONDecoder(object_pairs_hook=tuple, parse_int=float).decode

_EXCERPT_CHARACTERS = 20
_AS_UTF8 = "save or send it as UTF-8"
_COMMON_MISTAKES = (
    (
        re.compile(r"'|[A-Za-z_][\w/.-]*+\s*+:"),
        "a double quote is missing",
        '; a Windows shell takes it away unless you write \\" for it, or send a file with -d @FILE',
    ),
    (re.compile("[\u201c-\u201f\u00ab\u00bb]"), 'a quotation mark is not the plain "', ""),
)
"""Common syntax errors: a pattern for the text at the error's position, a plain description, and advice."""
_OTHER_FORMATS = (
    (re.compile(r"\s*\Z"), "it is empty"),
    (re.compile(r"--[^\r\n]+\r?\n(?i:content-)"), "it is a form in parts, as curl -F sends it"),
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
        raise BadRequest("the body is nested too deeply") from error
    if type(document) is not tuple:
        raise BadRequest(f"the body is {type_name(document)}; it must be {wanted}")
    return document


def _check_parts(text: str, operations_max: int) -> None:
    """Raise TooLarge if a body has more strings and commas than `operations_max` operations can have. This runs before
    parsing, which could block the event loop for a long time.
    """
    position = parts = 0
    while parts <= operations_max * _OPERATION_PARTS:
        quote = text.find('"', position)
        parts += 1 + text.count(",", position, quote if quote >= 0 else len(text))
        if quote < 0:
            break
        try:
            _, position = scan_string(text, quote + 1)
        except json.JSONDecodeError:
            break  # the parser will fail here too
    if parts > operations_max * _OPERATION_PARTS:
        raise too_many_operations(operations_max)


def type_name(value: Any) -> str:
    """Return the JSON type of a value, such as "an array", for an error message."""
    return "true" if value is True else "false" if value is False else _KINDS[type(value)]


_KINDS = {tuple: "an object", list: "an array", str: "a string", int: "a number", float: "a number", type(None): "null"}


def _text_of(body: bytes) -> str:
    """The text of a body, without the byte order mark that some editors write before UTF-8. Raises BadRequest for any
    other encoding.
    """
    encoding = json.detect_encoding(body)
    if not encoding.startswith("utf-8"):
        raise BadRequest(f"the body is not UTF-8: it looks like {encoding.upper()}; {_AS_UTF8}")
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
    where = f"at character {position}, where {shown(excerpt) + ' stands' if excerpt else 'the body ends'}"
    for pattern, fault, advice in _COMMON_MISTAKES:
        if pattern.match(text, position):
            return BadRequest(f"the body is not JSON: {fault} {where}{advice}")
    return BadRequest(f"the body is not JSON: {error.msg} {where}")


# Fields.


class WrongType(Exception):
    """The value is not of the type that the field takes."""

    def __init__(self, wanted: str) -> None:
        self.wanted = wanted


def parse(body: bytes, parsers: FieldParsers, operations_max: int = 1) -> dict[str, Any]:
    """Parse a body that must be a JSON object, and convert its fields. Its arrays may have `operations_max` items in
    total. Raises BadRequest or TooLarge.
    """
    wanted = f"a JSON object whose fields are {', '.join(parsers)}"
    return parse_body_fields(parse_members(body, wanted, operations_max), parsers, operations_max)


def parse_body_fields(members: Members, parsers: FieldParsers, operations_max: int = 1) -> dict[str, Any]:
    """Like `parse`, but for the result of `parse_members`."""
    if sum(len(value) for _, value in members if type(value) is list) > operations_max:
        raise too_many_operations(operations_max)
    return parse_fields(members, parsers)


def parse_fields(members: Any, parsers: FieldParsers) -> dict[str, Any]:
    """Convert the fields of a JSON object with their parsers. Raises WrongType if `members` is not a JSON object, and
    BadRequest or TooLarge if a field is invalid.
    """
    if type(members) is not tuple:
        raise WrongType("a JSON object")
    found: dict[str, Any] = {}
    for name, value in members:
        if name not in parsers:
            message = f"the field {shown(name)} is unknown; known here: {', '.join(parsers)}"
            raise BadRequest(message).naming(field=name)
        if name in found:
            raise BadRequest(f"the field {shown(name)} is given twice").naming(field=name)
        try:
            found[name] = parsers[name](value)
        except WrongType as error:
            message = f'the field "{name}" is {type_name(value)}; it must be {error.wanted}'
            raise BadRequest(message).naming(field=name) from error
    return found


def array(name: str, parse_item: Callable[[Any], T]) -> FieldParser:
    """Return a parser for an array whose items `parse_item` converts. Error messages start with `name` and the item's
    index.
    """

    def parse_array(values: Any) -> list[T]:
        if type(values) is not list:
            raise WrongType("an array of objects")
        items: list[T] = []
        for value in values:
            try:
                items.append(parse_item(value))
            except WrongType as error:
                place = f"{name}[{len(items)}]"
                message = f"{place} is {type_name(value)}; it must be {error.wanted}"
                raise BadRequest(message).naming(operation=place) from error
            except (BadRequest, TooLarge) as error:
                raise with_position(error, f"{name}[{len(items)}]") from error
        return items

    return parse_array


def integer(value: Any) -> int:
    if type(value) is not int or not INTEGER_MIN <= value <= INTEGER_MAX:
        raise WrongType("an integer of 64 bits, written without point or exponent")
    return value


def boolean(value: Any) -> bool:
    if type(value) is not bool:
        raise WrongType("true or false")
    return value


def string(value: Any) -> str:
    if type(value) is not str:
        raise WrongType("a JSON string")
    return value


def utf8(value: Any) -> bytes:
    try:
        return string(value).encode()
    except UnicodeEncodeError as error:
        raise WrongType("text without half a surrogate pair") from error


def base64(value: Any) -> bytes:
    """The bytes that a string stands for in base64 (RFC 4648, with padding)."""
    try:
        return binascii.a2b_base64(string(value).encode("ascii"), strict_mode=True)
    except (UnicodeEncodeError, binascii.Error) as error:
        raise WrongType("base64 with padding (RFC 4648)") from error
