"""Recognizes requests that differ from an earlier one only in their key and value.

Clients send the same bytes after the key again and again. Such a request reuses the parsed head of the earlier one.
Without this, the api would need a third more CPU time for a read, and a tenth more for a write.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from vaultdb import limits
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel

_ENTRIES_MAX = 1024
_HEAD_BYTES_MAX = 4 * limits.KIB
_KEY = rb'([!"$&->@-~]{1,%d}' % limits.KEY_BYTES_MAX
_REQUEST_START = re.compile(rb"((?:GET|PUT|DELETE) /key/)" + _KEY + rb")")
"""Matches the start of a GET, PUT or DELETE of /key/<key>. It captures the method with the path prefix, and the key. A
key that is too long or percent-encoded is matched only in part, so such a request is never found in the cache.
"""
_POST_START = re.compile(rb"(POST /(?:key(?!/increment )|txn|append))(?:/" + _KEY + rb"?)(?=/increment ))?")
"""Matches the start of a POST to /key, /txn, /append or /key/<key>/increment. It captures the method and path
prefix, and the key if there is one.
"""


@dataclass(slots=True)
class ParsedHead:
    """The head of a request on the fast path, without its key."""

    method: str
    query_string: bytes
    raw_headers: Headers
    route: Any
    query: Any
    headers: Any
    """This and `query` are the validated arguments of the route's view."""
    level: ConsistencyLevel = LINEARIZABLE
    """The level of a read. It is copied from `query`, whose attributes are slower to access."""
    body_bytes: int = 0
    template: bytes = b""
    """The template for the response to a read, or empty if the response must be built the normal way."""
    is_plain_put: bool = False
    """Whether this is a PUT without a condition, an expiry or an idempotency key."""
    queued: bool = False
    """For such a PUT, whether it has `ack=queued`."""


class RequestCache:
    """Caches parsed requests, by the bytes of the request head before and after the key."""

    def __init__(self) -> None:
        self._heads: dict[tuple[bytes, bytes], ParsedHead] = {}

    def find(self, data: bytes) -> tuple[bytes, ParsedHead, bytes] | None:
        """Look up the raw request `data` in the cache. If it is exactly one request, and differs from a cached request
        only in key and value, return its key, the cached parse result and its body. Otherwise return None.
        """
        begin = _REQUEST_START.match(data) or _POST_START.match(data)
        if begin is None:
            return None
        before, key = begin.groups(b"")
        key_end = begin.end()
        end = data.find(b"\r\n\r\n", key_end) + 4
        head = self._heads.get((before, data[key_end:end]))
        return None if head is None or len(data) - end != head.body_bytes else (key, head, data[end:])

    def add(self, data: bytes, key: bytes, head: ParsedHead) -> None:
        """Cache a head, if it can be reused for other keys. `data` must be exactly one keep-alive request."""
        begin = _REQUEST_START.match(data) or _POST_START.match(data)
        end = len(data) - head.body_bytes
        if begin is None or end > _HEAD_BYTES_MAX or (begin[2] or b"") != key:
            return
        if len(self._heads) >= _ENTRIES_MAX:
            self._heads.clear()
        self._heads[begin[1], data[begin.end() : end]] = head
