"""The JSON Schemas of all request and response bodies, by the names that routing/routes.py uses.

The server does not validate with them. tests/api/http/test_openapi.py compares them with its parsers and its responses.
"""

from __future__ import annotations

from typing import get_args

from vaultdb import limits
from vaultdb.api.auth import rights
from vaultdb.api.http.schemas import load_schema, space_schema, status_schema
from vaultdb.api.http.schemas.json_schema import (
    BASE64,
    BOOLEAN,
    COUNT,
    INTEGER,
    TEXT,
    Schema,
    any_of,
    array,
    between,
    closed,
    described,
    each,
    enum,
    mapping,
    nullable,
    one_of,
    record,
    ref,
)
from vaultdb.config import LogLevel
from vaultdb.health.findings import SEVERITIES
from vaultdb.versions import Versions

KEY = TEXT | {"minLength": 1, "maxLength": limits.KEY_BYTES_MAX}
TAPE = KEY | {"maxLength": limits.TAPE_PREFIX_BYTES_MAX}
TTL_MS = between(1, limits.TTL_MS_MAX)
LEASE = described("A lease, as `POST /lease` returns it.", TEXT | {"pattern": "^[0-9A-Fa-f]{1,16}$"})

_LOG_LEVEL = enum(*get_args(LogLevel))
_MEMBER_ID = between(0, 10_000)
_REVISION = {"revision": COUNT}
_KEY_OR_BASE64 = {"key?": TEXT, "key_base64?": described("Replaces `key` if that is not UTF-8.", BASE64)}
_VALUE_OR_BASE64 = {"value?": TEXT, "value_base64?": described("Replaces `value` if that is not UTF-8.", BASE64)}
_TRUE = BOOLEAN | {"const": True}
_AUTHOR = {
    "by?": described("The name of the token that made the change.", TEXT),
    "cause?": described("The reason for an automatic deletion.", enum("ttl_over", "lease_ended", "lease_revoked")),
}
_CHANGE = {
    **_REVISION,
    "time?": described("The time of day, as in RFC 3339.", TEXT),
    "time_ms?": described("The log time, by which keys expire.", COUNT),
    **_AUTHOR,
    **_VALUE_OR_BASE64,
    "deleted?": _TRUE,
}
_NEXT_PAGE = {"more": BOOLEAN, "cursor": described("Send it as `cursor` for the next page.", nullable(TEXT))}
_RULE = {"prefix": TEXT, **each("age_ms count", described("Null stands for no limit.", nullable(COUNT)))}
_RIGHTS = {
    **each("read write purge", described("Prefixes of keys. The empty prefix allows every key.", array(TEXT))),
    "may": array(enum(*rights.CLUSTER_RIGHTS)),
}
_WANTED_RIGHTS = {f"{name}?": schema for name, schema in _RIGHTS.items()}
_TOKEN = {
    "name": TEXT,
    "role": nullable(TEXT),
    **_RIGHTS,
    "expires_ms": described("Milliseconds since the Unix epoch, or 0 if the token does not expire.", COUNT),
    "created_ms": COUNT,
    "limits?": described("Its own limits, or else those of its role. Missing if it has none.", ref("Limits")),
}
_AMOUNT = any_of(INTEGER, described('An exact decimal number with a point or an exponent, such as "100.0".', TEXT))
_BOUNDS = {"by?": described("The amount to add, 1 by default.", _AMOUNT), **each("min? max?", _AMOUNT)}
_OUTCOME = described(
    "`rejected`: nothing happened, and nothing will. `unknown`: a write may have happened.", enum("rejected", "unknown")
)
_ERROR_DETAILS = {
    "operation?": described("The position of the operation that was refused, such as `then[3]`.", TEXT),
    "key?": TEXT,
    "field?": described("The field of the body that was refused.", TEXT),
    "lease?": TEXT,
    "limit?": described("The limit of the token that the request exceeded, such as `writes`.", TEXT),
    "value?": described("The present value, if an increment was out of bounds.", _AMOUNT),
    **each("by? min? max?", _AMOUNT),
    "oldest_revision?": described("The oldest revision that can still be read.", INTEGER),
    "oldest_time?": described("The oldest time that can still be read.", TEXT),
    "rebuild?": described("The state of the rebuild, if the node has lost its data.", TEXT),
    "token_refused?": described("The token is invalid, and the address is throttled.", BOOLEAN),
    "lost_data?": described("The node cannot check tokens, because its data is lost.", BOOLEAN),
    "awaits_cluster?": described("The node cannot check tokens, because it is not a member of a cluster yet.", BOOLEAN),
}
_DECIMAL = described('An integer, or a decimal number in a string such as "100.25".', any_of({"type": "integer"}, TEXT))
_RELATION = {"relation?": described("`=` by default.", enum("=", "!=", "<", ">", "<=", ">="))}


