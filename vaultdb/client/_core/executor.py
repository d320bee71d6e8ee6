"""Carries requests through to a result: decides which node to ask, how often, and under which name. Without I/O.

A write is sent under the same name until a node reports its outcome, so it happens only once. It ends with `Undecided`
only if time runs out while it may have happened.
"""

from __future__ import annotations

import random
import threading
import uuid
from collections.abc import Callable, Sequence
from typing import Any

from vaultdb.client._core import forks
from vaultdb.client._core.nodes import NodeEndpoint, NodeSelector
from vaultdb.client._core.ports import PortSelector
from vaultdb.client._core.requests import (
    LINEARIZABLE,
    Batch,
    Get,
    GetMany,
    KeepLease,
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
    WriteId,
    WriteRequest,
)
from vaultdb.client._core.retry_log import RetryLog
from vaultdb.client._core.sessions import SessionPool
from vaultdb.client._core.steps import SleepStep, Steps
from vaultdb.errors import SessionNotFound, Unavailable, Undecided, Unknown, Untrusted, VaultError
from vaultdb.net.tokens import NO_TOKEN, TokenSource
from vaultdb.runtime import clock

BACKOFF_S_MIN = 0.01
BACKOFF_S_MAX = 0.5
ATTEMPT_TIMEOUT_S_MIN = 1.0
"""After this time without an answer, another node is tried. That is safe for writes too, because they have a name."""
ATTEMPT_TIMEOUT_S_MAX = 8.0
"""The longest time for one try. It is longer than a node needs by itself (`api.request_timeout_ms`)."""
SESSION_TTL_MS = 300_000
DISCOVERY_INTERVAL_S = 30.0
"""How often a client asks for the leader and the native ports."""
_CALLS_BEFORE_DISCOVERY = 10
"""A program that makes no more calls than this does not ask."""
_LEADER_READS_MAX = 2
_LEADER_WRITES_MAX = 4
"""The number of writes under way at the leader before other nodes get any. Those would only pass writes on to the
leader, and ask it about linearizable reads. Reads of other levels are spread at once, and so continue while one node
hangs.
"""
_DISCOVERY_TIMEOUT_S = 0.5
_TIMEOUT_S_MIN = 0.001


class _ProcessState:
    """The part that a forked child must not share with its parent."""

    def __init__(self) -> None:
        self.generation = forks.generation
        self.sessions = SessionPool(uuid.uuid4().hex)
        self.lock = threading.RLock()  # a signal handler may come in between


