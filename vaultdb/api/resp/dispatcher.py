"""The requests of one connection, in their order, and their answers. One way leads through here:

    read          parser.py has made requests of bytes, and they wait
    look up       `lookup_command` finds the command
    check         whether the client may give it, now and with its token
    carry out     at once, or in a run (pipeline.py) that leaves as one message with all that other connections bring in
    the
                  same turn of the loop, or by itself
    reply         in one piece for a run

GETs that follow one another have a way of their own: as one question, and without a plan for each, a pipeline of them
takes a fifth of the time here. So have a GET and a write that come alone.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice

from vaultdb import limits
from vaultdb.api.gateway.writes import WriteOutcome
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadValues
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.budget import CommandBudget
from vaultdb.api.resp.command import NodeHandler, RedisCommand
from vaultdb.api.resp.commands import COMMANDS, HttpOnRedisPort, lookup_command
from vaultdb.api.resp.login import RedisLogin
from vaultdb.api.resp.parser import RespRequest
from vaultdb.api.resp.pipeline import KEYS_MAX, PipelineBatch, failure_reply, outcome_reply
from vaultdb.api.resp.plans import ReadPlan, WritePlan
from vaultdb.api.resp.replies import QUEUED, WRONG_PORT_RESPONSE, CommandError, Reply, bulk_strings, encode, null_reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.attempt import TxnResult
from vaultdb.errors import Forbidden, Rejected, Unavailable
from vaultdb.kv import commands

_WHILE_SUBSCRIBED = frozenset(
    ("subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit", "reset")
)  # fmt: skip
_SUBSCRIBED = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
"""In version 2 of the protocol nothing tells an answer from a message."""
_BEFORE_LOGIN = frozenset(("auth", "hello", "quit", "reset"))
_NO_LOGIN = "NOAUTH Authentication required."
_GET = (b"GET", b"get")


class CommandDispatcher:
    """Owns what has been asked and not answered."""

    def __init__(
        self,
        node: Node,
        session: RedisSession,
        budget: CommandBudget,
        send: Callable[[bytes], None],
        on_progress: Callable[[], None],
    ) -> None:
        """`budget`: of all connections. `send` may set `is_write_paused`: the client must take its answers before there
        are more. `on_progress` is called when something was answered that had to be waited for.
        """
        self.session = session
        self.waiting: deque[RespRequest] = deque()
        self.is_write_paused = False
        self.commands_processed = 0
        """Taken so far."""
        self._node: Node | None = node
        """As this connection may use it; None: not before it has shown a token."""
        self._has_refreshed_tokens = False
        """Which tokens are valid was just found out, or could not be."""
        self._refresh_error = ""
        """Why it could not."""
        self._budget = budget
        self._broker = session.subscriber.broker
        self._send = send
        self._on_progress = on_progress
        self.is_in_flight = False
        """Something has begun and will call `_resume`."""
        self._gets_in_flight = 0
        """How many are asked for, if that is what is under way."""
        self._task: asyncio.Future[None] | None = None
        """That of a command by itself. The loop alone would not keep it."""

    @property
    def is_busy(self) -> bool:
        """Something has been asked and not answered."""
        return self.is_in_flight or bool(self.waiting)

    @property
    def is_awaiting_login(self) -> bool:
        """The client was heard out, and has shown no token where one is needed."""
        login = self.session.login
        return login is not None and login.principal is None and not self.is_busy

    def dispatch(self) -> None:
        """Begin what can be begun. Called when requests have come, or the client takes answers again."""
        waiting, session, budget = self.waiting, self.session, self._budget
        while waiting and not (self.is_in_flight or self.is_write_paused or session.has_quit):
            if budget.is_exhausted:
                self.is_in_flight = True
                budget.defer(self._resume)
                return
            if session.login is not None and not self._update_rights(session.login):
                return
            count = len(waiting)
            node = (
                None
                if session.queue is not None or session.replies_to_suppress or session.subscriber.count
                else self._node
            )
            if node is None or not (self._try_gets(node) or (count == 1 and self._try_single_write(node))):
                self._begin_batch(is_unrestricted=node is not None)
            if count > 1:  # a command alone holds up nobody
                budget.spend(count - len(waiting))

    def _resume(self) -> None:
        """What was under way has ended."""
        self.is_in_flight = False
        if self.waiting:
            self.dispatch()
        self._on_progress()

    # Rights.

    def _update_rights(self, login: RedisLogin) -> bool:
        """Take the node as the client's token allows it. False: it must first be found out which tokens are valid."""
        if login.authenticator.is_fresh:
            self._refresh_error = ""
        elif not self._has_refreshed_tokens:
            self.is_in_flight = True
            self._task = asyncio.ensure_future(self._refresh_tokens(login))
            return False
        self._has_refreshed_tokens = False
        self._node = None if self._refresh_error else login.authorized_node()
        return True

    async def _refresh_tokens(self, login: RedisLogin) -> None:
        self._refresh_error = ""
        try:
            await login.authenticator.refresh()
        except Rejected as error:
            self._refresh_error = str(error)
        self._has_refreshed_tokens = True
        self._resume()

    def _check_allowed(self, command: RedisCommand) -> None:
        """Raises Refusal, or Unavailable, if the client may not give this command now. Keys are checked by the node."""
        session, name = self.session, command.name
        if session.subscriber.count and session.protocol == 2 and name not in _WHILE_SUBSCRIBED:
            raise CommandError(f"ERR Can't execute '{name}': {_SUBSCRIBED}")
        if self._node is None and name not in _BEFORE_LOGIN:
            raise Unavailable(self._refresh_error) if self._refresh_error else CommandError(_NO_LOGIN)

    # GETs.

    def try_single_get(self, key: bytes, level: ConsistencyLevel) -> bool:
        """Answer a GET that came while nothing else did, or ask for its value. False: it must first be found out who
        asks.
        """
        login = self.session.login
        node = self._node if login is None else login.authorized_node() if login.authenticator.is_fresh else None
        if node is None:
            return False
        values = node.read_cached((key,), level)
        if values is None:
            self.waiting.append([b"GET", key])
            self.is_in_flight, self._gets_in_flight = True, 1
            node.submit_read((key,), level, self._on_values)
        else:
            self.commands_processed += 1
            self._send(bulk_strings(values.found, null_reply(self.session.protocol)))
        return True

    def _try_gets(self, node: Node) -> bool:
        """Answer the GETs that wait first, or ask for their values. False: there are none, or they go with what is
        behind them.
        """
        waiting = self.waiting
        keys = []
        for request in islice(waiting, KEYS_MAX):
            if len(request) != 2 or request[0] not in _GET:
                break
            keys.append(request[1])
        if not keys:
            return False
        level = self.session.level
        values = node.read_cached(keys, level)
        if values is not None:
            self._reply_to_first(len(keys), bulk_strings(values.found, null_reply(self.session.protocol)))
            return True
        goes_with_writes = level is LINEARIZABLE and len(keys) == 1 < len(waiting)
        if goes_with_writes or b"" in keys or max(map(len, keys)) > limits.KEY_BYTES_MAX:
            return False
        self.is_in_flight, self._gets_in_flight = True, len(keys)
        node.submit_read(keys, level, self._on_values)
        return True

    def _on_values(self, values: ReadValues | None, error: Exception | None) -> None:
        """Of the first requests that wait."""
        if values is not None:
            self._reply_to_first(len(values.found), bulk_strings(values.found, null_reply(self.session.protocol)))
        elif error is not None:
            count = 1 if isinstance(error, Forbidden) else self._gets_in_flight  # the others may be read
            self._reply_to_first(count, encode(failure_reply(None, error), self.session.protocol) * count)
        self._resume()

    def _reply_to_first(self, count: int, encoded: bytes) -> None:
        """The first requests that wait are done, unless the client has gone."""
        if count >= len(self.waiting):
            self.waiting.clear()
        else:
            for _ in range(count):
                self.waiting.popleft()
        self.commands_processed += count
        self._send(encoded)

    # A write that comes alone.

    def _try_single_write(self, node: Node) -> bool:
        """Begin the only request that waits, if it is one write. False: nothing was done. In a run it would take the
        api process over 5 % longer.
        """
        login = self.session.login
        request = self.waiting[0]
        command = COMMANDS.get(request[0])
        if (
            command is None
            or not command.writes
            or not command.accepts(len(request))
            or self._broker.pending_subscriptions
        ):
            return False
        try:
            arguments = request[1:] if login is None else login.scope_arguments(command.name, request[1:])
            plan = None if command.plan is None else command.plan(arguments)
            if isinstance(plan, WritePlan):
                idempotency_keys = None if plan.idempotency_key is None else (plan.idempotency_key,)
                node.propose((plan.command,), partial(self._on_outcome, command, plan), idempotency_keys)
            elif plan is None and command.ask is None:
                self._begin_transaction(node, command, arguments)
            else:
                return False
        except Exception:  # noqa: BLE001  it is planned again, and the fault is told
            return False
        self.waiting.clear()
        self.is_in_flight = True
        return True

    def _on_outcome(self, command: RedisCommand, plan: WritePlan, outcomes: list[WriteOutcome]) -> None:
        (outcome,) = outcomes
        self._finish([outcome_reply(self.session, command, plan, outcome)])

    # All other commands.

    def _begin_batch(self, *, is_unrestricted: bool) -> None:
        """Take as many of the requests that wait as may leave together, and ask the node for what it must tell.
        `is_unrestricted`: the client may give every command.
        """
        waiting, session = self.waiting, self.session
        batch = PipelineBatch(session)
        while (
            waiting
            and not batch.is_full
            and not session.has_quit
            and self._dispatch_request(waiting[0], batch, is_unrestricted)
        ):
            waiting.popleft()
        if session.has_quit:
            waiting.clear()
        if batch.planned:
            assert self._node is not None, "nothing is planned without it"
            self.is_in_flight = True
            if batch.writes and self._broker.pending_subscriptions:
                self._task = asyncio.ensure_future(self._begin_after_subscriptions(batch, self._node))
            else:
                batch.begin(self._node, self._finish)
        elif batch.replies:
            self._send_replies(batch.replies)

    async def _begin_after_subscriptions(self, batch: PipelineBatch, node: Node) -> None:
        """As Redis: who has subscribed before a write hears of it."""
        await self._broker.wait_for_subscriptions()
        batch.begin(node, self._finish)

    def _dispatch_request(self, request: RespRequest, batch: PipelineBatch, is_unrestricted: bool) -> bool:
        """False: the request must wait until the run is answered."""
        session, command = self.session, None
        try:
            command = lookup_command(request)
            if not is_unrestricted:
                self._check_allowed(command)
            arguments = (
                request[1:] if session.login is None else session.login.scope_arguments(command.name, request[1:])
            )
            if session.queue is not None and not command.ends_queue:
                session.enqueue(command.call(session, arguments), sum(map(len, arguments)))
                batch.add_reply(QUEUED)
            elif command.stands_alone and batch.replies:
                return False
            elif command.tell is not None and command.ask is None:
                batch.add_reply(command.tell(session, arguments))
                batch.is_full = batch.is_full or command.stands_alone
            else:
                return self._dispatch_to_node(command, arguments, batch)
        except HttpOnRedisPort:
            batch.add_reply(WRONG_PORT_RESPONSE)
            session.has_quit = True
        except Exception as error:  # noqa: BLE001  one request's bug must not end the node's other requests
            if session.queue is not None and (command is None or not command.ends_queue):
                session.has_queue_error = True
            batch.add_reply(failure_reply(command, error))
        return True

    def _dispatch_to_node(self, command: RedisCommand, arguments: Arguments, batch: PipelineBatch) -> bool:
        """As `_dispatch_request`. Raises Refusal or Rejected."""
        assert self._node is not None, "the command was checked"
        plan = None if command.ask is not None and command.plan is None else command.plan_of(arguments)
        if isinstance(plan, ReadPlan):
            for key in plan.keys:
                commands.check_key(key)
            if (
                not batch.planned
                and (values := self._node.read_cached(plan.keys, plan.level or self.session.level)) is not None
            ):
                batch.add_reply(plan.make_reply(values))
                return True
            if len(plan.keys) > 1:  # they are answered as they were at one instant, which may take several questions
                plan = None
        if plan is not None:
            return batch.add_plan(command, plan)
        if batch.replies:
            return False
        if command.ask is None:  # it has no plan, or reads several keys, all as they were at one instant
            self._begin_transaction(self._node, command, arguments)
        else:
            self._task = asyncio.ensure_future(self._run_node_handler(command, command.ask, arguments))
        self.is_in_flight = batch.is_full = True
        return True

    def _begin_transaction(self, node: Node, command: RedisCommand, arguments: Arguments) -> None:
        """Raises Refusal or Rejected."""
        call = command.call(self.session, arguments)
        callback = partial(self._on_transaction_done, command)
        self.session.server.transactions.begin(node, self.session, [call], {}, callback)

    def _on_transaction_done(self, command: RedisCommand, outcome: TxnResult | Exception) -> None:
        if isinstance(outcome, Exception):
            self._finish([failure_reply(command, outcome)])
        else:
            assert outcome.replies is not None, "nothing was watched"
            self._finish(outcome.replies)

    async def _run_node_handler(self, command: RedisCommand, handler: NodeHandler, arguments: Arguments) -> None:
        assert self._node is not None, "the command was checked"
        try:
            if command.writes:
                await self._broker.wait_for_subscriptions()
            reply = await handler(self._node, self.session, arguments)
        except Exception as error:  # noqa: BLE001  as above
            reply = failure_reply(command, error)
        self._finish([reply])

    def _finish(self, replies: list[Reply]) -> None:
        """What was under way is answered with these."""
        self._send_replies(replies)
        self._resume()

    def _send_replies(self, replies: list[Reply]) -> None:
        protocol = self.session.protocol
        self.commands_processed += len(replies)
        if self.session.replies_to_suppress:
            replies = self.session.unsuppressed(replies)
        try:
            encoded = [encode(reply, protocol) for reply in replies]
        except Exception as error:  # noqa: BLE001  as above
            encoded = [encode(failure_reply(None, error), protocol)] * len(replies)
        self._send(b"".join(encoded))
