"""Short cut for a request that differs from an earlier one in nothing but its key and its value. Pure.

Clients send the same bytes after the key again and again. Such a request is neither parsed nor planned anew, and a
template makes the response to a read, byte for byte as `responses.read` would. Without this, the api would need a third
more processor time for a read, and a tenth more for a write.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.requests import request_id, responses
from vaultdb.api.requests.actions import Action
from vaultdb.api.requests.checks import Headers
from vaultdb.api.requests.json_rows import quoted
from vaultdb.api.requests.operations import KeyPlan
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.results import Values

_KNOWN_MAX = 1024
_HEAD_BYTES_MAX = 4 * limits.KIB
_KEY = rb'([!"$&->@-~]{1,%d}' % limits.KEY_BYTES_MAX
_BEGINNING = re.compile(rb"((?:GET|PUT|DELETE) /key/)" + _KEY + rb")")
"""Matches what is before a key that stands unencoded in the path, and the key. Of a longer key, the rest is never
known.
"""
_BEGINNING_OF_POST = re.compile(rb"(POST /(?:key(?!/increment )|txn))(?:/" + _KEY + rb"?)(?=/increment ))?")
"""The same, but there is a key only if a number is to be incremented."""


class Terms(NamedTuple):
    """All that a request says besides its key and its value."""

    method: str
    headers: Headers
    plan: KeyPlan | Action
    """The plan of a request with these terms, for any key."""
    body_bytes: int = 0
    path: bytes = b""
    """Of the first request with these terms, so with its key."""
    template: bytes = b""
    """The response to a read, or empty if `responses.read` has to make it."""


class KnownRequests:
    """The terms of earlier requests, by the bytes before and after their key, without the body."""

    def __init__(self) -> None:
        self._terms: dict[tuple[bytes, bytes], Terms] = {}

    def find(self, data: bytes) -> tuple[bytes, Terms, bytes] | None:
        """The key, terms and body of the request in `data`, if that is exactly one, and there was one like it."""
        begin = _BEGINNING.match(data) or _BEGINNING_OF_POST.match(data)
        if begin is None:
            return None
        before, key = begin.groups(b"")
        end = data.find(b"\r\n\r\n", begin.end()) + 4
        terms = self._terms.get((before, data[begin.end() : end]))
        return None if terms is None or len(data) - end != terms.body_bytes else (key, terms, data[end:])

    def remember(self, data: bytes, terms: Terms) -> None:
        """`data` was exactly one request, which left the connection open. Its terms have no template yet."""
        plan, headers = terms.plan, terms.headers
        begin = _BEGINNING.match(data) or _BEGINNING_OF_POST.match(data)
        end = len(data) - terms.body_bytes
        if begin is None or end > _HEAD_BYTES_MAX or b"transfer-encoding" in headers:
            return
        if request_id.HEADER in headers:  # no other request has this id, nor may it be answered with it
            return
        before, key = begin.groups(b"")
        if key != plan.key:
            return
        if isinstance(plan, Action):
            if plan.once is not None or not plan.is_for_any_key:
                return
        elif plan.if_none_match is not None or plan.if_match:
            return
        else:
            terms = terms._replace(template=responses.template_of(plan))
        if len(self._terms) >= _KNOWN_MAX:
            self._terms.clear()
        self._terms[before, data[begin.end() : end]] = terms


def answer(key: bytes, terms: Terms, values: Values, *, tells_lease: bool) -> Response | bytes:
    """The response to a read, or the part of it that follows the headers that all answers have."""
    plan = terms.plan
    assert isinstance(plan, KeyPlan), "only keys are read"
    (found,), revision, index, staleness_ms = values
    if terms.template and found is not None and len(found) == 2:
        body, value_revision = found
        try:
            if not plan.raw:
                body = f"{{{quoted(key.decode())}: {quoted(body.decode())}}}".encode()
            staleness = b"" if staleness_ms is None else b"vaultdb-staleness-ms: %d\r\n" % staleness_ms
            return terms.template % (revision, index, staleness, value_revision, len(body), body)
        except UnicodeDecodeError:
            pass  # JSON cannot hold the value
    return responses.read(plan._replace(key=key), values.result(tells_lease=tells_lease))