class RequestExecutor:
    """The state shared by a client and all others that use its connections. Several threads may use it."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        *,
        login: TokenSource = NO_TOKEN,
        generator: random.Random | None = None,
        now_ns: Callable[[], int] = clock.boot_ns,
    ) -> None:
        self.generator = generator or random.Random()
        self.nodes = NodeSelector(addresses, self.generator)
        self.now_ns = now_ns
        self.ports = PortSelector(now_ns, login)
        self.revision = 0
        """The highest revision in any answer. Reads at the level `session` have reached at least this one."""
        self.retry_log = RetryLog()
        self._calls = 0
        self._next_discovery_ns = 0
        self._state = _ProcessState()

    def level(self, read: Read) -> ReadLevel:
        if read == "linearizable":
            return LINEARIZABLE
        return ReadLevel(read, self.revision if read == "session" else 0)

    def read(self, request: ReadRequest | KeepLease | RevokeLease, timeout_s: float) -> Steps[NodeReply]:
        """Carry out a read, or a write that does no harm if it happens twice. If no node answers in time, raises
        Unavailable or the last error that a node answered with.
        """
        return self._send_with_retries(request, None, RetryBudget(self, timeout_s))

    def read_with_node(self, request: ReadRequest, budget: RetryBudget) -> Steps[tuple[NodeReply, NodeEndpoint]]:
        """Like `read`, but also return the node that answered."""
        answer = yield from self._send_with_retries(request, None, budget)
        assert budget.node is not None
        return answer, budget.node

    def write(self, request: WriteRequest, timeout_s: float, *, once: bool = True) -> Steps[NodeReply]:
        """Carry out a write. Raises Undecided if time runs out and the write may have happened. After any other error
        it has not happened.

        Without `once` the write has no name, and so is not sent again if it may have happened.
        """
        budget = RetryBudget(self, timeout_s)
        if not once:
            return (yield from self._send_with_retries(request, None, budget, is_final=True))
        sessions = self._process_state().sessions
        count = _sequence_count(request)
        while True:
            write_id = sessions.claim(count)
            while isinstance(write_id, str):
                opened = yield from self._send_with_retries(OpenSession(write_id, SESSION_TTL_MS), None, budget)
                write_id = sessions.opened(write_id, str(opened.result), count)
            started_ns = self.now_ns()
            try:
                return (yield from self._send_with_retries(request, write_id, budget))
            except SessionNotFound as error:
                sessions.forget(write_id.session)
                if self.now_ns() - started_ns > SESSION_TTL_MS * clock.NS_PER_MS // 2:
                    raise Undecided(f"the session ended while it was not known how the write did: {error}") from error
                # If any try had been carried out, the session would exist. So none was, and no late one will be.
                if budget.backoff_s() is None:
                    raise Unavailable(f"the time was over before it could be sent again: {error}") from error
            finally:
                sessions.release(write_id)

    def _send_with_retries(
        self, request: Request, write_id: WriteId | None, budget: RetryBudget, *, is_final: bool = False
    ) -> Steps[NodeReply]:
        """The first answer that a node gives. With `is_final`, the request is not sent again if it may have
        happened.
        """
        now_ns = self.now_ns
        started_ns = now_ns()
        self._calls += 1
        if self._calls > _CALLS_BEFORE_DISCOVERY and started_ns >= self._next_discovery_ns:
            yield from self._discover_members(budget)
            started_ns = now_ns()
        if started_ns >= budget.deadline_ns:
            raise Unavailable("the time was over before the request was sent")
        unknown: Unknown | None = None
        node_error: VaultError | None = None
        untrusted: set[NodeEndpoint] = set()
        budget.node = None
        calls_before = _spill_threshold(request, write_id)
        while True:
            node = budget.node = self.nodes.choose(started_ns, budget.node, spill_at=calls_before)
            node.in_flight.add(budget)
            try:
                answer = yield from self.ports.send(node, request, write_id, budget.timeout_s(started_ns))
                if type(request) is Batch:
                    _raise_if_retryable(answer)
            except VaultError as error:
                if error.retry_after_s is None and (error.is_answer or unknown is None):
                    raise
                self.nodes.failed(node, now_ns(), started_ns)
                if node.rank < 0:
                    self._next_discovery_ns = 0
                unknown = error if isinstance(error, Unknown) else unknown
                node_error = error if error.is_answer else node_error
                if isinstance(error, Untrusted):
                    untrusted.add(node)
                    if len(untrusted) == len(self.nodes.all) and unknown is None:
                        raise
                pause_s = None if is_final and unknown else budget.backoff_s()
                if pause_s is None:
                    if unknown is not None and (write_id is not None or is_final):
                        raise Undecided(
                            _undecided_message("it is not known whether it happened", unknown, node_error)
                        ) from None
                    if node_error is not None and not isinstance(node_error, Unknown):
                        raise node_error from None
                    if unknown is None and type(error) is not Unavailable:
                        raise
                    raise Unavailable(f"no node has answered in time: {node_error or unknown or error}") from None
                budget.log_retry(node_error or error)
            else:
                node.backoff_ms = 0
                if answer.revision > self.revision:
                    self._observe_revision(answer.revision)
                return answer
            finally:
                node.in_flight.discard(budget)
            yield SleepStep(pause_s)
            started_ns = now_ns()

    def _discover_members(self, budget: RetryBudget) -> Steps[None]:
        """Ask for the leader and the native ports, in half of the time that is left at most."""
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

    def _observe_revision(self, revision: int) -> None:
        with self._process_state().lock:
            self.revision = max(self.revision, revision)

    def _process_state(self) -> _ProcessState:
        if self._state.generation != forks.generation:
            self._state = _ProcessState()
            for node in self.nodes.all:
                node.in_flight.clear()  # the parent's threads wait for these
        return self._state


def _spill_threshold(request: Request, write_id: WriteId | None) -> int:
    """The `calls_before` for `NodeSelector.choose`."""
    if write_id is not None:
        return _LEADER_WRITES_MAX
    if isinstance(request, Get | GetMany | ScanPage) and request.level != LINEARIZABLE:
        return 1
    return _LEADER_READS_MAX


def _sequence_count(request: WriteRequest) -> int:
    """The number of sequence numbers that a write takes in its session."""
    return len(request.operations) if isinstance(request, Batch) else 1


def _raise_if_retryable(answer: NodeReply) -> None:
    """Raises an error that may not occur again if the batch is sent once more. Operations that were done are not
    repeated then.

    The session exists for the whole batch or for none of it, as for a single write.
    """
    results: Any = answer.result
    for one in results:
        if isinstance(one, VaultError) and (one.retry_after_s is not None or isinstance(one, SessionNotFound)):
            raise one


def _undecided_message(message: str, unknown: Unknown, node_error: VaultError | None) -> str:
    """Add the last error that a node answered with, which may explain why another node is silent."""
    return f"{message}: {unknown}" + ("" if node_error in (None, unknown) else f"; {node_error}")


class RetryBudget:
    """Divides the time of a call between its tries and the pauses between them."""

    __slots__ = ("_attempt_s", "_backoff_s", "_begun_ns", "_core", "deadline_ns", "node")

    def __init__(self, core: RequestExecutor, timeout_s: float) -> None:
        self.node: NodeEndpoint | None = None
        """The node that was asked last."""
        self._core = core
        self._begun_ns = core.now_ns()
        self.deadline_ns = self._begun_ns + int(timeout_s * clock.NS_PER_S)
        self._attempt_s = ATTEMPT_TIMEOUT_S_MIN
        self._backoff_s = BACKOFF_S_MIN

    def timeout_s(self, now_ns: int) -> float:
        """The timeout of the next try."""
        left_s = (self.deadline_ns - now_ns) / clock.NS_PER_S
        timeout_s, self._attempt_s = self._attempt_s, min(2 * self._attempt_s, ATTEMPT_TIMEOUT_S_MAX)
        return max(min(timeout_s, left_s), _TIMEOUT_S_MIN)

    def backoff_s(self) -> float | None:
        """The pause before the next try, or None if there is no time left. It is random, so that clients that failed
        together do not return together.
        """
        pause_s = self._backoff_s * self._core.generator.uniform(0.5, 1.5)
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)
        if self._core.now_ns() + int(pause_s * clock.NS_PER_S) >= self.deadline_ns:
            return None
        return pause_s

    def log_retry(self, reason: VaultError) -> None:
        """Note the reason for another try."""
        self._core.retry_log.report(reason, self._begun_ns, self._core.now_ns(), self.deadline_ns)
