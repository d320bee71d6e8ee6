"""Executes requests: chooses a node, and retries on others until there is a result. This module does no I/O.

A write is retried under the same WriteId until a node reports its outcome, so it happens at most once. It raises
`Undecided` only if the timeout expires, or a retry is refused for good, while the outcome is unknown.
"""

from __future__ import annotations

import random
import threading
import uuid
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from vaultdb import limits
from vaultdb.client._core.reading.freshness import FreshnessProofs
from vaultdb.client._core.requests import (
    LINEARIZABLE,
    TRANSACTIONS,
    Batch,
    CloseSession,
    DeleteRange,
    Get,
    GetMany,
    HistoryRequest,
    KeepLease,
    KeepSession,
    ListMembers,
    MemberList,
    NodeReply,
    OpenSession,
    Read,
    ReadLevel,
    ReadRequest,
    Request,
    RevokeLease,
    ScanPage,
    Txn,
    WriteId,
    WriteRequest,
)
from vaultdb.client._core.runtime import forks
from vaultdb.client._core.runtime.retry_log import RetryLog
from vaultdb.client._core.runtime.threads import holds_any
from vaultdb.client._core.sending.amounts import DecimalSupport
from vaultdb.client._core.sending.batch_retries import (
    Attempts,
    BatchSender,
    TxnSupport,
    final_error,
    final_results,
    has_written,
    undecided,
)
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodeSelector
from vaultdb.client._core.sending.order import WriteOrder
from vaultdb.client._core.sending.ports import PortSelector
from vaultdb.client._core.sending.read_routing import ReadRouter
from vaultdb.client._core.sending.sessions import Claim, SessionPool
from vaultdb.client._core.sending.timeouts import AdaptiveTimeout
from vaultdb.client._core.steps import SleepStep, Steps, WaitStep, resumable
from vaultdb.errors import (
    BadRequest,
    Busy,
    Rejected,
    SessionNotFound,
    Unauthorized,
    Unavailable,
    Undecided,
    Unknown,
    Untrusted,
    VaultError,
)
from vaultdb.net.tokens import NO_TOKEN, TokenSource
from vaultdb.runtime import clock
from vaultdb.runtime.interrupts import is_inside_call, raise_if_foreign

BACKOFF_S_MIN = 0.01
BACKOFF_S_MAX = 0.5
ATTEMPT_TIMEOUT_S_MIN = 1.0
"""The timeout of the first attempt, after which another node is tried. That is safe for writes too, because they carry
a WriteId. It is shorter while the nodes answer quickly (timeouts.py).
"""
ATTEMPT_TIMEOUT_S_MAX = 8.0
"""The timeout doubles with each attempt up to this limit, which exceeds the node's own `api.request_timeout_ms`."""
SESSION_TTL_MS = 300_000
DISCOVERY_INTERVAL_S = 30.0
"""How often a client asks again for the leader and for the nodes' Redis protocol ports."""
_CALLS_BEFORE_DISCOVERY = 10
"""The number of calls after which a client first asks for the leader and the Redis protocol ports. Short-lived programs
thus never ask.
"""
_NODE_READS_MAX = 2
_NODE_WRITES_MAX = 4
"""The number of concurrent writes that go to the preferred node before other nodes get any. _NODE_READS_MAX is the same
limit for linearizable reads.

These requests stay on one node at first because spreading them has a cost: a follower must forward writes to the
leader, and needs a read lease or the leader's confirmation for linearizable reads. Reads at other levels are spread
immediately, so they continue while one node hangs.
"""
_DISCOVERY_TIMEOUT_S = 0.5
CLOSE_TIMEOUT_S = 1.0
_TIMEOUT_S_MIN = 0.001
_NO_NODES = frozenset[NodeEndpoint]()


class _ProcessState:
    """The executor's state that a forked child must not share with its parent."""

    def __init__(self, read_router: ReadRouter, now_ns: Callable[[], int], sessions: SessionPool | None = None) -> None:
        self.process = forks.process()
        self.order = WriteOrder(now_ns)
        self.read_router = read_router
        self.sessions = sessions or SessionPool(uuid.uuid4().hex)
        self.lock = threading.RLock()  # reentrant, because a signal handler may make a call


