"""Executes batches: many independent operations, each with its own outcome.

A batch is not a transaction. Some operations may succeed while others fail, and each write has its own revision. Writes
are proposed together, and take effect in their order. It is undefined which writes of the same batch a get sees. Gets
are read together, as many as fit into one message from storage, until the values reach the size limit of a response.

An operation may be a whole transaction. It has the same command, result and errors as if it had been sent alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate

from vaultdb import limits
from vaultdb.api.model.errors import too_many_operations
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.node import KeyAccess, read, write_all
from vaultdb.api.model.operations import as_command, conditional, conditional_result
from vaultdb.api.model.results import Versioned, WriteResult
from vaultdb.errors import BadRequest, Busy, Forbidden, PreconditionFailed, TooLarge, Unavailable, VaultError, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Command, Op
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD
from vaultdb.runtime.clock import deadline_after_ms, ms_until

GETS_TIMEOUT_MS = 5_000
"""The time limit for all gets of a batch. Gets that have not started by then fail."""
_TXN_OPERATIONS_MAX = limits.COMMAND_OPERATIONS_MAX
_RESULT_OVERHEAD_BYTES = 256
"""The approximate size of a get's result in JSON, not counting its value."""
BatchItem = tuple[int, bytes, int | None, Command | None]
"""One operation of a batch: its kind (kv.commands), its key, the revision that the key must have, and its command (None
for a get). It is a plain tuple for speed, because a batch can have a thousand operations.
"""
BatchItems = list[BatchItem]
BatchOutcome = WriteResult | Versioned | VaultError | None
"""The outcome of one operation: a WriteResult for a write, the value for a get, None for a get of a missing key, or a
VaultError if the operation failed.
"""


def batch_item(operation: Op, if_revision: int | None) -> BatchItem:
    """Return the batch item for an operation. `if_revision` is the revision that the key must have, 0 if the key must
    not exist, or None for no condition. Raises BadRequest or TooLarge.
    """
    kind, key = operation[:2]
    if if_revision is not None and if_revision < 0:
        raise BadRequest(
            f"if_revision is {if_revision}; it must be a positive revision, or 0 if the key must not exist"
        )
    if kind == commands.LAST:
        raise BadRequest('the "last" operation is allowed only in a transaction, not in a batch')
    if kind == commands.APPEND and if_revision is not None:
        raise BadRequest("if_revision cannot be used with append, which always creates a new key; use a transaction")
    if kind == commands.GET:
        return kind, key, if_revision, None
    if if_revision is None:
        return kind, key, None, as_command(operation)
    compares = [commands.compare_revision(key, if_revision)]
    return kind, key, if_revision, conditional(compares, operation, key)


def transaction_item(transaction: commands.Txn) -> BatchItem:
    """Return the batch item for a transaction, which has no key of its own."""
    return commands.TXN, b"", None, transaction


def error_position(position: int, item: BatchItem) -> dict[str, str]:
    """Return the fields by which an error names its item. The error of a transaction already uses these fields for
    the operation that failed within it.
    """
    kind, key, _, _ = item
    return {} if kind == commands.TXN else {"operation": f"operations[{position}]", "key": key.decode(errors="replace")}


