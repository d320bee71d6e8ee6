"""Builds HTTP responses from results and errors: status, headers and body."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.protocol import conditions
from vaultdb.api.http.protocol.checks import RequestKind
from vaultdb.api.http.protocol.json_rows import quoted
from vaultdb.api.model.results import ReadResult, WriteResult
from vaultdb.errors import (
    MethodNotAllowed,
    NotAcceptable,
    NotFound,
    PreconditionFailed,
    Rejected,
    Unauthorized,
    VaultError,
)
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

HeaderList = list[tuple[bytes, bytes]]

API_HEADER = (b"vaultdb-api", b"1")
"""A header in every response, by which clients can distinguish a node from a proxy or another server."""
_JSON = (b"content-type", b"application/json")
_RAW = (b"content-type", b"application/octet-stream")
_PROBLEM = (b"content-type", b"application/problem+json")
_REPLAYED = (b"idempotent-replayed", b"true")
_UNCACHED = ((b"vary", b"accept"), (b"cache-control", b"no-store"))
"""Headers that forbid caching. A value has the same ETag as JSON and as raw bytes, so a cache could confuse the two."""


class HttpResponse(NamedTuple):
    status: int
    headers: HeaderList
    body: bytes


def written(kind: RequestKind, queued: bool, command: Command, result: WriteResult) -> HttpResponse:
    """Return the response to a put or delete that was committed or, with `ack=queued`, queued. Raises
    PreconditionFailed.
    """
    if result.queued:
        return _with_body(202, [_JSON, (b"vaultdb-ack", b"queued")], b'{"ack": "queued"}')
    if command[0] == commands.TXN:
        result = conditions.conditional_result(result, command[2][0][1])
    revision = b"%d" % result.revision
    headers = [_JSON]
    body = b'{"revision": %s' % revision
    if kind is RequestKind.DELETE:
        body += b', "deleted": %d' % result.keys
    else:
        headers.append((b"etag", b'"%s"' % revision))
    if queued:
        headers.append((b"vaultdb-ack", b"committed"))
        body += b', "ack": "committed"'
    if result.replayed:
        headers.append(_REPLAYED)
    return _with_body(200, headers, body + b"}")


def write_document(
    document: dict[str, Any], result: WriteResult, status: int = 200, headers: Sequence[tuple[bytes, bytes]] = ()
) -> HttpResponse:
    """Return the response to any other successful write, with `document` as its JSON body."""
    replayed = [_REPLAYED] if result.replayed else []
    body = json.dumps(document, ensure_ascii=False).encode()
    return _with_body(status, [_JSON, *headers, *replayed], body)


def read(plan: HttpReadPlan, result: ReadResult, at: int | None = None) -> HttpResponse:
    """The response to a read: the value, 304 if the client has it already, 404, or 406 if JSON cannot represent it.
    `at` is the revision whose state was read, if that is not the current one.
    """
    position = [*state_headers(result.revision, result.applied_index, plan.level.name, result.staleness_ms), *_UNCACHED]
    if result.value is None:
        message = f"there is no key {_shown_key(plan.key)}"
        if at is not None:
            message = f"there was no key {_shown_key(plan.key)} at revision {at}"
        return problem(NotFound(message), position)
    if plan.if_match and result.value_revision not in plan.if_match:
        return problem(conditions.precondition_failed(plan.key, result.value_revision))
    etag = b'"%d"' % result.value_revision
    position.append((b"etag", etag))
    if result.deadline_ms:
        position.append((b"vaultdb-expires-at", b"%d" % result.deadline_ms))
    if result.lease:
        position.append((b"vaultdb-lease", b"%x" % result.lease))
    if plan.if_none_match is not None and _matches(plan.if_none_match, etag):
        return empty(304, position)
    if plan.raw:
        return _with_body(200, [_RAW, *position], result.value)
    try:
        text = result.value.decode()
    except UnicodeDecodeError:
        if plan.may_be_raw:
            return _with_body(200, [_RAW, *position], result.value)
        message = "the value is not UTF-8 text, so JSON cannot hold it; use Accept: application/octet-stream"
        return problem(NotAcceptable(message), position)
    return _with_body(200, [_JSON, *position], f"{{{quoted(plan.key.decode())}: {quoted(text)}}}".encode())


def state_headers(revision: int, applied_index: int, level: str, staleness_ms: int | None) -> HeaderList:
    """The headers that say which state was read."""
    headers = [
        (b"vaultdb-revision", b"%d" % revision),
        (b"vaultdb-applied-index", b"%d" % applied_index),
        (b"vaultdb-consistency", level.encode()),
    ]
    if staleness_ms is not None:
        headers.append((b"vaultdb-staleness-ms", b"%d" % staleness_ms))
    return headers


def read_template(plan: HttpReadPlan) -> bytes:
    """Return a %-template of the response after its preamble, for an existing key without ttl or lease. The
    placeholders are: revision, applied index, the staleness header if known, the value's revision, the length of the
    body, and the body.
    """
    counted = [(b"vaultdb-revision", b"%d"), (b"vaultdb-applied-index", b"%d")]
    before = [_RAW if plan.raw else _JSON, *counted, (b"vaultdb-consistency", plan.level.name.encode())]
    after = [*_UNCACHED, (b"etag", b'"%d"'), API_HEADER, (b"content-length", b"%d")]
    return header_lines(before) + b"%b" + header_lines(after) + b"\r\n%b"


def header_lines(headers: HeaderList) -> bytes:
    return b"".join([b"%b: %b\r\n" % header for header in headers])


def problem(error: VaultError, headers: HeaderList | None = None) -> HttpResponse:
    """The error as problem+json (RFC 9457). `outcome` says whether anything may have happened."""
    extra = list(headers or ())
    if isinstance(error, MethodNotAllowed):
        extra.append((b"allow", error.allowed.encode()))
    elif isinstance(error, Unauthorized):
        extra.append((b"www-authenticate", b"Bearer"))
    elif isinstance(error, PreconditionFailed) and error.key_revision:
        extra.append((b"etag", b'"%d"' % error.key_revision))
    if error.revision is not None:
        extra.append((b"vaultdb-revision", b"%d" % error.revision))
    if error.replayed:
        extra.append(_REPLAYED)
    if error.retry_after_s is not None:
        extra.append((b"retry-after", b"%d" % error.retry_after_s))
    fields = (error.http_status, error.code, error.title, str(error), _outcome_of(error))
    body = _problem_body(*fields, **error.about) if error.about else _cached_problem_body(*fields)
    return _with_body(error.http_status, [_PROBLEM, *extra], body)


def error_fields(error: VaultError) -> dict[str, Any]:
    """Return the machine-readable fields of an error, for batch results and for protocols without headers."""
    fields = {"code": error.code, "outcome": _outcome_of(error), **error.about}
    if isinstance(error, PreconditionFailed):
        fields["revision"] = error.key_revision
    if error.replayed:
        fields["replayed"] = True
    return fields


def internal_error() -> HttpResponse:
    """The response to an internal error, without details. A write may or may not have happened."""
    detail = "the server met a fault that it did not expect; its log has the details"
    return _with_body(500, [_PROBLEM], _problem_body(500, "internal_error", "internal error", detail, "unknown"))


def document(value: dict[str, Any], status: int = 200) -> HttpResponse:
    return json_text(json.dumps(value, ensure_ascii=False), status)


def json_text(text: str, status: int = 200) -> HttpResponse:
    return _with_body(status, [_JSON], text.encode())


def page(kind: bytes, content: bytes, headers: Sequence[tuple[bytes, bytes]] = ()) -> HttpResponse:
    """Return a response with status 200 and the media type `kind`."""
    return _with_body(200, [(b"content-type", kind), *headers], content)


def empty(status: int, headers: Sequence[tuple[bytes, bytes]] = ()) -> HttpResponse:
    """A response without a body."""
    return HttpResponse(status, [*headers, API_HEADER], b"")


def _outcome_of(error: VaultError) -> str:
    return "rejected" if isinstance(error, Rejected) else "unknown"


def _problem_body(status: int, code: str, title: str, detail: str, outcome: str, /, **about: Any) -> bytes:
    fields = {
        "type": f"urn:vaultdb:problem:{code}",
        "title": title,
        "status": status,
        "detail": detail,
        "code": code,
        "outcome": outcome,
        **about,
    }
    # A lone surrogate from the request is escaped again, as the client sent it.
    return json.dumps(fields, ensure_ascii=False).encode(errors="backslashreplace")


_cached_problem_body = lru_cache(maxsize=16)(_problem_body)
"""A cache of error bodies. An overloaded node sends the same error again and again, which should be cheap."""


def _with_body(status: int, headers: HeaderList, body: bytes) -> HttpResponse:
    return HttpResponse(status, [*headers, API_HEADER, (b"content-length", b"%d" % len(body))], body)


def _matches(condition: bytes, etag: bytes) -> bool:
    """Whether If-None-Match has this tag. It compares weakly (RFC 9110, 13.1.2)."""
    tags = (tag.strip().removeprefix(b"W/") for tag in condition.split(b","))
    return any(tag in (etag, b"*") for tag in tags)


def _shown_key(key: bytes) -> str:
    text = key.decode()
    return json.dumps(text if len(text) <= 60 else text[:57] + "...", ensure_ascii=False)
