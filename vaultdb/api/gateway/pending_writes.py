"""The records of writes in flight. They have a module of their own because mypyc cannot compile Structs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec import Struct

from vaultdb.api.gateway.stages import StageTimer
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.results import OnOutcomes, Recheck, WriteOutcome, WriteResult
from vaultdb.errors import Unavailable, Unknown, VaultError
from vaultdb.kv.commands import Command
from vaultdb.wire import ipc

_QUEUED = WriteResult(0, 0, queued=True)


class ProposeMessage(Struct, eq=False):
    """A `PendingMessage` of kind Propose, which carries a batch of commands."""

    deadline_ns: int
    queued: bool
    payload: bytes
    requests: list[int]
    open_requests: int
    complete: Callable[[list[int], Callable[[], WriteOutcome]], None]
    """A function that takes a list of request numbers and completes each of those requests that is still in flight. Its
    second argument is a function, which is called once per request to create the result or error.
    """
    started_ns: int
    number: int = 0
    sent_ns: int = 0
    resend_after_ns: int | None = None

    def request(self, instance_id: int, number: int) -> ipc.Propose:
        self.number = number
        return ipc.Propose(instance_id, number, self.deadline_ns, self.queued, self.payload)

    def is_awaited(self) -> bool:
        return self.open_requests > 0

    def on_reply(self, reply: ipc.Queued) -> None:
        """Handle the leader's reply to `ack=queued` writes. If `accepted` is false, the leader's queue was full, and
        the writes complete after the commit, like ordinary ones.
        """
        if reply.accepted:
            self.complete(self.requests, lambda: _QUEUED)

    def on_rejected(self, error: Callable[[], VaultError]) -> None:
        self.complete(self.requests, error)

    def expire(self, sent: bool) -> None:
        if sent:
            error = partial(Unknown, "the request timed out; the write may have happened, or may still happen")
            self.complete(self.requests, error)
        else:
            message = "the consensus process of this node is not running; the write was not sent"
            self.complete(self.requests, partial(Unavailable, message))


class PendingWrite(Struct, eq=False):
    """The commands of one call of `propose`. If they fit into one message, they are all committed or none is."""

    first: int
    """The request number of the first command. The remaining commands are numbered consecutively after it."""
    requests: list[bytes]
    """The encoded commands. The list is emptied once they have been put into a proposal."""
    size_bytes: int
    callback: OnOutcomes
    outcomes: list[Any]
    remaining: int
    """The number of commands that have not completed yet."""
    stages: StageTimer | None
    by: str
    """The name of the client's token, or "" if this node requires none."""
    commands: Sequence[Command]
    idempotency_keys: IdempotencyKeys
    recheck: Recheck | None
    repeats: int = 0
    repeat_until_ns: int = 0
