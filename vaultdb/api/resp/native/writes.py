"""Native commands that write. Each is one command of the state machine, except VAULT.BATCH. All can be executed exactly
once (exactly_once.py).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count

from vaultdb import limits
from vaultdb.api.model import batches, operations
from vaultdb.api.model.batches import BatchItem, BatchOutcome
from vaultdb.api.model.idempotency import IdempotencyKey, parse_session
from vaultdb.api.model.node import Node
from vaultdb.api.model.operations import (
    conditional,
    conditional_result,
    format_lease,
    grant_lease,
    open_session,
    parse_lease,
)
from vaultdb.api.model.results import WriteResult
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.native import grammar
from vaultdb.api.resp.native.errors import native_command, native_error_reply
from vaultdb.api.resp.native.grammar import RANGE, RANGE_USAGE, ArgumentReader
from vaultdb.api.resp.plans import WritePlan
from vaultdb.api.resp.replies import EncodedReply, Reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import BadRequest, VaultError, shown
from vaultdb.kv import commands

_PUTS = (commands.PUT, commands.STORE)


def _revision(result: WriteResult) -> Reply:
    return result.revision


def _op_reply(result: Reply) -> Reply:
    """Return the result of an operation as a reply, in which a decimal sum is a bulk string."""
    if type(result) is list:  # a value and its revision, which more fields follow for a collection
        return result[:2]
    return result.encode() if isinstance(result, str) else result


# One operation.


def _plan_single(verb: bytes, arguments: Arguments) -> WritePlan:
    words = ArgumentReader(arguments)
    operation, if_revision = grammar.parse_operands(verb, words)
    words.expect_end()
    kind, key = operation[:2]
    answer = _SINGLE_REPLIES[kind]
    if if_revision is None:
        return WritePlan(operations.as_command(operation), answer)
    condition = (  # the same comparison as over HTTP, so that a retry may use either protocol
        commands.compare_revision(key, if_revision) if if_revision else commands.compare_exists(key, False)
    )
    command = conditional([condition], operation, key)
    return WritePlan(command, lambda result: answer(conditional_result(result, key)))


_SINGLE_REPLIES: dict[int, Callable[[WriteResult], Reply]] = {
    commands.PUT: _revision,
    commands.DELETE: lambda result: [result.revision, result.keys],
    commands.INCREMENT: lambda result: [result.revision, _op_reply(result.body)],
    commands.APPEND: lambda result: [result.revision, result.body],
}


def _plan_mput(arguments: Arguments) -> WritePlan:
    if len(arguments) % 2:
        raise BadRequest("expected pairs of keys and values, but the last key has no value")
    return WritePlan(commands.put(zip(arguments[::2], arguments[1::2], strict=True)), _revision)


# Many operations.


def _plan_txn(arguments: Arguments) -> WritePlan:
    if (puts := grammar.put_only_transaction(arguments)) is not None:
        return WritePlan(puts, partial(_put_only_reply, len(puts.then)))
    command = grammar.parse_transaction(ArgumentReader(arguments))
    return WritePlan(command, partial(_txn_reply, command))


def _txn_reply(command: commands.Txn, result: WriteResult) -> Reply:
    executed = zip(command.then if result.succeeded else command.otherwise, result.op_results, strict=True)
    return [
        result.revision,
        int(result.succeeded),
        *(result.revision if op[commands.KIND_FIELD] in _PUTS else _op_reply(one) for op, one in executed),
    ]


def _put_only_reply(count: int, result: WriteResult) -> Reply:
    """Return the reply to a transaction that consists of `count` puts and nothing else."""
    revision = b":%d\r\n" % result.revision
    return EncodedReply(b"*%d\r\n%b:1\r\n%b" % (2 + count, revision, count * revision))


async def execute_batch(
    node: Node, session: RedisSession, arguments: Arguments, idempotency_key: IdempotencyKey | None = None
) -> Reply:
    pairs = grammar.plain_puts(arguments, limits.BATCH_OPERATIONS_MAX)
    if pairs is not None:
        items: list[BatchItem] = [(commands.PUT, key, None, (commands.PUT, [key, value])) for key, value in pairs]
    else:
        words = ArgumentReader(arguments)
        items = list(grammar.parse_each("operations", words, _parse_item, limits.BATCH_OPERATIONS_MAX))
        words.expect_end()
    if idempotency_key is not None:
        idempotency_key.nth(len(items) - 1)  # raises if the longest derived key is too long
    outcomes, read_revision = await batches.execute_batch(node, items, idempotency_key)
    revisions = [one.revision for one in outcomes if isinstance(one, WriteResult)]
    revision = max([read_revision, *revisions])
    session.revision = max(session.revision, revision)
    if pairs is not None and len(revisions) == len(items):  # the usual case
        return EncodedReply(
            b"*%d\r\n:%d\r\n%b" % (1 + len(items), revision, b"".join([b":%d\r\n" % one for one in revisions]))
        )
    if isinstance(first := outcomes[0], VaultError):
        session.batch_status = batches.counted_status(first.http_status)
    return [revision, *map(_item_reply, count(), items, outcomes)]


def _parse_item(words: ArgumentReader) -> BatchItem:
    if (verb := words.peek()) != b"TXN":
        if verb == b"PUTSTRING":
            raise BadRequest("the PUTSTRING operation is allowed only in a transaction, not in a batch")
        return batches.batch_item(*grammar.parse_operation(words))
    words.take("an operation")
    arguments = words.take_counted("the argument count of TXN")
    command = grammar.put_only_transaction(arguments) or grammar.parse_transaction(ArgumentReader(arguments))
    return batches.transaction_item(command)


def _item_reply(position: int, item: BatchItem, outcome: BatchOutcome) -> Reply:
    kind, _, _, command = item
    if isinstance(outcome, VaultError):
        return native_error_reply(outcome, **batches.error_position(position, item))
    if not isinstance(outcome, WriteResult):
        return None if outcome is None else [*outcome[:2]]
    if kind == commands.TXN and isinstance(command, commands.Txn):
        return _txn_reply(command, outcome)
    return _ITEM_REPLIES[kind](outcome)


_ITEM_REPLIES: dict[int, Callable[[WriteResult], Reply]] = {
    commands.PUT: _revision,
    commands.DELETE: lambda result: result.keys,
    commands.INCREMENT: lambda result: _op_reply(result.body),
    commands.APPEND: lambda result: result.body,
}


# Ranges, leases, sessions.


def _plan_delete_range(arguments: Arguments) -> WritePlan:
    options = grammar.parse_options(arguments, {**RANGE, b"LIMIT": grammar.integer})
    span = grammar.parse_range(options)
    if span is None:
        raise BadRequest("no range was specified; use PREFIX, KEY, or START and END (an empty PREFIX selects all keys)")
    command = commands.delete_range(*span, options.get(b"LIMIT", limits.COMMAND_OPERATIONS_MAX))
    return WritePlan(command, lambda result: [result.revision, result.keys, int(result.body)])


def plan_lease(arguments: Arguments, idempotency_key: IdempotencyKey | None = None) -> WritePlan:
    """Translate VAULT.LEASE to a command of the state machine. The id of a new lease is derived from the idempotency
    key, if there is one.
    """
    action, argument = arguments[0].upper(), arguments[1]
    if action == b"GRANT":
        command = grant_lease(idempotency_key, grammar.integer("the ttl", argument))
        return WritePlan(command, lambda result: [result.revision, format_lease(command.lease).encode()])
    lease_id = parse_lease(argument.decode("latin-1"))
    if action == b"KEEP":
        return WritePlan(commands.lease_keep(lease_id), lambda result: [result.revision, result.body])
    if action == b"REVOKE":
        return WritePlan(commands.lease_revoke(lease_id), lambda result: [result.revision, result.keys])
    raise BadRequest(f"unknown action {shown(action)}; use GRANT, KEEP or REVOKE")


def plan_session(arguments: Arguments, idempotency_key: IdempotencyKey | None = None) -> WritePlan:
    """Translate VAULT.SESSION to a command of the state machine. The id of a new session is derived from the
    idempotency key, if there is one.
    """
    action, argument = arguments[0].upper(), arguments[1]
    command: commands.SessionOpen | commands.SessionControl
    if action == b"OPEN":
        command = open_session(idempotency_key, grammar.integer("the ttl", argument))
    elif action in (b"KEEP", b"CLOSE"):
        make = commands.session_keep if action == b"KEEP" else commands.session_close
        command = make(parse_session(argument))
    else:
        raise BadRequest(f"unknown action {shown(action)}; use OPEN, KEEP or CLOSE")
    return WritePlan(command, lambda result: [result.revision, command.session.hex().encode()])


_command = partial(native_command, writes=True)

COMMANDS = (
    _command("put key value [TTL milliseconds | LEASE lease] [IF revision]",
        "Set a key, with an optional TTL, lease or expected revision", plan=partial(_plan_single, b"PUT")),
    _command("mput (key value)+", "Set several keys atomically", plan=_plan_mput),
    _command("delete key [IF revision]", "Delete a key, optionally only at an expected revision",
        plan=partial(_plan_single, b"DELETE")),
    _command("increment key [BY increment] [MIN minimum] [MAX maximum] [IF revision]", "Add to a number, within bounds",
        plan=partial(_plan_single, b"INCREMENT")),
    _command("append prefix value [TTL milliseconds]", "Store a value as the next entry of a tape",
        plan=partial(_plan_single, b"APPEND")),
    _command(f"deleterange ({RANGE_USAGE}) [LIMIT count]", "Delete the first keys of a range", plan=_plan_delete_range),
    _command("txn [IF comparison+] THEN operation+ [ELSE operation+]", "Execute a conditional transaction",
        plan=_plan_txn),
    _command("batch operation+", "Execute several independent operations", execute_batch, arity=-3),
    _command("lease (GRANT milliseconds | KEEP lease | REVOKE lease)", "Grant, renew or revoke a lease",
        plan=plan_lease),
    _command("session (OPEN milliseconds | KEEP session | CLOSE session)", "Open, renew or close a session",
        plan=plan_session),
)  # fmt: skip