class RequestExecutor:
    """Routes and retries the requests of a client, and of all clients derived from it with `using`. It is
    thread-safe.
    """

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        *,
        login: TokenSource = NO_TOKEN,
        generator: random.Random | None = None,
        now_ns: Callable[[], int] = clock.boot_ns,
        age_ns: Callable[[], int] | None = None,
        sessions: SessionPool | None = None,
    ) -> None:
        """`age_ns` is the clock that measures how stale a mirror (a local copy of a key range) is. The default is
        `now_ns`. `sessions` are those that another executor of this process has opened.
        """
        self.generator = generator or random.Random()
        self.nodes = NodeSelector(addresses, self.generator)
        self.now_ns = now_ns
        self.ports = PortSelector(now_ns, login)
        self.observer = self.ports.observer
        self.revision = 0
        """The highest revision seen in any reply. It is the minimum revision for reads at the level `session`."""
        self.proofs = FreshnessProofs(age_ns or now_ns)
        self.retry_log = RetryLog()
        self.txn_support = TxnSupport(now_ns)
        self.decimal_support = DecimalSupport(now_ns)
        self.batcher: Callable[[], Any] = lambda: None
        """A weak reference to the client's batcher, so that the connections are closed when the client is dropped."""
        self._get_timeout, self._write_timeout = AdaptiveTimeout(), AdaptiveTimeout()
        self._weak_get_timeout = AdaptiveTimeout()  # These reads need no round trip to the leader.
        self._calls = 0
        self._next_discovery_ns = 0
        self._state = _ProcessState(ReadRouter(self.nodes, self.generator, now_ns), now_ns, sessions)
        self.write_order: Callable[[], WriteOrder] = lambda: self._process_state().order
        """Returns the WriteOrder that keeps the caller's writes to each key in sequence. AsyncClient replaces this
        function, so that each event loop has its own WriteOrder.
        """

    def level(self, read: Read) -> ReadLevel:
        if read == "linearizable":
            return LINEARIZABLE
        return ReadLevel(read, self.revision if read == "session" else 0)

    def prefer_leader(self) -> None:
        """Make the next call find out which node is the leader, so that requests go there. A client otherwise does this
        only after several calls.
        """
        self._calls = max(self._calls, _CALLS_BEFORE_DISCOVERY)

    def read(self, request: ReadRequest | KeepLease | RevokeLease | Txn, timeout_s: float) -> Steps[NodeReply]:
        """Execute a read, or a write that is safe to repeat. On timeout, raises the last error that a node returned, or
        else Unavailable.
        """
        return self._send_with_retries(request, None, RetryBudget(self, timeout_s))

    def read_with_node(self, request: ReadRequest, budget: RetryBudget) -> Steps[tuple[NodeReply, NodeEndpoint]]:
        """Execute a read with retries until `budget` runs out, and return the reply together with the node that sent
        it.
        """
        answer = yield from self._send_with_retries(request, None, budget)
        assert budget.node is not None
        return answer, budget.node

    def write_in_order(self, request: WriteRequest, timeout_s: float, *, once: bool = True) -> Steps[NodeReply]:
        """Execute a write after the earlier writes to its keys, possibly batched with others."""
        if once and isinstance(request, (*TRANSACTIONS, Batch)) and (batcher := self.batcher()) is not None:
            result = yield WaitStep(partial(batcher.submit, request), timeout_s)
            return result if type(result) is NodeReply else NodeReply(result, self.revision)
        return (yield from self.write_order().run(request, timeout_s, partial(self.write, request, once=once)))

    def write(
        self, request: WriteRequest, timeout_s: float, *, once: bool = True, is_wanted: Callable[[], bool] | None = None
    ) -> Steps[NodeReply]:
        """Execute a write now. Raises Undecided if the timeout expires and the write may have happened. After any other
        error, it has not happened.

        With `once=False` the write gets no WriteId, so it is not retried if it may have happened. `is_wanted` is called
        before each attempt. If it returns false, the write ends as if it had timed out.
        """
        budget = RetryBudget(self, timeout_s, is_wanted)
        if not self.decimal_support.is_needed:
            return (yield from self._write(request, timeout_s, budget, once))
        read = partial(self.read, timeout_s=timeout_s)
        write = partial(self._write, timeout_s=timeout_s, budget=budget, once=once)
        return (yield from self.decimal_support.write(request, read, write))

    def _write(self, request: WriteRequest, timeout_s: float, budget: RetryBudget, once: bool) -> Steps[NodeReply]:
        sessions = self._process_state().sessions
        if not once:
            yield from self.fence(request, timeout_s)
            budget.use_longest_attempts()  # an attempt that times out ends the call
            return (yield from self._send_with_retries(request, None, budget, is_final=True))
        count = len(request.operations) if type(request) is Batch else 1
        while True:
            claim = Claim(count)
            try:
                write_id = sessions.claim(claim)
                while isinstance(write_id, str):
                    opened = yield from self._send_with_retries(OpenSession(write_id, SESSION_TTL_MS), None, budget)
                    write_id = sessions.opened(write_id, str(opened.result), claim)
                if not (fence := sessions.needed_fence(request, write_id)):
                    started_ns, claim.undecided = self.now_ns(), request
                    answer = yield from self._send_write(request, write_id, budget)
                    if type(request) is not Batch or has_written(answer.result):  # type: ignore[arg-type]
                        sessions.executed(write_id)
                    if type(request) is not Batch or Undecided not in map(type, answer.result):  # type: ignore[call-overload]
                        claim.undecided = None
                    return answer
            except Rejected as error:
                raise_if_foreign(error)
                claim.undecided = None
                if not isinstance(error, SessionNotFound) or claim.id is None:
                    raise
                sessions.forget(claim.id.session)
                if self.now_ns() - started_ns > SESSION_TTL_MS * clock.NS_PER_MS // 2:
                    raise Undecided(
                        "the write may or may not have been applied, because the client's session ended before it was "
                        "confirmed; check the data before retrying"
                    ) from error
                # If any attempt had been executed, the session would exist. So none was, and no delayed one will be.
                if budget.backoff_s() is None:
                    raise Unavailable(
                        "the write was not applied, because the call timed out before the client could replace its "
                        "expired session; try again"
                    ) from error
                continue
            finally:
                sessions.release(claim)
            yield from self._fence(sessions, *fence, budget)

    def _send_write(self, request: WriteRequest, write_id: WriteId, budget: RetryBudget) -> Steps[NodeReply]:
        if type(request) is not Batch:
            return self._send_with_retries(request, write_id, budget)

        def send(part: Request, part_id: WriteId, attempts: Attempts) -> Steps[NodeReply]:
            return self._send_with_retries(part, part_id, budget, attempts=attempts)

        return BatchSender(request, write_id, send, self.txn_support).run()

    def open_sessions(self) -> SessionPool | None:
        """Return the sessions that this process has opened, or None if there are none. This takes no lock."""
        state = self._state
        return state.sessions if state.process == forks.process() and not state.sessions.is_empty else None

    def close_sessions(self, timeout_s: float = CLOSE_TIMEOUT_S) -> Steps[None]:
        """Close the idle sessions. Later writes open new ones. This gives up quickly, because sessions also expire."""
        budget = RetryBudget(self, timeout_s)
        for session in self._process_state().sessions.take_idle():
            for _ in self.nodes.all:
                if (now_ns := self.now_ns()) >= budget.deadline_ns:
                    return
                node = self.nodes.choose(now_ns)
                try:
                    yield from self.ports.send(node, CloseSession(session), None, budget.timeout_s(now_ns))
                    break
                except VaultError as error:
                    if error.retry_after_s is None:
                        break
                    self.nodes.failed(node, self.now_ns(), now_ns)

    def fence(self, request: WriteRequest, timeout_s: float) -> Steps[None]:
        """Ensure that no abandoned write to the keys of `request` can still take effect. Raises Rejected."""
        sessions, budget = self._process_state().sessions, RetryBudget(self, timeout_s)
        while fence := sessions.needed_fence(request, None):
            yield from self._fence(sessions, *fence, budget)

    def _fence(self, sessions: SessionPool, session: str, lowest: int, budget: RetryBudget) -> Steps[None]:
        """Make the nodes refuse all delayed writes of the session with numbers below `lowest`. Raises Rejected."""
        message = "the write was not sent, because an earlier write with an unknown outcome could still overwrite it"
        claim = Claim()
        try:
            while (write_id := sessions.claim_fence(session, lowest, claim)) is None:
                if (pause_s := budget.backoff_s()) is None or is_inside_call():
                    raise Unavailable(message)
                yield from resumable(SleepStep(pause_s))
            yield from self._send_with_retries(KeepSession(session), write_id, budget)
            sessions.executed(write_id)
        except SessionNotFound:
            sessions.forget(session)
        except Undecided as error:
            raise Unavailable(message) from error
        finally:
            sessions.release(claim)

    def check_may_wait(self, name: str, lock: object, keys: Collection[str] = ()) -> None:
        """Raise BadRequest if the method `name` would wait in vain for a thread that needs `lock` and writes `keys`,
        because a signal handler has called it, and the interrupted call holds that thread up.
        """
        state = self._process_state()
        interrupted = state.order.calling_threads.get(threading.get_ident())
        if holds_any(lock, state.lock, state.order.lock, state.sessions.lock) or (
            keys and interrupted and any(key is None or key in keys for key in interrupted.keys)
        ):
            raise BadRequest(
                f"{name} cannot wait for the call that it has interrupted; call it after the signal handler"
            )

    def _send_with_retries(
        self,
        request: Request,
        write_id: WriteId | None,
        budget: RetryBudget,
        *,
        is_final: bool = False,
        attempts: Attempts | None = None,
    ) -> Steps[NodeReply]:
        """Send the request to one node after another until it succeeds, fails permanently, or time runs out. With
        `is_final`, the request is not retried after an attempt whose outcome is unknown. `attempts` is read and
        updated, for writes that are sent in more than one request.
        """
        now_ns, router = self.now_ns, self._process_state().read_router
        started_ns = now_ns()
        self._calls += 1
        if self._calls > _CALLS_BEFORE_DISCOVERY and started_ns >= self._next_discovery_ns:
            yield from self._discover_members(budget)
            started_ns = now_ns()
        unknown = None if attempts is None else attempts.unknown
        if started_ns >= budget.deadline_ns:
            raise undecided(unknown) if unknown else Unavailable("the call timed out before the request was sent")
        node_error: VaultError | None = None
        untrusted = refusing = _NO_NODES
        budget.node = None
        calls_before, adaptive = self._policy(request, write_id)
        while True:
            if budget.is_wanted is not None and not budget.is_wanted():
                if unknown is not None and write_id is not None:
                    raise undecided(unknown, node_error)
                raise node_error or Unavailable("no node accepted the write before the timeout")
            order = (router.first_order if budget.node is None else router.order)(request, started_ns)
            node = budget.node = self.nodes.choose(started_ns, budget.node, spill_at=calls_before, order=order)
            early_s = 0.0
            if adaptive is not None and len(node.in_flight) + 1 <= adaptive.retries:
                early_s = budget.early_timeout_s(started_ns, adaptive.share)
            try:
                node.in_flight.add(budget)
                answer = yield from self.ports.send(node, request, write_id, early_s or budget.timeout_s(started_ns))
                if type(request) is Batch:
                    answer = final_results(request, answer, unknown, self.ports.has_new_token)
            except GeneratorExit:  # The call was cancelled or interrupted.
                usual_s = ATTEMPT_TIMEOUT_S_MIN * (1.0 if adaptive is None else adaptive.share)
                if node.abandoned(started_ns, now_ns()) > usual_s * clock.NS_PER_S:
                    self._avoid(node, request, int(ATTEMPT_TIMEOUT_S_MIN * clock.NS_PER_S))
                raise
            except VaultError as error:
                raise_if_foreign(error)
                if error.is_answer:
                    node.answered_ns = now_ns()
                is_permanent = error.retry_after_s is None and (error.is_answer or unknown is None)
                if is_permanent and isinstance(error, Unauthorized) and self.ports.has_new_token():
                    if not self.ports.is_token_spreading:
                        refusing |= {node}  # A node that lags may not know the new token, but a majority does.
                    is_permanent = 2 * len(refusing) > len(self.nodes.all)
                if is_permanent:
                    if unknown and _is_write(request, write_id) and (final := final_error(error, unknown)) is not error:
                        raise final from error
                    raise
                waited_ns = now_ns() - started_ns
                if adaptive is not None and early_s and waited_ns > 0.9 * early_s * clock.NS_PER_S:
                    adaptive.retries -= 1  # The node is avoided for as long as after a full timeout.
                    waited_ns = int(ATTEMPT_TIMEOUT_S_MIN * clock.NS_PER_S)
                self._avoid(node, request, waited_ns)
                unknown = error if isinstance(error, Unknown) else unknown
                if attempts is not None:
                    attempts.unknown = unknown
                if error.is_answer:  # A token that was refused on the way is not what makes the call fail.
                    node_error = Unavailable(str(error)) if isinstance(error, Unauthorized) else error
                if isinstance(error, Untrusted):
                    untrusted |= {node}
                    if len(untrusted) == len(self.nodes.all) and unknown is None:
                        raise
                pause_s = None if is_final and unknown else budget.backoff_s(_reserve_s(node_error))
                if pause_s is None:
                    if unknown is not None and (is_final or _is_write(request, write_id)):
                        raise undecided(unknown, node_error) from None
                    if node_error is not None and not isinstance(node_error, Unknown):
                        raise node_error from None
                    if unknown is None and type(error) is not Unavailable:
                        raise
                    raise Unavailable(f"the call timed out; last error: {node_error or unknown or error}") from None
                budget.log_retry(node_error or error)
            else:
                node.backoff_ms = node.retry_at_ns = 0
                node.answered_ns = now_ns()
                if adaptive is not None:
                    adaptive.answered(node.answered_ns - started_ns)
                router.answered(node, request, started_ns)
                if answer.revision > self.revision:
                    self._observe_revision(answer.revision)
                return answer
            finally:
                node.in_flight.discard(budget)
            yield from resumable(SleepStep(pause_s))
            started_ns = now_ns()

    def _avoid(self, node: NodeEndpoint, request: Request, waited_ns: int) -> None:
        """Prefer other nodes for a while, because this one has failed to execute a request within `waited_ns`."""
        now_ns = self.now_ns()
        self.nodes.failed(node, now_ns, now_ns - waited_ns)
        self._state.read_router.failed(node, request)
        if node.rank < 0:
            self._next_discovery_ns = 0

    def _policy(self, request: Any, write_id: WriteId | None) -> tuple[int, AdaptiveTimeout | None]:
        """Return how many calls may be in flight at the preferred node before this request is sent to the next one,
        and the request's adaptive timeout, if it may be retried early.
        """
        kind, has_choice = type(request), len(self.nodes.all) > 1
        if write_id is not None:
            return _NODE_WRITES_MAX, self._write_timeout if has_choice and kind is not DeleteRange else None
        is_get = kind is GetMany or kind is Get
        is_spread = (is_get or kind is ScanPage) and request.level != LINEARIZABLE
        timeout = self._weak_get_timeout if is_spread else self._get_timeout
        return 1 if is_spread else _NODE_READS_MAX, timeout if is_get and has_choice else None

    def _discover_members(self, budget: RetryBudget) -> Steps[None]:
        """Ask a node for the leader and the Redis protocol ports, using at most half of the call's remaining time."""
        now_ns = self.now_ns()
        self._next_discovery_ns = now_ns + int(DISCOVERY_INTERVAL_S * clock.NS_PER_S)
        node = self.nodes.choose(now_ns)
        timeout_s = max(min(_DISCOVERY_TIMEOUT_S, (budget.deadline_ns - now_ns) / clock.NS_PER_S / 2), _TIMEOUT_S_MIN)
        try:
            answer = yield from self.ports.send(node, ListMembers(), None, timeout_s)
        except VaultError:
            self.nodes.failed(node, self.now_ns())
        else:
            assert isinstance(answer.result, MemberList)
            self.nodes.update(answer.result)
            yield from self._process_state().read_router.update(answer.result)

    def _observe_revision(self, revision: int) -> None:
        with self._state.lock:
            if revision > self.revision:  # A signal handler could run after a call of `max`.
                self.revision = revision

    def _process_state(self) -> _ProcessState:
        """Return the state of this process, which is reset after a fork."""
        if self._state.process != forks.process():
            # With the parent's random numbers, all children would read from the same node.
            state = _ProcessState(ReadRouter(self.nodes, random.Random(), self.now_ns), self.now_ns)
            for node in self.nodes.all:
                node.in_flight.clear()  # those calls belong to the parent's threads
            if self._state.process != state.process:  # Another thread may have been quicker.
                self._state, self._next_discovery_ns = state, 0
        return self._state


