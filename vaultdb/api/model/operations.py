"""Builds operations and commands for both front ends. A transaction or batch describes an operation by these fields:

    {"put": k, "value": v | "value_base64": b, "ttl_ms": n, "lease": id}    ttl_ms or lease, or neither
    {"put_string": k, "value": v | "value_base64": b}                       only in a transaction
    {"delete": k}
    {"get": k}
    {"increment": k, "by": 1, "min": n, "max": n}                           integers, or the text of decimal numbers
    {"append": prefix, "value": v | "value_base64": b, "ttl_ms": n}
    {"last": prefix}                                                        only in a transaction

A conditional write becomes a transaction, so that the state machine checks the condition and writes in one step.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from vaultdb.api.model.idempotency import IdempotencyKey, derive_id
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import BadRequest, PreconditionFailed, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Command, Op

SESSION_BYTES = 16
_LEASE_BYTES = 8

_FIELDS_BY_VERB = {
    "put": frozenset(("put", "value", "value_base64", "ttl_ms", "lease")),
    "put_string": frozenset(("put_string", "value", "value_base64")),
    "delete": frozenset(("delete",)),
    "get": frozenset(("get",)),
    "increment": frozenset(("increment", "by", "min", "max")),
    "append": frozenset(("append", "value", "value_base64", "ttl_ms")),
    "last": frozenset(("last",)),
}


@lru_cache(maxsize=256)
def _verb(*names: str) -> str:
    """Return the verb of an operation with these fields. Raises BadRequest if they do not belong together."""
    verbs = [verb for verb in _FIELDS_BY_VERB if verb in names]
    if len(verbs) != 1:
        given = f"this one has {' and '.join(verbs)}" if verbs else "this one has none"
        raise BadRequest(
            "an operation must have exactly one of the fields put, delete, get, increment, append, last or"
            f" put_string; {given}"
        )
    verb = verbs[0]
    for name in names:
        if name not in _FIELDS_BY_VERB[verb]:
            raise BadRequest(f'the field "{name}" cannot be used with {verb}')
    return verb


def parse_operation(fields: dict[str, Any]) -> Op:
    """Build an operation from its decoded fields. Raises BadRequest, naming the field, or TooLarge."""
    verb = _verb(*fields)
    key = fields[verb]
    if "ttl_ms" in fields and fields["ttl_ms"] < 1:  # in the format of commands, 0 means none
        raise BadRequest(f"ttl_ms is {fields['ttl_ms']}; it must be at least 1")
    if verb == "put":
        if "ttl_ms" in fields and "lease" in fields:
            raise BadRequest('"ttl_ms" and "lease" cannot be combined; specify only one of them')
        lease = parse_lease(fields["lease"]) if "lease" in fields else 0
        return commands.op_put(key, value_of(fields), ttl_ms=fields.get("ttl_ms", 0), lease=lease)
    if verb == "put_string":
        return commands.op_put_string(key, value_of(fields))
    if verb == "increment":
        return commands.op_increment(key, fields.get("by", 1), fields.get("min"), fields.get("max"))
    if verb == "append":
        return commands.append(key, value_of(fields), ttl_ms=fields.get("ttl_ms", 0))
    if verb == "last":
        return commands.op_last(key)
    return commands.op_delete(key) if verb == "delete" else commands.op_get(key)


def compare_range(bounds: Mapping[str, bytes], count: int, revision: int) -> commands.Compare:
    """Build the comparison that a range is unchanged. Raises BadRequest or TooLarge.

    `bounds` has a "prefix", a "start", an "end" or several of them, so it can describe the part of a prefix that a scan
    with a limit has read.
    """
    if not bounds:
        raise BadRequest("the comparison has no range; specify a prefix, a start key or an end key")
    prefix = bounds.get("prefix", b"")
    end = min(filter(None, (commands.end_of_prefix(prefix), bounds.get("end"))), default=b"")
    return commands.compare_range(max(prefix, bounds.get("start", b"")), end, count, revision)


def as_command(operation: Op) -> Command:
    """Convert a put, delete, increment or append operation to a standalone command."""
    match operation:
        case [commands.PUT, key, value]:
            return commands.PUT, [key, value]
        case [commands.PUT, key, value, ttl_ms, lease]:
            return commands.PUT, [key, value], ttl_ms, lease
        case [commands.DELETE, key]:
            return commands.DELETE, [key]
    assert isinstance(operation, commands.Increment | commands.Append), (
        "internal error: this operation is valid only in a transaction"
    )
    return operation


def value_of(fields: dict[str, Any]) -> bytes:
    """The value in `value` or `value_base64`. Exactly one of these must be given."""
    if ("value" in fields) == ("value_base64" in fields):
        given = "both were given" if "value" in fields else "neither was given"
        raise BadRequest(f'expected either "value" or "value_base64", but {given}')
    value: bytes = fields["value"] if "value" in fields else fields["value_base64"]
    return value


def parse_lease(text: str) -> int:
    """Parse a lease id from hexadecimal digits. Raises BadRequest."""
    lease = int(text, 16) if re.fullmatch("[0-9A-Fa-f]{1,16}", text) else 0
    if not 1 <= lease < 2**63:
        raise BadRequest(
            f"the lease {shown(text)} is not valid; expected 1 to 16 hexadecimal digits, as returned by POST /lease"
        )
    return lease


def format_lease(lease: int) -> str:
    return f"{lease:x}"


def conditional(compares: Sequence[commands.Compare], operation: Op, key: bytes) -> commands.Txn:
    """Return a transaction that executes the operation if all of `compares` hold, and otherwise returns the revision of
    `key`.
    """
    return commands.txn(compares, [operation], [commands.op_get_revision(key)])


def conditional_result(result: WriteResult, key: bytes) -> WriteResult:
    """Convert the result of a transaction built by `conditional` to the result of its single operation. The returned
    `keys` is the number of deleted keys for a deletion, and is not reliable for other operations.

    Raises PreconditionFailed, with the key's current revision, if the condition did not hold.
    """
    (answer,) = result.op_results
    if result.succeeded:
        return result._replace(keys=answer if type(answer) is int else 1, body=answer)
    error = precondition_failed(key, answer)
    error.revision = result.revision
    error.replayed = result.replayed
    raise error


def precondition_failed(key: bytes, revision: int) -> PreconditionFailed:
    """Return the error for a failed condition. `revision` is the key's actual revision, or 0 if it does not exist."""
    state = f"has revision {revision}" if revision else "does not exist"
    return PreconditionFailed(f"the condition does not hold: the key {shown(key.decode())} {state}", revision)


def grant_lease(idempotency_key: IdempotencyKey | None, ttl_ms: int) -> commands.LeaseGrant:
    """Return the command that grants a new lease. Every retry with the same idempotency key gets the same lease id."""
    bits = int.from_bytes(derive_id(idempotency_key, b"lease", _LEASE_BYTES), "big")
    return commands.lease_grant((bits >> 1) or 1, ttl_ms)


def open_session(idempotency_key: IdempotencyKey | None, ttl_ms: int) -> commands.SessionOpen:
    """Return the command that opens a new session. Every retry with the same idempotency key gets the same
    session id.
    """
    return commands.session_open(derive_id(idempotency_key, b"session", SESSION_BYTES), ttl_ms)
