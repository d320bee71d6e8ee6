"""Builds the response to a read of one key."""

from __future__ import annotations

import json

from pydantic_core import PydanticSerializationError, to_json

from vaultdb.api.http.models.headers import ReadHeaders
from vaultdb.api.http.protocol.conditions import CODING_SUFFIX
from vaultdb.api.http.protocol.responses import (
    API_HEADER,
    JSON_CONTENT,
    NO_STORE,
    RAW_CONTENT,
    HttpResponse,
    empty,
    header_lines,
    problem,
    state_headers,
    with_body,
)
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.operations import precondition_failed
from vaultdb.api.model.results import ReadResult
from vaultdb.errors import NotAcceptable, NotFound

_UNCACHED = ((b"vary", b"accept"), NO_STORE)
"""Headers that forbid caching. A value has the same ETag as JSON and as raw bytes, so a cache could confuse the two."""


def read_response(
    key: bytes, level: ConsistencyLevel, wanted: ReadHeaders, result: ReadResult, at: int | None = None
) -> HttpResponse:
    """The response to a read: the value, 304 if the client has it already, 404, or 406 if JSON cannot represent it.
    `at` is the revision whose state was read, if that is not the current one.
    """
    headers = [*state_headers(result.revision, result.applied_index, level.name, result.staleness_ms), *_UNCACHED]
    if result.value is None:
        message = f"there is no key {_quoted_key(key)}"
        if at is not None:
            message = f"there was no key {_quoted_key(key)} at revision {at}"
        return problem(NotFound(message), headers)
    if wanted.if_match and result.value_revision not in wanted.if_match:
        return problem(precondition_failed(key, result.value_revision))
    etag = b'"%d"' % result.value_revision
    headers.append((b"etag", etag))
    if result.deadline_ms:
        headers.append((b"vaultdb-expires-at", b"%d" % result.deadline_ms))
    if result.lease:
        headers.append((b"vaultdb-lease", b"%x" % result.lease))
    if wanted.if_none_match is not None and _matches(wanted.if_none_match, etag):
        return empty(304, headers)
    if wanted.prefers_raw:
        return with_body(200, [RAW_CONTENT, *headers], result.value)
    try:
        body = as_json(key, result.value)
    except PydanticSerializationError:
        if wanted.accepts_raw:
            return with_body(200, [RAW_CONTENT, *headers], result.value)
        message = "the value is not UTF-8 text, so JSON cannot hold it; use Accept: application/octet-stream"
        return problem(NotAcceptable(message), headers)
    return with_body(200, [JSON_CONTENT, *headers], body)


def as_json(key: bytes, value: bytes) -> bytes:
    """Return a JSON object with one member. Raises PydanticSerializationError if the value is not UTF-8.

    For a large value, pydantic takes a quarter of the time of the standard library.
    """
    return b"{%b: %b}" % (to_json(key), to_json(value))


def read_template(level: ConsistencyLevel, wanted: ReadHeaders) -> bytes:
    """Return a %-template of the response for an existing key without ttl or lease. It leaves out the status line and
    the headers that the connection adds. The placeholders are: revision, applied index, the staleness header if known,
    the value's revision, the length of the body, and the body.
    """
    counted = [(b"vaultdb-revision", b"%d"), (b"vaultdb-applied-index", b"%d")]
    before = [
        RAW_CONTENT if wanted.prefers_raw else JSON_CONTENT,
        *counted,
        (b"vaultdb-consistency", level.name.encode()),
    ]
    after = [*_UNCACHED, (b"etag", b'"%d"'), API_HEADER, (b"content-length", b"%d")]
    return header_lines(before) + b"%b" + header_lines(after) + b"\r\n%b"


def _matches(condition: bytes, etag: bytes) -> bool:
    """Whether If-None-Match has this tag. It compares weakly (RFC 9110, 13.1.2)."""
    tags = (tag.strip().removeprefix(b"W/") for tag in CODING_SUFFIX.sub(b"", condition).split(b","))
    return any(tag in (etag, b"*") for tag in tags)


def _quoted_key(key: bytes) -> str:
    text = key.decode()
    return json.dumps(text if len(text) <= 60 else text[:57] + "...", ensure_ascii=False)