def _operations(extra: dict[str, Schema], *others: dict[str, Schema]) -> Schema:
    """Return a union schema with one alternative for each kind of operation (model/operations.py). Operations on a key
    have `extra` as additional fields. Each item of `others` has the fields of one more alternative.
    """
    expiry = {"ttl_ms?": TTL_MS, "lease?": LEASE}
    operations = (
        {"put": KEY, "value": TEXT, **expiry},
        {"put": KEY, "value_base64": BASE64, **expiry},
        {"get": KEY},
        {"delete": KEY},
        {"increment": KEY, **_BOUNDS},
    )
    appends = (
        {"append": TAPE, "value": TEXT, "ttl_ms?": TTL_MS},
        {"append": TAPE, "value_base64": BASE64, "ttl_ms?": TTL_MS},
    )
    return one_of(*(closed(fields | extra) for fields in operations), *map(closed, (*appends, *others)))


REQUESTS: dict[str, Schema] = {
    "NoFields": closed({}),
    "KeysToSet": mapping(TEXT) | {"minProperties": 1, "maxProperties": limits.COMMAND_OPERATIONS_MAX},
    "Increment": closed(_BOUNDS),
    "Comparison": one_of(
        closed({"key": KEY, "revision": described("0 stands for a missing key.", COUNT), **_RELATION}),
        closed({"key": KEY, "value": described("Compared byte by byte.", TEXT), **_RELATION}),
        closed({"key": KEY, "value_base64": BASE64, **_RELATION}),
        closed({"key": KEY, "number": _DECIMAL, **_RELATION}),
        closed({"key": KEY, "exists": BOOLEAN, "relation?": enum("=")}),
        closed({
            **each("prefix? start? end?", TEXT),
            "count": described("The number of keys that a scan found in the range.", COUNT),
            "unchanged_since": described("The revision of that scan.", COUNT),
        }),
    ),
    "Operation": _operations({}, {"last": TAPE}),
    "Transaction": closed({
        "compare?": array(ref("Comparison")),
        "then?": described("Executed if all comparisons hold.", array(ref("Operation"))),
        "else?": described("Executed otherwise.", array(ref("Operation"))),
    }),
    "BatchOperation": _operations({
        "if_revision?": described("The revision that the key must have; 0 if none.", COUNT),
    }, {"txn": ref("Transaction")}),
    "Batch": closed({
        "operations": array(ref("BatchOperation")) | {"minItems": 1, "maxItems": limits.BATCH_OPERATIONS_MAX},
    }),
    "Lifetime": closed({"ttl_ms": TTL_MS}),
    "NewLogLevel": closed({"level": _LOG_LEVEL}),
    "MemberChange": one_of(
        closed({
            "change": enum("add"),
            **each("name host public_key?", TEXT),
            **each("http_port peer_port native_port", between(1, 65_535)),
            "id?": _MEMBER_ID,
        }),
        closed({"change": enum("promote", "demote", "remove"), "id": _MEMBER_ID}),
    ),
    "MemberChanges": one_of(ref("MemberChange"), closed({"changes": array(ref("MemberChange")) | {"minItems": 1}})),
    "NewLeader": closed({"id?": described("By default, the most suitable voter.", _MEMBER_ID)}),
    "NewToken": closed({"name": TEXT, "role?": nullable(TEXT), **_WANTED_RIGHTS, "ttl_ms?": nullable(TTL_MS)}),
    "NewRole": closed(_WANTED_RIGHTS),
    "NewLimits": load_schema.NEW_LIMITS,
}  # fmt: skip