async def execute_batch(
    node: KeyAccess, items: list[BatchItem], idempotency_key: IdempotencyKey | None
) -> tuple[list[BatchOutcome], int]:
    """Execute a batch. Return the outcome of each item, and the revision of the store that the gets have seen, or 0 if
    no key was read. The gets are read while the writes are in flight.

    Raises Busy if a rate limit of the client's token refuses the batch, which then has no effect. The gets are charged
    to the read limit before any write is proposed. Otherwise the limit could refuse the gets after the writes had taken
    effect. The client would then retry the whole batch, and on giving up would wrongly report that nothing was written.

    Raises TooLarge if the transactions together have more comparisons and operations than a single one may have.
    """
    transactions = [command for kind, _, _, command in items if kind == commands.TXN and type(command) is commands.Txn]
    if sum(len(one.compares) + len(one.then) + len(one.otherwise) for one in transactions) > _TXN_OPERATIONS_MAX:
        raise too_many_operations(_TXN_OPERATIONS_MAX)
    gets = [key for _, key, _, command in items if command is None]
    reader = node.reserve_reads(len(gets)) if gets else node
    if len(gets) == len(items):
        outcomes, read_revision = await _read(reader, gets)
    else:
        writes = [(position, command) for position, (_, _, _, command) in enumerate(items) if command is not None]
        idempotency_keys = (
            None if idempotency_key is None else [idempotency_key.nth(position) for position, _ in writes]
        )
        pending = write_all(node, [command for _, command in writes], idempotency_keys)
        outcomes, read_revision = await _read(reader, gets)
        written = await pending
        if isinstance(first := written[0], Busy) and "limit" in first.about:
            raise first
        for (position, _), outcome in zip(writes, written, strict=True):
            outcomes.insert(position, outcome)
    for position in [position for position, (_, _, if_revision, _) in enumerate(items) if if_revision is not None]:
        outcomes[position] = _check_revision(items[position], outcomes[position])
    return outcomes, read_revision


def counted_status(status: int) -> int:
    """Return the HTTP status under which the node's request counters record a batch, given the status of its first
    operation. The response to a batch is a success even if its operations fail, but the counters must still show when
    the node is overloaded or unavailable.
    """
    return status if status >= 500 or status == Busy.http_status else 200


async def _read(node: KeyAccess, keys: Sequence[bytes]) -> tuple[list[BatchOutcome], int]:
    """Read the keys until their values reach the size limit of a response. A forbidden key does not affect the others.
    If several reads are needed, the later ones are at least as fresh as the first.
    """
    found: list[BatchOutcome] = []
    level, free_bytes = LINEARIZABLE, limits.BATCH_ANSWER_BYTES_MAX
    deadline_ns = deadline_after_ms(GETS_TIMEOUT_MS)
    while len(found) < len(keys):
        if ms_until(deadline_ns) <= 0:
            late = Unavailable(
                f"the key was not read, because the earlier gets of the batch used up the timeout of {GETS_TIMEOUT_MS}"
                " ms"
            )
            return [*found, *[late] * (len(keys) - len(found))], level.min_revision
        try:
            values = await read(node, keys[len(found) :], level)
        except Forbidden as refusal:
            found.append(refusal)
            continue
        except VaultError as refusal:
            return [*found, *[refusal] * (len(keys) - len(found))], level.min_revision
        level = ConsistencyLevel(min_revision=values.revision)
        sizes = [
            _RESULT_OVERHEAD_BYTES if one is None else _RESULT_OVERHEAD_BYTES + len(one[VALUE_FIELD])
            for one in values.found
        ]
        if sum(sizes) > free_bytes:
            too_large = TooLarge(
                f"the values exceed the response limit of {limits.BATCH_ANSWER_BYTES_MAX} bytes; request fewer keys"
            )
            fitting = sum(size <= free_bytes for size in accumulate(sizes))
            found += values.found[:fitting]
            return [*found, *[too_large] * (len(keys) - len(found))], level.min_revision
        found += values.found
        free_bytes -= sum(sizes)
    return found, level.min_revision


def _check_revision(item: BatchItem, outcome: BatchOutcome) -> BatchOutcome:
    """Return the outcome of an operation with `if_revision`, which is PreconditionFailed if the key had another
    revision.
    """
    _, key, if_revision, command = item
    if isinstance(outcome, VaultError):
        return outcome
    if command is not None:
        assert isinstance(outcome, WriteResult), "internal error: a write in a batch returned the result of a read"
        try:
            return conditional_result(outcome, key)
        except VaultError as refusal:
            return refusal
    revision = 0 if outcome is None else outcome[REVISION_FIELD]
    if revision == if_revision:
        return outcome
    message = f"the key {shown(key.decode(errors='replace'))} has revision {revision}, not {if_revision}"
    return PreconditionFailed(message, revision)
