"""Encodes the client's requests as VAULT.* commands in the Redis protocol, and decodes the replies
(docs/developing/protocol.md). This module does no I/O.

hiredis packs the commands and parses the replies, in C.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import chain, islice, repeat
from typing import Any

import hiredis

from vaultdb.client._core.requests import (
    NATIVE_CURSOR,
    TRANSACTIONS,
    Append,
    Batch,
    Bounded,
    CloseSession,
    Comparison,
    Delete,
    DeleteRange,
    Get,
    GetMany,
    GrantLease,
    Increment,
    KeepLease,
    KeepSession,
    KeyRange,
    KeyState,
    Last,
    NodeReply,
    OpenSession,
    Operation,
    PageRows,
    Put,
    PutMany,
    PutString,
    RawEvent,
    ReadLevel,
    Request,
    Result,
    RevokeLease,
    ScanPage,
    Txn,
    TxnReply,
    WatchRequest,
    WriteId,
)
from vaultdb.client._transport.error_decoder import compacted_error, decode_error, strip_batch_position
from vaultdb.errors import Unavailable, Unknown, VaultError
from vaultdb.runtime.interrupts import raise_if_foreign

WATCH_NAME = "w"
"""The name under which a watch is registered. One name suffices, because a connection has only one watch."""
Words = tuple[str | bytes, ...]
"""A command. It has no numbers, because hiredis crashes if a signal handler raises while it formats one."""


class NotNative(Unavailable):
    """The server does not know the VAULT.* commands, or belongs to another cluster. The client falls back to HTTP for
    this node.
    """


# Requests.


def encode_request(request: Request, write_id: WriteId | None) -> bytes:
    words = _ENCODERS[type(request)](request)
    if write_id is not None:
        session, sequence, lowest = write_id
        words = "VAULT.ONCE", session, f"{sequence}", f"{lowest}", *words
    return pack_command(words)


def pack_command(words: Words) -> bytes:
    command: bytes = hiredis.pack_command(words)  # type: ignore[arg-type]
    return command


def _level(level: ReadLevel) -> str:
    if isinstance(level.read, Bounded):
        return f"bounded:{level.read.max_staleness_ms}"
    return f"session:{level.min_revision}" if level.read == "session" else level.read


def _range(span: KeyRange) -> Words:
    if span.prefix is not None:
        return "PREFIX", span.prefix
    return (*(("START", span.start) if span.start else ()), *(("END", span.end) if span.end else ()))


def _page(request: ScanPage) -> Words:
    limit = (*_options(LIMIT=request.limit), *["FINAL"] * request.is_final)
    if request.cursor:
        return "VAULT.NEXT", request.cursor.removeprefix(NATIVE_CURSOR), *limit
    options = [word for word, is_set in (("REVERSE", request.reverse), ("KEYS", request.keys_only)) if is_set]
    return "VAULT.SCAN", _level(request.level), *_range(request.range), *limit, *options


def _watch(request: WatchRequest) -> Words:
    options = _options(FROM=request.from_revision, PROGRESS=request.progress_ms)
    conflate = ("CONFLATE",) if request.conflate else ()
    return "VAULT.WATCH", WATCH_NAME, *_range(request.range), *options, *conflate, "AUTHORS"


def _operation(one: Operation) -> Words:
    """Return the Redis protocol arguments that encode one operation of a transaction or batch. Prefixing the first
    argument with `VAULT.` turns them into a standalone command.
    """
    if type(one) is Put:
        key, value, ttl_ms, lease, if_revision = one
        if ttl_ms is None and lease is None and if_revision is None:
            return "PUT", key, value
        return "PUT", key, value, *_options(TTL=ttl_ms, LEASE=lease, IF=if_revision)
    if type(one) is Increment:
        return "INCREMENT", one.key, *_options(**one.amounts())
    if type(one) is Delete:
        return "DELETE", one.key, *_options(IF=one.if_revision)
    if type(one) is Append:
        return "APPEND", one.key, one.value, *(() if one.ttl_ms is None else ("TTL", str(one.ttl_ms)))
    if type(one) is PutString:
        return "PUTSTRING", one.key, one.value
    return "LAST" if type(one) is Last else "GET", one.key


def _options(**options: Any) -> Iterator[str]:
    return chain.from_iterable(
        (name.upper(), value if isinstance(value, str) else str(value))
        for name, value in options.items()
        if value is not None
    )


def _single_command(one: Operation) -> Words:
    word, *rest = _operation(one)
    return ("VAULT.BATCH", word, *rest) if _goes_as_batch(one) else (f"VAULT.{word!s}", *rest)


def _goes_as_batch(request: Request | Operation) -> bool:
    """Return whether a single write must be sent as a VAULT.BATCH with one operation, as it always is over HTTP.

    This matters only with `if_revision=0`. The node then builds different commands for a batch and for a standalone
    write, so it would not recognize a retry over the other protocol as the same write.
    """
    return isinstance(request, (Put, Delete)) and request.if_revision == 0


def _compare(one: Comparison) -> Words:
    if one.what == "range":
        return "UNCHANGED", *_options(**one.operand.bounds(), count=one.operand.keys, since=one.operand.revision)
    if one.what == "exists":
        return "EXISTS" if one.operand else "MISSING", one.key
    operand = str(int(one.operand)) if one.what == "revision" else one.operand
    return one.what.upper(), one.key, one.relation, operand


def _txn(request: Txn) -> Words:
    compare = ("IF", *chain.from_iterable(map(_compare, request.compare))) if request.compare else ()
    otherwise = ("ELSE", *chain.from_iterable(map(_operation, request.otherwise))) if request.otherwise else ()
    return "VAULT.TXN", *compare, "THEN", *chain.from_iterable(map(_operation, request.then)), *otherwise


def _put_many(request: PutMany) -> Words:
    if request.ttl_ms is not None or request.lease is not None:
        return _txn(request.txn())
    puts: Iterable[Words] = zip(repeat("PUT"), request.keys, request.values, strict=False)
    return "VAULT.TXN", "THEN", *chain.from_iterable(puts)


def _batch_item(one: Operation | Txn | PutMany) -> Words:
    if not isinstance(one, TRANSACTIONS):
        return _operation(one)
    _, *arguments = _ENCODERS[type(one)](one)
    return "TXN", str(len(arguments)), *arguments


def _get_many(request: GetMany) -> Words:
    return "VAULT.GET" if request.with_revisions else "VAULT.VALUES", _level(request.level), *request.keys


_ENCODERS: dict[type, Callable[[Any], Words]] = {
    Get: lambda request: ("VAULT.GET", _level(request.level), request.key),
    GetMany: _get_many,
    ScanPage: _page,
    WatchRequest: _watch,
    Put: _single_command,
    Delete: _single_command,
    Increment: _single_command,
    Append: _single_command,
    DeleteRange: lambda request: (
        *("VAULT.DELETERANGE", *(_range(request.range) or ("PREFIX", ""))),
        *("LIMIT", str(request.limit)),
    ),
    Txn: _txn,
    PutMany: _put_many,
    Batch: lambda request: ("VAULT.BATCH", *chain.from_iterable(map(_batch_item, request.operations))),
    GrantLease: lambda request: ("VAULT.LEASE", "GRANT", str(request.ttl_ms)),
    KeepLease: lambda request: ("VAULT.LEASE", "KEEP", request.lease),
    RevokeLease: lambda request: ("VAULT.LEASE", "REVOKE", request.lease),
    KeepSession: lambda request: ("VAULT.SESSION", "KEEP", request.session),
    CloseSession: lambda request: ("VAULT.SESSION", "CLOSE", request.session),
    OpenSession: lambda request: ("VAULT.IDEMPOTENT", request.key, "VAULT.SESSION", "OPEN", str(request.ttl_ms)),
}


# Replies.


def decode_reply(request: Request, reply: Any) -> NodeReply:
    """Decode the reply to `request`. Raises the VaultError that the node returned."""
    try:
        if _goes_as_batch(request):
            return _single_result(request, reply)  # type: ignore[arg-type]
        if isinstance(reply, VaultError):
            raise reply
        return _DECODERS[type(request)](request, reply)
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError) as error:
        raise Unknown(
            "could not parse the node's response; check that the client and server versions are compatible"
        ) from error


def _single_result(operation: Operation, reply: Any) -> NodeReply:
    result = reply if isinstance(reply, VaultError) else reply[1]
    if isinstance(result, VaultError):
        strip_batch_position(result)
        raise result
    return NodeReply(_result(operation, result), reply[0])


def _values_of(request: GetMany, reply: Sequence[Any]) -> NodeReply:
    found = [*map(KeyState, reply[1::2], reply[2::2])] if request.with_revisions else reply[1:]
    if not 0 < len(found) <= len(request.keys):
        raise ValueError(f"the node returned {len(found)} values, but {len(request.keys)} keys were requested")
    return NodeReply(found, reply[0])


def _page_of(_request: ScanPage, reply: Sequence[Any]) -> NodeReply:
    revision, cursor = reply[:2]
    parts = islice(reply, 2, None)
    rows = [
        (key.decode(errors="surrogateescape"), value or b"", its) for key, value, its in zip(*[parts] * 3, strict=True)
    ]
    return NodeReply(PageRows(rows, "" if cursor is None else NATIVE_CURSOR + cursor.decode()), revision)


def _txn_result(request: Txn, reply: Sequence[Any]) -> NodeReply:
    revision, succeeded, *results = reply
    operations = request.then if succeeded else request.otherwise
    result = [_result(*one) for one in zip(operations, results, strict=True)]
    return NodeReply(TxnReply(bool(succeeded), result), revision)


def _batch_of(request: Batch, reply: Sequence[Any]) -> NodeReply:
    results = islice(reply, 1, None)
    return NodeReply([_batch_result(*one) for one in zip(request.operations, results, strict=True)], reply[0])


def _batch_result(operation: Operation | Txn | PutMany, result: Any) -> Result | NodeReply | VaultError:
    if isinstance(result, VaultError):
        return result
    if isinstance(operation, TRANSACTIONS):
        return _DECODERS[type(operation)](operation, result)
    return _result(operation, result)


def _result(operation: Operation, result: Any) -> Result:
    if type(operation) is Get:
        return KeyState(None, 0) if result is None else KeyState(result[0], result[1])
    if type(operation) is Delete:
        return bool(result)
    number: int | bytes = result
    return Decimal(number.decode()) if isinstance(number, bytes) else number


def _id_of(_request: Request, reply: Sequence[Any]) -> NodeReply:
    return NodeReply(reply[1].decode() if isinstance(reply[1], bytes) else reply[1], reply[0])


_DECODERS: dict[type, Callable[[Any, Any], NodeReply]] = {
    Get: lambda _, reply: NodeReply(KeyState(reply[1], reply[2]), reply[0]),
    GetMany: _values_of,
    ScanPage: _page_of,
    Put: lambda _, revision: NodeReply(revision, revision),
    Delete: lambda _, reply: NodeReply(bool(reply[1]), reply[0]),
    Increment: lambda request, reply: NodeReply(_result(request, reply[1]), reply[0]),
    Append: lambda _, reply: NodeReply(reply[1], reply[0]),
    DeleteRange: lambda _, reply: NodeReply((reply[1], bool(reply[2])), reply[0]),
    Txn: _txn_result,
    PutMany: lambda _, reply: NodeReply(TxnReply(True, reply[2:]), reply[0]),
    Batch: _batch_of,
    GrantLease: _id_of,
    KeepLease: _id_of,
    RevokeLease: _id_of,
    KeepSession: _id_of,
    CloseSession: _id_of,
    OpenSession: _id_of,
}


def parse_error_reply(text: str) -> VaultError:
    """Parse an error reply, which consists of a message, a tab, and JSON details."""
    message, _, rest = text.partition("\t")
    word, _, detail = message.partition(" ")
    if not rest:
        return NotNative(f"the node's Redis port rejected the client's request: {message}")
    try:
        return decode_error(detail or word, document := json.loads(rest), document.get("retry_after_s"))
    except (LookupError, ValueError, AttributeError) as error:
        raise_if_foreign(error)
        return Unknown(f"could not parse an error from the node: {text[:200]!r}")


def reader() -> Any:
    """Return a reply parser for one connection. It returns error replies as VaultError objects, also inside arrays."""
    return hiredis.Reader(protocolError=Unknown, replyError=parse_error_reply, notEnoughData=INCOMPLETE)


INCOMPLETE = object()
"""The value that a parser returns while the reply is incomplete."""


# Watches.


class PushParser:
    """Converts the node's push messages into watch events."""

    def __init__(self) -> None:
        self._end: VaultError | None = None

    def parse(self, pushes: Iterable[Any]) -> Sequence[RawEvent]:
        """Return the events in these messages. Raises Compacted, or Unavailable if the node ended the watch, but only
        after all earlier events have been returned.
        """
        if self._end is not None:
            raise self._end
        events: list[RawEvent] = []
        for push in pushes:
            try:
                events += _events_of(push)
            except VaultError as end:
                if not events:
                    raise
                self._end = end
        return events


def _events_of(push: Sequence[Any]) -> Iterator[RawEvent]:
    kind = push[0]
    if kind == b"vault.change":
        _, _, revision, previous, time_ms, by, cause, *parts = push
        pairs = iter(parts)
        changes = [(key.decode(errors="surrogateescape"), value) for key, value in zip(pairs, pairs, strict=True)]
        yield RawEvent(revision, previous, changes, time_ms, by and by.decode(), cause and cause.decode())
    elif kind == b"vault.progress":
        yield RawEvent(push[2], push[3], ())
    elif kind == b"vault.end":
        _, _, code, message, revision = push
        if code == b"compacted":
            raise compacted_error(revision, message.decode())
        raise Unavailable(f"the watch was interrupted: {message.decode()}")
