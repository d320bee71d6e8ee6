"""Executes the commands that can wait, such as BLPOP and XREADGROUP.

A waiter tries its command as an ordinary transaction. If the handler finds nothing, it returns Blocked, and the waiter
tries again when one of its keys changes. One task per node follows the history of changes, so a write through any node
wakes it, and a change of leader goes unnoticed. A waiter is registered before its first try, and so misses no change.

A pop that has waited for _REGISTER_S also registers a ticket with the cluster (kv/waiting/waiters.py), which then
serves it before all later pops. Registering every pop at once would cost a busy queue another log entry for each job.

In its turn, a pop also executes those of this node that are next in line, so that they share its commit.

A change wakes only as many waiters as can use it. For a stream, that is at first one waiter of each consumer group,
and of each set of equal XREADs. A waiter that leaves passes on what it has not used.

A try that has been proposed cannot be cancelled. A timeout therefore takes effect only once its outcome is known, and
an unknown outcome is reported, not retried.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Hashable, Iterable
from itertools import chain, islice, takewhile
from typing import Protocol

from vaultdb import limits
from vaultdb.api.model.callbacks import critical_task
from vaultdb.api.model.node import Node, UnrestrictedNode
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.replies import (
    NULL_ARRAY,
    Blocked,
    CommandError,
    NoGroup,
    Reply,
    StreamsReply,
    TryAgain,
    error_reply,
)
from vaultdb.api.resp.txn.buffer import CommandCall, TxnBuffer
from vaultdb.api.resp.txn.coordinator import TxnCoordinator, TxnSession, charge
from vaultdb.api.resp.txn.tickets import Ticket
from vaultdb.errors import Busy, Rejected, Unauthorized, Unavailable
from vaultdb.kv.encoding.pages import parse_summary
from vaultdb.kv.store import EVENT_CHANGES, EVENT_REVISION
from vaultdb.kv.waiting import turns
from vaultdb.runtime import loop_slices
from vaultdb.versions import COMMANDS_WITH_HOLDS

CANCELLED = object()
"""The result of a command that has taken nothing because its connection is ending. As in Redis, it gets no reply."""
_RETRY_S = 0.2
_REGISTER_S = 0.1
_REGISTRATION_S = 60
"""The lifetime of a registration, which is renewed after a third of that time."""
_LOST_TURN_S = 0.5
"""A registered waiter is woken by its turn. In case that is lost, the oldest also tries this long after a change."""
_WOKEN_TICKETS_MAX = 8
"""A change wakes at most this many waiters that try with their own tickets, because they compete with each other. The
pops of those wake the next ones.
"""
_TOKEN_CHECK_S = 1
"""How often an idle waiter checks that its token is still valid. It also does so before each try."""
_REGISTERED_BYTES_MAX = 2 * limits.KEY_BYTES_MAX
_JOB = "blocked Redis clients"
_STREAM = "stream"
_KINDS = {"list": "list", "sorted-set": "zset", "stream": _STREAM}
"""The type of key that the blocking commands of each group wait for."""


class BlockingCommand(Protocol):
    group: str

    def execute(self, arguments: Arguments, buffer: TxnBuffer) -> Reply: ...


class Waiter:
    """One blocking command of one connection, from its first try until its reply."""

    def __init__(
        self, session: TxnSession, command: BlockingCommand, call: CommandCall, has_hung_up: Callable[[], bool]
    ) -> None:
        self._has_hung_up = has_hung_up
        self.session = session
        self.call = call._replace(execute=self._execute, is_withdrawn=self._is_withdrawn)
        self._has_taken = False
        self.kind = _KINDS[command.group]
        self.blocked: Blocked | None = None
        """The result of the first try, if it has found nothing."""
        self.is_due = False
        """Whether a key has changed since the latest try began."""
        self.final_reply: Reply = None
        """The reply to send unless a try in flight succeeds. It is None while the waiter may go on."""
        self.ticket: Ticket | None = None
        """The ticket with which the waiter is registered, if it is."""
        self.must_register = False
        self.node: Node | None = None
        """The node through which it tries, while it is asleep. Another waiter may then execute it."""
        self.further_readers: int | None = 0
        """After a stream has been read, the number of waiters of the same audience that would find an entry too."""
        self.is_probe = False
        """Whether it was woken on behalf of the readers of a stream that have the same audience."""
        self._shared: asyncio.Future[Reply] | None = None
        """The result of a try that another waiter has begun for it."""
        self._command = command
        self._principal = None if session.login is None else session.login.principal
        self._wakeup = asyncio.Event()

    @property
    def usable_ticket(self) -> Ticket | None:
        """The ticket for the next try. Without one, the try can share a commit with those of other waiters."""
        return None if self.ticket is None or self.ticket.was_refused else self.ticket

    def wake(self) -> None:
        self.is_due = True
        self._wakeup.set()

    @property
    def expects_turn(self) -> bool:
        return self.ticket is not None and self.ticket.expects_turn

    @property
    def audience(self) -> Hashable:
        return self if self.blocked is None else self.blocked.audience

    def share_try(self) -> asyncio.Future[Reply]:
        """Let another waiter execute this one, which must be asleep, and return the future for the reply."""
        self.node, self._shared = None, asyncio.get_running_loop().create_future()
        self._wakeup.set()
        return self._shared

    def wake_as_probe(self) -> None:
        self.is_probe = True
        self.wake()

    def wake_later(self) -> None:
        if not self.is_due:
            self.is_due = True
            asyncio.get_running_loop().call_later(_LOST_TURN_S, self._wakeup.set)

    def register_soon(self) -> None:
        self.must_register = True
        self._wakeup.set()

    def end(self, reply: Reply = NULL_ARRAY) -> None:
        if self.final_reply is not CANCELLED:
            self.final_reply = reply
        self._wakeup.set()

    def writable(self, keys: list[bytes]) -> list[bytes]:
        return keys if self._principal is None else [*filter(self._principal.rights.may_write, keys)]

    async def sleep(self, node: Node) -> Reply:
        """Wait until there may be something to do. Return the reply of a shared try, or Blocked."""
        loop = asyncio.get_running_loop()
        timer = None if self._principal is None else loop.call_later(_TOKEN_CHECK_S, self._wakeup.set)
        self.node = node
        await self._wakeup.wait()
        self._wakeup.clear()
        if timer is not None:
            timer.cancel()
        shared, self.node, self._shared = self._shared, None, None
        return self.blocked if shared is None else await shared

    async def check_token(self) -> None:
        """Raise Unauthorized if the token is no longer valid, or Unavailable if that cannot be known now."""
        if (login := self.session.login) is not None and not login.authenticator.is_fresh:
            await login.authenticator.refresh()
        self._check_cached_token()

    def _check_cached_token(self) -> None:
        login = self.session.login
        if login is not None and self._principal is not None and not login.authenticator.is_current(self._principal):
            raise Unauthorized("the token was revoked, expired or got different rights while the command was blocked")

    def _has_ended(self) -> bool:
        if self._has_hung_up():
            self.end(CANCELLED)
        if self.final_reply is None:
            return False
        return self.kind != _STREAM or self.blocked is not None or b"BLOCK" in map(bytes.upper, self.call.request)

    def _is_withdrawn(self) -> bool:
        return self._has_taken and self._has_ended()

    def _execute(self, buffer: TxnBuffer) -> Reply:
        self._has_taken = False
        reply = (self.blocked or Blocked((), 0)) if self._has_ended() else self._run_handler(buffer)
        self._has_taken = type(reply) is not Blocked
        return reply

    def _run_handler(self, buffer: TxnBuffer) -> Reply:
        blocked, arguments = self.blocked, list(self.call.request[1:])
        if blocked is None:
            return self._command.execute(arguments, buffer)
        self._check_cached_token()
        found = [(one := buffer.collection(key)) is not None and one.kind == self.kind for key in blocked.keys]
        if self.kind == _STREAM and self.call.writes and not all(found):
            raise CommandError("UNBLOCKED the stream key no longer exists")
        buffer.skipped_keys = set(blocked.keys)
        try:
            return self._command.execute(blocked.arguments or arguments, buffer) if any(found) else blocked
        except NoGroup:
            raise NoGroup("NOGROUP the consumer group this client was blocked on no longer exists") from None
        finally:
            buffer.skipped_keys = ()


class BlockedClients:
    """The waiters of one node."""

    def __init__(self, node: UnrestrictedNode, transactions: TxnCoordinator) -> None:
        self._node = node
        self._transactions = transactions
        self._waiters: dict[bytes, dict[str, dict[Waiter, None]]] = {}
        """The waiters for each key and type, in their order of arrival."""
        self._reader: asyncio.Task[None] | None = None

    async def execute(self, node: Node, waiter: Waiter) -> Reply:
        """Return the command's reply, once there is one. Raises Rejected or CommandError if nothing was done, or
        Unknown.
        """
        node = charge(node, [waiter.call])
        keys = dict.fromkeys(waiter.call.keys)
        for key in keys:
            self._waiters.setdefault(key, {}).setdefault(waiter.kind, {})[waiter] = None
        try:
            reply = await self._try(node, waiter)
            if type(reply) is not Blocked:
                return reply
            self._remove(waiter, sorted(keys.keys() - reply.keys))
            keys, waiter.blocked = dict.fromkeys(reply.keys), reply
            return await self._wait(node, waiter, reply.timeout_ms)
        finally:
            self._remove(waiter, keys)

    def close(self) -> None:
        if self._reader is not None:
            self._reader.cancel()

    async def _try(self, node: Node, waiter: Waiter) -> Reply:
        was_due, waiter.is_due, reply = waiter.is_due, False, None
        try:
            ticket = waiter.usable_ticket
            is_overlooked = ticket is not None and ticket.expects_turn and not ticket.is_in_line
            if (reply := await self._try_with_followers(node, waiter)) is None:
                (reply,) = await self._transactions.execute_with_ticket(node, waiter.session, [waiter.call], ticket)
            if type(reply) is StreamsReply:
                waiter.further_readers = reply.further_readers
            elif is_overlooked and type(reply) is not Blocked:  # The cluster may have dropped this node's waiters.
                for other in self._rivals(waiter):
                    other.register_soon()
            return reply
        finally:
            # Unless the waiter has taken from its only key or found nothing, the change is still to be dealt with.
            if type(reply) is Blocked:
                waiter.is_due |= was_due and waiter.final_reply is not None
            elif type(reply) is not StreamsReply and (
                type(reply) not in (list, bytes) or (waiter.blocked and len(waiter.blocked.keys) > 1)
            ):
                waiter.is_due |= was_due

    def _rivals(self, waiter: Waiter) -> list[Waiter]:
        """Return the waiters with a ticket that compete with a blocked one for its first key."""
        keys = () if waiter.blocked is None else waiter.blocked.keys[:1]
        return [one for key in keys for one in self._waiters[key][waiter.kind] if one.ticket and one is not waiter]

    async def _try_with_followers(self, node: Node, waiter: Waiter) -> Reply:
        """Execute a waiter and those that can share its turn. Return its reply, or None if it must try alone."""
        if (ticket := waiter.usable_ticket) is None or not ticket.followers:
            return None
        session, numbers, ticket.followers = waiter.session, ticket.followers, []
        asleep = [one for one in self._rivals(waiter) if one.node is node and one.session.protocol == session.protocol]
        by_number = {one.ticket.number: one for one in asleep if one.ticket is not None}
        followers = [by_number[number] for number in takewhile(by_number.get, numbers)]
        if not followers:
            return None
        futures, calls = [one.share_try() for one in followers], [one.call for one in (waiter, *followers)]
        replies: list[Reply] = [None, *[one.blocked for one in followers]]
        try:
            replies = await self._transactions.execute_with_ticket(node, session, calls, ticket)
        except (Rejected, CommandError):  # Nothing was done, and the cause may lie in a follower.
            pass
        except Exception as error:
            replies = [error_reply(error)] * len(calls)
            raise
        finally:
            for follower, future, reply in zip(followers, futures, replies[1:], strict=True):
                follower.session.revision = max(follower.session.revision, session.revision)
                if not future.done():
                    future.set_result(reply)
        return replies[0]

    async def _wait(self, node: Node, waiter: Waiter, timeout_ms: int) -> Reply:
        if self._reader is None:
            self._reader = critical_task(self._follow_history())
        loop = asyncio.get_running_loop()
        timer = loop.call_later(timeout_ms / 1_000, waiter.end) if timeout_ms else None
        keys, end_s = self._keys_to_register(waiter), loop.time() + timeout_ms / 1_000 if timeout_ms else math.inf
        renewal = loop.call_later(_REGISTER_S, waiter.register_soon) if keys else None
        try:
            while waiter.final_reply is None:
                if type(reply := await waiter.sleep(node)) is not Blocked:
                    return reply
                await loop_slices.checkpoint(_JOB)
                if waiter.final_reply is not None:
                    break
                try:
                    await waiter.check_token()
                    if waiter.is_due and type(reply := await self._try(node, waiter)) is not Blocked:
                        return reply
                except (Unavailable, Busy, TryAgain):
                    if waiter.is_due:
                        loop.call_later(_RETRY_S, waiter.wake)
                # A waiter that has found nothing in its turn gives that turn up by registering again.
                if renewal is not None and (waiter.must_register or (waiter.ticket and waiter.ticket.is_in_line)):
                    waiter.ticket, waiter.must_register = waiter.ticket or Ticket(self._node), False
                    ttl_ms = max(1, round(1_000 * min(end_s - loop.time(), _REGISTRATION_S)))
                    waiter.ticket.register(keys, waiter.kind, ttl_ms, waiter.wake)
                    renewal.cancel()
                    renewal = loop.call_later(_REGISTRATION_S / 3, waiter.register_soon)
            return waiter.final_reply
        finally:
            for handle in filter(None, (timer, renewal)):
                handle.cancel()
            if waiter.ticket is not None and loop.time() + _REGISTER_S >= end_s:
                waiter.ticket.expire()
            elif waiter.ticket is not None:
                waiter.ticket.leave()

    def _keys_to_register(self, waiter: Waiter) -> list[bytes]:
        """Return the keys at which a waiter gets precedence. Streams have no order among their readers."""
        if waiter.kind == _STREAM or waiter.blocked is None or self._node.commands_in_use < COMMANDS_WITH_HOLDS:
            return []
        keys = waiter.writable([*waiter.blocked.keys])
        return keys if len(keys) <= turns.KEYS_MAX and sum(map(len, keys)) <= _REGISTERED_BYTES_MAX else []

    def _remove(self, waiter: Waiter, keys: Iterable[bytes]) -> None:
        """Remove a waiter from the queues of `keys`, and pass on a wake-up that it has not used."""
        for key in keys:
            del self._waiters[key][waiter.kind][waiter]
            if not any(self._waiters[key].values()):
                del self._waiters[key]
            elif waiter.kind == _STREAM:
                audience = (one for one in self._waiters[key][_STREAM] if one.audience == waiter.audience)
                if waiter.is_probe and waiter.further_readers != 0:
                    for other in islice(audience, waiter.further_readers):
                        other.wake()
                elif waiter.is_due and (probe := next(audience, None)) is not None:
                    probe.wake_as_probe()
            elif waiter.is_due:
                self._wake(key, waiter.kind, 1 if waiter.blocked is None else waiter.blocked.elements)

    def _wake(self, key: bytes, kind: str, elements: int) -> None:
        """Wake the oldest waiters that would take this many elements. The cluster wakes those that are registered."""
        tickets, has_registered = 0, False
        for waiter in self._waiters[key].get(kind, ()):
            if elements <= 0 or tickets == _WOKEN_TICKETS_MAX:
                break
            elements -= 1 if waiter.blocked is None else waiter.blocked.elements
            if not waiter.expects_turn:
                waiter.wake()
                tickets += waiter.usable_ticket is not None
            elif not has_registered:
                waiter.wake_later()
                has_registered = True

    async def _follow_history(self) -> None:
        position: int | None = None
        while self._waiters:
            if position is None:
                position = await self._start_position()
            elif (changes := await self._node.changes(position + 1)) is None:
                await asyncio.sleep(_RETRY_S)
            elif changes.oldest > position + 1:
                position = None
            elif changes.events:
                position = changes.events[-1][EVENT_REVISION]
                flat = [part for event in changes.events for part in event[EVENT_CHANGES]]
                latest = dict(zip(flat[::2], flat[1::2], strict=True))
                for key in sorted(self._waiters.keys() & latest.keys()):
                    self._on_change(key, latest[key])
        self._reader = None

    async def _start_position(self) -> int | None:
        """Return the current revision, or None if it cannot be read now. Earlier changes are unknown, so all waiters
        try again.
        """
        try:
            revision = await self._node.revision()
        except Rejected:
            await asyncio.sleep(_RETRY_S)
            return None
        for waiters in self._waiters.values():
            for waiter in chain(*waiters.values()):
                waiter.wake()
        return revision

    def _on_change(self, key: bytes, value: bytes | None) -> None:
        """Wake at most one waiter per element. Any change may concern the readers of a stream, even its deletion."""
        for waiter in {one.audience: one for one in reversed(self._waiters[key].get(_STREAM, {}))}.values():
            waiter.wake_as_probe()
        if (summary := parse_summary(value)) is not None and summary.kind != _STREAM:
            self._wake(key, summary.kind, summary.length)
