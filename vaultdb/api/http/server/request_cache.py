"""Short cut for a request that differs from an earlier one in nothing but its key and its value. Pure.

Clients send the same bytes after the key again and again. Such a request is neither parsed nor planned anew, and a
template makes the response to a read, byte for byte as `responses.read` would. Without this, the api would need a third
more processor time for a read, and a tenth more for a write.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.writes import HttpWritePlan
from vaultdb.api.http.protocol import request_id, responses
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.json_rows import quoted
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model.results import ReadValues

_ENTRIES_MAX = 1024
_HEAD_BYTES_MAX = 4 * limits.KIB
_KEY = rb'([!"$&->@-~]{1,%d}' % limits.KEY_BYTES_MAX
_REQUEST_START = re.compile(rb"((?:GET|PUT|DELETE) /key/)" + _KEY + rb")")
"""Matches what is before a key that stands unencoded in the path, and the key. Of a longer key, the rest is never
known.
"""
_POST_START = re.compile(rb"(POST /(?:key(?!/increment )|txn))(?:/" + _KEY + rb"?)(?=/increment ))?")
"""The same, but there is a key only if a number is to be incremented."""


class CachedPlan(NamedTuple):
    """All that a request says besides its key and its value."""

    method: str
    headers: Headers
    plan: HttpReadPlan | HttpWritePlan
    """The plan of a request with these terms, for any key."""
    body_bytes: int = 0
    path: bytes = b""
    """Of the first request with these terms, so with its key."""
    template: bytes = b""
    """The response to a read, or empty if `responses.read` has to make it."""


class RequestCache:
    """The terms of earlier requests, by the bytes before and after their key, without the body."""

    def __init__(self) -> None:
        self._plans: dict[tuple[bytes, bytes], CachedPlan] = {}

    def find(self, data: bytes) -> tuple[bytes, CachedPlan, bytes] | None:
        """The key, terms and body of the request in `data`, if that is exactly one, and there was one like it."""
        begin = _REQUEST_START.match(data) or _POST_START.match(data)
        if begin is None:
            return None
        before, key = begin.groups(b"")
        end = data.find(b"\r\n\r\n", begin.end()) + 4
        cached_plan = self._plans.get((before, data[begin.end() : end]))
        return (
            None if cached_plan is None or len(data) - end != cached_plan.body_bytes else (key, cached_plan, data[end:])
        )

    def add(self, data: bytes, cached_plan: CachedPlan) -> None:
        """`data` was exactly one request, which left the connection open. Its terms have no template yet."""
        plan, headers = cached_plan.plan, cached_plan.headers
        begin = _REQUEST_START.match(data) or _POST_START.match(data)
        end = len(data) - cached_plan.body_bytes
        if begin is None or end > _HEAD_BYTES_MAX or b"transfer-encoding" in headers:
            return
        if request_id.HEADER in headers:  # no other request has this id, nor may it be answered with it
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
            cached_plan = cached_plan._replace(template=responses.read_template(plan))
        if len(self._plans) >= _ENTRIES_MAX:
            self._plans.clear()
        self._plans[before, data[begin.end() : end]] = cached_plan


def read_response(key: bytes, cached_plan: CachedPlan, values: ReadValues, *, with_lease: bool) -> HttpResponse | bytes:
    """The response to a read, or the part of it that follows the headers that all answers have."""
    plan = cached_plan.plan
    assert isinstance(plan, HttpReadPlan), "only keys are read"
    (found,), revision, index, staleness_ms = values
    if cached_plan.template and found is not None and len(found) == 2:
        body, value_revision = found
        try:
            if not plan.raw:
                body = f"{{{quoted(key.decode())}: {quoted(body.decode())}}}".encode()
            staleness = b"" if staleness_ms is None else b"vaultdb-staleness-ms: %d\r\n" % staleness_ms
            return cached_plan.template % (revision, index, staleness, value_revision, len(body), body)
        except UnicodeDecodeError:
            pass  # JSON cannot hold the value
    return responses.read(plan._replace(key=key), values.result(with_lease=with_lease))
