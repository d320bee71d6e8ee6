"""Describes the headers of requests and responses, for /openapi.json.

OpenAPI describes Accept, Content-Type and Authorization in other ways, and HTTP's own framing not at all.
"""

from __future__ import annotations

from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.http.schemas.json_schema import COUNT, INTEGER, TEXT, Schema, enum
from vaultdb.api.model.levels import LEVELS

REQUEST_HEADERS: dict[str, tuple[Schema, str]] = {
    "X-Request-Id": (TEXT, "Identifies the request in the node's log, and is repeated in the response."),
    "Idempotency-Key": (
        TEXT | {"pattern": r"^[!-+\--~]+$", "maxLength": limits.IDEMPOTENCY_KEY_BYTES_MAX},
        "A retry with the same key gets the first response, and is not executed again.",
    ),
    "Vaultdb-Session": (TEXT, "Numbers the write in a session, instead of Idempotency-Key: `9c3be1; seq=7; lowest=5`."),
    "If-Match": (TEXT, 'The key must have this revision, such as `"4711"`, or with `*` any. Otherwise: 412.'),
    "If-None-Match": (TEXT, "With `*`, a write needs a missing key (412). A read of this ETag is answered with 304."),
    "Last-Event-ID": (INTEGER, "Resumes after this revision, and takes precedence over `from_revision`."),
}
RESPONSE_HEADERS: dict[str, tuple[Schema, str]] = {
    "Vaultdb-Api": (enum("1"), "Distinguishes the response of a node from that of a proxy."),
    "X-Request-Id": (TEXT, "The id from the request."),
    "ETag": (TEXT, "The revision of the key, in quotes."),
    "Idempotent-Replayed": (enum("true"), "This is the response to an earlier attempt of the same write."),
    "Vaultdb-Ack": (enum("queued", "committed"), "The state of a write that was sent with `ack=queued`."),
    "Vaultdb-Revision": (COUNT, "The revision of the store."),
    "Vaultdb-Applied-Index": (COUNT, "The log index of the state that was read."),
    "Vaultdb-Consistency": (enum(*LEVELS), "The consistency level of the read."),
    "Vaultdb-Staleness-Ms": (COUNT, "The maximum age of the state that was read."),
    "Vaultdb-Expires-At": (COUNT, "The log time at which the key expires, in milliseconds."),
    "Vaultdb-Lease": (TEXT, "The lease of the key."),
    "Vaultdb-Missing-Before": (COUNT, "Changes before this revision may be missing from the CSV file."),
    "Location": (TEXT, "The path of the new lease or session."),
    "Content-Disposition": (TEXT, "Suggests a file name."),
    "Cache-Control": (TEXT, "Forbids caching."),
    "Vary": (TEXT, "The response depends on Accept."),
    "X-Accel-Buffering": (TEXT, "Switches off the buffering of nginx."),
    "Retry-After": (COUNT, "The request may succeed if it is repeated after this many seconds."),
    "Allow": (TEXT, "The methods of the route, with status 405."),
    "WWW-Authenticate": (TEXT, "The request needs a token, with status 401."),
}


class HeaderNames(NamedTuple):
    """The headers that an endpoint accepts, and those that its successful response may have, in addition to ALWAYS."""

    request: tuple[str, ...] = ()
    response: tuple[str, ...] = ()


_IDEMPOTENCY = ("Idempotency-Key", "Vaultdb-Session")
_CONDITIONS = ("If-Match", "If-None-Match")
_STATE = ("Vaultdb-Revision", "Vaultdb-Applied-Index", "Vaultdb-Consistency", "Vaultdb-Staleness-Ms", "Cache-Control")

NONE = HeaderNames()
ALWAYS = HeaderNames(("X-Request-Id",), ("Vaultdb-Api", "X-Request-Id"))
WRITE = HeaderNames(_IDEMPOTENCY, ("Idempotent-Replayed",))
BATCH = HeaderNames(_IDEMPOTENCY)
CREATE = HeaderNames(_IDEMPOTENCY, (*WRITE.response, "Location"))
INCREMENT = HeaderNames(_IDEMPOTENCY, (*WRITE.response, "ETag"))
PUT_MANY = HeaderNames(_IDEMPOTENCY, (*WRITE.response, "ETag", "Vaultdb-Ack"))
PUT = HeaderNames((*_IDEMPOTENCY, *_CONDITIONS), PUT_MANY.response)
DELETE = HeaderNames(PUT.request, (*WRITE.response, "Vaultdb-Ack"))
READ = HeaderNames(_CONDITIONS, (*_STATE, "Vary", "ETag", "Vaultdb-Expires-At", "Vaultdb-Lease"))
SCAN = HeaderNames((), _STATE)
WATCH = HeaderNames(("Last-Event-ID",), ("Vaultdb-Revision", "Cache-Control", "X-Accel-Buffering"))
HISTORY = HeaderNames((), ("Vaultdb-Revision", "Vaultdb-Missing-Before", "Cache-Control"))
BACKUP = HeaderNames((), ("Vaultdb-Revision", "Vaultdb-Applied-Index", "Content-Disposition"))
ERROR_HEADERS = (*READ.response, "Idempotent-Replayed", "Retry-After", "Allow", "WWW-Authenticate")
