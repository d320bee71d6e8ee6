"""Validates the headers of requests, and describes those of requests and responses for /openapi.json."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, ClassVar

from vaultdb import limits
from vaultdb.api.http.protocol import conditions, sse
from vaultdb.api.http.protocol.checks import JSON_TYPE, RAW_TYPE, Headers, accepts, weights
from vaultdb.api.model.idempotency import IdempotencyKey, from_key, from_session
from vaultdb.api.model.levels import LEVELS, REVISION_MAX, parse_number
from vaultdb.errors import BadRequest, shown

_SESSION = re.compile(rb"([0-9A-Fa-f]+)[ \t]*;[ \t]*seq=([0-9]{1,19})[ \t]*;[ \t]*lowest=([0-9]{1,19})")


class RequestHeaders:
    """The headers that a route accepts. The constructor of a subclass raises BadRequest if one is invalid."""

    NAMES: ClassVar[tuple[str, ...]] = ()

    def __init__(self, headers: Headers) -> None: ...


class ReadHeaders(RequestHeaders):
    NAMES = ("If-Match", "If-None-Match")

    def __init__(self, headers: Headers) -> None:
        self.prefers_raw, self.accepts_raw = _raw_preference(headers.get(b"accept", b"*/*"))
        self.if_match = conditions.if_match_revisions(headers.get(b"if-match", b"*"))
        """The revisions of which the key must have one. It is empty if any revision is accepted."""
        self.if_none_match = headers.get(b"if-none-match")


@lru_cache(maxsize=256)
def _raw_preference(accept: bytes) -> tuple[bool, bool]:
    raw, json = weights(accept, RAW_TYPE, JSON_TYPE)
    return raw > json, accepts(accept, RAW_TYPE)


class WriteHeaders(RequestHeaders):
    """The headers of an exactly-once write. model/idempotency.py describes their format."""

    NAMES: ClassVar[tuple[str, ...]] = ("Idempotency-Key", "Vaultdb-Session")

    def __init__(self, headers: Headers) -> None:
        key, session = headers.get(b"idempotency-key"), headers.get(b"vaultdb-session")
        if key is not None and session is not None:
            raise BadRequest("Idempotency-Key and Vaultdb-Session cannot be combined; send only one of them")
        self.idempotency_key: IdempotencyKey | None = None if key is None else from_key(key)
        if session is not None:
            if (found := _SESSION.fullmatch(session)) is None:
                form = '"<hexadecimal session id>; seq=<number>; lowest=<number>"'
                raise BadRequest(f"Vaultdb-Session is {shown(session.decode('latin-1'))}; it must have the form {form}")
            self.idempotency_key = from_session(found[1], int(found[2]), int(found[3]))


class ConditionalHeaders(WriteHeaders):
    NAMES = (*WriteHeaders.NAMES, *ReadHeaders.NAMES)

    def __init__(self, headers: Headers) -> None:
        super().__init__(headers)
        self.alternatives = conditions.alternatives(headers.get(b"if-match"), headers.get(b"if-none-match"))
        if len(self.alternatives) > 1 and self.idempotency_key is not None and self.idempotency_key.session:
            raise BadRequest("If-Match can have only one entity tag when it is combined with Vaultdb-Session")


class WatchHeaders(RequestHeaders):
    NAMES = ("Last-Event-ID",)

    def __init__(self, headers: Headers) -> None:
        last = headers.get(b"last-event-id", b"").strip().decode("latin-1")
        self.is_compacted = last == str(sse.COMPACTED_ID)
        """Whether a browser is reconnecting to a watch that cannot be resumed."""
        self.position = parse_number("Last-Event-ID", last, 0, REVISION_MAX) if last and not self.is_compacted else None


_TEXT: dict[str, Any] = {"type": "string"}
_INTEGER: dict[str, Any] = {"type": "integer", "format": "int64"}

REQUEST_HEADERS = {
    "X-Request-Id": (_TEXT, "Identifies the request in the node's log, and is repeated in the response."),
    "Idempotency-Key": (
        _TEXT | {"pattern": r"^[!-+\--~]+$", "maxLength": limits.IDEMPOTENCY_KEY_BYTES_MAX},
        "A retry with the same key gets the first response, and is not executed again.",
    ),
    "Vaultdb-Session": (_TEXT, "The session and sequence number of the write, such as `9c3be1; seq=7; lowest=5`."),
    "If-Match": (_TEXT, 'The key must have this revision, such as `"4711"`. With `*`, it must exist.'),
    "If-None-Match": (_TEXT, "The key must not have this revision. With `*`, it must not exist."),
    "Last-Event-ID": (_INTEGER, "Resumes after this revision, and takes precedence over `from_revision`."),
}
RESPONSE_HEADERS = {
    "Vaultdb-Api": (_TEXT | {"enum": ["1"]}, "Distinguishes the response of a node from that of a proxy."),
    "X-Request-Id": (_TEXT, "The id from the request."),
    "ETag": (_TEXT, "The revision of the key, in quotes."),
    "Idempotent-Replayed": (_TEXT | {"enum": ["true"]}, "This is the stored response to an earlier attempt."),
    "Vaultdb-Ack": (_TEXT | {"enum": ["queued", "committed"]}, "The state of a write sent with `ack=queued`."),
    "Vaultdb-Revision": (_INTEGER, "The revision of the store."),
    "Vaultdb-Applied-Index": (_INTEGER, "The log index of the state that was read."),
    "Vaultdb-Consistency": (_TEXT | {"enum": [*LEVELS]}, "The consistency level of the read."),
    "Vaultdb-Staleness-Ms": (_INTEGER, "The maximum age of the state that was read."),
    "Vaultdb-Expires-At": (_INTEGER, "The log time at which the key expires, in milliseconds."),
    "Vaultdb-Lease": (_TEXT, "The lease of the key."),
    "Vaultdb-Missing-Before": (_INTEGER, "Changes before this revision may be missing from the CSV file."),
    "Location": (_TEXT, "The path of the new lease or session."),
    "Content-Disposition": (_TEXT, "Suggests a file name."),
    "Cache-Control": (_TEXT, "Forbids caching."),
    "Vary": (_TEXT, "The response depends on Accept."),
    "X-Accel-Buffering": (_TEXT, "Switches off the buffering of nginx."),
    "Retry-After": (_INTEGER, "The request may succeed if it is repeated after this many seconds."),
    "Allow": (_TEXT, "The methods of the route, with status 405."),
    "WWW-Authenticate": (_TEXT, "The request needs a token, with status 401."),
}
STATE = ("Vaultdb-Revision", "Vaultdb-Applied-Index", "Vaultdb-Consistency", "Vaultdb-Staleness-Ms", "Cache-Control")
VALUE = (*STATE, "Vary", "ETag", "Vaultdb-Expires-At", "Vaultdb-Lease")
ERROR = (*VALUE, "Idempotent-Replayed", "Retry-After", "Allow", "WWW-Authenticate")
