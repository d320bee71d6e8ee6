"""Filters the pages of a scan by glob pattern and by Redis type.

As with the Redis command SCAN, the limit of a page applies to the keys that are examined, so the work of a request is
bounded however few of them match. The cursor of a search is that of its scan, followed by a dot and the filter.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.gateway.scans import cursors
from vaultdb.api.http.protocol import json_rows
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import Row, ScanSpec
from vaultdb.api.resp.elements import KeyFilter
from vaultdb.errors import BadRequest, shown
from vaultdb.wire.codec import pack, unpack

_DOT = "."


class Search:
    """The filter of one request, and its progress."""

    def __init__(self, pattern: bytes, kind: str, keys_only: bool) -> None:
        """An empty `pattern` or `kind` accepts every key."""
        self._options = pattern, kind, keys_only
        self._filter = KeyFilter(pattern, kind)
        self._last_key: bytes | None = None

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
        if spec.cursor is not None:
            return spec._replace(cursor=spec.cursor.partition(_DOT)[0])
        pattern, kind, keys_only = self._options
        starts, ends = zip(spec.range, Range.of_prefix(self._filter.prefix), strict=True)
        narrowed = Range(max(starts), min(filter(None, ends), default=b""))
        if narrowed.end and narrowed.start >= narrowed.end:
            raise BadRequest(f"no key in the range can match {shown(pattern)}; a pattern must match the whole key")
        return spec._replace(range=narrowed, keys_only=keys_only and not kind)

    def encode(self, rows: list[Row]) -> list[str]:
        """Encode each row that matches as JSON, and each of the others as an empty string."""
        *_, keys_only = self._options
        self._last_key = rows[-1][0]
        return [
            json_rows.rows([(key, None if keys_only else value, revision)])[0] if self._filter(key, value) else ""
            for key, value, revision in rows
        ]

    def cursor(self, scan_cursor: str | None) -> str | None:
        return scan_cursor and scan_cursor + _DOT + cursors.to_base64(pack(self._options))

    def progress(self, scanned: int) -> str:
        """Return the JSON members that say how far the page has come, each followed by a comma."""
        last = "" if self._last_key is None else json_rows.member("last_key", self._last_key) + ","
        return f'"scanned":{scanned},{last}'
