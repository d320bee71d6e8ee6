"""A fast path for requests that differ from an earlier one only in their key and value.

Clients send the same bytes after the key again and again. Such a request reuses the earlier parse result (its *plan*),
and the response to a read comes from a template, byte for byte as the normal path would build it. Without this, the api
would need a third more CPU time for a read, and a tenth more for a write.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from vaultdb import limits
from vaultdb.api.http.endpoints import reads
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.writes import HttpWritePlan
from vaultdb.api.http.protocol import request_id
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.json_rows import quoted
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadValues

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
class CachedPlan:
    """A parsed request, cached for later requests that differ from it only in their key and value."""

    method: str
    headers: Headers
    plan: HttpReadPlan | HttpWritePlan
    """The result of parsing the request that was cached. It is valid for any key."""
    body_bytes: int = 0
    path: bytes = b""
    """The path of the request that was cached, including its key. The slow request log finds the route by it."""
    template: bytes = b""
    """The template for the response to a read, or empty if the response must be built the normal way."""


class RequestCache:
    """Caches parsed requests, by the bytes of the request head before and after the key."""

    def __init__(self) -> None:
        self._plans: dict[tuple[bytes, bytes], CachedPlan] = {}

    def find(self, data: bytes) -> tuple[bytes, CachedPlan, bytes] | None:
        """Look up the raw request `data` in the cache. If it is exactly one request, and differs from a cached request
        only in key and value, return its key, the cached parse result and its body. Otherwise return None.
        """
        begin = _REQUEST_START.match(data) or _POST_START.match(data)
        if begin is None:
            return None
        before, key = begin.groups(b"")
        key_end = begin.end()
        end = data.find(b"\r\n\r\n", key_end) + 4
        cached_plan = self._plans.get((before, data[key_end:end]))
        return (
            None if cached_plan is None or len(data) - end != cached_plan.body_bytes else (key, cached_plan, data[end:])
        )

    def add(self, data: bytes, cached_plan: CachedPlan) -> None:
        """Cache a parsed request, if it can be reused for other keys. `data` must be the bytes of exactly one
        keep-alive request. For a read, this also builds the template of the response.
        """
        plan, headers = cached_plan.plan, cached_plan.headers
        begin = _REQUEST_START.match(data) or _POST_START.match(data)
        end = len(data) - cached_plan.body_bytes
        if begin is None or end > _HEAD_BYTES_MAX or b"transfer-encoding" in headers:
            return
        if request_id.HEADER in headers:  # ids are unique, and must not be repeated in other responses
            return
        before, key = begin.groups(b"")
        if key != plan.key:
            return
        if isinstance(plan, HttpWritePlan):
            if plan.idempotency_key is not None or not plan.is_key_independent:
                return
        elif plan.if_none_match is not None or plan.if_match:
            return
        else:
            cached_plan = replace(cached_plan, template=reads.read_template(plan))
        if len(self._plans) >= _ENTRIES_MAX:
            self._plans.clear()
        self._plans[before, data[begin.end() : end]] = cached_plan


def read_response(key: bytes, cached_plan: CachedPlan, values: ReadValues, node: Node) -> HttpResponse | bytes:
    """Return the response to a read. If the cached template applies, the result is the encoded response, without the
    status line and the headers that the connection adds.
    """
    plan, template = cached_plan.plan, cached_plan.template
    assert isinstance(plan, HttpReadPlan), "only keys are read"
    found, staleness_ms = values.found[0], values.staleness_ms
    if template and found is not None and len(found) == 2:
        body, value_revision = found
        try:
            if not plan.raw:
                body = f"{{{quoted(key.decode())}: {quoted(body.decode())}}}".encode()
            staleness = b"" if staleness_ms is None else b"vaultdb-staleness-ms: %d\r\n" % staleness_ms
            return template % (values.revision, values.applied_index, staleness, value_revision, len(body), body)
        except UnicodeDecodeError:
            pass  # JSON cannot hold the value
    return reads.read_response(plan._replace(key=key), values.result(with_lease=node.reveals_leases))
