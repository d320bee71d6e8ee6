"""Reads and writes of keys, transactions and batches. fast_path.py answers most of these requests before Flask.

A key is taken literally from the percent-decoded path. Slashes are not merged, and dot segments are not resolved.
"""

from contextlib import suppress
from typing import Annotated

from flask import Blueprint, g
from pydantic import Field

from vaultdb import limits
from vaultdb.api.http import openapi
from vaultdb.api.http.access import KEYS, count_write, current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.headers import VALUE, ConditionalHeaders, ReadHeaders, WriteHeaders
from vaultdb.api.http.models.queries import ReadQuery
from vaultdb.api.http.operations import batches, reads, transactions, writes
from vaultdb.api.http.protocol.responses import HttpResponse, decoded
from vaultdb.api.http.server.loop_flask import cancel_on_disconnect
from vaultdb.api.http.signature import Body, Reply
from vaultdb.api.model.batches import BatchItems
from vaultdb.api.model.history import HistorySpec
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import ReadResult
from vaultdb.errors import BadRequest, PreconditionFailed
from vaultdb.kv import commands
from vaultdb.wire import ipc

blueprint = Blueprint("keys", __name__)

Value = Annotated[bytes, Body(bytes, limits.VALUE_BYTES_MAX, bytes)]
KeysToSet = Annotated[
    dict[str, str], Field(min_length=1, max_length=limits.COMMAND_OPERATIONS_MAX, examples=[{"price": "100.5"}])
]
Written = Annotated[HttpResponse, Reply(replies.Written, headers=("ETag", "Vaultdb-Ack"))]


@blueprint.post("/key")
@requires(KEYS)
async def put_keys(
    query: writes.PutQuery,
    headers: WriteHeaders,
    body: Annotated[list[tuple[bytes, bytes]], Body(KeysToSet, limits.HTTP_BODY_BYTES_MAX, writes.parse_pairs)],
) -> Written:
    """Set several keys atomically."""
    return await _execute(headers, writes.put_many(query, body))


@blueprint.post("/key/<key:key>/increment")
@requires(KEYS)
async def increment(
    key: bytes, headers: WriteHeaders, body: Annotated[transactions.Increment, Body(is_optional=True)]
) -> Annotated[HttpResponse, Reply(replies.Incremented, headers=("ETag",))]:
    """Increment a counter."""
    return await _execute(headers, writes.increment(key, body))


@blueprint.get("/key/<key:key>")
@requires(KEYS)
async def get_key(
    key: bytes, query: ReadQuery, headers: ReadHeaders
) -> Annotated[HttpResponse, Reply(replies.Value, headers=VALUE, media_type=openapi.RAW)]:
    """Read a key as JSON or raw bytes."""
    if not query.is_historical:
        return reads.read_response(key, query.level, headers, await current_node.read(key, level=query.level))
    if headers.if_match:
        raise BadRequest('If-Match cannot be combined with the parameter "revision" or "at"')
    cancel_on_disconnect()
    revision, time_ms = query.moment("revision", "at")
    spec = HistorySpec(ipc.VALUE, Range.of_key(key), revision, level=query.level, time_ms=time_ms)
    found = await current_node.history(spec)
    value, value_revision, *_ = found.value or (None, 0)
    result = ReadResult(value, value_revision, found.reply.applied_index, found.reply.revision, found.staleness_ms)
    return reads.read_response(key, query.level, headers, result, at=found.spec.revision)


@blueprint.put("/key/<key:key>")
@requires(KEYS)
async def put_key(key: bytes, query: writes.PutQuery, headers: ConditionalHeaders, body: Value) -> Written:
    """Set a key to the request body."""
    return await _execute(headers, *(writes.put(key, query, body, conditions) for conditions in headers.alternatives))


@blueprint.delete("/key/<key:key>")
@requires(KEYS)
async def delete_key(
    key: bytes, query: writes.AckQuery, headers: ConditionalHeaders
) -> Annotated[HttpResponse, Reply(replies.Deleted, headers=("Vaultdb-Ack",))]:
    """Delete a key."""
    return await _execute(headers, *(writes.delete(key, query, conditions) for conditions in headers.alternatives))


@blueprint.post("/append")
@requires(KEYS)
async def append(
    query: writes.AppendQuery, headers: WriteHeaders, body: Value
) -> Annotated[HttpResponse, Reply(replies.Appended, headers=("ETag",))]:
    """Append the request body to a tape."""
    return await _execute(headers, writes.append(query, body))


@blueprint.post("/txn")
@requires(KEYS)
async def transaction(
    headers: WriteHeaders,
    body: Annotated[
        commands.Txn, Body(transactions.Transaction, limits.HTTP_BODY_BYTES_MAX, transactions.parse_transaction)
    ],
) -> Annotated[HttpResponse, replies.TransactionResult]:
    """Execute a transaction."""
    return await _execute(headers, writes.transaction(body))


@blueprint.post("/batch")
@requires(KEYS)
async def batch(
    headers: WriteHeaders,
    body: Annotated[BatchItems, Body(batches.Batch, limits.HTTP_BODY_BYTES_MAX, batches.parse_items)],
) -> Annotated[HttpResponse, replies.BatchResult]:
    """Execute independent operations."""
    if batches.counts_as_write(body):
        count_write()
    return await batches.execute(g.caller.node, body, headers.idempotency_key)


async def _execute(headers: WriteHeaders, *attempts: writes.Write) -> HttpResponse:
    """Try the writes in order until the condition of one holds. There is one for each tag in If-Match."""
    count_write()
    first = headers.idempotency_key
    idempotency_keys = [first.nth(n) if first and len(attempts) > 1 else first for n in range(len(attempts))]

    async def attempt(position: int) -> HttpResponse:
        command, queued, respond = attempts[position]
        result = await current_node.write(command, queued=queued, idempotency_key=idempotency_keys[position])
        return decoded(respond(result))

    for position in range(len(attempts) - 1):
        with suppress(PreconditionFailed):
            return await attempt(position)
    return await attempt(-1)
