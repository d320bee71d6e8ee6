"""Converts the JSON of a transaction to a command, and its result to JSON. This module does no I/O."""

from typing import Annotated, Any, Required

from pydantic import Field, PlainValidator, WithJsonSchema
from typing_extensions import TypedDict

from vaultdb import decimals, limits
from vaultdb.api.http.protocol import json_body
from vaultdb.api.http.protocol.json_body import Base64, Count, Key, Text, TtlMs, WrongFormat
from vaultdb.api.http.protocol.json_rows import value_fields
from vaultdb.api.model.holds import with_hold
from vaultdb.api.model.operations import compare_range, parse_operation
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import RELATIONS, Command


def _number(value: Any) -> bytes:
    if type(value) not in (int, str):  # JSON libraries round fractions to binary floating point.
        raise WrongFormat('an integer, or a decimal number in a string such as "100.25"')
    return str(value).encode(errors="replace")


def _amount(value: Any) -> commands.Amount:
    if type(value) is int and commands.INTEGER_MIN <= value <= commands.INTEGER_MAX:
        return value
    if type(value) is not str or not decimals.has_point_or_exponent(text := value.encode(errors="replace")):
        raise WrongFormat('a 64-bit integer, or a quoted number with a decimal point or an exponent, such as "100.0"')
    return text


_DECIMAL = {"type": "string", "description": 'An exact decimal number, such as "100.0".'}
_NUMERIC = WithJsonSchema({"anyOf": [{"type": "integer", "format": "int64"}, _DECIMAL]})
_Amount = Annotated[commands.Amount, PlainValidator(_amount), _NUMERIC]
_OPERANDS = ("revision", "value", "value_base64", "number", "exists")
KEY_OPERATIONS = (
    "put value ttl_ms? lease?",
    "put value_base64 ttl_ms? lease?",
    "get",
    "delete",
    "increment by? min? max?",
)
APPENDS = ("append value ttl_ms?", "append value_base64 ttl_ms?")


@json_body.model(example={"by": 1, "min": 0, "max": 100})
class Increment(TypedDict, total=False):
    by: Annotated[_Amount, Field(description="The amount to add. The default is 1.")]
    min: _Amount
    max: _Amount


@json_body.model(*KEY_OPERATIONS, *APPENDS, "last", "put_string value", "put_string value_base64")
class Operation(Increment, total=False):
    put: Key
    delete: Key
    get: Key
    increment: Key
    append: Key
    last: Key
    put_string: Annotated[Key, Field(description="Like `put`, but Redis commands never take the value for a hash.")]
    value: Text
    value_base64: Base64
    ttl_ms: TtlMs
    lease: str


@json_body.model(*(f"key {operand} relation?" for operand in _OPERANDS))
class Comparison(TypedDict, total=False):
    key: Key
    revision: Annotated[Count, Field(description="A missing key has revision 0.")]
    value: Annotated[Text, Field(description="Values are compared byte by byte.")]
    value_base64: Base64
    number: Annotated[bytes, PlainValidator(_number), _NUMERIC]
    exists: Annotated[bool, Field(description="The relation must be `=`.")]
    relation: Annotated[str, Field(description="The default is `=`.", json_schema_extra={"enum": [*RELATIONS]})]


@json_body.model()
class RangeComparison(TypedDict, total=False):
    prefix: Text
    start: Text
    end: Text
    count: Required[Annotated[Count, Field(description="The number of keys that a scan found in the range.")]]
    unchanged_since: Required[Annotated[Count, Field(description="The revision of that scan.")]]


_RANGE_FIELDS = frozenset(RangeComparison.__annotations__)


