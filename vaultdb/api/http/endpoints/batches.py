"""POST /batch: many independent operations in one request, each with an outcome of its own. Its writes begin in one
turn.

    {"operations": [operation, ...]}     operations: api/model/operations.py; each may have "if_revision": n, 0 for no
    such key
    {"results": [{"status": 200, ...} | {"status": 412, "code": ..., "detail": ..., "operation": ..., ...}, ...]}

A batch is not a transaction: some operations may be done and others not, and each write has a revision of its own.
Writes take effect in their order. It is not defined which writes of the same batch a get sees. Gets are read together,
as many as fit into a message of storage, until the answer has no room for more.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from itertools import accumulate, repeat
from typing import Any

from vaultdb import limits
from vaultdb.api.http.protocol import conditions, json_body, responses
from vaultdb.api.http.protocol.json_body import Members, parse_members
from vaultdb.api.http.protocol.json_rows import quoted
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model import operations as single
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.node import KeyAccess, read, write_all
from vaultdb.api.model.results import Versioned, WriteResult
from vaultdb.errors import (
    BadRequest,
    Forbidden,
    NotFound,
    PreconditionFailed,
    TooLarge,
    Unavailable,
    VaultError,
    shown,
)
from vaultdb.kv import commands
from vaultdb.kv.commands import Command, Op
from vaultdb.runtime.clock import deadline_after_ms, ms_until

GETS_TIMEOUT_MS = 5_000
"""The time limit for all gets of a batch. Gets that have not started by then fail."""
_RESULT_OVERHEAD_BYTES = 256
"""The approximate size of a get's result in JSON, not counting its value."""

BatchItem = tuple[int, bytes, int | None, Command | None]
"""One operation of a batch: its kind (kv.commands), its key, the revision that the key must have, and its command (None
for a get). It is a plain tuple for speed, because a batch has up to a thousand.
"""
BatchItems = list[BatchItem]
BatchOutcome = WriteResult | Versioned | VaultError | None
"""The outcome of one operation. That of a get is the value, or None if the key does not exist."""


def parse_items(body: bytes, idempotency_key: IdempotencyKey | None) -> list[BatchItem]:
    """Parse the body of a batch. Raises BadRequest, naming field and position, or TooLarge."""
    members = parse_members(body, "a JSON object whose fields are operations", limits.BATCH_OPERATIONS_MAX)
    items = _plain(members)
    if items is None:
        items = json_body.parse_body_fields(members, _FIELDS, limits.BATCH_OPERATIONS_MAX).get("operations")
    if not items:
        raise BadRequest('the batch is empty; the field "operations" must have at least one operation')
    if idempotency_key is not None:
        idempotency_key.nth(len(items) - 1)  # checks that the longest derived key is within the limits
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
            verbs, idempotency_keys = zip(*[member for (member,) in operations], strict=True)
            keys = _encoded(idempotency_keys, 1, limits.KEY_BYTES_MAX)
            return [*zip(repeat(commands.GET), keys, repeat(None), repeat(None))] if {*verbs} == {"get"} else None
        puts, contents = zip(*operations, strict=True)
        verbs, idempotency_keys = zip(*puts, strict=True)
        fields, texts = zip(*contents, strict=True)
        if {*verbs} != {"put"} or {*fields} != {"value"}:
            return None
        keys, values = _encoded(idempotency_keys, 1, limits.KEY_BYTES_MAX), _encoded(texts, 0, limits.VALUE_BYTES_MAX)
    except (ValueError, TypeError, LookupError):
        return None
    written = [[commands.PUT, [*pair]] for pair in zip(keys, values, strict=True)]
    return [*zip(repeat(commands.PUT), keys, repeat(None), written)]


def _encoded(texts: Iterable[str], bytes_min: int, bytes_max: int) -> list[bytes]:
    """Encode strings as UTF-8. Raises TypeError or ValueError if one is not a string, or is too short or too long."""
    encoded = [*map(str.encode, texts)]
    sizes = [*map(len, encoded)]
    if min(sizes) < bytes_min or max(sizes) > bytes_max:
        raise ValueError
    return encoded


def _parse_item(members: Any) -> BatchItem:
    fields = json_body.parse_fields(members, _OPERATION_FIELDS)
    if_revision = fields.pop("if_revision", None)
    return batch_item(single.parse_operation(fields), if_revision)


_OPERATION_FIELDS: json_body.FieldParsers = {**single.FIELDS, "if_revision": json_body.integer}
_FIELDS: json_body.FieldParsers = {"operations": json_body.array("operations", _parse_item)}


def batch_item(operation: Op, if_revision: int | None) -> BatchItem:
    """Return the batch item for an operation. `if_revision` is the revision that the key must have, 0 if the key must
    not exist, or None for no condition. Raises BadRequest or TooLarge.
    """
    kind, key = operation[:2]
    if if_revision is not None and if_revision < 0:
        raise BadRequest(f"if_revision is {if_revision}; it must be 0 (no such key) or a revision")
    if kind == commands.GET:
        return kind, key, if_revision, None
    if if_revision is None:
        return kind, key, None, single.as_command(operation)
    compares = [commands.compare_revision(key, if_revision)]
    return kind, key, if_revision, conditions.conditional(compares, operation, key)


