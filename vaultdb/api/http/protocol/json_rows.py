"""Keys and values as members of JSON objects, for pages, streams and events. Pure.

A key or value that is not UTF-8 is given as base64, in a member with another name.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable, Iterable

from vaultdb.kv.store import LEASE_ENDED, LEASE_REVOKED, TTL_EXPIRED, Author

Row = tuple[bytes, bytes | None, int]
"""Key, value and revision. The value is None if it was not asked for."""

quoted: Callable[[str], str] = json.encoder.encode_basestring
"""Returns a JSON string in which only the mandatory characters are escaped."""


def member(name: str, content: bytes) -> str:
    """`"name":"…"`, or `"name_base64":"…"`."""
    try:
        return f'"{name}":{quoted(content.decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64":"{b64encode(content).decode()}"'


_CAUSES = {TTL_EXPIRED: "ttl_over", LEASE_ENDED: "lease_ended", LEASE_REVOKED: "lease_revoked"}


def author_of(by: Author | None) -> tuple[str | None, str | None]:
    """The token that made a revision and, if keys went without a command that names them, why."""
    cause, name = by if isinstance(by, list) else (by, None) if isinstance(by, int) else (None, by)
    return name, None if cause is None else _CAUSES[cause]


def author_members(by: Author | None) -> str:
    """The same as `,"by":"…","cause":"…"`, or what is known of that."""
    if by is None:
        return ""
    name, cause = author_of(by)
    text = "" if name is None else f',"by":{quoted(name)}'
    return text if cause is None else f'{text},"cause":"{cause}"'


def rows(found: Iterable[Row]) -> list[str]:
    """Each key with its revision and, if it is there, its value."""
    lines = []
    for key, value, revision in found:
        try:  # as `member` does, without its call: this runs for every key of a scan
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
    """[key, value or None, …] as a JSON array; None: the key was deleted."""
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
