"""The endpoint GET /keys, which returns a range of keys as a page, a count or a stream."""

from __future__ import annotations

import json
from functools import lru_cache
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.http.protocol import json_rows, params, responses
from vaultdb.api.http.protocol.checks import JSON_TYPE, Headers, Parameters, RequestKind, parameters, weights
from vaultdb.api.http.protocol.params import FLAG, is_set, optional_number, parse_level, parse_revision_or_time
from vaultdb.api.http.protocol.responses import API_HEADER, HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.model.levels import REVISION_MAX
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import PAGE_KEYS_MAX, STREAM_KEYS_MAX, Row, ScanSpec
from vaultdb.errors import BadRequest, VaultError
from vaultdb.wire import ipc

NDJSON = b"application/x-ndjson"
CHUNK_BYTES = 64 * limits.KIB
"""The size of the chunks in which a streamed scan is sent. To avoid the write timeout, a client must read 1.5 times
this many bytes within that timeout.
"""


SCAN_PARAMETERS: Parameters = {
    **params.RANGE_PARAMETERS,
    **params.LEVEL_PARAMETERS,
    "limit": None,
    "cursor": None,
    "keys_only": FLAG,
    "reverse": FLAG,
    "count": FLAG,
    "final": FLAG,
    "revision_at_least": None,
    "at_revision": None,
    "at": None,
}
_CURRENT_STATE_ONLY = {"count", "reverse", "revision_at_least"}
"""The parameters that cannot be combined with an earlier revision."""


class ScanPlan(NamedTuple):
    """A parsed request for GET /keys."""

    spec: ScanSpec
    counted: bool = False
    """Whether to return only the number of keys."""
    streamed: bool = False
    """Whether to stream the range as NDJSON instead of returning a page."""
    head: bool = False
    """Whether the method is HEAD, so that a stream is closed once its headers are known."""
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


def plan_scan(_: bytes, query: bytes, headers: Headers) -> ScanPlan:
    """Parse a request for GET /keys. Raises Rejected."""
    given = parameters(query, SCAN_PARAMETERS)
    streamed = _prefers_ndjson(headers.get(b"accept", b""))
    limit = optional_number(given, "limit", 1, STREAM_KEYS_MAX if streamed else PAGE_KEYS_MAX, default=None)
    if "cursor" in given:
        if others := given.keys() - {"cursor", "limit", "final"}:
            raise BadRequest(f"with cursor= there can be limit= only, not {min(others)}=: the cursor knows the rest")
        return ScanPlan(
            ScanSpec(limit=limit, cursor=given["cursor"], is_final=is_set(given, "final")), streamed=streamed
        )
    count = is_set(given, "count")
    if count and (others := given.keys() & {"limit", "keys_only", "reverse", "final"}):
        raise BadRequest(f"count=true tells a number; {min(others)}= has no meaning with it")
    revision, time_ms = parse_revision_or_time(given, "at_revision", "at")
    if (revision, time_ms) != (ipc.NOW, None) and (others := given.keys() & _CURRENT_STATE_ONLY):
        raise BadRequest(f"{min(others)}= does not go with an earlier revision")
    spec = ScanSpec(
        params.parse_range(given) or Range(),
        parse_level(given),
        limit,
        keys_only=is_set(given, "keys_only"),
        reverse=is_set(given, "reverse"),
        revision_at_least=optional_number(given, "revision_at_least", 0, REVISION_MAX, default=0),
        revision=revision,
        time_ms=time_ms,
        is_final=is_set(given, "final"),
    )
    return ScanPlan(spec, counted=count, streamed=streamed and not count)


@lru_cache(maxsize=256)
def _prefers_ndjson(accept: bytes) -> bool:
    """Whether Accept names application/x-ndjson and does not prefer application/json to it."""
    ndjson, json = weights(accept, NDJSON, JSON_TYPE)
    return 0.0 < ndjson >= json


async def respond(node: Node, plan: ScanPlan) -> HttpResponse | ResponseStream:
    """Execute a scan, and return its count, its first page or its stream. Raises Rejected."""
    spec = plan.spec
    if plan.counted:
        reply, index = await node.scans.count(spec)
        body = json.dumps({"revision": reply.revision, "count": reply.keys}).encode()
        headers = responses.state_headers(reply.revision, reply.applied_index, spec.level.name, index.age_ms)
        return responses.page(JSON_TYPE, body, headers)
    if plan.streamed:
        scan = await node.scans.stream(spec, _NdjsonEncoder())
        headers = [API_HEADER, (b"content-type", NDJSON), (b"cache-control", b"no-store")]
        stream = ResponseStream(headers + responses.state_headers(*scan.state), scan.chunks, scan.close)
        return stream.without_body() if plan.head else stream
    state, cursor, rows = await node.scans.page(spec, json_rows.rows)
    body = f'{{"revision":{state.revision},"keys":[{",".join(rows)}],{_continuation(cursor)}}}\n'.encode()
    return responses.page(JSON_TYPE, body, responses.state_headers(*state))


class _NdjsonEncoder:
    """Encodes a streamed scan as NDJSON: a first line with the revision, one line for each key, and a last line with
    the number of keys or an error.
    """

    def begin(self, revision: int) -> bytes:
        return b'{"revision":%d}\n' % revision

    def rows(self, rows: list[Row]) -> list[bytes]:
        return _in_chunks(json_rows.rows(rows))

    def end(self, count: int, cursor: str | None) -> bytes:
        return f'{{"count":{count},{_continuation(cursor)}}}\n'.encode()

    def error(self, error: VaultError) -> bytes:
        fields = {"code": error.code, "title": error.title, "detail": str(error)}
        return (json.dumps({"error": fields}, ensure_ascii=False) + "\n").encode()


def _in_chunks(lines: list[str]) -> list[bytes]:
    """Join lines into chunks of CHUNK_BYTES. A chunk may exceed that size by part of a line."""
    chunks: list[bytes] = []
    pending: list[str] = []
    characters = 0
    for line in lines:
        pending.append(line)
        characters += len(line)
        if characters >= CHUNK_BYTES:
            chunks.append(("\n".join(pending) + "\n").encode())
            pending, characters = [], 0
    if pending:
        chunks.append(("\n".join(pending) + "\n").encode())
    return chunks


def _continuation(cursor: str | None) -> str:
    """Return the JSON members "more" and "cursor" of a page."""
    return '"more":false,"cursor":null' if cursor is None else f'"more":true,"cursor":"{cursor}"'
