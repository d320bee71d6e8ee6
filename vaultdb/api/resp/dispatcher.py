"""Executes the requests of one connection in order, and sends their replies.

`dispatch` takes parsed requests from `waiting`. It looks up each command, checks that the client may use it, and then
executes it in one of the ways that __init__.py lists.

Only one batch, transaction or task is in flight per connection. `_finish` sends its replies and dispatches again.

The fast paths at the end of the class skip the batch, with the same results. Consecutive GETs become one read, which
takes a fifth of the time of a plan for each. On an idle connection, GETs or a single write go straight to the node.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice, repeat

from vaultdb import limits
from vaultdb.api.load.slow_log import REDIS
from vaultdb.api.model.concurrency import serving
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node, UnrestrictedNode
from vaultdb.api.model.results import ReadValues, WriteOutcome
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.blocking import CANCELLED, Waiter
from vaultdb.api.resp.command import KeyCommand, NodeCommand, RedisCommand, SessionCommand
from vaultdb.api.resp.commands import COMMANDS, HttpOnRedisPort, in_database, lookup_command
from vaultdb.api.resp.databases import STALE_DATABASE
from vaultdb.api.resp.login import RedisLogin
from vaultdb.api.resp.long_replies import is_long, send_in_slices
from vaultdb.api.resp.merging import PIPELINE_JOB, STEP_COMMANDS, MergedRequests, is_mixed
from vaultdb.api.resp.monitor import report
from vaultdb.api.resp.parser import RespRequest
from vaultdb.api.resp.pipeline import COMMANDS_MAX, KEYS_MAX, PipelineBatch, failure_reply, outcome_reply
from vaultdb.api.resp.plans import ReadPlan, WritePlan
from vaultdb.api.resp.replies import (
    QUEUED,
    WRONG_PORT_RESPONSE,
    CommandError,
    EncodedReply,
    LimitExceeded,
    RefusalReply,
    Reply,
    encode,
    get_replies,
    status_of,
)
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.attempt import MustSplit, TxnOutcome, TxnResult
from vaultdb.api.resp.txn.batches import MergeLimit, may_succeed_in_parts
from vaultdb.api.resp.txn.buffer import CommandCall
from vaultdb.api.resp.txn.pages import TransactionNeeded
from vaultdb.api.resp.unsupported import unknown_command
from vaultdb.api.resp.writer import RespWriter
from vaultdb.errors import Busy, Forbidden, Rejected, Unauthorized, Unavailable
from vaultdb.kv import commands
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.versions import COMMANDS_WITH_COLLECTIONS

_WHILE_SUBSCRIBED = frozenset(
    ("subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe", "ping", "quit", "reset")
)  # fmt: skip
_SUBSCRIBED = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
"""The error for other commands while subscribed. RESP2 cannot distinguish a reply from a pub/sub message."""
_BEFORE_LOGIN = frozenset(("auth", "hello", "quit", "reset"))
_NO_LOGIN = "NOAUTH Authentication required."
_GET = (b"GET", b"get")
_SET = (b"SET", b"set")
_NO_REQUEST: RespRequest = []
_GET_REQUEST: RespRequest = [b"GET", b"key"]
_FEW_REQUESTS, _UNMERGED_OPERATIONS = 4, 16
"""If even this few merged requests conflict or take too long, the next operations do not merge any."""
_WRAPPER_WORDS = {"vault.once": 4, "vault.idempotent": 2}
"""For each command that wraps another command, the number of words in the request before the wrapped command's name."""


