"""Filters the pages of a scan by glob pattern and by Redis type.

As with the Redis command SCAN, the limit of a page applies to the keys that are examined, so the work of a request is
bounded however few of them match. The cursor of a search is that of its scan, followed by a dot and the filter.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.gateway.scans import cursors
from vaultdb.api.http.protocol import json_rows
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node, read_parts
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import Row, ScanSpec
from vaultdb.api.resp.elements import KeyFilter
from vaultdb.errors import BadRequest, shown
from vaultdb.kv.store import REVISION_FIELD, STRING_MARK, root_or_mark
from vaultdb.wire.codec import pack, unpack

_DOT = "."


class Search:
    """The filter of one request, and its progress."""

    def __init__(self, pattern: bytes, kind: str, keys_only: bool) -> None:
        """An empty `pattern` or `kind` accepts every key."""
        self._options = pattern, kind, keys_only
        self._filter = KeyFilter(pattern, kind)
        self._last_key: bytes | None = None
        self._json_hashes: dict[str, tuple[bytes, int]] = {}
        """The key and revision of each encoded row that is either a hash or a marked string."""
        self._marked: set[bytes] = set()

    @classmethod
    def of_cursor(cls, cursor: str) -> Search | None:
        """Return the search that a cursor continues, or None for a plain scan. Raises BadRequest."""
        _, dot, options = cursor.partition(_DOT)
        if not dot:
            return None
        try:
            fields = unpack(cursors.from_base64(options))
        except BadRequest:
            fields = None
        match fields:
            case [bytes(pattern), str(kind), bool(keys_only)] if len(pattern) <= limits.KEY_BYTES_MAX:
                return cls(pattern, kind, keys_only)
        raise cursors.invalid_cursor()

    def scan(self, spec: ScanSpec) -> ScanSpec:
        """Return the scan of the keys that must be examined. Raises BadRequest."""
        spec = spec._replace(marked=self._marked)
        if spec.cursor is not None:
            return spec._replace(cursor=spec.cursor.partition(_DOT)[0])
        pattern, kind, keys_only = self._options
        starts, ends = zip(spec.range, Range.of_prefix(self._filter.prefix), strict=True)
        narrowed = Range(max(starts), min(filter(None, ends), default=b""))
        if narrowed.end and narrowed.start >= narrowed.end:
            raise BadRequest(f"no key in the range can match {shown(pattern)}; a pattern must match the whole key")
        return spec._replace(range=narrowed, keys_only=keys_only and not kind)

    def encode(self, rows: list[Row]) -> list[str]:
        """Encode each row that may match as JSON, and each of the others as an empty string."""
        *_, keys_only = self._options
        self._last_key = rows[-1][0]
        encoded = []
        for key, value, revision in rows:
            is_match = self._filter(key, value)
            text = "" if is_match is False else json_rows.rows([(key, None if keys_only else value, revision)])[0]
            if is_match is None:
                self._json_hashes[text] = key, revision
            encoded.append(text)
        return encoded

    async def matching(self, node: Node, encoded: list[str], revision: int) -> list[str]:
        """Return the encoded rows that match. A scan of the current state has no marks (kv/encoding/hashes.py), so the
        values that look like hashes are read again. One that has changed since then counts as a hash.
        """
        keys, level = [key for key, _ in self._json_hashes.values()], ConsistencyLevel("session", min_revision=revision)
        parts = await read_parts(node, keys, level, limits.REDIS_ANSWER_BYTES_MAX) if keys else []
        current = zip(keys, [one for part in parts for one in part.found], strict=False)
        marked = {(key, one[REVISION_FIELD]) for key, one in current if one and root_or_mark(one) == STRING_MARK}
        marked.update(version for version in self._json_hashes.values() if version[0] in self._marked)
        wants_marked = self._options[1] == "string"
        wrong = {text for text, version in self._json_hashes.items() if (version in marked) != wants_marked}
        return [text for text in encoded if text and text not in wrong]

    def cursor(self, scan_cursor: str | None) -> str | None:
        return scan_cursor and scan_cursor + _DOT + cursors.to_base64(pack(self._options))

    def progress(self, scanned: int) -> str:
        """Return the JSON members that say how far the page has come, each followed by a comma."""
        last = "" if self._last_key is None else json_rows.member("last_key", self._last_key) + ","
        return f'"scanned":{scanned},{last}'
