"""Batches the pipelined commands of one connection. A batch is some writes, followed by some reads.

Each command must see the effects of all earlier commands and of no later one, and other clients must observe the same
order. This holds for different keys too: if two clients each set one key and then get the other's, at least one of them
must find it set. So the writes of a batch are proposed in one message, and its reads begin when the writes have
finished. They are served from one state, so that a later read never sees an older state than an earlier one.

A write that follows a read would need another commit. To save that, a few reads between two writes are proposed with
them, as transactions that only this node executes (kv/machine.py). Pipelines with more such reads, or
with requests that read first, are left to merging.py.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any

from vaultdb import limits
from vaultdb.api.gateway.writes import message_bytes
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.node import KeyAccess
from vaultdb.api.model.results import ReadValues, WriteOutcome, WriteResult
from vaultdb.api.resp.command import NATIVE_GROUP, RedisCommand
from vaultdb.api.resp.commands.strings import plan_plain_set
from vaultdb.api.resp.plans import CommandPlan, ReadPlan, WritePlan
from vaultdb.api.resp.replies import OK, CommandError, RefusalReply, Reply, error_reply, reply_bytes
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import Forbidden, Unavailable, Unknown, VaultError
from vaultdb.kv import commands
from vaultdb.runtime.logs import logger
from vaultdb.versions import COMMANDS_WITH_ORIGIN_READS

COMMANDS_MAX = 500
KEYS_MAX = 64
"""The maximum number of keys that one connection reads at a time. At 1 MiB for the largest value, this bounds the reply
to 64 MiB.
"""
READS_BETWEEN_MAX = 7
"""The maximum number of pipelined reads between the writes of a batch that go through the log together with those
writes. Such reads may read at most 16 MiB per log entry, and each value counts twice toward that limit: once for being
read and once for being returned.
"""
_PLAIN_FIELDS = 2
"""The length of a DELETE, or of a PUT without a ttl. The history has all their events."""
_KNOWN_REPLY_BYTES_MAX = limits.MIB
"""A batch ends once its immediate replies exceed this size, so that the client must read them first."""
_READ_BYTES_MAX = message_bytes(commands.txn([], [commands.op_get(b"k" * limits.KEY_BYTES_MAX)]))
_WRITE_BYTES_MAX = limits.BATCH_BYTES_MAX - READS_BETWEEN_MAX * _READ_BYTES_MAX
_SET_BYTES = message_bytes((commands.PUT, [b"", b""]))

assert 2 * READS_BETWEEN_MAX * limits.VALUE_BYTES_MAX < limits.ENTRY_READ_BYTES_MAX
assert limits.COMMAND_BYTES_MAX < _WRITE_BYTES_MAX

_PlannedRead = tuple[int, RedisCommand, ReadPlan]
"""A read of one key in a batch: the position of its reply, the command, and its plan."""


class PipelineBatch:
    """Consecutive commands of a pipeline that are executed together, and answered together."""

    def __init__(self, session: RedisSession) -> None:
        self.replies: list[Reply] = []
        """The replies in request order, with None for those that are still outstanding."""
        self.writes: list[tuple[int, RedisCommand, CommandPlan]] = []
        """The commands to propose: the writes, and the reads between them."""
        self._reads_between = 0
        self._reads: list[_PlannedRead] = []
        """The reads after the last write."""
        self.needs_node = False
        """Whether the batch has a read or a write."""
        self.is_full = False
        """Whether no more commands may be added."""
        self.has_too_many_reads = False
        """Whether it has ended only because no more reads fit between its writes."""
        self._session = session
        self._remaining_bytes = _WRITE_BYTES_MAX
        self._reply_bytes = 0
        self._has_idempotency_keys = False
        self._plain_sets = 0

    def add_reply(self, reply: Reply) -> None:
        """Add a command whose reply is already known."""
        self.replies.append(reply)
        if reply is not None:
            self._reply_bytes += reply_bytes(reply)
        self.is_full = len(self.replies) == COMMANDS_MAX or self._reply_bytes > _KNOWN_REPLY_BYTES_MAX

    def add_plan(self, command: RedisCommand, plan: CommandPlan, commands_in_use: int) -> bool:
        """Add a write, or a read of one key. Return False if it belongs in the next batch."""
        if isinstance(plan, ReadPlan):
            if len(self._reads) == KEYS_MAX:
                return False
            self._reads.append((len(self.replies), command, plan))
        else:
            self._remaining_bytes -= message_bytes(plan.command, plan.idempotency_key)
            if self._remaining_bytes < 0 and self.writes:
                return False
            if self._reads:
                if not self._may_propose_reads(commands_in_use):
                    self.has_too_many_reads = bool(self.writes)
                    return False
                self._reads_between += len(self._reads)
                self.writes += self._reads
                self._reads = []
            self.writes.append((len(self.replies), command, plan))
            self._has_idempotency_keys = self._has_idempotency_keys or plan.idempotency_key is not None
        self.needs_node = True
        self.add_reply(None)
        return True

    def add_plain_set(self, command: RedisCommand, key: bytes, value: bytes) -> bool:
        """Add a SET without options, with less work than `add_plan`. Return False if it needs the general path."""
        remaining_bytes = self._remaining_bytes - len(key) - len(value) - _SET_BYTES
        if self._reads or remaining_bytes < 0 or (plan := plan_plain_set(key, value)) is None:
            return False
        self.writes.append((len(self.replies), command, plan))
        self.replies.append(None)
        self._plain_sets += 1
        self._remaining_bytes, self.needs_node, self.is_full = remaining_bytes, True, len(self.replies) == COMMANDS_MAX
        return True

    def _may_propose_reads(self, commands_in_use: int) -> bool:
        return (
            bool(self.writes)
            and commands_in_use >= COMMANDS_WITH_ORIGIN_READS
            and self._reads_between + len(self._reads) <= READS_BETWEEN_MAX
            and all(plan.level is None for _, _, plan in self._reads)
        )

    def begin(self, node: KeyAccess, callback: Callable[[list[Reply]], None]) -> None:
        """Execute the batch. `callback` is called with all replies, after this method has returned."""
        self._node, self._callback = node, callback
        if self.writes:
            plans = [plan for _, _, plan in self.writes]
            idempotency_keys = [plan.idempotency_key for plan in plans] if self._has_idempotency_keys else None
            proposed = [plan.command for plan in plans]
            node.propose(proposed, self._on_outcomes, idempotency_keys, recheck=partial(self._replan, proposed))
        else:
            self._begin_reads(0)

    def _replan(self, proposed: list[commands.Command], proceed: Callable[[], None]) -> None:
        for at, (position, command, plan) in enumerate(self.writes):
            if isinstance(plan, WritePlan) and plan.replan is not None and (fresh := plan.replan()) is not None:
                self.writes[at], proposed[at] = (position, command, fresh), fresh.command
        proceed()

    def _on_outcomes(self, outcomes: list[WriteOutcome]) -> None:
        if self._plain_sets == len(self.replies) and {*map(type, outcomes)} == {WriteResult}:
            self._session.revision = max(self._session.revision, outcomes[-1].revision or 0)
            self._callback([OK] * len(outcomes))
            return
        for (position, command, plan), outcome in zip(self.writes, outcomes, strict=True):
            self.replies[position] = outcome_reply(self._session, command, plan, outcome)
        if self._reads:
            # A replayed result has the revision of an earlier attempt, which says nothing about the present.
            revisions = [one.revision for one in outcomes if isinstance(one, WriteResult) and not one.replayed]
            self._begin_reads(max(revisions, default=0))
        else:
            self._callback(self.replies)

    def _begin_reads(self, written_revision: int) -> None:
        """Start the reads that follow the batch's writes, with one request for each consistency level.
        `written_revision` is the store's revision after those writes, or 0 if unknown.

        The reads arrived before the writes were proposed, so that revision includes every write that was acknowledged
        before the reads began. A state that has reached the revision is therefore fresh enough for a linearizable read.
        Such a read needs neither the leader nor a lease, and does not wait for the later writes of other clients.
        """
        by_level: defaultdict[ConsistencyLevel, list[_PlannedRead]] = defaultdict(list)
        session_level = self._session.level
        for position, command, plan in self._reads:
            by_level[plan.level or session_level].append((position, command, plan))
        self._unanswered_reads = len(self._reads)
        for level, reads in by_level.items():
            is_covered = written_revision and level == LINEARIZABLE
            sufficient = ConsistencyLevel("session", min_revision=written_revision) if is_covered else level
            # Without writes, the dispatcher has just tried the cache.
            if self.writes and (values := self._node.read_cached(_keys_of(reads), sufficient)) is not None:
                self._on_values(reads, level, values, None)
            else:
                self._node.submit_read(_keys_of(reads), sufficient, partial(self._on_values, reads, level))

    def _on_values(
        self, reads: list[_PlannedRead], level: ConsistencyLevel, values: ReadValues | None, error: Exception | None
    ) -> None:
        """Store the replies of the reads whose values have arrived. The result may cover only the first few reads, in
        which case the rest are submitted again.
        """
        outcomes: list[Any]
        if values is None:
            outcomes = [error] * (1 if isinstance(error, Forbidden) else len(reads))  # it is about the first key only
        else:
            state = values[1:]
            outcomes = [ReadValues((found,), *state) for found in values.found]
        for (position, command, plan), outcome in zip(reads, outcomes, strict=False):
            self.replies[position] = outcome_reply(self._session, command, plan, outcome)
        self._unanswered_reads -= len(outcomes)
        if rest := reads[len(outcomes) :]:
            self._node.submit_read(_keys_of(rest), level, partial(self._on_values, rest, level))
        elif not self._unanswered_reads:
            self._callback(self.replies)


def _keys_of(reads: list[_PlannedRead]) -> list[bytes]:
    return [plan.keys[0] for _, _, plan in reads]


def outcome_reply(
    session: RedisSession, command: RedisCommand, plan: CommandPlan, outcome: ReadValues | WriteOutcome | Exception
) -> Reply:
    """Return a command's reply, given the result or error of the read or write that executed it. A write also advances
    the session's revision.
    """
    if isinstance(outcome, Exception):
        return (read_failure_reply if isinstance(plan, ReadPlan) else failure_reply)(command, outcome)
    if isinstance(outcome, WriteResult):
        session.revision = max(session.revision, outcome.revision)
        if isinstance(plan, ReadPlan):
            outcome = ReadValues(outcome.op_results, outcome.revision, 0)
        elif plan.command[_PLAIN_FIELDS:] and command.group != NATIVE_GROUP:
            session.server.notifier.after_write(plan.command, outcome)
    try:
        return plan.make_reply(outcome)  # type: ignore[arg-type]
    except Exception as error:  # noqa: BLE001  one request's bug must not end the node's other requests
        return failure_reply(command, error)


def read_failure_reply(command: RedisCommand | None, error: Exception) -> Reply:
    """Like `failure_reply`, for a read that has gone through the log. Its outcome cannot be unknown."""
    is_lost = isinstance(error, Unknown)
    return failure_reply(command, Unavailable(f"the value was not read: {error}") if is_lost else error)


def failure_reply(command: RedisCommand | None, error: Exception) -> Reply:
    """Return the error reply for an exception, and log it if it is unexpected. `command` is None if the command is
    unknown.
    """
    if not isinstance(error, VaultError | CommandError):
        logger("api.redis").error("command failed", exc_info=error)
    if command is None:
        return error_reply(error)
    reply = command.encode_error(error)
    if type(reply) is RefusalReply:
        reply.refusals = [one._replace(command=one.command or command.name.upper()) for one in reply.refusals]
    return reply
