"""Reads and writes JSON Lines: `{"key": …, "value": …}`, with `value_base64` for bytes that are not text.

An import also accepts arbitrary objects, with chosen fields as the key. They may be elements of an array, or span
several lines. Values other than strings keep their exact text: 1.50 does not become 1.5.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from json.decoder import scanstring  # type: ignore[attr-defined]
from pathlib import Path

from vaultdb.errors import shown
from vaultdb.files import encoding
from vaultdb.files.encoding import ProgressCallback
from vaultdb.files.part_lines import PartSequence
from vaultdb.files.records import (
    ExportedPart,
    ImportRecord,
    RecordError,
    UnreadableFile,
    join_key,
    make_record,
    row_key,
)
from vaultdb.kv.encoding.parts import MARK_FIELD, TYPE_FIELD

BASE64 = "value_base64"
"""The name of the JSON field or CSV column that holds binary values."""
_KEY_BASE64 = "key_base64"
_EXPORT_FIELDS = {"key", "value", BASE64, "revision"}
"""The fields of a line in an export, or in a scan over HTTP."""
_SCAN_FRAME_FIELDS = ({"revision"}, {"count", "more", "cursor"})
"""The fields of the first and last line of a scan over HTTP, which are not records."""
_NAMES_SHOWN = 10
_SPACE = " \t\r\n"
_DOCUMENT = re.compile(r"\{(.*[,\[{])?$|\[\s*([\[{\]]|$)")
_TOKENS = re.compile(r'"(?:[^"\\]|\\.)*"|[][{}]')


def _refuse(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON")


_decoder = json.JSONDecoder(parse_constant=_refuse)


def is_json(first_line: str) -> bool:
    return first_line.startswith("{") or is_document(first_line)


def is_document(first_line: str) -> bool:
    """Return whether the stripped first line starts an array or a multi-line object, rather than JSON Lines."""
    return bool(_DOCUMENT.match(first_line))


def _objects(lines: Iterator[str]) -> Iterator[tuple[int, str]]:
    """Split a JSON document into objects, and yield each as one line of text with its first line number. Stray text
    between objects is yielded too. Raises UnreadableFile if the document is truncated.
    """
    arrays = depth = location = size = 0
    parts: list[str] = []
    number = 0
    for number, line in enumerate(lines, 1):
        begin = 0
        for found in _TOKENS.finditer(line):
            sign = found[0]
            if sign[0] == '"' or (sign != "{" and not depth):
                arrays += {"[": 1, "]": -1}.get(sign, 0)
                continue
            if not depth:
                if between := line[begin : found.start()].strip("[], \t\r\n\ufeff"):
                    yield number, between
                begin, location, size = found.start(), number, 0
            depth += 1 if sign in "[{" else -1
            if not depth:
                parts.append(line[begin : found.end()].strip())
                yield location, "".join(parts)
                parts.clear()
                begin = found.end()
        rest = line[begin:].strip()
        if depth:
            size += len(rest)
            if size > encoding.LINE_CHARACTERS_MAX:
                raise UnreadableFile(
                    f"the object on line {location} exceeds the limit of {encoding.LINE_CHARACTERS_MAX:,} characters"
                )
            parts.append(f"{rest} " if rest.endswith(",") else rest)
        elif between := rest.strip("[], \t"):
            yield number, between
    if arrays or depth:
        raise UnreadableFile(f"the JSON document is incomplete: it ends on line {number} without a closing bracket")


def read(
    path: Path,
    coding: str,
    keys: tuple[str, ...] = (),
    separator: str = "/",
    values: tuple[str, ...] = (),
    prefix: str = "",
    advance: ProgressCallback | None = None,
    *,
    is_document: bool = False,
    number_rows: bool = False,
) -> Iterator[ImportRecord | RecordError]:
    """Yield a record or an error for each non-empty line. `values` names the fields that make up the value; the default
    is `value`, or all fields except the key. The first record decides between these two for the whole file.
    """
    lines = encoding.lines(path, coding, advance)
    count, is_export, sequence = 0, None, PartSequence()
    for location, line in _objects(lines) if is_document else enumerate(lines, 1):
        if not line.strip():
            continue
        count += 1
        if message := encoding.decoding_error(line, coding):
            yield RecordError(location, message)
            continue
        try:
            # concatenated files may each start with a byte order mark
            fields = fields_of(line.rstrip("\r\n").removeprefix("\ufeff"))
            if fields.keys() in _SCAN_FRAME_FIELDS:
                count -= 1
                continue
            if _KEY_BASE64 in fields and "key" not in fields and not keys and not number_rows:
                raise ValueError(
                    "the key is not UTF-8, so it cannot be imported; only a Redis client can write such a key"
                )
            names = tuple(_name_in(fields, name) for name in keys) or (() if number_rows else ("key",))
            parts = [_text(fields, name) for name in names]
            key = join_key([*parts, row_key(count)] if number_rows else parts, separator)
            is_reshaped = values or names != ("key",) or number_rows
            if is_reshaped and MARK_FIELD in fields and "value" in fields:
                fields = {name: text for name, text in fields.items() if name in _EXPORT_FIELDS}
            if TYPE_FIELD in fields:
                if is_reshaped:
                    raise ValueError("a collection cannot be imported with --key, --value or --number-rows")
                record = make_record(location, prefix, key, b"")
                is_export = True if is_export is None else is_export  # Only an export begins with a collection.
                yield from [record] if isinstance(record, RecordError) else sequence.add(record, fields)
                continue
            value = _value(fields, names, tuple(_name_in(fields, name) for name in values))
            if not values and names == ("key",):
                is_export = _check_shape(fields, is_export)
            yield make_record(location, prefix, key, value)
        except json.JSONDecodeError as error:
            yield RecordError(location, f"not a JSON object: {error.msg} at column {error.pos + 1}")
        except (ValueError, RecursionError) as error:
            yield RecordError(location, str(error))
    yield from sequence.end()


def _check_shape(fields: dict[str, str], was_export: bool | None) -> bool:
    """Return whether an object has only the fields of an export. Raises ValueError if the earlier ones differ."""
    extra = [name for name in fields if name not in _EXPORT_FIELDS]
    advice = "choose the fields with --value, as in `--value value`"
    if was_export and extra:
        raise ValueError(
            f"the field {shown(extra[0])} would make this value a JSON object, unlike the first; remove it, or {advice}"
        )
    if was_export is False and not extra:
        raise ValueError(f"this value is a single field, but the first is a JSON object of several; {advice}")
    return not extra


def has_extra_fields(path: Path, coding: str, *, is_document: bool) -> bool:
    """Return whether the first object has fields that an export does not have."""
    lines = encoding.lines(path, coding)
    with suppress(ValueError, RecursionError, UnreadableFile):  # `read` reports these.
        for _, line in _objects(lines) if is_document else enumerate(lines):
            if line.strip() and (names := fields_of(line.strip()).keys()) not in _SCAN_FRAME_FIELDS:
                return TYPE_FIELD not in names and not names <= _EXPORT_FIELDS
    return False


def fields_of(line: str) -> dict[str, str]:
    """Parse a JSON object into its field names and the unparsed JSON text of each value. Raises ValueError."""
    fields: dict[str, str] = {}
    at = _after_space(line, 0)
    if line[at : at + 1] != "{":
        raise json.JSONDecodeError("expected '{'", line, at)
    at = _after_space(line, at + 1)
    while line[at : at + 1] != "}" or fields:
        if line[at : at + 1] != '"':
            raise json.JSONDecodeError("expected a field name in double quotes", line, at)
        name, at = scanstring(line, at + 1, True)
        at = _after_space(line, at)
        if line[at : at + 1] != ":":
            raise json.JSONDecodeError("expected a colon after the field name", line, at)
        begin = _after_space(line, at + 1)
        _, end = _decoder.raw_decode(line, begin)
        if name in fields:
            raise ValueError(f"the field {shown(name)} occurs twice")
        fields[name] = line[begin:end]
        at = _after_space(line, end)
        if line[at : at + 1] != ",":
            break
        at = _after_space(line, at + 1)
    if line[at : at + 1] != "}":
        raise json.JSONDecodeError("expected ',' or '}' after the field value", line, at)
    if line[at + 1 :].strip():
        raise json.JSONDecodeError("unexpected text after the closing brace", line, at + 1)
    return fields


def _after_space(line: str, at: int) -> int:
    while line[at : at + 1] and line[at] in _SPACE:
        at += 1
    return at


def text_of(literal: str) -> str:
    """Return the contents of a JSON string, or any other JSON literal unchanged."""
    return str(json.loads(literal)) if literal.startswith('"') else literal


def _name_in(fields: dict[str, str], wanted: str) -> str:
    """Return the field name that matches `wanted`, ignoring case if the match is unique. Without a match, return
    `wanted`.
    """
    if wanted in fields:
        return wanted
    same = [name for name in fields if name.casefold() == wanted.casefold()]
    return same[0] if len(same) == 1 else wanted


def _text(fields: dict[str, str], name: str) -> str:
    try:
        literal = fields[name]
    except KeyError:
        names = ", ".join(map(shown, islice(fields, _NAMES_SHOWN))) or "none"
        more = ", …" if len(fields) > _NAMES_SHOWN else ""
        advice = "; choose the key with --key" if name == "key" else ""
        if advice and all(text.startswith('"') for text in fields.values()):  # jq may round numbers.
            advice = "; if these are the keys, convert the file with `jq -c 'to_entries[]'`; otherwise use --key FIELD"
        raise ValueError(f"there is no field {shown(name)} (available fields: {names}{more}){advice}") from None
    if literal == "null":
        raise ValueError(f"the field {shown(name)} is null, which cannot be imported")
    return text_of(literal)


def _value(fields: dict[str, str], keys: tuple[str, ...], values: tuple[str, ...]) -> str | bytes:
    if not values and keys == ("key",) and fields.keys() <= _EXPORT_FIELDS:
        if "value" in fields and BASE64 in fields:
            raise ValueError(f'the object has both "value" and "{BASE64}"; keep only one')
        values = (BASE64,) if BASE64 in fields else ("value",)
    if values == (BASE64,):
        return from_base64(_text(fields, BASE64))
    if len(values) == 1:
        return _text(fields, values[0])
    names = values or tuple(name for name in fields if name not in keys)
    if missing := [name for name in names if name not in fields]:
        raise ValueError(f"the field {shown(missing[0])} is missing")
    return "{" + ", ".join(f"{json.dumps(name, ensure_ascii=False)}: {fields[name]}" for name in names) + "}"


def object_of(names: Sequence[str], texts: Sequence[str]) -> str:
    return json.dumps(dict(zip(names, texts, strict=True)), ensure_ascii=False)


def from_base64(text: str) -> bytes:
    """Decode base64 strictly. Raises ValueError."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError as error:
        raise ValueError(f"{BASE64} is not valid base64: {error}") from None


def line_of(key: str, value: bytes) -> str:
    """Format a key and value as one line of JSON. `read` can import it, provided that the key is UTF-8."""
    fields, is_part = {}, isinstance(value, ExportedPart)
    for name, content in [("key", key.encode(errors="surrogateescape")), *([] if is_part else [("value", value)])]:
        try:
            fields[name] = content.decode()
        except UnicodeDecodeError:
            fields[f"{name}_base64"] = base64.b64encode(content).decode()
    line = json.dumps(fields, ensure_ascii=False)
    return f"{line[:-1]}, {value[1:].decode()}\n" if is_part else line + "\n"