def _is_write(request: Request, write_id: WriteId | None) -> bool:
    """Return whether a call must report that its request may have taken effect."""
    return write_id is not None or (type(request) is HistoryRequest and request.method != "GET")


def _reserve_s(node_error: VaultError | None) -> float:
    """Return the seconds that must be left until the deadline for a retry to be made after `node_error`.

    A busy node delays its refusal. If the retry timed out during that delay, a write that is known to have been refused
    would get an unknown outcome.
    """
    return 2 * limits.THROTTLE_MS / 1000 if isinstance(node_error, Busy) else 0.0


class RetryBudget:
    """Tracks the deadline of one call, and the growing timeouts and backoffs of its attempts."""

    __slots__ = (
        "_attempt_s",
        "_backoff_s",
        "_early_attempts",
        "_executor",
        "_started_ns",
        "deadline_ns",
        "is_wanted",
        "node",
    )

    def __init__(
        self, executor: RequestExecutor, timeout_s: float, is_wanted: Callable[[], bool] | None = None
    ) -> None:
        self.is_wanted = is_wanted
        """If set, returns whether another attempt may begin. Unlike the deadline, it never cuts an attempt short."""
        self.node: NodeEndpoint | None = None
        """The node of the latest attempt."""
        self._executor = executor
        self._started_ns = executor.now_ns()
        self.deadline_ns = self._started_ns + int(timeout_s * clock.NS_PER_S)
        self._attempt_s = ATTEMPT_TIMEOUT_S_MIN
        self._backoff_s = BACKOFF_S_MIN
        self._early_attempts = 0

    def timeout_s(self, now_ns: int) -> float:
        """Return the timeout for the next attempt."""
        left_s = (self.deadline_ns - now_ns) / clock.NS_PER_S
        timeout_s, self._attempt_s = self._attempt_s, min(2 * self._attempt_s, ATTEMPT_TIMEOUT_S_MAX)
        return max(min(timeout_s, left_s), _TIMEOUT_S_MIN)

    def early_timeout_s(self, now_ns: int, share: float) -> float:
        """Return a shorter timeout for the first two attempts: `share` of the usual one, and then twice that. Return 0
        for later attempts, and if too little time would be left for a retry.
        """
        self._early_attempts += 1
        timeout_s = self._early_attempts * share * ATTEMPT_TIMEOUT_S_MIN
        has_time = self.deadline_ns - now_ns > 4 * timeout_s * clock.NS_PER_S
        return timeout_s if has_time and self._early_attempts <= 2 and timeout_s < ATTEMPT_TIMEOUT_S_MIN else 0.0

    def use_longest_attempts(self) -> None:
        """Give each further attempt enough time for the node's own timeout to expire."""
        self._attempt_s = ATTEMPT_TIMEOUT_S_MAX

    def backoff_s(self, reserve_s: float = 0.0) -> float | None:
        """Return the delay before the next attempt, or None if no more than `reserve_s` would be left after it. It has
        jitter, so that clients that failed together do not retry together.
        """
        pause_s = self._backoff_s * self._executor.generator.uniform(0.5, 1.5)
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)
        if self._executor.now_ns() + int((pause_s + reserve_s) * clock.NS_PER_S) >= self.deadline_ns:
            return None
        return pause_s

    def log_retry(self, reason: VaultError) -> None:
        """Report the reason for a retry to the RetryLog."""
        self._executor.retry_log.report(reason, self._started_ns, self._executor.now_ns(), self.deadline_ns)
