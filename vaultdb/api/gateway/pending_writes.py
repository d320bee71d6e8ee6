"""The records of writes in flight. They have a module of their own because mypyc cannot compile Structs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat

from msgspec import Struct

from vaultdb.api.gateway.stages import StageTimer
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.results import OnOutcomes, Recheck, WriteOutcome, WriteResult
from vaultdb.errors import Unavailable, Unknown, VaultError
from vaultdb.kv.commands import Command
from vaultdb.wire import ipc

_queued: Callable[[], WriteOutcome] = repeat(WriteResult(0, 0, queued=True)).__next__


class ProposeMessage(Struct, eq=False):
    """A `PendingMessage` of kind Propose, which carries a batch of commands."""

    deadline_ns: int
    queued: bool
    payload: bytes
    requests: list[int]
    complete: Callable[[list[int], Callable[[], WriteOutcome]], None]
    """A function that takes a list of request numbers and completes each of those requests that is still in flight. Its
    second argument is a function, which is called once per request to create the result or error.
    """
    number: int = 0
    sent_ns: int = 0
    resend_after_ns: int | None = None

    def request(self, instance_id: int, number: int) -> ipc.Propose:
        self.number = number
        return ipc.Propose(instance_id, number, self.deadline_ns, self.queued, self.payload)

    def is_awaited(self) -> bool:
        return True  # It is removed from the channel when its run completes.

    def on_reply(self, reply: ipc.Queued) -> None:
        """Handle the leader's reply to `ack=queued` writes. If `accepted` is false, the leader's queue was full, and
        the writes complete after the commit, like ordinary ones.
        """
        if reply.accepted:
            self.complete(self.requests, _queued)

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

    commands: Sequence[Command]
    callback: OnOutcomes
    idempotency_keys: IdempotencyKeys
    by: str
    """The name of the client's token, or "" if this node requires none."""
    recheck: Recheck | None
    stages: StageTimer | None
    start: int = 0
    end: int = 0
    """The positions of its commands in its run."""


class WriteRun(Struct, eq=False):
    """Writes that are sent, tracked and answered together. Each still has its own commands and outcomes."""

    writes: list[PendingWrite] = []
    requests: list[int] = []
    """The request number of each command."""
    items: list[bytes] = []
    """The encoded items of the proposal, until it is sent."""
    author: str = ""
    """The author that `items` names last."""
    size_bytes: int = 0
    messages: list[ProposeMessage] = []
    """There is only one, unless the run is a single write that exceeds the size of a message."""
    outcomes: dict[int, WriteOutcome] = {}
    sent_ns: int = 0
    first_sent_ns: int = 0
    """This is before `sent_ns` if the writes are being repeated."""
    repeats: int = 0
