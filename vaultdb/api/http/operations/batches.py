"""Parses the operations of POST /batch, and encodes their results. model/batches.py executes them."""

import json
import re
from collections.abc import Iterable
from itertools import repeat
from typing import Annotated, Any

from pydantic import Field, WrapValidator
from typing_extensions import TypedDict

from vaultdb import limits
from vaultdb.api.http.operations import transactions
from vaultdb.api.http.protocol import json_body, responses
from vaultdb.api.http.protocol.json_body import Members, parse_members
from vaultdb.api.http.protocol.json_rows import quoted, value_fields
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.server import greenlets
from vaultdb.api.model.batches import (
    BatchItem,
    BatchOutcome,
    batch_item,
    counted_status,
    error_position,
    execute_batch,
    transaction_item,
)
from vaultdb.api.model.errors import error_fields
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.node import KeyAccess
from vaultdb.api.model.operations import parse_operation
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import (
    BadRequest,
    NotFound,
    VaultError,
    shown,
)
from vaultdb.kv import commands
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD
from vaultdb.runtime import loop_slices

_FIRST_STATUS = re.compile(rb'\{"results": \[\{"status": (\d+)')


def parse_items(body: bytes) -> list[BatchItem]:
    """Parse the body of a batch. Raises BadRequest, naming field and position, or TooLarge."""
    operations_max = limits.COMMAND_OPERATIONS_MAX if b'"txn"' in body else limits.BATCH_OPERATIONS_MAX
    members = parse_members(body, "a JSON object whose fields are operations", operations_max)
    greenlets.checkpoint()
    items = _plain(members)
    if items is None:
        items = json_body.validate_body(Batch, members, limits.BATCH_OPERATIONS_MAX).get("operations")
    if not items:
        raise BadRequest('the batch is empty; the field "operations" must have at least one operation')
    return items


def _plain(members: Members) -> list[BatchItem] | None:
    """Parse the usual batch, which has only plain gets or only plain puts, in a fifth of the normal time. Returns None
    for any other batch, including an invalid one.
    """
    try:
        ((name, operations),) = members
        if name != "operations" or len(operations) > limits.BATCH_OPERATIONS_MAX or {*map(type, operations)} != {tuple}:
            return None
        if len(operations[0]) == 1:
            verbs, names = zip(*[member for (member,) in operations], strict=True)
            keys = _encoded(names, 1, limits.KEY_BYTES_MAX)
            return [*zip(repeat(commands.GET), keys, repeat(None), repeat(None))] if {*verbs} == {"get"} else None
        puts, contents = zip(*operations, strict=True)
        verbs, names = zip(*puts, strict=True)
        fields, texts = zip(*contents, strict=True)
        if {*verbs} != {"put"} or {*fields} != {"value"}:
            return None
        keys, values = _encoded(names, 1, limits.KEY_BYTES_MAX), _encoded(texts, 0, limits.VALUE_BYTES_MAX)
    except (ValueError, TypeError, LookupError):
        return None
    if commands.has_summary(values):
        return None
    written: list[commands.Command] = [(commands.PUT, [*pair]) for pair in zip(keys, values, strict=True)]
    return [*zip(repeat(commands.PUT), keys, repeat(None), written)]


def _encoded(texts: Iterable[str], bytes_min: int, bytes_max: int) -> list[bytes]:
    """Encode strings as UTF-8. Raises TypeError or ValueError if one is not a string, or is too short or too long."""
    encoded = [*map(str.encode, texts)]
    sizes = [*map(len, encoded)]
    if min(sizes) < bytes_min or max(sizes) > bytes_max:
        raise ValueError
    return encoded


def _parse_item(members: Any) -> BatchItem:
    fields = json_body.validate(BatchOperation, members)
    if "put_string" in fields:
        raise BadRequest('the "put_string" operation is allowed only in a transaction, not in a batch')
    if "txn" in fields:
        if len(fields) > 1:
            raise BadRequest(
                "a batch operation with a txn field cannot have other fields; move any conditions into the"
                ' transaction\'s "compare" array'
            )
        return transaction_item(fields["txn"])
    if_revision = fields.pop("if_revision", None)
    return batch_item(parse_operation(fields), if_revision)


