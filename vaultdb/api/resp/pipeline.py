"""Batches the pipelined commands of one connection: either reads, or writes that are proposed in one message.

Each command must see the effects of all earlier commands and of no later one, so reads and writes form separate
batches. As an exception, a few reads between writes join them as read-only transactions, because a separate round trip
for each would take longer.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from vaultdb import limits
from vaultdb.api.gateway.writes import message_bytes
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import KeyAccess
from vaultdb.api.model.results import ReadValues, WriteOutcome, WriteResult
from vaultdb.api.resp.command import RedisCommand
from vaultdb.api.resp.plans import CommandPlan, ReadPlan
from vaultdb.api.resp.replies import CommandError, Reply, error_reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import Unavailable, Unknown, VaultError
from vaultdb.kv import commands
from vaultdb.runtime.logs import logger

COMMANDS_MAX = 500
KEYS_MAX = 64
"""The maximum number of keys that one connection reads at a time. At 1 MiB for the largest value, this bounds the reply
to 64 MiB.
"""
READS_BETWEEN_MAX = 7
"""The maximum number of reads in a batch that also contains writes. Such reads go through the Raft log, where one entry
may read at most 16 MiB. Each value counts twice toward that limit, once for being read and once for being returned.
"""
_READ_BYTES_MAX = message_bytes(commands.txn([], [commands.op_get(b"k" * limits.KEY_BYTES_MAX)]))

assert 2 * READS_BETWEEN_MAX * limits.VALUE_BYTES_MAX < limits.ENTRY_READ_BYTES_MAX
assert limits.COMMAND_BYTES_MAX + READS_BETWEEN_MAX * _READ_BYTES_MAX < limits.BATCH_BYTES_MAX

_WRITE_BYTES_MAX = limits.BATCH_BYTES_MAX - READS_BETWEEN_MAX * _READ_BYTES_MAX

PlannedCommand = tuple[int, RedisCommand, CommandPlan]
"""A command in a batch: the position of its reply, the command, and the read or write that executes it."""


class PipelineBatch:
    """Consecutive commands of a pipeline that are sent to the node together, and answered together."""

    def __init__(self, session: RedisSession) -> None:
        self.replies: list[Reply] = []
        """The replies in request order, with None for those that are still outstanding."""
        self.planned: list[PlannedCommand] = []
        self.writes = 0
        self.is_full = False
        """Whether no more commands may be added."""
        self._session = session
        self._writes_may_follow = True
        """Whether writes may still join this batch, which would send the batch's reads through the Raft log. It is
        False once the batch begins with several reads, or with a read that needs no leader, because such reads are
        faster outside the log.
        """
        self._remaining_bytes = _WRITE_BYTES_MAX
        self._has_idempotency_keys = False

    def add_reply(self, reply: Reply) -> None:
        """Add a command whose reply is already known."""
        self.replies.append(reply)
        self.is_full = len(self.replies) == COMMANDS_MAX

    def add_plan(self, command: RedisCommand, plan: CommandPlan) -> bool:
        """Add a command that the node must execute. Return False if it belongs in the next batch."""
        if isinstance(plan, ReadPlan):
            if not self._has_room_for_read(plan):
                return False
        elif self._writes_may_follow:
            self._remaining_bytes -= message_bytes(plan.command, plan.idempotency_key)
            if self._remaining_bytes < 0 and self.writes:
                return False
            self.writes += 1
            self._has_idempotency_keys = self._has_idempotency_keys or plan.idempotency_key is not None
        else:
            return False
        self.planned.append((len(self.replies), command, plan))
        self.add_reply(None)
        return True

    def _has_room_for_read(self, read: ReadPlan) -> bool:
        is_plain, reads = read.level is None, len(self.planned) - self.writes
        if reads == (READS_BETWEEN_MAX if self.writes else KEYS_MAX) or (self.writes and not is_plain):
            return False
        self._writes_may_follow = self.writes > 0 or (not reads and is_plain and self._session.level is LINEARIZABLE)
        return True

    def begin(self, node: KeyAccess, callback: Callable[[list[Reply]], None]) -> None:
        """Send the batch's reads and writes to the node. `callback` is called with all replies once they are known."""
        self._callback = callback
        if self.writes:
            idempotency_keys = (
                [plan.idempotency_key for _, _, plan in self.planned] if self._has_idempotency_keys else None
            )
            node.propose([plan.command for _, _, plan in self.planned], self._on_outcomes, idempotency_keys)
            return
        self._pending_reads = len(self.planned)
        for planned in self.planned:
            _, _, read = planned
            assert isinstance(read, ReadPlan)
            node.submit_read(read.keys, read.level or self._session.level, partial(self._on_values, planned))

    def _on_outcomes(self, outcomes: list[WriteOutcome]) -> None:
        for (position, command, plan), outcome in zip(self.planned, outcomes, strict=True):
            self.replies[position] = outcome_reply(self._session, command, plan, outcome)
        self._callback(self.replies)

    def _on_values(self, planned: PlannedCommand, values: ReadValues | None, error: Exception | None) -> None:
        position, command, plan = planned
        self.replies[position] = outcome_reply(self._session, command, plan, values or error)
        self._pending_reads -= 1
        if not self._pending_reads:
            self._callback(self.replies)


def outcome_reply(
    session: RedisSession,
    command: RedisCommand,
    plan: CommandPlan,
    outcome: ReadValues | WriteOutcome | Exception | None,
) -> Reply:
    """Return a command's reply, given the result or error of the read or write that executed it. A write also advances
    the session's revision.
    """
    try:
        if isinstance(outcome, Exception):
            is_lost = isinstance(outcome, Unknown) and isinstance(plan, ReadPlan)
            raise Unavailable(f"the value was not read: {outcome}") if is_lost else outcome
        if isinstance(outcome, WriteResult):
            session.revision = max(session.revision, outcome.revision)
            if isinstance(plan, ReadPlan):
                outcome = ReadValues(outcome.op_results, outcome.revision, 0)
        return plan.make_reply(outcome)  # type: ignore[arg-type]
    except Exception as error:  # noqa: BLE001  one request's bug must not end the node's other requests
        return failure_reply(command, error)


def failure_reply(command: RedisCommand | None, error: Exception) -> Reply:
    """Return the error reply for an exception, and log it if it is unexpected. `command` is None if the command is
    unknown.
    """
    if not isinstance(error, VaultError | CommandError):
        logger("api.redis").error("command failed", exc_info=error)
    return error_reply(error) if command is None else command.encode_error(error)
