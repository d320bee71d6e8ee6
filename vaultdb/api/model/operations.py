"""Builds operations and commands for both front ends. A transaction or batch describes an operation by these fields:

    {"put": k, "value": v | "value_base64": b, "ttl_ms": n, "lease": id}    ttl_ms or lease, or neither
    {"delete": k}
    {"get": k}
    {"increment": k, "by": 1, "min": n, "max": n}

A conditional write becomes a transaction, so that the state machine checks the condition and writes in one step.
"""

from __future__ import annotations

import base64
import re
from typing import Any

from vaultdb.api.http.protocol import json_body
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Command, Op

FIELDS: dict[str, json_body.FieldParser] = {
    "put": json_body.utf8,
    "delete": json_body.utf8,
    "get": json_body.utf8,
    "increment": json_body.utf8,
    "value": json_body.utf8,
    "value_base64": json_body.base64,
    "ttl_ms": json_body.integer,
    "lease": json_body.string,
    "by": json_body.integer,
    "min": json_body.integer,
    "max": json_body.integer,
}
"""The parsers for the JSON fields of any operation. `parse_operation` checks which of them belong together."""

_FIELDS_BY_VERB = {
    "put": frozenset(("put", "value", "value_base64", "ttl_ms", "lease")),
    "delete": frozenset(("delete",)),
    "get": frozenset(("get",)),
    "increment": frozenset(("increment", "by", "min", "max")),
}


def parse_operation(fields: dict[str, Any]) -> Op:
    """Build an operation from its decoded fields. Raises BadRequest, naming the field, or TooLarge."""
    verbs = [verb for verb in _FIELDS_BY_VERB if verb in fields]
    if len(verbs) != 1:
        given = f"{' and '.join(verbs)} are given" if verbs else "none is given"
        raise BadRequest(f"an operation has exactly one of put, delete, get and increment; {given}")
    verb = verbs[0]
    for name in fields:
        if name not in _FIELDS_BY_VERB[verb]:
            raise BadRequest(f'the field "{name}" does not belong to {verb}')
    key = fields[verb]
    if verb == "put":
        if "ttl_ms" in fields and fields["ttl_ms"] < 1:  # in the format of commands, 0 means none
            raise BadRequest(f"ttl_ms is {fields['ttl_ms']}; it must be at least 1")
        if "ttl_ms" in fields and "lease" in fields:
            raise BadRequest("ttl_ms and lease exclude each other; a key has one of them at most")
        lease = parse_lease(fields["lease"]) if "lease" in fields else 0
        return commands.op_put(key, value_of(fields), ttl_ms=fields.get("ttl_ms", 0), lease=lease)
    if verb == "increment":
        return commands.op_increment(key, fields.get("by", 1), fields.get("min"), fields.get("max"))
    return commands.op_delete(key) if verb == "delete" else commands.op_get(key)


def as_command(operation: Op) -> Command:
    """Convert a put, delete or increment operation to a standalone command."""
    match operation:
        case [commands.PUT, key, value, *bound]:
            return [commands.PUT, [key, value], *bound]
        case [commands.DELETE, key]:
            return [commands.DELETE, [key]]
    return operation


def value_of(fields: dict[str, Any]) -> bytes:
    """The value in `value` or `value_base64`. Exactly one of these must be given."""
    if ("value" in fields) == ("value_base64" in fields):
        given = "both are given" if "value" in fields else "neither is given"
        raise BadRequest(f"exactly one of value and value_base64 is needed; {given}")
    value: bytes = fields["value"] if "value" in fields else fields["value_base64"]
    return value


def parse_lease(text: str) -> int:
    """Parse a lease id from hexadecimal digits. Raises BadRequest."""
    lease = int(text, 16) if re.fullmatch("[0-9A-Fa-f]{1,16}", text) else 0
    if not 1 <= lease < 2**63:
        raise BadRequest(f"the lease {shown(text)} is not 1 to 16 hexadecimal digits as POST /lease gives")
    return lease


def format_lease(lease: int) -> str:
    return f"{lease:x}"


def value_fields(value: bytes) -> dict[str, str]:
    """The JSON fields for a value: as text, or in base64 if it is not text."""
    try:
        return {"value": value.decode()}
    except UnicodeDecodeError:
        return {"value_base64": base64.b64encode(value).decode()}
