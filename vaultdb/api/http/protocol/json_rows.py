"""Encodes keys and values as members of JSON objects, for pages, streams and watch events.

A key or value that is not UTF-8 is encoded as base64, in a member whose name ends in `_base64`.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable, Iterable

from vaultdb.kv.store import LEASE_ENDED, LEASE_REVOKED, TTL_EXPIRED, Author

Row = tuple[bytes, bytes | None, int]
"""One key of a scan: the key, its value and its revision. The value is None if only keys were requested."""

quoted: Callable[[str], str] = json.encoder.encode_basestring
"""Returns a JSON string in which only the mandatory characters are escaped."""


def member(name: str, content: bytes) -> str:
    """Return `"name":"…"`, or `"name_base64":"…"` if the content is not UTF-8."""
    try:
        return f'"{name}":{quoted(content.decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64":"{b64encode(content).decode()}"'


_CAUSES = {TTL_EXPIRED: "ttl_over", LEASE_ENDED: "lease_ended", LEASE_REVOKED: "lease_revoked"}


def author_of(by: Author | None) -> tuple[str | None, str | None]:
    """Return the name of the token that made a change, and the cause of an automatic deletion. Either may be None."""
    cause, name = by if isinstance(by, list) else (by, None) if isinstance(by, int) else (None, by)
    return name, None if cause is None else _CAUSES[cause]


def author_members(by: Author | None) -> str:
    """Return the JSON members `,"by":"…","cause":"…"` for a change, leaving out those that are unknown."""
    if by is None:
        return ""
    name, cause = author_of(by)
    text = "" if name is None else f',"by":{quoted(name)}'
    return text if cause is None else f'{text},"cause":"{cause}"'


def rows(found: Iterable[Row]) -> list[str]:
    """Encode each row as a JSON object with the key, the value if there is one, and the revision."""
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