def _parse_comparison(members: Any) -> commands.Compare:
    if type(members) is tuple and not _RANGE_FIELDS.isdisjoint(dict(members)):
        bounds = json_body.validate(RangeComparison, members)
        count, revision = bounds.pop("count"), bounds.pop("unchanged_since")
        return compare_range(bounds, count, revision)
    fields = json_body.validate(Comparison, members)
    if "key" not in fields:
        raise BadRequest('the field "key" is missing')
    given = [name for name in _OPERANDS if name in fields]
    if len(given) != 1:
        detail = f"this one has {' and '.join(given)}" if given else "this one has none"
        raise BadRequest(f"a comparison must have exactly one of the fields {', '.join(_OPERANDS)}; {detail}")
    relation = fields.get("relation", "=")
    if relation not in RELATIONS:
        raise BadRequest(f'the field "relation" is {shown(relation)}; it must be one of = != < > <= >=')
    key, operand = fields["key"], fields[given[0]]
    if given[0] == "revision":
        return commands.compare_revision(key, operand, RELATIONS[relation])
    if given[0] == "exists":
        if relation != "=":
            raise BadRequest(f'the field "relation" must be "=" in an "exists" comparison, not "{relation}"')
        return commands.compare_exists(key, operand)
    compare = commands.compare_number if given[0] == "number" else commands.compare_value
    return compare(key, operand, RELATIONS[relation])


def _parse_operation(members: Any) -> commands.Op:
    return parse_operation(json_body.validate(Operation, members))


_HOLD = (
    "A random id. If the comparisons fail, other writes to the compared keys wait for up to a second, until a"
    " transaction with the same id succeeds. It is not allowed in a batch."
)
Transaction = TypedDict(
    "Transaction",
    {
        "compare": Annotated[list[Comparison | RangeComparison], json_body.items("compare", _parse_comparison)],
        "then": Annotated[list[Operation], json_body.items("then", _parse_operation)],
        "else": Annotated[list[Operation], json_body.items("else", _parse_operation)],
        "hold": Annotated[Count, Field(description=_HOLD)],
    },
    total=False,
)
Transaction.__doc__ = "The operations in `then` are executed if all comparisons hold, and otherwise those in `else`."
json_body.model(example={"compare": [{"key": "price", "exists": True}], "then": [{"get": "price"}]})(Transaction)


def parse_transaction(body: bytes) -> commands.Txn:
    """Parse the body of POST /txn into a command. Raises BadRequest, naming the field and position, or TooLarge."""
    fields = json_body.parse(Transaction, body, limits.COMMAND_OPERATIONS_MAX)
    return with_hold(_transaction(fields), fields["hold"]) if "hold" in fields else _transaction(fields)


def parse_nested(members: Any, _default: object) -> commands.Txn:
    """Parse a transaction that is an operation of a batch."""
    if "hold" in (fields := json_body.validate(Transaction, members)):
        raise BadRequest('the field "hold" cannot be used in a batch; send the transaction to POST /txn')
    return _transaction(fields)


def _transaction(fields: dict[str, Any]) -> commands.Txn:
    if not fields.get("then") and not fields.get("else"):
        raise BadRequest('the transaction has no operations; add at least one to "then" or "else"')
    return commands.txn(fields.get("compare", []), fields.get("then", []), fields.get("else", []))


def result_document(command: Command, result: WriteResult) -> dict[str, Any]:
    """Return the response document of a transaction, with the results of the branch that it executed."""
    assert isinstance(command, commands.Txn)
    succeeded, revision = result.succeeded, result.revision
    operations = command.then if succeeded else command.otherwise
    results = [_operation_result(operations[at], answer, revision) for at, answer in enumerate(result.op_results)]
    return {"revision": revision, "succeeded": succeeded, "results": results}


def _operation_result(operation: commands.Op, answer: Any, revision: int) -> dict[str, Any]:
    kind, key = operation[commands.KIND_FIELD], operation[commands.OP_KEY_FIELD].decode()
    if kind == commands.GET:
        if answer is None:
            return {"key": key, "value": None, "revision": 0}
        value, value_revision = answer[:2]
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
