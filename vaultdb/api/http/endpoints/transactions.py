"""The endpoint POST /txn: converts JSON to a transaction, and its result to JSON. This module does no I/O.

    request    {"compare": [comparison, ...], "then": [operation, ...], "else": [operation, ...]}
    response   {"revision": R, "succeeded": true, "results": [one for each operation of the executed branch]}

A comparison is {"key": k, "relation": "="} with one of "revision": n, "value": v, "value_base64": b, "number": "1.5"
and "exists": true, or {"prefix": p, "start": s, "end": e, "count": n, "unchanged_since": revision} for a range.
model/operations.py describes an operation.
"""

from __future__ import annotations

from typing import Any

from vaultdb import decimals, limits
from vaultdb.api.http.protocol import json_body
from vaultdb.api.http.protocol.json_rows import value_fields
from vaultdb.api.model.operations import compare_range, parse_operation
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import RELATIONS, Command


def _number(value: Any) -> bytes:
    if type(value) is int:
        return b"%d" % value
    if type(value) is not str:  # JSON libraries round fractions to binary floating point
        raise json_body.WrongType('an integer, or a decimal number in a string such as "100.25"')
    return json_body.utf8(value)


def _amount(value: Any) -> commands.Amount:
    if type(value) is int:
        return json_body.integer(value)
    if type(value) is not str or not decimals.has_point_or_exponent(text := json_body.utf8(value)):
        raise json_body.WrongType('an integer, or a string with a decimal point or an exponent, such as "100.0"')
    return text


INCREMENT_FIELDS: dict[str, json_body.FieldParser] = dict.fromkeys(("by", "min", "max"), _amount)
OPERATION_FIELDS: dict[str, json_body.FieldParser] = {
    "put": json_body.utf8,
    "delete": json_body.utf8,
    "get": json_body.utf8,
    "increment": json_body.utf8,
    "append": json_body.utf8,
    "last": json_body.utf8,
    "value": json_body.utf8,
    "value_base64": json_body.base64,
    "ttl_ms": json_body.integer,
    "lease": json_body.string,
    **INCREMENT_FIELDS,
}
"""The parsers for the JSON fields of any operation. `parse_operation` checks which of them belong together."""
_COMPARE_FIELDS: dict[str, json_body.FieldParser] = {
    "key": json_body.utf8,
    "revision": json_body.integer,
    "value": json_body.utf8,
    "value_base64": json_body.base64,
    "number": _number,
    "exists": json_body.boolean,
    "relation": json_body.string,
}
_RANGE_FIELDS: dict[str, json_body.FieldParser] = {
    **dict.fromkeys(("prefix", "start", "end"), json_body.utf8),
    **dict.fromkeys(("count", "unchanged_since"), json_body.integer),
}
_OPERANDS = ("revision", "value", "value_base64", "number", "exists")


def parse_transaction(body: bytes) -> commands.Txn:
    """Parse the body of POST /txn into a command. Raises BadRequest, naming the field and position, or TooLarge."""
    return _transaction(json_body.parse(body, _SECTIONS, limits.COMMAND_OPERATIONS_MAX))


def parse_nested(members: Any) -> commands.Txn:
    """Parse a transaction that is an operation of a batch."""
    return _transaction(json_body.parse_fields(members, _SECTIONS))


def _transaction(fields: dict[str, Any]) -> commands.Txn:
    if not fields.get("then") and not fields.get("else"):
        raise BadRequest('the transaction has no operation; "then" or "else" must have at least one')
    return commands.txn(fields.get("compare", []), fields.get("then", []), fields.get("else", []))


def result_document(command: Command, result: WriteResult) -> dict[str, Any]:
    """Return the response document of a transaction, with the results of the branch that it executed."""
    assert isinstance(command, commands.Txn)
    operations = command.then if result.succeeded else command.otherwise
    results = [
        _operation_result(operation, answer, result.revision)
        for operation, answer in zip(operations, result.op_results, strict=True)
    ]
    return {"revision": result.revision, "succeeded": result.succeeded, "results": results}


def _operation_result(operation: commands.Op, answer: Any, revision: int) -> dict[str, Any]:
    kind, key = operation[commands.KIND_FIELD], operation[commands.OP_KEY_FIELD].decode()
    if kind == commands.GET:
        if answer is None:
            return {"key": key, "value": None, "revision": 0}
        value, value_revision = answer
        return {"key": key, **value_fields(value), "revision": value_revision}
    if kind == commands.DELETE:
        return {"key": key, "deleted": answer}
    if kind == commands.INCREMENT:
        return {"key": key, "value": answer, "revision": revision}
    if kind == commands.APPEND:
        return appended(operation[commands.OP_KEY_FIELD], answer, revision)
    if kind == commands.LAST:
        return {"key": key, "number": answer}
    return {"key": key, "revision": revision}


def appended(prefix: bytes, number: int, revision: int) -> dict[str, Any]:
    """Return the result of an append as a JSON object."""
    return {"key": commands.entry_key(prefix, number).decode(), "number": number, "revision": revision}


def _parse_range_compare(members: Any) -> commands.Compare:
    fields = json_body.parse_fields(members, _RANGE_FIELDS)
    count, revision = fields.pop("count", None), fields.pop("unchanged_since", None)
    if count is None or revision is None:
        raise BadRequest('the comparison of a range needs the fields "count" and "unchanged_since"')
    return compare_range(fields, count, revision)


def _parse_compare(members: Any) -> commands.Compare:
    if type(members) is tuple and any(name in _RANGE_FIELDS for name, _ in members):
        return _parse_range_compare(members)
    fields = json_body.parse_fields(members, _COMPARE_FIELDS)
    if "key" not in fields:
        raise BadRequest('the field "key" is missing')
    given = [name for name in _OPERANDS if name in fields]
    if len(given) != 1:
        detail = f"{' and '.join(given)} are given" if given else "none is given"
        raise BadRequest(f"a comparison has exactly one of {', '.join(_OPERANDS)}; {detail}")
    relation = fields.get("relation", "=")
    if relation not in RELATIONS:
        raise BadRequest(f'the field "relation" is {shown(relation)}; it must be one of = != < > <= >=')
    key, operand = fields["key"], fields[given[0]]
    if given[0] == "revision":
        return commands.compare_revision(key, operand, RELATIONS[relation])
    if given[0] == "exists":
        if relation != "=":
            raise BadRequest(f'the field "relation" is "{relation}"; with exists it can only be =')
        return commands.compare_exists(key, operand)
    compare = commands.compare_number if given[0] == "number" else commands.compare_value
    return compare(key, operand, RELATIONS[relation])


def _parse_operation(members: Any) -> Any:
    return parse_operation(json_body.parse_fields(members, OPERATION_FIELDS))


_SECTIONS = {
    "compare": json_body.array("compare", _parse_compare),
    "then": json_body.array("then", _parse_operation),
    "else": json_body.array("else", _parse_operation),
}
