"""The JSON form of `vaultdb txn`: the request and the response of POST /txn (docs/developing/writes.md).

The request is parsed by the server's own parser, and the resulting command is converted to the client's operations.
"""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any

import click

from vaultdb.cli import output
from vaultdb.cli.data.keys import printable
from vaultdb.cli.data.txn_text import ParsedTxn
from vaultdb.client._core.reading.tapes import entry_key
from vaultdb.client._core.requests import (
    Append,
    Comparison,
    Delete,
    Get,
    Increment,
    KeyRange,
    Last,
    Operation,
    Put,
    RangeState,
)
from vaultdb.client.values import Entry, Outcome
from vaultdb.errors import BadRequest, TooLarge
from vaultdb.kv import commands

Fields = dict[str, Any]

_SUBJECTS = {
    commands.REVISION: "revision",
    commands.VALUE: "value",
    commands.NUMBER: "number",
    commands.EXISTS: "exists",
}
_RELATIONS = {relation: symbol for symbol, relation in commands.RELATIONS.items()}


def parse(text: str) -> ParsedTxn:
    """Parse a transaction. Raises UsageError with the position of the invalid field."""
    from vaultdb.api.http.operations.transactions import parse_transaction  # imported late: the text form is faster

    try:
        _, compare, then, otherwise = parse_transaction(text.encode(errors="surrogateescape"))
    except (BadRequest, TooLarge) as error:
        raise click.UsageError(str(error)) from error
    if "hold" in (fields := json.loads(text)):
        raise click.UsageError('the field "hold" is only for programs that retry a transaction; remove it')
    comparisons = [*map(_comparison, compare, fields.get("compare", ()))]
    return ParsedTxn(comparisons, [*map(_operation, then)], [*map(_operation, otherwise)])


def _comparison(compare: Any, fields: Fields) -> Comparison:
    key, subject, relation, operand = compare
    if subject == commands.RANGE:  # The end of a prefix in the command may not be UTF-8.
        span = KeyRange(*(fields.get(name, "") for name in KeyRange._fields))
        return Comparison(key.decode(), "range", "=", RangeState(span, *operand[1:]))
    if subject == commands.NUMBER:
        operand = operand.decode()
    return Comparison(key.decode(), _SUBJECTS[subject], _RELATIONS[relation], operand)


def _operation(operation: Any) -> Operation:
    match operation:
        case [commands.PUT, key, value]:
            return Put(key.decode(), value)
        case [commands.PUT, key, value, ttl_ms, lease]:
            return Put(key.decode(), value, ttl_ms or None, f"{lease:x}" if lease else None)
        case [commands.INCREMENT, key, *amounts]:
            return Increment(key.decode(), *(Decimal(one.decode()) if type(one) is bytes else one for one in amounts))
        case [commands.APPEND, prefix, value, ttl_ms]:
            return Append(prefix.decode(), value, ttl_ms or None)
        case [commands.LAST, prefix]:
            return Last(prefix.decode())
        case [commands.DELETE, key]:
            return Delete(key.decode())
        case [commands.GET, key]:
            return Get(key.decode())
    raise AssertionError(f"internal error: the parser returned an unknown operation: {operation!r}")


def document(done: list[Operation], outcome: Outcome) -> Fields:
    """Return the outcome in the form of the response to POST /txn. `done` are the operations that were executed."""
    results = [_result(*one, outcome.revision) for one in zip(done, outcome.results, strict=True)]
    return {"revision": outcome.revision, "succeeded": outcome.succeeded, "results": results}


def _result(action: Operation, result: Any, revision: int) -> Fields:
    if isinstance(result, Entry):
        found = output.document(result.key, result.value, revision=result.revision)
        return found if result.value is not None else {"key": result.key, "value": None, "revision": 0}
    if isinstance(action, Delete):
        return {"key": action.key, "deleted": int(result)}
    if isinstance(action, Increment):
        return {"key": action.key, "value": printable(result), "revision": revision}
    if isinstance(action, Append):
        return {"key": entry_key(action.key, result), "number": result, "revision": revision}
    if isinstance(action, Last):
        return {"key": action.key, "number": result}
    return {"key": action.key, "revision": result}
