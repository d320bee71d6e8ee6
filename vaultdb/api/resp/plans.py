"""Plans, which express a Redis command as one read of keys or one command of the state machine.

A plan can also be split into the operations of a transaction, and build its reply from their results. Planned commands
therefore need no extra code for MULTI. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import ReadValues, WriteResult
from vaultdb.api.resp.replies import Reply
from vaultdb.kv import commands


class ReadPlan(NamedTuple):
    """A Redis command as one read of keys, and the function that turns the values into its reply."""

    keys: Sequence[bytes]
    make_reply: Callable[[ReadValues], Reply]
    level: ConsistencyLevel | None = None
    """The consistency level of the read, or None to use the connection's level."""
    needs_pages: bool = False
    """Whether the command may read a collection. The plan then serves only for cached or plain values, and
    `make_reply` may raise TransactionNeeded. In all other cases, the command runs as a transaction.
    """

    @property
    def idempotency_key(self) -> None:
        """Always None, because a read can be repeated safely."""

    @property
    def command(self) -> commands.Command:
        """The read as a read-only transaction that goes through the log. Raises BadRequest or TooLarge."""
        return commands.txn([], self.operations())

    @property
    def conditions(self) -> list[commands.Compare]:
        """The comparisons that must hold for `operations` to execute the command."""
        return [*map(commands.compare_plain, self.keys)] if self.needs_pages else []

    def operations(self) -> list[commands.Op]:
        """Return the read as operations of a transaction. Raises BadRequest or TooLarge."""
        return [commands.op_get(key) for key in self.keys]

    def reply_from_results(self, results: list[Any]) -> Reply:
        """Return the reply, given the results of `operations`."""
        return self.make_reply(ReadValues(results, 0, 0))


class WritePlan(NamedTuple):
    """A Redis command as one state-machine command, and the function that turns the result into its reply."""

    command: commands.Command
    make_reply: Callable[[WriteResult], Reply]
    idempotency_key: IdempotencyKey | None = None
    """If set, the command is executed only once, however often it is sent."""
    identity: commands.Command | None = None
    """If set, this is compared in place of `command` to recognize a retry, which may span a rolling upgrade."""
    replan: Callable[[], WritePlan | None] | None = None
    """If `command` depends on the time of day, this plans it again after a wait."""

    @property
    def conditions(self) -> list[commands.Compare]:
        """The comparisons that must hold for `operations` to execute the command."""
        return self.command.compares if type(self.command) is commands.Txn else []

    def operations(self) -> list[commands.Op]:
        """Return the command as operations of a transaction. If it is a transaction itself, these are the operations of
        its success branch.
        """
        match self.command:
            case [commands.PUT, flat]:
                return [(commands.PUT, key, value) for key, value in zip(flat[::2], flat[1::2], strict=True)]
            case [commands.PUT, flat, ttl_ms, lease]:
                pairs = zip(flat[::2], flat[1::2], strict=True)
                return [(commands.PUT, key, value, ttl_ms, lease) for key, value in pairs]
            case [commands.PUT, [key, value], mark]:
                return [commands.StoreOp(commands.STORE, key, value, mark, 0, 0, 0)]
            case [commands.PUT, [key, value], ttl_ms, lease, mark]:
                return [commands.StoreOp(commands.STORE, key, value, mark, ttl_ms, 0, lease)]
            case [commands.DELETE, keys]:
                return [(commands.DELETE, key) for key in keys]
            case [commands.TXN, _, operations, _]:
                return list(operations)
            case _:
                assert isinstance(self.command, commands.Increment)
                return [self.command]

    def reply_from_results(self, results: list[Any]) -> Reply:
        """Return the reply, given the results of `operations`."""
        kind = self.command[commands.KIND_FIELD]
        if kind == commands.TXN:
            return self.make_reply(WriteResult(0, 0, body=[True, results]))
        if kind == commands.INCREMENT:
            return self.make_reply(WriteResult(0, 1, body=results[0]))
        return self.make_reply(WriteResult(0, sum(result or 0 for result in results)))


CommandPlan = ReadPlan | WritePlan
