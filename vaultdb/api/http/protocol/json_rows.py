"""Encodes keys and values as members of JSON objects, for pages, streams and watch events.

A key or value that is not UTF-8 is encoded as base64, in a member whose name ends in `_base64`.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable, Iterable
from typing import Literal

from vaultdb.api.model.history import format_time
from vaultdb.api.model.scans import Row
from vaultdb.api.model.watches import author_of
from vaultdb.kv.store import Author

quoted: Callable[[str], str] = json.encoder.encode_basestring
"""Quotes text as a JSON string, escaping only the characters that must be escaped."""


def encode_lines(text: str) -> bytes:
    """Encode JSON for a stream. This escapes the line breaks of Unicode, at which requests and httpx split lines."""
    if not text.isascii():
        text = text.replace("\x85", "\\u0085").replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")
    return text.encode()


def member(name: str, content: bytes) -> str:
    """Return `"name":"…"`, or `"name_base64":"…"` if the content is not UTF-8."""
    try:
        return f'"{name}":{quoted(content.decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64":"{b64encode(content).decode()}"'


def author_members(by: Author | None) -> str:
    """Return the JSON members `,"by":"…","cause":"…"` for a change, leaving out those that are unknown."""
    if by is None:
        return ""
    name, cause = author_of(by)
    text = "" if name is None else f',"by":{quoted(name)}'
    return text if cause is None else f'{text},"cause":"{cause}"'


def change_members(
    revision: int, clock_ms: int, value: bytes | Literal[False] | None, time_ms: int, by: Author | None
) -> str:
    """Return the JSON members for a change in the history. Times of 0 are unknown, and are left out. A `value` of
    None is a deletion, and False a value that was purged.
    """
    time = f',"time":"{format_time(time_ms)}"' if time_ms else ""
    time += f',"time_ms":{clock_ms}' if clock_ms else ""
    what = '"deleted":true' if value is None else '"purged":true' if value is False else member("value", value)
    return f'"revision":{revision}{time}{author_members(by)},{what}'


def rows(found: Iterable[Row]) -> list[str]:
    """Encode each (key, value, revision) tuple as a JSON object. The value is left out if it is None."""
    lines = []
    for key, value, revision in found:
        try:  # `member` is inlined, because this runs for every key of a scan
            named = f'{{"key":{quoted(key.decode())},'
        except UnicodeDecodeError:
            named = f"{{{member('key', key)},"
        if value is None:
            lines.append(f'{named}"revision":{revision}}}')
        else:
            try:
                lines.append(f'{named}"value":{quoted(value.decode())},"revision":{revision}}}')
            except UnicodeDecodeError:
                lines.append(f'{named}{member("value", value)},"revision":{revision}}}')
    return lines


def changes(flat: list[bytes | None], keys_only: bool) -> str:
    """Encode [key, value or None, …] as a JSON array of changes. None means that the key was deleted."""
    parts = []
    for key, value in zip(flat[::2], flat[1::2], strict=True):
        assert key is not None
        named = member("key", key)
        if value is None:
            parts.append(f'{{{named},"deleted":true}}')
        elif keys_only:
            parts.append(f"{{{named}}}")
        else:
            parts.append(f"{{{named},{member('value', value)}}}")
    return f"[{','.join(parts)}]"


def value_fields(value: bytes) -> dict[str, str]:
    """The JSON fields for a value: as text, or in base64 if it is not text."""
    try:
        return {"value": value.decode()}
    except UnicodeDecodeError:
        return {"value_base64": b64encode(value).decode()}
