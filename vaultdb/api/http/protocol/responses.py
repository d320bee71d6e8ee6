"""Builds HTTP responses from results and errors: status, headers and body."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from vaultdb.api.model.errors import outcome_of
from vaultdb.api.model.operations import conditional_result
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import MethodNotAllowed, PreconditionFailed, Unauthorized, VaultError
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

HeaderList = list[tuple[bytes, bytes]]

API_HEADER = (b"vaultdb-api", b"1")
"""A header in every response, by which clients can distinguish a node from a proxy or another server."""
NO_STORE = (b"cache-control", b"no-store")
"""Without this header, a cache may reuse a response with status 200, 404 or 410 (RFC 9111, 4.2.2)."""
JSON_CONTENT = (b"content-type", b"application/json")
RAW_CONTENT = (b"content-type", b"application/octet-stream")
_PROBLEM = (b"content-type", b"application/problem+json")
_REPLAYED = (b"idempotent-replayed", b"true")
_to_json = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode


class HttpResponse(NamedTuple):
    status: int
    headers: HeaderList
    body: bytes


HttpAnswer = HttpResponse | bytes
"""A response. As an optimization, one with status 200 may be given as its encoded headers and body, to which the
connection prepends the status line and its own headers.
"""
_WRITTEN = b"%b: %b\r\n%%b%b: %b\r\ncontent-length: %%d\r\n\r\n%%b" % (*JSON_CONTENT, *API_HEADER)


def decoded(answer: HttpAnswer) -> HttpResponse:
    if not isinstance(answer, bytes):
        return answer
    head, _, body = answer.partition(b"\r\n\r\n")
    fields = [line.partition(b": ") for line in head.split(b"\r\n")]
    return HttpResponse(200, [(name, value) for name, _, value in fields], body)


def written(is_delete: bool, queued: bool, command: Command, result: WriteResult) -> HttpAnswer:
    """Return the response to a put or delete that was committed or, with `ack=queued`, queued. Raises
    PreconditionFailed.
    """
    if result.queued:
        return QUEUED
    if type(command) is commands.Txn:
        (operation,) = command.then
        result = conditional_result(result, operation[commands.OP_KEY_FIELD])
    revision = result.revision
    lines, fields = (b"", b', "deleted": %d' % result.keys) if is_delete else (b'etag: "%d"\r\n' % revision, b"")
    if queued:
        lines += b"vaultdb-ack: committed\r\n"
        fields += b', "ack": "committed"'
    if result.replayed:
        lines += header_lines([_REPLAYED])
    body = b'{"revision": %d%b}' % (revision, fields)
    return _WRITTEN % (lines, len(body), body)


def write_document(
    document: dict[str, Any], result: WriteResult, status: int = 200, headers: Sequence[tuple[bytes, bytes]] = ()
) -> HttpResponse:
    """Return the response to a successful write, with `document` as its JSON body. Puts and deletes of keys use
    `written` instead.
    """
    replayed = [_REPLAYED] if result.replayed else []
    body = _to_json(document).encode()
    return with_body(status, [JSON_CONTENT, *headers, *replayed], body)


def state_headers(revision: int, applied_index: int, level: str, staleness_ms: int | None) -> HeaderList:
    """Return the headers that identify the state of the store that was read."""
    headers = [
        (b"vaultdb-revision", b"%d" % revision),
        (b"vaultdb-applied-index", b"%d" % applied_index),
        (b"vaultdb-consistency", level.encode()),
    ]
    if staleness_ms is not None:
        headers.append((b"vaultdb-staleness-ms", b"%d" % staleness_ms))
    return headers


def text_headers(headers: HeaderList) -> list[tuple[str, str]]:
    return [(name.decode("latin-1").title(), value.decode("latin-1")) for name, value in headers]


def header_lines(headers: HeaderList) -> bytes:
    return b"".join([b"%b: %b\r\n" % header for header in headers])


def problem(error: VaultError, headers: HeaderList | None = None) -> HttpResponse:
    """Return the error as problem+json (RFC 9457). Its field `outcome` says whether a write may have happened."""
    extra = list(headers or ())
    if isinstance(error, MethodNotAllowed):
        extra.append((b"allow", error.allowed.encode()))
    elif isinstance(error, Unauthorized):
        extra.append((b"www-authenticate", b"Bearer"))
    elif isinstance(error, PreconditionFailed) and error.key_revision:
        extra.append((b"etag", b'"%d"' % error.key_revision))
    if error.http_status in (404, 410) and NO_STORE not in extra:
        extra.append(NO_STORE)
    if error.revision is not None:
        extra.append((b"vaultdb-revision", b"%d" % error.revision))
    if error.replayed:
        extra.append(_REPLAYED)
    if (retry_after_s := getattr(error, "retry_after_s", None)) is not None:  # An extension may give a float.
        extra.append((b"retry-after", b"%d" % retry_after_s))
    fields = (error.http_status, error.code, error.title, str(error), outcome_of(error))
    body = _problem_body(*fields, error.about) if error.about else _cached_problem_body(*fields)
    return with_body(error.http_status, [_PROBLEM, *extra], body)


def internal_error() -> HttpResponse:
    """The response to an internal error, without details. A write may or may not have happened."""
    detail = "an internal error occurred; see the node's log for details"
    return with_body(500, [_PROBLEM], _problem_body(500, "internal_error", "internal error", detail, "unknown"))


def document(value: dict[str, Any], status: int = 200) -> HttpResponse:
    return json_text(_to_json(value), status)


def json_text(text: str, status: int = 200) -> HttpResponse:
    return with_body(status, [JSON_CONTENT, NO_STORE], text.encode())


def page(kind: bytes, content: bytes, headers: Sequence[tuple[bytes, bytes]] = ()) -> HttpResponse:
    """Return a response with status 200 and the media type `kind`."""
    return with_body(200, [(b"content-type", kind), NO_STORE, *headers], content)


def empty(status: int, headers: Sequence[tuple[bytes, bytes]] = ()) -> HttpResponse:
    """A response without a body."""
    return HttpResponse(status, [*headers, API_HEADER], b"")


def _problem_body(
    status: int, code: str, title: str, detail: str, outcome: str, about: Mapping[str, Any] | None = None
) -> bytes:
    fields = {
        "type": f"urn:vaultdb:problem:{code}",
        "title": title,
        "status": status,
        "detail": detail,
        "code": code,
        "outcome": outcome,
        **(about or {}),
    }
    # A lone surrogate from the request is escaped again, as the client sent it.
    return _to_json(fields).encode(errors="backslashreplace")


_cached_problem_body = lru_cache(maxsize=16)(_problem_body)
"""A cache of error bodies. An overloaded node sends the same error again and again, which should be cheap."""


def with_body(status: int, headers: HeaderList, body: bytes) -> HttpResponse:
    return HttpResponse(status, [*headers, API_HEADER, (b"content-length", b"%d" % len(body))], body)


QUEUED = with_body(202, [JSON_CONTENT, (b"vaultdb-ack", b"queued")], b'{"ack": "queued"}')