async def execute_as_json(node: KeyAccess, items: list[BatchItem], idempotency_key: IdempotencyKey | None) -> list[str]:
    """Execute a batch, and return the result of each operation as JSON text."""
    outcomes: Any = await execute_batch(node, items, idempotency_key)
    if items[0][0] == commands.GET:
        try:  # fast path: every get found a text value
            return [f'{{"status": 200, "value": {quoted(v.decode())}, "revision": {n}}}' for v, n in outcomes]
        except (TypeError, ValueError):  # a key is missing, expires, is not text, or failed
            pass
    return [
        f'{{"status": 200, "revision": {outcome.revision}}}'
        if item[0] == commands.PUT and isinstance(outcome, WriteResult) and not outcome.replayed
        else json.dumps(_document(position, item, outcome), ensure_ascii=False)
        for position, (item, outcome) in enumerate(zip(items, outcomes, strict=True))
    ]


async def execute_batch(
    node: KeyAccess, items: list[BatchItem], idempotency_key: IdempotencyKey | None
) -> list[BatchOutcome]:
    """Execute a batch, and return the outcome of each item. The gets are read while the writes are in flight."""
    gets = [key for _, key, _, command in items if command is None]
    if len(gets) == len(items):
        outcomes = await _read(node, gets)
    else:
        writes = [(position, item[3]) for position, item in enumerate(items) if item[3] is not None]
        idempotency_keys = (
            None if idempotency_key is None else [idempotency_key.nth(position) for position, _ in writes]
        )
        pending = write_all(node, [command for _, command in writes], idempotency_keys)
        outcomes = await _read(node, gets) if gets else []
        for (position, _), outcome in zip(writes, await pending, strict=True):
            outcomes.insert(position, outcome)
    for position in [position for position, item in enumerate(items) if item[2] is not None]:
        outcomes[position] = _check_revision(items[position], outcomes[position])
    return outcomes


async def _read(node: KeyAccess, keys: Sequence[bytes]) -> list[BatchOutcome]:
    """Read the keys until their values reach the size limit of a response. A forbidden key does not affect the others.
    If several reads are needed, the later ones are at least as fresh as the first.
    """
    found: list[BatchOutcome] = []
    level, free_bytes = LINEARIZABLE, limits.BATCH_ANSWER_BYTES_MAX
    deadline_ns = deadline_after_ms(GETS_TIMEOUT_MS)
    while len(found) < len(keys):
        if ms_until(deadline_ns) <= 0:
            late = Unavailable(f"the gets before this one took {GETS_TIMEOUT_MS} ms; it was not read")
            return [*found, *[late] * (len(keys) - len(found))]
        try:
            values = await read(node, keys[len(found) :], level)
        except Forbidden as refusal:
            found.append(refusal)
            continue
        except VaultError as refusal:
            return [*found, *[refusal] * (len(keys) - len(found))]
        level = ConsistencyLevel("session", min_revision=values.revision)
        sizes = [
            _RESULT_OVERHEAD_BYTES if one is None else _RESULT_OVERHEAD_BYTES + len(one[0]) for one in values.found
        ]
        if sum(sizes) > free_bytes:
            too_large = TooLarge(f"the values are over the limit of {limits.BATCH_ANSWER_BYTES_MAX} bytes of an answer")
            fitting = sum(size <= free_bytes for size in accumulate(sizes))
            found += values.found[:fitting]
            return [*found, *[too_large] * (len(keys) - len(found))]
        found += values.found
        free_bytes -= sum(sizes)
    return found


def _check_revision(item: BatchItem, outcome: BatchOutcome) -> BatchOutcome:
    """Return the outcome of an operation with `if_revision`, which is PreconditionFailed if the key had another
    revision.
    """
    _, key, if_revision, command = item
    if isinstance(outcome, VaultError):
        return outcome
    if command is not None:
        assert isinstance(outcome, WriteResult), "it is a write"
        try:
            return conditions.conditional_result(outcome, key)
        except VaultError as refusal:
            return refusal
    revision = 0 if outcome is None else outcome[1]
    if revision == if_revision:
        return outcome
    message = f"the key {shown(key.decode(errors='replace'))} has revision {revision}, not {if_revision}"
    return PreconditionFailed(message, revision)


def _document(position: int, item: BatchItem, outcome: BatchOutcome) -> dict[str, Any]:
    """The result of an operation as a JSON object."""
    kind, key, *_ = item
    if outcome is None:
        outcome = NotFound(f"there is no key {shown(key.decode())}")
    if isinstance(outcome, VaultError):
        refused = {"status": outcome.http_status, "code": outcome.code, "detail": str(outcome)}
        return refused | responses.error_fields(outcome) | {"operation": f"operations[{position}]", "key": key.decode()}
    if not isinstance(outcome, WriteResult):
        value: Any = outcome[0]
        return {"status": 200} | single.value_fields(value) | {"revision": outcome[1]}
    document: dict[str, Any] = {"status": 200, "revision": outcome.revision}
    if kind == commands.DELETE:
        document["deleted"] = outcome.keys
    elif kind == commands.INCREMENT:
        document["value"] = outcome.body
    if outcome.replayed:
        document["replayed"] = True
    return document


def response(results: list[str]) -> HttpResponse:
    return responses.json_text(f'{{"results": [{", ".join(results)}]}}')