class CommandDispatcher:
    """Executes the requests of one connection in order, and sends their replies."""

    def __init__(
        self,
        node: UnrestrictedNode,
        session: RedisSession,
        writer: RespWriter,
        on_progress: Callable[[], None],
        has_hung_up: Callable[[], bool],
    ) -> None:
        """A write through `writer` may set `is_write_paused` if the client must read its replies before it gets
        more. `on_progress` is called whenever an asynchronous operation has advanced or finished. `has_hung_up` is
        checked before a blocking command takes anything.
        """
        self.session = session
        self.waiting: deque[RespRequest] = deque()
        self.is_write_paused = False
        self._load = session.load
        self._outcomes = session.server.counters.redis
        self._unsupported = session.server.unsupported
        self._slow_log = session.server.counters.load.slow
        self._started_ns = 0
        """The time at which the running operation began."""
        self._first_request: RespRequest = _NO_REQUEST
        """The first request of the batch or command in flight. The slow request log lists the operation under this
        request's command name and key.
        """
        self.latest_request: RespRequest | None = None
        """The first request of the latest operation, until the connection takes it for CLIENT LIST."""
        self._monitors = session.server.monitors
        self._node: Node | None = node
        """The node, restricted to the rights of the connection's token. It is None while a required login is missing,
        or the token cannot be checked.
        """
        self._gateway = node
        self._has_refreshed_tokens = False
        """Whether an attempt to read the valid tokens from storage has just finished, so that the next request does not
        start another attempt.
        """
        self._refresh_error = ""
        """The reason why the last attempt to refresh the valid tokens failed, or "" if it succeeded."""
        self._broker = session.subscriber.broker
        self._writer = writer
        self._send = writer.write
        self._on_progress = on_progress
        self._has_hung_up = has_hung_up
        self._may_block = True
        self.is_in_flight = False
        """Whether an asynchronous operation is running. It calls `_resume` when it finishes."""
        self._gets_in_flight = 0
        """The number of GETs in the read that `_try_gets` or `try_fast_gets` has started."""
        self._merge_limit = MergeLimit(COMMANDS_MAX)
        self._unmerged = 0
        """The number of upcoming operations for which no requests are merged."""
        self._must_merge = False
        """Whether the latest batch has ended where merged requests could have continued."""
        self._task: asyncio.Future[None] | None = None
        """The task of the running operation, if it has one. The event loop keeps only a weak reference to it."""

    @property
    def is_busy(self) -> bool:
        """Whether any request is still unanswered."""
        return self.is_in_flight or bool(self.waiting)

    @property
    def is_awaiting_login(self) -> bool:
        """Whether the client must log in but has not, and all its requests have been answered."""
        login = self.session.login
        return login is not None and login.principal is None and not self.is_busy

    def dispatch(self) -> None:
        """Execute waiting requests until one has to wait. Called when requests arrive, or when the client reads replies
        again.
        """
        waiting, session = self.waiting, self.session
        while waiting and not (self.is_in_flight or self.is_write_paused or session.has_quit):
            if len(waiting) > 1 and not loop_slices.has_time():
                self.is_in_flight = True
                loop_slices.defer(PIPELINE_JOB, self._resume)
                return
            if session.login is not None and not self._update_rights(session.login):
                return
            count = len(waiting)
            self.latest_request = first = waiting[0]
            # Within MULTI, without replies, or while subscribed, commands behave differently, so no fast path applies.
            is_special = session.queue is not None or session.replies_to_suppress or session.subscriber.count
            node = None if is_special or self._monitors else self._node
            if count > 1 and self._should_merge():
                self._merge()
            elif node is None or not (self._try_gets(node) or (count == 1 and self._try_single_write(node))):
                self._fill_batch(PipelineBatch(session), count, is_unrestricted=node is not None)
                self._unmerged = max(0, self._unmerged - 1)
            if self.is_in_flight:
                self._first_request, self._started_ns = first, monotonic_ns()

    def _fill_batch(self, batch: PipelineBatch, count: int, *, is_unrestricted: bool) -> None:
        """Add as many of the first `count` waiting requests as can share the batch, and send it to the node. A batch
        with writes may be filled over several time slices, because smaller batches would need more commits.

        `is_unrestricted` says that the client may use every command, so `_check_allowed` can be skipped.
        """
        waiting, session = self.waiting, self.session
        dequeue = waiting.popleft if is_unrestricted else self._dequeue_and_report
        for taken in range(count):
            if not waiting or batch.is_full or session.has_quit:
                break
            if taken and not taken % STEP_COMMANDS and not loop_slices.has_time():
                if not batch.writes:
                    break
                self.is_in_flight = True
                loop_slices.defer(PIPELINE_JOB, partial(self._continue_batch, batch, count - taken, is_unrestricted))
                return
            request = waiting[0]
            is_added = (
                request[0] in _SET
                and len(request) == 3
                and is_unrestricted
                and session.queue is None
                and not session.key_database
                and batch.add_plain_set(COMMANDS[b"SET"], request[1], request[2])
            )
            if not (is_added or self._dispatch_request(request, batch, is_unrestricted)):
                break
            dequeue()
        if session.has_quit:
            waiting.clear()
        # Merging costs more CPU time than further batches would, so it pays only while commits are what takes time.
        self._must_merge = batch.has_too_many_reads and not self._gateway.is_saturated
        if batch.needs_node:
            self._load.write_requests += len(batch.writes)
            assert self._node is not None, "internal error: a command was dispatched before login"
            self.is_in_flight = True
            if batch.writes and self._broker.pending_subscriptions:
                self._task = asyncio.ensure_future(self._begin_after_subscriptions(batch, self._node))
            else:
                batch.begin(self._node, self._finish)
        elif batch.replies:
            self._send_replies(batch.replies)

    def _continue_batch(self, batch: PipelineBatch, count: int, is_unrestricted: bool) -> None:
        self._fill_batch(batch, count, is_unrestricted=is_unrestricted)
        self._on_progress()  # The connection parses the next batch while this one is in flight.

    async def _begin_after_subscriptions(self, batch: PipelineBatch, node: Node) -> None:
        """Begin the batch once pending subscriptions are active. As in Redis, a client that subscribed before a write
        is notified of it.
        """
        await self._broker.wait_for_subscriptions()
        batch.begin(node, self._finish)

    def _dispatch_request(self, request: RespRequest, batch: PipelineBatch, is_unrestricted: bool) -> bool:
        """Execute a request or add it to the batch. Return False if it must wait until the batch has been answered."""
        session, command = self.session, None
        try:
            command = lookup_command(request, session.key_database)
            if not is_unrestricted:
                self._check_allowed(command)
            arguments = (
                request[1:] if session.login is None else session.login.scope_arguments(command.name, request[1:])
            )
            if session.queue is not None and command.is_queued:
                session.enqueue(command.bind(session, arguments), sum(map(len, arguments)))
                batch.add_reply(QUEUED)
            elif command.runs_alone and batch.replies:
                return False
            elif isinstance(command, SessionCommand):
                batch.add_reply(command.handler(session, arguments))
                batch.is_full = batch.is_full or command.runs_alone
            else:
                return self._dispatch_to_node(command, arguments, batch)
        except HttpOnRedisPort:
            batch.add_reply(WRONG_PORT_RESPONSE)
            session.has_quit = True
        except Exception as error:  # noqa: BLE001  one request's bug must not end the node's other requests
            if session.queue is not None and (command is None or command.is_queued):
                session.has_queue_error = True
            is_unknown = request[0].upper() not in COMMANDS
            batch.add_reply(failure_reply(command, unknown_command(request[0], str(error)) if is_unknown else error))
            self._stop_if_abandoned(batch.replies[-1])
        return True

    def _dispatch_to_node(self, command: RedisCommand, arguments: Arguments, batch: PipelineBatch) -> bool:
        """Add a command to the batch if it can be expressed as a single read or write, and otherwise start its handler.
        Return False if it must wait until the batch has been answered. Raises CommandError or Rejected.
        """
        assert self._node is not None, "internal error: a command was dispatched before login"
        plan = None if command.plan is None else command.plan(arguments)
        if isinstance(plan, ReadPlan):
            for key in plan.keys:
                commands.check_key(key)
            level = plan.level or (self.session.collection_level if command.is_for_collections else self.session.level)
            if (
                not batch.needs_node
                and not (plan.needs_pages and self._node.limits_reads)  # A page miss would be charged again.
                and (not command.is_for_collections or self._node.commands_in_use >= COMMANDS_WITH_COLLECTIONS)
                and len(plan.keys) <= limits.COMMAND_OPERATIONS_MAX  # The cache does not limit small values.
                and (values := self._node.read_cached(plan.keys, level)) is not None
            ):
                try:
                    batch.add_reply(plan.make_reply(values))
                    return True
                except TransactionNeeded:
                    pass
            if len(plan.keys) > 1 or plan.needs_pages:  # Only a transaction reads them all at one instant.
                plan = None
        if plan is not None:
            return batch.add_plan(command, plan, self._node.commands_in_use)
        if batch.replies:
            return False
        if len(self.waiting) > 1 and not self._unmerged and type(command) is KeyCommand and not command.blocks:
            self._merge()
            return False
        if isinstance(command, NodeCommand):
            self._task = asyncio.ensure_future(self._run_node_handler(command, arguments))
        else:
            self._begin_transaction(self._node, command, arguments)
        self._load.write_requests += command.writes
        self.is_in_flight = batch.is_full = True
        return True

    def _begin_transaction(self, node: Node, command: RedisCommand, arguments: Arguments) -> None:
        """Execute the first waiting request, a key command, in a transaction. Raises CommandError or Rejected."""
        call = command.bind(self.session, arguments)
        if command.blocks and isinstance(command, KeyCommand):
            waiter = self.session.waiter = Waiter(self.session, command, call, self._has_hung_up)
            if not self._may_block:
                waiter.end(CANCELLED)
            self._task = asyncio.ensure_future(self._run_blocking(node, waiter))
        else:
            self.session.server.transactions.begin(node, self.session, call, partial(self._on_transaction_done, call))

    def _on_transaction_done(self, call: CommandCall, outcome: TxnOutcome) -> None:
        if isinstance(outcome, TxnResult):
            self._finish_transaction(self._observed(outcome, [call]))
        else:
            assert isinstance(outcome, Exception), "internal error: a single command was split"
            self._finish([failure_reply(None, outcome)])

    def _observed(self, result: TxnResult, calls: list[CommandCall]) -> list[Reply]:
        """Return the replies of a transaction, after counting the refusals among them."""
        assert result.replies is not None, "internal error: a transaction without WATCH was aborted"
        if RefusalReply in map(type, result.replies):
            self._unsupported.observe(result.replies, [call.request for call in calls], self._load)
        return result.replies

    def _should_merge(self) -> bool:
        session = self.session
        if self._unmerged or session.queue is not None or (session.subscriber.count and session.protocol == 2):
            return False
        return self._node is not None and (self._must_merge or is_mixed(self.waiting))

    def _merge(self) -> None:
        assert self._node is not None, "internal error: a command was dispatched before login"
        self.is_in_flight, self._must_merge = True, False
        self._task = asyncio.ensure_future(self._begin_merged(self._node))

    async def _begin_merged(self, node: Node) -> None:
        merged = MergedRequests(self.session, node, self.waiting)
        if not await merged.take(max(2, self._merge_limit.count)):
            self._unmerged = 1
            self._resume()
            return
        callback = partial(self._on_merged_done, merged)
        try:
            self.session.server.transactions.begin_merged(node, self.session, merged.calls, callback)
        except Busy:  # The token's limit may concern only some of the requests.
            self._unmerged = min(len(merged.requests), _UNMERGED_OPERATIONS)
            merged.give_back(0)
            self._resume()
        except Exception as error:  # noqa: BLE001  it is passed to the client
            callback(error)

    def _on_merged_done(self, merged: MergedRequests, outcome: TxnOutcome) -> None:
        if isinstance(outcome, TxnResult):
            self._merge_limit.on_success()
            replies = merged.answer(self._observed(outcome, merged.calls))
        elif may_succeed_in_parts(outcome):
            count = len(merged.requests)
            # An endless script would use its whole time again in each half.
            self._merge_limit.on_refusal(1 if merged.scripts and isinstance(outcome, LimitExceeded) else count)
            if count <= _FEW_REQUESTS:
                self._unmerged = _UNMERGED_OPERATIONS if isinstance(outcome, MustSplit) else count // 2
            merged.give_back(0)
            self._resume()
            return
        else:
            assert isinstance(outcome, Exception), "internal error: merged requests have no outcome"
            replies = merged.fail(outcome)
        for request in merged.requests:
            self._load.write_requests += request.writes
            for words in request.sent if self._monitors else ():
                self._report(words)
        self._finish_transaction(replies)

    async def _run_blocking(self, node: Node, waiter: Waiter) -> None:
        try:
            reply = await self.session.server.blocked_clients.execute(node, waiter)
        except Exception as error:  # noqa: BLE001  one request's bug must not end the others
            reply = failure_reply(None, error)
        self.session.waiter = None
        if waiter.blocked is not None:
            self._started_ns = monotonic_ns()  # Waiting does not make a request slow.
        if reply is CANCELLED:
            self.session.has_quit = True
            self.waiting.clear()
            self._resume()
        else:
            self._finish_transaction([reply])

    def stop_blocking(self) -> None:
        """Cancel the current and any later blocking command, because the client may never read what it takes."""
        self._may_block = False
        if self.session.waiter is not None:
            self.session.waiter.end(CANCELLED)

    async def _run_node_handler(self, command: NodeCommand, arguments: Arguments) -> None:
        assert self._node is not None, "internal error: a command was dispatched before login"
        try:
            if command.writes:
                await self._broker.wait_for_subscriptions()
            with serving(self.session.requester(self._node, self._has_hung_up)):
                reply = await command.handler(self._node, self.session, arguments)
        except Exception as error:  # noqa: BLE001  one request's bug must not end the others
            reply = failure_reply(command, error)
        status, self.session.batch_status = self.session.batch_status, 200
        if (after_reply := self.session.after_reply) is not None:
            self.session.after_reply = None
            self._send_replies([reply], status)
            after_reply()
            self._resume()
        elif command.name == "exec":
            self._finish_transaction([reply])
        else:
            self._finish([reply], status)

    def _finish_transaction(self, replies: list[Reply]) -> None:
        if is_long(replies) and not self.session.replies_to_suppress:
            self._task = asyncio.ensure_future(self._finish_in_slices(replies))
        else:
            self._finish(replies)

    async def _finish_in_slices(self, replies: list[Reply]) -> None:
        if monotonic_ns() - self._started_ns >= self._slow_log.threshold_ns:
            self._log_slow(max(map(status_of, replies)))
        try:
            await send_in_slices(replies, self.session.protocol, self._writer)
        except Exception as error:  # noqa: BLE001  one request's bug must not end the others
            self._finish([failure_reply(None, error)] * len(replies))
            return
        for reply in replies:
            self._count(status_of(reply), 1)
        self._first_request = _NO_REQUEST
        self._resume()

    def _finish(self, replies: list[Reply], status: int = 200) -> None:
        """Send the replies of the operation in flight, and continue with the waiting requests. `status` is the HTTP
        status under which replies that are not errors are counted.
        """
        if monotonic_ns() - self._started_ns >= self._slow_log.threshold_ns:
            self._log_slow(max(status, *map(status_of, replies)))
        self._send_replies(replies, status)
        self._first_request = _NO_REQUEST
        self._resume()

    def _send_replies(self, replies: list[Reply], status: int = 200) -> None:
        session, protocol = self.session, self.session.protocol
        sent = session.unsuppressed(replies) if session.replies_to_suppress else replies
        count = len(sent)
        try:
            data = encode(sent[0], protocol) if count == 1 else b"".join(map(encode, sent, repeat(protocol)))
        except Exception as error:  # noqa: BLE001  one request's bug must not end the others
            replies = [failure_reply(None, error)] * len(replies)
            data = encode(replies[0], protocol) * count
        if status == 200 and sent is replies and data[:1] != b"-" and (count == 1 or b"\n-" not in data):
            self._outcomes.done += count
            self._load.requests += count
        else:
            for reply in replies:
                self._count(max(status, status_of(reply)), 1)
                self._stop_if_abandoned(reply, status)
            if session.has_quit:
                self.waiting.clear()
            if self._node is not None:
                self._unsupported.observe(replies, repeat(self._first_request), self._load)
            for position, reply in enumerate(sent):
                if self._close_instead_of(reply):
                    data = b"".join([encode(earlier, protocol) for earlier in sent[:position]])
                    break
        self._send(data)

    def _stop_if_abandoned(self, reply: Reply, batch_status: int = 200) -> None:
        """Execute nothing more if the client has left, and this node has given up a request that Redis would have
        executed. Later requests may rely on it, as the deletion of a key relies on its copy.
        """
        status = max(batch_status, status_of(reply))
        is_given_up = (
            status >= Busy.http_status
            or (status == Unauthorized.http_status and self._node is not None)
            or (type(reply) is RefusalReply and any(refusal.is_limit for refusal in reply.refusals))
        )
        if is_given_up and (self.session.has_left or self._has_hung_up()):
            self.session.has_quit = True

    def _close_instead_of(self, reply: Reply) -> bool:
        """End the connection instead of sending CLUSTERDOWN, if Sentinel clients use this node. Programs such as Celery
        exit on that error, but ask a sentinel again after a closed connection.
        """
        session = self.session
        if (
            not session.server.sentinel.has_named_itself
            or not isinstance(reply, EncodedReply)
            or not reply.startswith(b"-CLUSTERDOWN")
            or reply.endswith(b"}\r\n")  # The errors of VAULT.* commands end with JSON.
            or session.database == STALE_DATABASE
            or [name.upper() for name in self._first_request[:1]] == [b"SENTINEL"]
        ):
            return False
        session.has_quit = True
        self.waiting.clear()
        return True

    def _resume(self) -> None:
        """Continue with the waiting requests after an asynchronous operation has finished."""
        self.is_in_flight = False
        if self.session.has_quit:
            self.waiting.clear()  # Merged requests may have been given back.
        elif self.waiting:
            self.dispatch()
        self._on_progress()

    # Counting.

    def _count(self, status: int, requests: int) -> None:
        """Count requests whose replies have the meaning of this HTTP status."""
        self._load.requests += requests
        if status == 200:
            self._outcomes.done += requests
        else:
            self._outcomes.count(status, requests)
            self._load.count_failure(status, requests)

    def _dequeue_and_report(self) -> None:
        self._report(self.waiting.popleft())

    def _report(self, request: RespRequest) -> None:
        """Send a request to the monitors, unless it is unknown or its client has not logged in."""
        if (
            self._monitors
            and self._node is not None
            and (name := request[0].upper()) in COMMANDS
            and name != b"MONITOR"
        ):
            report(self._monitors, self.session.key_database, self.session.address, request)

    def _log_slow(self, status: int) -> None:
        """Record the running operation as slow, under the name and the first key of its first command."""
        request, name, keys = self._first_request, "unknown", []
        with contextlib.suppress(CommandError, HttpOnRedisPort, IndexError):
            command = lookup_command(request)
            request = request[_WRAPPER_WORDS.get(command.name, 0) :]
            command = lookup_command(request, self.session.key_database)
            name, keys = command.name.upper(), command.keys_of(request[1:])
        duration_ns = monotonic_ns() - self._started_ns
        self._slow_log.add(self._load, REDIS, name, keys[0] if keys else b"", status, duration_ns)

    # Login and rights.

    def _update_rights(self, login: RedisLogin) -> bool:
        """Restrict `_node` to the current rights of the client's token. Return False if the valid tokens must be
        refreshed first.
        """
        if login.authenticator.is_fresh:
            self._refresh_error = ""
        elif not self._has_refreshed_tokens:
            self.is_in_flight = True
            self._first_request, self._started_ns = self.waiting[0], monotonic_ns()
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
        if monotonic_ns() - self._started_ns >= self._slow_log.threshold_ns:
            self._log_slow(Unavailable.http_status if self._refresh_error else 200)
        self._has_refreshed_tokens = True
        self._resume()

    def _check_allowed(self, command: RedisCommand) -> None:
        """Raise CommandError or Unavailable if the client may not use this command now. Rights to keys are checked by
        the node.
        """
        session, name = self.session, command.name
        if session.subscriber.count and session.protocol == 2 and name not in _WHILE_SUBSCRIBED:
            raise CommandError(f"ERR Can't execute '{name}': {_SUBSCRIBED}")
        if self._node is None and name not in _BEFORE_LOGIN:
            if self._refresh_error:
                raise Unavailable(self._refresh_error)
            refusal = None if session.login is None else session.login.refusal
            raise CommandError(_NO_LOGIN) if refusal is None else refusal.with_traceback(None)

    # Fast paths for GETs.

    def try_fast_gets(self, keys: list[bytes], level: ConsistencyLevel) -> bool:
        """Execute GETs that arrived on an idle connection, without queueing them if their values are cached. Return
        False if they must be parsed and dispatched like other commands.
        """
        login, count = self.session.login, len(keys)
        self.latest_request = _GET_REQUEST
        node = self._node if login is None else None if login.principal is None else login.principal.node
        if node is None:
            return False
        if count > STEP_COMMANDS:
            if count > KEYS_MAX:
                return False
            if not loop_slices.has_time():
                self.waiting += ([b"GET", key] for key in keys)
                self.dispatch()
                return True
        values = node.read_cached(keys, level)  # This also checks the token.
        if values is None:
            if login is not None and not (login.authenticator.is_fresh and login.authorized_node() is node):
                return False
            self.waiting += ([b"GET", key] for key in keys)
            self._first_request, self._started_ns = self.waiting[0], monotonic_ns()
            self.is_in_flight, self._gets_in_flight = True, count
            node.submit_read(keys, level, self._on_values)
            return True
        self._outcomes.done += count
        self._load.requests += count
        self._send(get_replies(values.found, self.session.protocol))
        return True

    def _try_gets(self, node: Node) -> bool:
        """Execute the GETs at the head of the queue as one read. Return False if there are none, or if they are left to
        the general path.
        """
        waiting = self.waiting
        keys = []
        for request in islice(waiting, KEYS_MAX):
            if len(request) != 2 or request[0] not in _GET:
                break
            keys.append(request[1])
        if not keys:
            return False
        if prefix := self.session.key_prefix:
            keys = [prefix + key for key in keys]
        level = self.session.level
        values = node.read_cached(keys, level)
        if values is not None:
            self._reply_to_first(len(keys), get_replies(values.found, self.session.protocol))
            return True
        if b"" in keys or max(map(len, keys)) > limits.KEY_BYTES_MAX:
            return False
        self.is_in_flight, self._gets_in_flight = True, len(keys)
        node.submit_read(keys, level, self._on_values)
        return True

    def _on_values(self, values: ReadValues | None, error: Exception | None) -> None:
        """Reply to the GETs at the head of the queue with the values that were read, or with the error."""
        failure = None if error is None else failure_reply(None, error)
        if monotonic_ns() - self._started_ns >= self._slow_log.threshold_ns:
            self._log_slow(status_of(failure))
        if values is not None:
            self._reply_to_first(len(values.found), get_replies(values.found, self.session.protocol))
        elif error is not None:
            count = 1 if isinstance(error, Forbidden) else self._gets_in_flight  # Forbidden is about the first key only
            encoded = b"" if self._close_instead_of(failure) else encode(failure, self.session.protocol) * count
            self._reply_to_first(count, encoded, status_of(failure))
            self._stop_if_abandoned(failure)
            if self.session.has_quit:
                self.waiting.clear()
        self._resume()

    def _reply_to_first(self, count: int, encoded: bytes, status: int = 200) -> None:
        """Send the replies to the first `count` requests and dequeue them. The queue is empty if the client has
        disconnected.
        """
        if count >= len(self.waiting):
            self.waiting.clear()
        else:
            for _ in range(count):
                self.waiting.popleft()
        self._count(status, count)
        self._send(encoded)

    # The fast path for a single write.

    def _try_single_write(self, node: Node) -> bool:
        """Begin the only waiting request if it is a write. Return False if nothing was done.

        This fast path exists because a batch of one write takes over 5 % longer in the api process.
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
            if self.session.database:
                command = in_database(command.name, self.session.database)
            arguments = request[1:] if login is None else login.scope_arguments(command.name, request[1:])
            plan = None if command.plan is None else command.plan(arguments)
            if isinstance(plan, WritePlan) and plan.replan is None:
                idempotency_keys = None if plan.idempotency_key is None else (plan.idempotency_key,)
                node.propose((plan.command,), partial(self._on_outcome, command, plan), idempotency_keys)
            elif plan is None and isinstance(command, KeyCommand):
                self._begin_transaction(node, command, arguments)
            else:
                return False
        except Exception:  # noqa: BLE001  the general path plans it again and reports the error
            return False
        self.waiting.clear()
        self._load.write_requests += 1
        self.is_in_flight = True
        return True

    def _on_outcome(self, command: RedisCommand, plan: WritePlan, outcomes: list[WriteOutcome]) -> None:
        (outcome,) = outcomes
        self._finish([outcome_reply(self.session, command, plan, outcome)])
