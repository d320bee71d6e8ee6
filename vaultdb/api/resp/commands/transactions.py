"""MULTI, EXEC, DISCARD and WATCH. The queued commands are executed as one atomic transaction of the cluster."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import PART_KEYS_MAX, Node, read
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import NodeCommand, SessionCommand
from vaultdb.api.resp.replies import NULL_ARRAY, OK, CommandError, LimitExceeded, RefusalReply, Reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import state_of
from vaultdb.kv import commands


def _multi(session: RedisSession, _: Arguments) -> Reply:
    if session.queue is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    session.queue = []
    return OK


def _discard(session: RedisSession, _: Arguments) -> Reply:
    if session.queue is None:
        raise CommandError("ERR DISCARD without MULTI")
    session.end_transaction()
    return OK


def _unwatch(session: RedisSession, _: Arguments) -> Reply:
    session.watched.clear()
    return OK


async def _watch(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    if session.queue is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    keys = [key for key in dict.fromkeys(session.key_prefix + name for name in arguments) if key not in session.watched]
    for key in keys:
        commands.check_key(key)
    if len(session.watched) + len(keys) > limits.COMMAND_OPERATIONS_MAX:
        raise LimitExceeded(f"ERR at most {limits.COMMAND_OPERATIONS_MAX} keys can be watched")
    while keys:
        found = (await read(node, keys[:PART_KEYS_MAX], LINEARIZABLE)).found
        session.watched.update(zip(keys, map(state_of, found), strict=False))
        keys = keys[len(found) :]
    return OK


async def _exec(node: Node, session: RedisSession, _: Arguments) -> Reply:
    if session.queue is None:
        raise CommandError("ERR EXEC without MULTI")
    calls, watched, is_faulty = session.queue, dict(session.watched), session.has_queue_error
    memory_bytes = session.queue_memory()
    session.end_transaction()
    if is_faulty:
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    session.executing_bytes = memory_bytes
    try:
        replies = await session.server.transactions.execute(node, session, calls, watched)
    finally:
        session.executing_bytes = 0
    if replies is None:
        return NULL_ARRAY
    if RefusalReply in map(type, replies):
        session.server.unsupported.observe(replies, [call.request for call in calls], session.load)
    return replies


COMMANDS = (
    SessionCommand("multi", "Begin a transaction", _multi, group="transactions", is_queued=False),
    NodeCommand("exec", "Execute the transaction", _exec, group="transactions", writes=True, is_queued=False),
    SessionCommand("discard", "Discard the transaction",
        _discard, group="transactions", is_queued=False, runs_alone=True),
    SessionCommand("unwatch", "Stop watching all keys", _unwatch, group="transactions", runs_alone=True),
    NodeCommand("watch key+", "Abort the next EXEC if these keys change",
        _watch, group="transactions", is_queued=False),
)  # fmt: skip
