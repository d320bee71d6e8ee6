"""Turns validated write requests into commands, and their results into responses. This module does no I/O."""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from vaultdb import limits
from vaultdb.api.http.models.queries import FromText, Prefix, Query, TtlMs
from vaultdb.api.http.operations import transactions
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.conditions import Condition
from vaultdb.api.http.protocol.json_body import parse_members, type_name
from vaultdb.api.http.protocol.responses import HttpAnswer, HttpResponse
from vaultdb.api.http.server import greenlets
from vaultdb.api.model.errors import too_many_operations
from vaultdb.api.model.operations import as_command, conditional, parse_lease
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

Write = tuple[Command, bool, Callable[[WriteResult], HttpAnswer]]
"""A command, whether to respond as soon as it is queued, and the function that builds the response."""


class AckQuery(Query):
    ack: Literal["committed", "queued"] = Field(
        "committed", description="With `queued`, the node responds before the commit, so the write may be lost."
    )

    def check_headers(self, headers: Headers) -> None:
        if self.ack == "queued":
            for name in (b"idempotency-key", b"vaultdb-session", b"if-match", b"if-none-match"):
                if name in headers:
                    raise BadRequest(
                        f"ack=queued cannot be combined with the {name.decode().title()} header, because the response"
                        " is sent before the write is committed"
                    )


class PutQuery(AckQuery):
    ttl_ms: TtlMs = Field(0, description="Delete the key after this many milliseconds.")
    lease: Annotated[int, FromText(parse_lease, pattern="^[0-9A-Fa-f]{1,16}$")] = Field(
        0, description="Delete the key when this lease ends."
    )

    @model_validator(mode="after")
    def _check_expiry(self) -> Self:
        if self.ttl_ms and self.lease:
            raise BadRequest("ttl_ms and lease cannot be combined; specify only one of them")
        return self


class AppendQuery(Query):
    prefix: Prefix = Field(
        description="The tape. The new key is this prefix followed by a 20-digit number.", examples=["trades/"]
    )
    ttl_ms: TtlMs = Field(0, description="Delete the entry after this many milliseconds.")

    @model_validator(mode="after")
    def _check_prefix(self) -> Self:
        commands.check_tape_prefix(self.prefix)
        return self


def put(key: bytes, query: PutQuery, value: bytes, conditions: Sequence[Condition]) -> Write:
    return _key_write(key, commands.op_put(key, value, ttl_ms=query.ttl_ms, lease=query.lease), query, conditions)


def delete(key: bytes, query: AckQuery, conditions: Sequence[Condition]) -> Write:
    return _key_write(key, commands.op_delete(key), query, conditions)


def _key_write(key: bytes, operation: commands.Op, query: AckQuery, conditions: Sequence[Condition]) -> Write:
    if conditions:
        command: Command = conditional([commands.Compare(key, *condition) for condition in conditions], operation, key)
    else:
        command = as_command(operation)
    is_delete, queued = operation[commands.KIND_FIELD] == commands.DELETE, query.ack == "queued"
    return command, queued, partial(responses.written, is_delete, queued, command)


def put_many(query: PutQuery, pairs: list[tuple[bytes, bytes]]) -> Write:
    command = commands.put(greenlets.sliced(pairs), ttl_ms=query.ttl_ms, lease=query.lease)
    queued = query.ack == "queued"
    return command, queued, partial(responses.written, False, queued, command)


def increment(key: bytes, fields: transactions.Increment) -> Write:
    return commands.increment(key, fields.get("by", 1), fields.get("min"), fields.get("max")), False, _incremented


def _incremented(result: WriteResult) -> HttpResponse:
    headers = [(b"etag", b'"%d"' % result.revision)] if result.keys else []
    return responses.write_document({"revision": result.revision, "value": result.body}, result, headers=headers)


def append(query: AppendQuery, value: bytes) -> Write:
    return commands.append(query.prefix, value, ttl_ms=query.ttl_ms), False, partial(_appended, query.prefix)


def _appended(prefix: bytes, result: WriteResult) -> HttpResponse:
    document = transactions.appended(prefix, result.body, result.revision)
    return responses.write_document(document, result, headers=[(b"etag", b'"%d"' % result.revision)])


def transaction(txn: commands.Txn) -> Write:
    return txn, False, lambda result: responses.write_document(transactions.result_document(txn, result), result)


def parse_pairs(body: bytes) -> list[tuple[bytes, bytes]]:
    """Parse a JSON object of strings into keys and values. Raises BadRequest or TooLarge."""
    wanted = 'a JSON object of keys and string values, such as {"price": "100.50"}'
    members = parse_members(body, wanted, limits.COMMAND_OPERATIONS_MAX)
    if len(members) > limits.COMMAND_OPERATIONS_MAX:
        raise too_many_operations(limits.COMMAND_OPERATIONS_MAX)
    pairs: dict[bytes, bytes] = {}
    for key, value in greenlets.sliced(members):
        if type(value) is not str:
            message = f"the value of {shown(key)} is {type_name(value)}; values must be JSON strings"
            raise BadRequest(f'{message} (write "100.5", not 100.5). To store raw bytes, use PUT /key/<key>').naming(
                key=key
            )
        try:
            pairs[key.encode()] = value.encode()
        except UnicodeEncodeError as error:
            raise BadRequest(
                f"the key or value of {shown(key)} contains an unpaired surrogate, which is not valid Unicode"
            ) from error
    if not pairs:
        raise BadRequest("the JSON object is empty; it must have at least one key")
    if len(pairs) < len(members):
        ((key, _),) = Counter(key for key, _ in members).most_common(1)
        raise BadRequest(f"the key {shown(key)} is given twice in the JSON object").naming(key=key)
    return list(pairs.items())