RESPONSES: dict[str, Schema] = {
    "Problem": described("An error, as in RFC 9457.", record({
        **each("type title", TEXT),
        "status": COUNT,
        "detail": described("The error message.", TEXT),
        "code": described("The kind of error, for programs.", TEXT),
        "outcome": _OUTCOME,
        **_ERROR_DETAILS,
    })),
    "Index": record({
        **each("name version", TEXT),
        "routes": array(record({"path": TEXT, "methods": array(TEXT), "what": TEXT})),
        "links": mapping(TEXT),
    }),
    "OpenApi": mapping({}),
    "Live": record({"live": _TRUE}),
    "Ready": record({"ready": _TRUE}),

    # Keys.
    "Value": described("One field, whose name is the key.", mapping(TEXT) | {"minProperties": 1, "maxProperties": 1}),
    "Written": record({**_REVISION, "ack?": enum("committed")}),
    "Queued": record({"ack": enum("queued")}),
    "Deleted": record({**_REVISION, "deleted": COUNT, "ack?": enum("committed")}),
    "RangeDeleted": record({**_REVISION, "deleted": COUNT, "more": BOOLEAN}),
    "Incremented": record({**_REVISION, "value": _AMOUNT}),
    "Appended": record({"key": TEXT, "number": COUNT, **_REVISION}),
    "OperationResult": record({
        "key": TEXT,
        **_VALUE_OR_BASE64,
        "value?": described("Text or null for a get, the sum for an increment.", any_of(nullable(TEXT), INTEGER)),
        "number?": described("The number of an appended entry, or the last number of a tape.", COUNT),
        **each("revision? deleted?", COUNT),
    }),
    "TransactionResult": record({**_REVISION, "succeeded": BOOLEAN, "results": array(ref("OperationResult"))}),
    "BatchOperationResult": record({
        "status": described("An HTTP status. Unless it is 200, the result has the fields of an error.", COUNT),
        **_ERROR_DETAILS,
        **_VALUE_OR_BASE64,
        "value?": described("Text for a get, a number for an increment.", any_of(TEXT, INTEGER)),
        "number?": described("The number of an appended entry.", COUNT),
        **each("revision? deleted?", COUNT),
        "succeeded?": described("For a transaction, whether all its comparisons held.", BOOLEAN),
        "results?": described("For a transaction, the results of its operations.", array(ref("OperationResult"))),
        "store_revision?": described("For a get of a missing key, a `min_revision` that includes its deletion.", COUNT),
        "replayed?": _TRUE,
        **each("code? detail?", TEXT),
        "outcome?": _OUTCOME,
    }),
    "BatchResult": record({"results": array(ref("BatchOperationResult"))}),
    "Lease": record({"lease": LEASE, "ttl_ms": COUNT, **_REVISION}),
    "LeaseEnded": record({"lease": LEASE, "deleted": COUNT, **_REVISION}),
    "SessionOpened": record({"session": TEXT, "ttl_ms": COUNT, **_REVISION}),
    "Session": record({"session": TEXT, **_REVISION}),

    # Ranges.
    "Row": record({**_KEY_OR_BASE64, **_VALUE_OR_BASE64, **_REVISION}),
    "Page": record({**_REVISION, "keys": array(ref("Row")), **_NEXT_PAGE}),
    "KeyCount": record({**_REVISION, "count": COUNT}),
    "Scan": any_of(ref("Page"), ref("KeyCount")),
    "ScanLine": any_of(
        described("The first line.", record(_REVISION)),
        ref("Row"),
        described("The last line.", record({"count": COUNT, **_NEXT_PAGE})),
        described("The last line of a stream that failed.", record({"error": record(each("code title detail", TEXT))})),
    ),
    "ChangeEvent": record({
        **each("revision previous time_ms from_revision?", COUNT),
        "conflated?": _TRUE,
        **_AUTHOR,
        "changes": array(record({**_KEY_OR_BASE64, **_VALUE_OR_BASE64, "deleted?": _TRUE})),
    }),
    "ProgressEvent": record(each("revision previous", COUNT)),
    "CompactedEvent": record({"oldest_revision": COUNT, "reason": TEXT}),
    "DroppedEvent": record({"reason": TEXT}),
    "WatchEvent": described(
        "The data of the events `change`, `progress`, `compacted` and `dropped`.",
        any_of(ref("ChangeEvent"), ref("ProgressEvent"), ref("CompactedEvent"), ref("DroppedEvent")),
    ),

    # History.
    "Change": record(_CHANGE),
    "History": record({
        "key": TEXT,
        "changes": array(ref("Change")),
        **_REVISION,
        "oldest_revision": INTEGER,
        "purges": described(
            "Purges of the key, newest first.", array(record({**_REVISION, **each("time? by?", TEXT)}))
        ),
        "more": BOOLEAN,
        "next_revision": described("Send it as `revision` for the next page.", nullable(COUNT)),
    }),
    "RangeHistory": record({
        "changes": array(record({**_KEY_OR_BASE64, **_CHANGE, "purged?": described("The value was erased.", _TRUE)})),
        **each("from_revision to_revision", COUNT),
        "missing_before": described("Changes before this revision may be missing. Null if none are.", nullable(COUNT)),
        "more": BOOLEAN,
        "next_revision": described("The `from_revision` of the next page. Also send `to_revision`.", nullable(COUNT)),
    }),
    "AnyHistory": any_of(ref("History"), ref("RangeHistory")),
    "Purged": record({"key": TEXT, **_REVISION}),
    "KeyState": any_of(
        record({**_VALUE_OR_BASE64, **_REVISION, "bound?": described("The key had a ttl or a lease.", _TRUE)}),
        described("The state is no longer kept.", record({"oldest_revision": COUNT})),
    ),
    "Diff": record({
        **each("from_revision to_revision", COUNT),
        "keys": array(record({**_KEY_OR_BASE64, **each("before after", nullable(ref("KeyState")))})),
        **_NEXT_PAGE,
    }),
    "Rules": record({"rules": array(record(_RULE))}),
    "RuleSet": record({**_RULE, **_REVISION}),
    "RuleRemoved": record({"prefix": TEXT, **_REVISION}),

    # Nodes and the cluster.
    **status_schema.SCHEMAS,
    **space_schema.SCHEMAS,
    **load_schema.SCHEMAS,
    "LogLevel": record(each("level configured", _LOG_LEVEL)),
    "Digest": record({**each("applied_index revision keys", COUNT), "digest": TEXT}),
    "Member": record({
        "id": COUNT,
        **each("name host state", nullable(TEXT)),
        **each("http_port peer_port native_port match_index", nullable(COUNT)),
        "role": enum("voter", "learner", "joining", "leaving"),
        "incarnation": described("The id of the member's log.", TEXT),
        "public_keys": array(TEXT),
        "connected": BOOLEAN,
        "disk_full?": described("Whether the member has reported that its disk is full.", BOOLEAN),
        "caught_up": described("Whether it can be promoted. Only the leader knows.", nullable(BOOLEAN)),
    }),
    "Members": record({
        "cluster_id": TEXT,
        "leader": nullable(COUNT),
        **each("term index", COUNT),
        **each("committed joint", BOOLEAN),
        "members": array(ref("Member")),
        "read_leases?": described("Whether followers can answer linearizable reads without the leader.", BOOLEAN),
    }),
    "Leader": record(each("leader term", COUNT)),
    "Finding": record({
        **each("code sentence", TEXT),
        "severity": enum(*map(str, SEVERITIES)),
        **each("node part command host", nullable(TEXT)),
        "since_ms": nullable(COUNT),
    }),
    "Health": record({
        "observer": TEXT, "serves": BOOLEAN, "leader": nullable(TEXT), "findings": array(ref("Finding")),
    }),
    "Formats": record(dict.fromkeys(Versions._fields, COUNT)),
    "Versions": record({
        **each("in_use newest", ref("Formats")),
        "obstacles": array(TEXT),
        "members": array(record({
            "id": COUNT, **each("name release", nullable(TEXT)), "newest": nullable(ref("Formats")),
        })),
    }),

    # Tokens and roles.
    "Token": record(_TOKEN),
    "Tokens": record({"tokens": array(ref("Token"))}),
    "TokenCreated": record({**_TOKEN, "token": described("The secret. It is never shown again.", TEXT), **_REVISION}),
    "Roles": record({"roles": array(record({"name": TEXT, **_RIGHTS, "limits?": ref("Limits")}))}),
    "RoleSet": record({"name": TEXT, **_RIGHTS, **_REVISION}),
    "Removed": record({"name": TEXT, **_REVISION}),
}  # fmt: skip
