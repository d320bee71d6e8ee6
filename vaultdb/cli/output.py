"""Prints keys and values: escaped for terminals, as JSON, or as raw bytes."""

from __future__ import annotations

import json
import re
import sys
from base64 import b64encode
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from vaultdb.client.values import Entry, Event

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_HAS_WARNED = "vaultdb.warned_of_escapes"


def is_terminal() -> bool:
    return sys.stdout.isatty()


def printable(value: bytes, *, keep: str = "") -> str:
    """Decode bytes for display on a terminal. Invalid UTF-8 is escaped, and so are control characters other than those
    in `keep`.
    """
    text = value.decode(errors="backslashreplace")
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() or one in keep else _escaped(one) for one in text)


def format_field(value: bytes) -> str:
    """Decode a key or value for a line of tab-separated output. In a pipe, only control characters and invalid UTF-8
    are escaped, with one warning for each command, because the reader cannot tell an escape from the same text.
    """
    if is_terminal():
        return printable(value)
    text = _CONTROL.sub(lambda found: _escaped(found[0]), value.decode(errors="backslashreplace"))
    context = click.get_current_context(silent=True)
    if context is not None and text.encode() != value and _HAS_WARNED not in context.meta:
        context.meta[_HAS_WARNED] = True
        advice = " For the exact data, use --json." if "as_json" in context.params else ""
        click.echo(f"Warning: control characters or invalid UTF-8 are printed as escapes.{advice}", err=True)
    return text


def format_log_line(line: str) -> str:
    """Format a JSON log line for reading: time, level, event, and then the other fields. Any other line is returned
    unchanged.
    """
    try:
        fields = json.loads(line)
        when, level, event = (fields.pop(name) for name in ("timestamp", "level", "event"))
    except (ValueError, KeyError, TypeError, AttributeError):
        return line
    for name in ("node", "process"):  # redundant: the command prints the node, and `component` implies the process
        fields.pop(name, None)
    rest = [f"{name}={one if isinstance(one, str) else json.dumps(one)}" for name, one in fields.items()]
    return printable(f"{when[:19]}Z {level:7} {event}  {' '.join(rest)}".rstrip().encode(errors="backslashreplace"))


def _escaped(character: str) -> str:
    return character.encode("unicode_escape").decode()


def document(key: str, value: bytes | None, **others: Any) -> dict[str, Any]:
    """Return a key and value in the JSON form of the HTTP API, which uses base64 for bytes that are not text."""
    fields = _field("key", key.encode(errors="surrogateescape"))
    return fields | ({} if value is None else _field("value", value)) | others


def _field(name: str, content: bytes) -> dict[str, Any]:
    try:
        return {name: content.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(content).decode()}


def print_json(data: Any) -> None:
    click.echo(json.dumps(data, ensure_ascii=False))


def print_bytes(value: bytes) -> None:
    """Write bytes to standard output: unchanged to a pipe or file, and escaped to a terminal."""
    if is_terminal():
        click.echo(printable(value, keep="\n\t"), nl=False)
    else:
        sys.stdout.buffer.write(value)


def check_output_options(*, as_json: bool, as_hex: bool) -> None:
    """Raise UsageError if both --json and --hex are given."""
    if as_json and as_hex:
        raise click.UsageError("--json and --hex cannot be combined; JSON output uses base64 for binary values.")


def from_hex(text: bytes) -> bytes:
    """Parse hexadecimal digits, which may have whitespace and the prefix 0x. Raises UsageError."""
    digits = text.strip()
    try:
        return bytes.fromhex(digits.removeprefix(b"0x").decode())
    except ValueError as error:
        raise click.UsageError("the value is not valid hexadecimal; use two digits (0-9, a-f) per byte") from error


def format_entry(key: str, value: bytes | None, *, as_hex: bool = False) -> str:
    shown = format_field(key.encode(errors="surrogateescape"))
    return shown if value is None else f"{shown}\t{value.hex() if as_hex else format_field(value)}"


def print_table(entries: Iterable[Entry[bytes]], *, as_hex: bool = False) -> None:
    from rich.console import Console  # imported late, because output to a pipe does not need it
    from rich.table import Table
    from rich.text import Text

    table = Table(show_edge=False, pad_edge=False)
    for heading in ("key", "value"):
        table.add_column(heading, overflow="fold")
    table.add_column("revision", justify="right", no_wrap=True)
    for entry in entries:
        key, _, value = format_entry(entry.key, entry.value, as_hex=as_hex).partition("\t")
        table.add_row(Text(key), Text(value), str(entry.revision))
    Console().print(table)


def print_event(event: Event[bytes], *, as_json: bool, as_hex: bool) -> None:
    """Print a watch event: one line per key, or one line of JSON for the whole event."""
    if as_json:
        changes = [
            document(key, value, **({"deleted": True} if key in event.deleted else {}))
            for key, value in event.changes.items()
        ]
        print_json({"revision": event.revision, "time_ms": event.time_ms, "changes": changes})
        return
    for key, value in event.changes.items():
        what = "deleted" if key in event.deleted else "put"
        click.echo(f"{event.revision}\t{what}\t{format_entry(key, value, as_hex=as_hex)}")
