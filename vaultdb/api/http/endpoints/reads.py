"""The endpoint that reads one key: parses the request, and builds the response.

The key is taken literally from the percent-decoded path. Slashes are not merged, and dot segments are not resolved.
"""

from __future__ import annotations

import json
from functools import lru_cache
from typing import NamedTuple

from vaultdb.api.http.protocol import conditions, params
from vaultdb.api.http.protocol.checks import JSON_TYPE, Headers, RequestKind, accepts, checked_key, parameters, weights
from vaultdb.api.http.protocol.json_rows import quoted
from vaultdb.api.http.protocol.params import parse_level
from vaultdb.api.http.protocol.responses import (
    API_HEADER,
    JSON_CONTENT,
    RAW_CONTENT,
    HttpResponse,
    empty,
    header_lines,
    problem,
    state_headers,
    with_body,
)
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.operations import precondition_failed
from vaultdb.api.model.results import ReadResult
from vaultdb.errors import NotAcceptable, NotFound

RAW_TYPE = b"application/octet-stream"
_UNCACHED = ((b"vary", b"accept"), (b"cache-control", b"no-store"))
"""Headers that forbid caching. A value has the same ETag as JSON and as raw bytes, so a cache could confuse the two."""


class HttpReadPlan(NamedTuple):
    """A parsed request for GET /key/<key>."""

    key: bytes
    level: ConsistencyLevel = LINEARIZABLE
    raw: bool = False
    """Whether to send the value itself instead of JSON."""
    may_be_raw: bool = True
    """Whether the client accepts raw bytes for a value that is not UTF-8, and so cannot be sent as JSON."""
    if_match: tuple[int, ...] = ()
    """The revisions from If-Match, one of which the value must have. Empty if any revision is accepted."""
    if_none_match: bytes | None = None
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


def plan_read(key: bytes, query: bytes, headers: Headers) -> HttpReadPlan:
    """Parse a request for GET or HEAD /key/<key>. Raises Rejected."""
    checked_key(key)
    accept = headers.get(b"accept")
    return HttpReadPlan(
        key,
        _level_of(query),
        accept is not None and _wants_raw(accept),
        accept is None or accepts(accept, RAW_TYPE),
        conditions.if_match_revisions(headers.get(conditions.IF_MATCH, b"*")),
        headers.get(conditions.IF_NONE_MATCH),
    )


@lru_cache(maxsize=64)
def _level_of(query: bytes) -> ConsistencyLevel:
    return parse_level(parameters(query, params.LEVEL_PARAMETERS))


@lru_cache(maxsize=256)
def _wants_raw(accept: bytes) -> bool:
    """Whether Accept names application/octet-stream and does not prefer application/json to it."""
    raw, json = weights(accept, RAW_TYPE, JSON_TYPE)
    return raw > json


def read_response(plan: HttpReadPlan, result: ReadResult, at: int | None = None) -> HttpResponse:
    """The response to a read: the value, 304 if the client has it already, 404, or 406 if JSON cannot represent it.
    `at` is the revision whose state was read, if that is not the current one.
    """
    headers = [*state_headers(result.revision, result.applied_index, plan.level.name, result.staleness_ms), *_UNCACHED]
    if result.value is None:
        message = f"there is no key {_quoted_key(plan.key)}"
        if at is not None:
            message = f"there was no key {_quoted_key(plan.key)} at revision {at}"
        return problem(NotFound(message), headers)
    if plan.if_match and result.value_revision not in plan.if_match:
        return problem(precondition_failed(plan.key, result.value_revision))
    etag = b'"%d"' % result.value_revision
    headers.append((b"etag", etag))
    if result.deadline_ms:
        headers.append((b"vaultdb-expires-at", b"%d" % result.deadline_ms))
    if result.lease:
        headers.append((b"vaultdb-lease", b"%x" % result.lease))
    if plan.if_none_match is not None and _matches(plan.if_none_match, etag):
        return empty(304, headers)
    if plan.raw:
        return with_body(200, [RAW_CONTENT, *headers], result.value)
    try:
        text = result.value.decode()
    except UnicodeDecodeError:
        if plan.may_be_raw:
            return with_body(200, [RAW_CONTENT, *headers], result.value)
        message = "the value is not UTF-8 text, so JSON cannot hold it; use Accept: application/octet-stream"
        return problem(NotAcceptable(message), headers)
    return with_body(200, [JSON_CONTENT, *headers], f"{{{quoted(plan.key.decode())}: {quoted(text)}}}".encode())


def read_template(plan: HttpReadPlan) -> bytes:
    """Return a %-template of the response for an existing key without ttl or lease. It leaves out the status line and
    the headers that the connection adds. The placeholders are: revision, applied index, the staleness header if known,
    the value's revision, the length of the body, and the body.
    """
    counted = [(b"vaultdb-revision", b"%d"), (b"vaultdb-applied-index", b"%d")]
    before = [RAW_CONTENT if plan.raw else JSON_CONTENT, *counted, (b"vaultdb-consistency", plan.level.name.encode())]
    after = [*_UNCACHED, (b"etag", b'"%d"'), API_HEADER, (b"content-length", b"%d")]
    return header_lines(before) + b"%b" + header_lines(after) + b"\r\n%b"


def _matches(condition: bytes, etag: bytes) -> bool:
    """Whether If-None-Match has this tag. It compares weakly (RFC 9110, 13.1.2)."""
    tags = (tag.strip().removeprefix(b"W/") for tag in condition.split(b","))
    return any(tag in (etag, b"*") for tag in tags)


def _quoted_key(key: bytes) -> str:
    text = key.decode()
    return json.dumps(text if len(text) <= 60 else text[:57] + "...", ensure_ascii=False)