@json_body.model(*(f"{names} if_revision?" for names in transactions.KEY_OPERATIONS), *transactions.APPENDS, "txn")
class BatchOperation(transactions.Operation, total=False):
    if_revision: Annotated[json_body.Count, Field(description="The revision that the key must have, or 0 for none.")]
    txn: Annotated[transactions.Transaction, WrapValidator(transactions.parse_nested)]


@json_body.model("operations", example={"operations": [{"put": "price", "value": "100.5"}, {"get": "size"}]})
class Batch(TypedDict, total=False):
    operations: Annotated[
        list[BatchOperation],
        Field(min_length=1, max_length=limits.BATCH_OPERATIONS_MAX),
        json_body.items("operations", _parse_item),
    ]


async def execute(node: KeyAccess, items: list[BatchItem], idempotency_key: IdempotencyKey | None) -> HttpResponse:
    if idempotency_key is not None:
        idempotency_key.nth(len(items) - 1)  # This checks that the longest derived key is within the limits.
    return response(await execute_as_json(node, items, idempotency_key))


async def execute_as_json(node: KeyAccess, items: list[BatchItem], idempotency_key: IdempotencyKey | None) -> list[str]:
    """Execute a batch, and return the result of each operation as JSON text."""
    outcomes, read_revision = await execute_batch(node, items, idempotency_key)
    results: list[str] = []
    async for part in loop_slices.steps("HTTP batch", outcomes):
        first = len(results)
        results += _results(first, items[first : first + len(part)], part, read_revision)
    return results


def _results(first_position: int, items: list[BatchItem], outcomes: list[Any], read_revision: int) -> list[str]:
    first_kind, _, _, _ = items[0]
    if first_kind == commands.GET:
        try:  # fast path: every get found a text value
            return [f'{{"status": 200, "value": {quoted(v.decode())}, "revision": {n}}}' for v, n in outcomes]
        except (TypeError, ValueError):  # a key is missing, expires, is not text, or failed
            pass
    return [
        f'{{"status": 200, "revision": {outcome.revision}}}'
        if item[commands.KIND_FIELD] == commands.PUT and isinstance(outcome, WriteResult) and not outcome.replayed
        else json.dumps(_document(position, item, outcome, read_revision), ensure_ascii=False)
        for position, (item, outcome) in enumerate(zip(items, outcomes, strict=True), first_position)
    ]


def _document(position: int, item: BatchItem, outcome: BatchOutcome, read_revision: int) -> dict[str, Any]:
    """The result of an operation as a JSON object."""
    kind, key, _, command = item
    if outcome is None:
        missing = NotFound(f"there is no key {shown(key.decode())}")
        return _document(position, item, missing, read_revision) | {"store_revision": read_revision}
    if isinstance(outcome, VaultError):
        refused = {"status": outcome.http_status, "code": outcome.code, "detail": str(outcome)}
        return refused | error_fields(outcome) | error_position(position, item)
    if not isinstance(outcome, WriteResult):
        value: Any = outcome[VALUE_FIELD]
        return {"status": 200} | value_fields(value) | {"revision": outcome[REVISION_FIELD]}
    document: dict[str, Any] = {"status": 200, "revision": outcome.revision}
    if kind == commands.DELETE:
        document["deleted"] = outcome.keys
    elif kind == commands.INCREMENT:
        document["value"] = outcome.body
    elif kind == commands.APPEND:
        document |= transactions.appended(key, outcome.body, outcome.revision)
    elif kind == commands.TXN and command is not None:
        document |= transactions.result_document(command, outcome)
    if outcome.replayed:
        document["replayed"] = True
    return document


def first_status(response: HttpResponse) -> int:
    """Return the HTTP status under which the node's request counters record a batch. It depends on the result of the
    batch's first operation.
    """
    first = _FIRST_STATUS.match(response.body)
    return response.status if first is None else counted_status(int(first[1]))


def counts_as_write(items: list[BatchItem]) -> bool:
    """Return whether the load statistics count a batch as a write. Its first operation decides."""
    return items[0][commands.KIND_FIELD] != commands.GET


def response(results: list[str]) -> HttpResponse:
    return responses.json_text(f'{{"results": [{", ".join(results)}]}}')
