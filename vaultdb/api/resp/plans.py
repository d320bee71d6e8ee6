"""Plans: what a command asks of the node, as one read of keys or as one command of the state machine. Pure.

Either can also be taken apart into operations of a transaction, and answer from the results of these. So the commands
between MULTI and EXEC need no code of their own.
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
    """A command that is answered by reading keys."""

    keys: Sequence[bytes]
    make_reply: Callable[[ReadValues], Reply]
    level: ConsistencyLevel | None = None
    """None: that of the connection."""

    @property
    def idempotency_key(self) -> None:
        """A read needs no name."""

    @property
    def command(self) -> commands.Command:
        """The same through the log: a transaction that only reads. Raises BadRequest or TooLarge."""
        return commands.txn([], self.operations())

    @property
    def is_conditional(self) -> bool:
        return False

    def operations(self) -> list[commands.Op]:
        """Raises BadRequest or TooLarge."""
        return [commands.op_get(key) for key in self.keys]

    def reply_from_results(self, results: list[Any]) -> Reply:
        """The answer by the results of `operations`."""
        return self.make_reply(ReadValues(results, 0, 0))


class WritePlan(NamedTuple):
    """A command that is answered by one of the state machine."""

    command: commands.Command
    make_reply: Callable[[WriteResult], Reply]
    idempotency_key: IdempotencyKey | None = None
    """Carried out once, however often it is sent."""

    @property
    def is_conditional(self) -> bool:
        """Whether it compares before it chooses its operations."""
        return self.command[0] == commands.TXN and bool(self.command[1])

    def operations(self) -> list[commands.Op]:
        """Those of a command that sets or deletes keys, counts, or is a transaction whose comparisons hold."""
        match self.command:
            case [commands.PUT, flat, *expiry]:
                return [[commands.PUT, key, value, *expiry] for key, value in zip(flat[::2], flat[1::2], strict=True)]
            case [commands.DELETE, keys]:
                return [[commands.DELETE, key] for key in keys]
            case [commands.TXN, _, operations, _]:
                return list(operations)
            case _:
                return [self.command]

    def reply_from_results(self, results: list[Any]) -> Reply:
        """The answer by the results of `operations`."""
        kind = self.command[0]
        if kind == commands.TXN:
            return self.make_reply(WriteResult(0, 0, body=[True, results]))
        if kind == commands.INCREMENT:
            return self.make_reply(WriteResult(0, 1, body=results[0]))
        return self.make_reply(WriteResult(0, sum(result or 0 for result in results)))


CommandPlan = ReadPlan | WritePlan
