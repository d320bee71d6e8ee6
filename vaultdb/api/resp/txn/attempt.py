"""A transaction that must look before it writes, with all that it knows until it ends. It asks no node."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.auth.rights import Rights
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import STALE, ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import Versioned, WriteResult
from vaultdb.api.resp.lua.jobs import JobDone, JobOutcome, MissingData, ScriptJob
from vaultdb.api.resp.replies import CommandError, EncodedReply, Reply, error_reply
from vaultdb.api.resp.txn.buffer import CommandCall, KeyState, LogTimeNeeded, TxnBuffer
from vaultdb.errors import Rejected
from vaultdb.kv import commands
from vaultdb.runtime.clock import wall_ms


class RedisTxn(NamedTuple):
    """What one client has carried out as one step."""

    node: Node
    calls: Sequence[CommandCall]
    keys: list[bytes]
    writes: bool
    watched: Mapping[bytes, KeyState]
    level: ConsistencyLevel
    protocol: int
    idempotency_key: IdempotencyKey | None = None
    """Its name, if it is carried out once, however often it is sent. It has one call then."""
    rights: Rights | None = None
    """The rights of its token, which `node` enforces."""


class TxnResult(NamedTuple):
    replies: list[Reply] | None
    """None: a watched key has changed."""
    revision: int = 0


TxnCallback = Callable[[TxnResult | Exception], None]
"""Called once, later. Rejected or Refusal: nothing was done."""


class TxnAttempt:
    """A transaction under way."""

    __slots__ = (
        "attempt", "found", "fresh", "is_alone", "is_script", "keys", "listed", "log_ms", "now_ms", "replies",
        "requests", "runs", "seed", "subscribers", "then", "transaction",
    )  # fmt: skip

    def __init__(self, transaction: RedisTxn, then: TxnCallback) -> None:
        self.transaction = transaction
        self.then = then
        self.keys = transaction.keys
        self.is_script = any(call.is_script for call in transaction.calls)
        self.requests: list[Sequence[bytes]] = []
        """The calls, for the process of scripts."""
        self.attempt = 0
        # A write fails if what it was computed from was old, so a look at this node's own state will do at first.
        self.fresh = STALE if transaction.writes and not transaction.watched else transaction.level
        self.is_alone = False
        """It shares no messages, since it could not be read together with others."""
        self.found: dict[bytes, Versioned | None] = {}
        self.seed = random.getrandbits(31)
        self.reset()

    def reset(self) -> None:
        """Before each attempt. While a script only learns more keys, its time stands still, and its random numbers are
        the same: otherwise a key that is named by them would be another one in each run.
        """
        self.now_ms = wall_ms()
        self.log_ms: int | None = None
        self.listed: dict[bytes, list[bytes]] = {}
        self.subscribers: dict[bytes, int] = {}
        self.runs = 0
        """The number of times that something was missing."""
        self.replies: list[Reply] | None = None
        """Those of a transaction that has changed nothing, until it is certain that it has read the latest state."""

    def job(self, *, has_subscribers: bool) -> ScriptJob:
        transaction = self.transaction
        return ScriptJob(
            self.requests, self.found, self.now_ms, self.log_ms, transaction.protocol, self.listed, self.seed,
            transaction.node.commands_in_use, self.subscribers if has_subscribers else None,
            None if transaction.rights is None else transaction.rights[:2],
        )  # fmt: skip

    def execute(self, count_subscribers: Callable[[bytes], int]) -> JobOutcome:
        """The same as the process of scripts does with the job. Raises Rejected."""
        buffer = TxnBuffer(self.found, self.now_ms, self.log_ms, self.transaction.node.commands_in_use)
        buffer.count_subscribers = count_subscribers
        try:
            return JobDone([_execute_call(call, buffer) for call in self.transaction.calls], buffer.commit_command())
        except LogTimeNeeded:
            return MissingData(time=True)


def _execute_call(call: CommandCall, buffer: TxnBuffer) -> Reply:
    assert call.execute is not None, "scripts have a process of their own"
    return reply_or_error(call.execute, buffer)


def reply_or_error(handler: Callable[..., Reply], *arguments: TxnBuffer) -> Reply:
    """A command that is refused is no reason to refuse the others."""
    try:
        return handler(*arguments)
    except (CommandError, Rejected) as refusal:
        return error_reply(refusal)


def validation_command(attempt: TxnAttempt) -> commands.Command:
    """Changes nothing, and tells whether every key is as it was read."""
    return [
        commands.TXN,
        TxnBuffer(attempt.found, 0, None, attempt.transaction.node.commands_in_use).compares(),
        [],
        [],
    ]


# Transactions with a name.


def attempt_key(idempotency_key: IdempotencyKey, attempt: int) -> IdempotencyKey:
    """Each attempt is a write of its own, since one that came too late is remembered as well."""
    return idempotency_key.nth(attempt) if attempt else idempotency_key


def with_stored_reply(command: commands.Command, reply: bytes) -> commands.Command:
    """The same transaction, whose result also has the answer to the client."""
    kind, compares, operations, otherwise = command
    return [kind, compares, [*operations, *_reply_operations(reply)], otherwise]


def refusal_command(reply: bytes) -> commands.Command:
    """Changes nothing. Its name then stands for this answer, also for a transaction that is still under way."""
    never = [limits.ANSWER_KEY, commands.EXISTS, commands.EQUAL, True]
    return [commands.TXN, [never], [], _reply_operations(reply)]


def stored_reply(result: WriteResult) -> EncodedReply | None:
    """None: the keys had changed, and nothing was done."""
    if not result.body[1]:
        return None
    *_, (reply, _), _ = result.body[1]
    return EncodedReply(reply)


def _reply_operations(reply: bytes) -> list[list[Any]]:
    key = limits.ANSWER_KEY
    return [[commands.PUT, key, reply], [commands.GET, key], [commands.DELETE, key]]
