"""The endpoint that reads one key: its plan and its response.

The key is taken literally from the percent-decoded path. Slashes are not merged, and dot segments are not resolved.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from vaultdb.api.http.protocol import conditions
from vaultdb.api.http.protocol.checks import JSON_TYPE, Headers, RequestKind, accepts, checked_key, parameters, weights
from vaultdb.api.model import levels
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel, parse_level

RAW_TYPE = b"application/octet-stream"


class HttpReadPlan(NamedTuple):
    """The plan of GET /key/<key>."""

    key: bytes
    level: ConsistencyLevel = LINEARIZABLE
    raw: bool = False
    """Whether to send the value itself instead of JSON."""
    may_be_raw: bool = True
    """Whether to send the value itself if JSON cannot hold it."""
    if_match: tuple[int, ...] = ()
    """The revisions from If-Match, one of which the value must have. Empty if any revision is accepted."""
    if_none_match: bytes | None = None
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


def plan_read(key: bytes, query: bytes, headers: Headers) -> HttpReadPlan:
    """Plan GET and HEAD /key/<key>. Raises Rejected."""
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
    return parse_level(parameters(query, levels.PARAMETERS))


@lru_cache(maxsize=256)
def _wants_raw(accept: bytes) -> bool:
    """Whether Accept names application/octet-stream and does not prefer application/json to it."""
    raw, json = weights(accept, RAW_TYPE, JSON_TYPE)
    return raw > json
