"""The endpoint GET /watch, which streams the changes of a range of keys as Server-Sent Events."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from vaultdb.api.http.protocol import params, responses, sse
from vaultdb.api.http.protocol.checks import Headers, Parameters, RequestKind, parameters
from vaultdb.api.http.protocol.params import FLAG, is_set
from vaultdb.api.http.protocol.responses import API_HEADER, HeaderList, HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.model.levels import REVISION_MAX, parse_number
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import WatchSpec, parse_progress_ms
from vaultdb.errors import BadRequest

_HEADERS: HeaderList = [
    API_HEADER,
    (b"content-type", sse.CONTENT_TYPE),
    (b"cache-control", b"no-store"),
    (b"x-accel-buffering", b"no"),
]

WATCH_PARAMETERS: Parameters = {
    **params.RANGE_PARAMETERS,
    "key": None,
    "from_revision": None,
    "conflate": FLAG,
    "keys_only": FLAG,
    "progress_ms": None,
}


class WatchPlan(NamedTuple):
    """A parsed request for GET /watch."""

    spec: WatchSpec
    is_over: bool = False
    """Whether a browser's EventSource is reconnecting to a watch that ended because its revisions were compacted. The
    response is then 204, which makes it stop.
    """
    head: bool = False
    """Whether the method is HEAD, so that the watch is closed once its headers are known."""
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


def plan_watch(_: bytes, query: bytes, headers: Headers) -> WatchPlan:
    """Parse a request for GET /watch. Raises Rejected."""
    given = parameters(query, WATCH_PARAMETERS)
    if "key" in given:
        if others := given.keys() & params.RANGE_PARAMETERS.keys():
            raise BadRequest(f"key= cannot be combined with {min(others)}=")
        watched = Range.of_key(params.parse_key("key", given["key"]))
    else:
        watched = params.parse_range(given) or Range()
    last = headers.get(b"last-event-id", b"").strip()
    if last == b"%d" % sse.COMPACTED_ID:
        return WatchPlan(WatchSpec(watched), is_over=True)
    spec = WatchSpec(
        watched,
        _position(given, last),
        keys_only=is_set(given, "keys_only"),
        conflate=is_set(given, "conflate"),
        progress_ms=parse_progress_ms("progress_ms", given["progress_ms"]) if "progress_ms" in given else None,
    )
    return WatchPlan(spec)


async def respond(node: Node, plan: WatchPlan) -> HttpResponse | ResponseStream:
    """Open a watch, and return its stream of events. Raises Rejected."""
    if plan.is_over:
        node.check_watch(plan.spec)
        return responses.empty(204)
    watch = await node.watch(plan.spec, sse)
    stream = ResponseStream([*_HEADERS, (b"vaultdb-revision", b"%d" % watch.position)], watch.chunks, watch.close)
    return stream.without_body() if plan.head else stream


def _position(given: Mapping[str, str], last: bytes) -> int | None:
    """Return the revision after which a watch starts, or None to start at the current revision. `last` is the
    Last-Event-ID header. It takes precedence over the parameter `from_revision`, because a reconnecting browser sends
    the header together with the original URL.
    """
    if last:
        return parse_number("Last-Event-ID", last.decode("latin-1"), 0, REVISION_MAX)
    if "from_revision" in given:
        return parse_number("from_revision", given["from_revision"], 1, REVISION_MAX) - 1
    return None
