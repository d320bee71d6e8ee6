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

from vaultdb import clock
from vaultdb.client import forks
from vaultdb.client.names import Names
from vaultdb.client.nodes import Node, Nodes
from vaultdb.client.notices import Notices
from vaultdb.client.ports import Ports
from vaultdb.client.requests import (
    LINEARIZABLE,
    Answer,
    Batch,
    Get,
    GetMany,
    Keep,
    Level,
    Members,
    Name,
    OpenSession,
    Page,
    Read,
    ReadRequest,
    Request,
    Revoke,
    WhoServes,
    WriteRequest,
)
from vaultdb.client.steps import Pause, Steps
from vaultdb.errors import SessionNotFound, Unavailable, Undecided, Unknown, Untrusted, VaultError
from vaultdb.tokens import NO_LOGIN, Login

PAUSE_S_MIN = 0.01
PAUSE_S_MAX = 0.5
TRY_S_MIN = 1.0
"""After this time without an answer, another node is tried. That is safe for writes too, because they have a name."""
TRY_S_MAX = 8.0
"""The longest time for one try. It is longer than a node needs by itself (`api.request_timeout_ms`)."""
SESSION_TTL_MS = 300_000
MEMBERS_S = 30.0
"""How often a client asks for the leader and the native ports."""
_CALLS_BEFORE = 10
"""A program that makes no more calls than this does not ask."""
_READS_BEFORE = 2
_WRITES_BEFORE = 4
"""The number of writes under way at the leader before other nodes get any. Those would only pass writes on to the
leader, and ask it about linearizable reads. Reads of other levels are spread at once, and so continue while one node
hangs.
"""
_QUESTION_S = 0.5
_LAST_TRY_S = 0.001


class _State:
    """The part that a forked child must not share with its parent."""

    def __init__(self) -> None:
        self.generation = forks.generation
        self.names = Names(uuid.uuid4().hex)
        self.lock = threading.RLock()  # a signal handler may come in between


class Core:
    """The state shared by a client and all others that use its connections. Several threads may use it."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        *,
        login: Login = NO_LOGIN,
        generator: random.Random | None = None,
        now_ns: Callable[[], int] = clock.boot_ns,
    ) -> None:
        self.generator = generator or random.Random()
        self.nodes = Nodes(addresses, self.generator)
        self.now_ns = now_ns
        self.ports = Ports(now_ns, login)
        self.revision = 0
        """The highest revision in any answer. Reads at the level `session` have reached at least this one."""
        self.notices = Notices()
        self._calls = 0
        self._members_until_ns = 0
        self._state = _State()

    def level(self, read: Read) -> Level:
        if read == "linearizable":
            return LINEARIZABLE
        return Level(read, self.revision if read == "session" else 0)

    def read(self, request: ReadRequest | Keep | Revoke, timeout_s: float) -> Steps[Answer]:
        """Carry out a read, or a write that does no harm if it happens twice. If no node answers in time, raises
        Unavailable or the last error that a node answered with.
        """
        return self._ask(request, None, Tries(self, timeout_s))

    def located(self, request: ReadRequest, tries: Tries) -> Steps[tuple[Answer, Node]]:
        """Like `read`, but also return the node that answered."""
        answer = yield from self._ask(request, None, tries)
        assert tries.node is not None
        return answer, tries.node

    def write(self, request: WriteRequest, timeout_s: float, *, once: bool = True) -> Steps[Answer]:
        """Carry out a write. Raises Undecided if time runs out and the write may have happened. After any other error
        it has not happened.

        Without `once` the write has no name, and so is not sent again if it may have happened.
        """
        tries = Tries(self, timeout_s)
        if not once:
            return (yield from self._ask(request, None, tries, is_final=True))
        names = self._mine().names
        count = _numbers(request)
        while True:
            name = names.claim(count)
            while isinstance(name, str):
                opened = yield from self._ask(OpenSession(name, SESSION_TTL_MS), None, tries)
                name = names.opened(name, str(opened.told), count)
            begun_ns = self.now_ns()
            try:
                return (yield from self._ask(request, name, tries))
            except SessionNotFound as error:
                names.forget(name.session)
                if self.now_ns() - begun_ns > SESSION_TTL_MS * clock.NS_PER_MS // 2:
                    raise Undecided(f"the session ended while it was not known how the write did: {error}") from error
                # If any try had been carried out, the session would exist. So none was, and no late one will be.
                if tries.pause_s() is None:
                    raise Unavailable(f"the time was over before it could be sent again: {error}") from error
            finally:
                names.release(name)

    def _ask(self, request: Request, name: Name | None, tries: Tries, *, is_final: bool = False) -> Steps[Answer]:
        """The first answer that a node gives. With `is_final`, the request is not sent again if it may have
        happened.
        """
        now_ns = self.now_ns
        begun_ns = now_ns()
        self._calls += 1
        if self._calls > _CALLS_BEFORE and begun_ns >= self._members_until_ns:
            yield from self._find_members(tries)
            begun_ns = now_ns()
        if begun_ns >= tries.ends_ns:
            raise Unavailable("the time was over before the request was sent")
        doubt: Unknown | None = None
        answered: VaultError | None = None
        untrusted: set[Node] = set()
        tries.node = None
        calls_before = _calls_before(request, name)
        while True:
            node = tries.node = self.nodes.choose(begun_ns, tries.node, calls_before=calls_before)
            node.busy.add(tries)
            try:
                answer = yield from self.ports.ask(node, request, name, tries.timeout_s(begun_ns))
                if type(request) is Batch:
                    _check(answer)
            except VaultError as error:
                if error.retry_after_s is None and (error.is_answer or doubt is None):
                    raise
                self.nodes.failed(node, now_ns(), begun_ns)
                if node.rank < 0:
                    self._members_until_ns = 0
                doubt = error if isinstance(error, Unknown) else doubt
                answered = error if error.is_answer else answered
                if isinstance(error, Untrusted):
                    untrusted.add(node)
                    if len(untrusted) == len(self.nodes.all) and doubt is None:
                        raise
                pause_s = None if is_final and doubt else tries.pause_s()
                if pause_s is None:
                    if doubt is not None and (name is not None or is_final):
                        raise Undecided(_joined("it is not known whether it happened", doubt, answered)) from None
                    if answered is not None and not isinstance(answered, Unknown):
                        raise answered from None
                    if doubt is None and type(error) is not Unavailable:
                        raise
                    raise Unavailable(f"no node has answered in time: {answered or doubt or error}") from None
                tries.tell(answered or error)
            else:
                node.rest_ms = 0
                if answer.revision > self.revision:
                    self._saw(answer.revision)
                return answer
            finally:
                node.busy.discard(tries)
            yield Pause(pause_s)
            begun_ns = now_ns()

    def _find_members(self, tries: Tries) -> Steps[None]:
        """Ask for the leader and the native ports, in half of the time that is left at most."""
        now_ns = self.now_ns()
        self._members_until_ns = now_ns + int(MEMBERS_S * clock.NS_PER_S)
        node = self.nodes.choose(now_ns)
        timeout_s = max(min(_QUESTION_S, (tries.ends_ns - now_ns) / clock.NS_PER_S / 2), _LAST_TRY_S)
        try:
            answer = yield from self.ports.ask(node, WhoServes(), None, timeout_s)
        except VaultError:
            self.nodes.failed(node, self.now_ns())
        else:
            assert isinstance(answer.told, Members)
            self.nodes.learn(answer.told)

    def _saw(self, revision: int) -> None:
        with self._mine().lock:
            self.revision = max(self.revision, revision)

    def _mine(self) -> _State:
        if self._state.generation != forks.generation:
            self._state = _State()
            for node in self.nodes.all:
                node.busy.clear()  # the parent's threads wait for these
        return self._state


def _calls_before(request: Request, name: Name | None) -> int:
    """The `calls_before` for `Nodes.choose`."""
    if name is not None:
        return _WRITES_BEFORE
    if isinstance(request, Get | GetMany | Page) and request.level != LINEARIZABLE:
        return 1
    return _READS_BEFORE


def _numbers(request: WriteRequest) -> int:
    """The number of sequence numbers that a write takes in its session."""
    return len(request.operations) if isinstance(request, Batch) else 1


def _check(answer: Answer) -> None:
    """Raises an error that may not occur again if the batch is sent once more. Operations that were done are not
    repeated then.

    The session exists for the whole batch or for none of it, as for a single write.
    """
    results: Any = answer.told
    for one in results:
        if isinstance(one, VaultError) and (one.retry_after_s is not None or isinstance(one, SessionNotFound)):
            raise one


def _joined(sentence: str, doubt: Unknown, answered: VaultError | None) -> str:
    """Add the last error that a node answered with, which may explain why another node is silent."""
    return f"{sentence}: {doubt}" + ("" if answered in (None, doubt) else f"; {answered}")


class Tries:
    """Divides the time of a call between its tries and the pauses between them."""

    __slots__ = ("_begun_ns", "_core", "_pause_s", "_try_s", "ends_ns", "node")

    def __init__(self, core: Core, timeout_s: float) -> None:
        self.node: Node | None = None
        """The node that was asked last."""
        self._core = core
        self._begun_ns = core.now_ns()
        self.ends_ns = self._begun_ns + int(timeout_s * clock.NS_PER_S)
        self._try_s = TRY_S_MIN
        self._pause_s = PAUSE_S_MIN

    def timeout_s(self, now_ns: int) -> float:
        """The timeout of the next try."""
        left_s = (self.ends_ns - now_ns) / clock.NS_PER_S
        timeout_s, self._try_s = self._try_s, min(2 * self._try_s, TRY_S_MAX)
        return max(min(timeout_s, left_s), _LAST_TRY_S)

    def pause_s(self) -> float | None:
        """The pause before the next try, or None if there is no time left. It is random, so that clients that failed
        together do not return together.
        """
        pause_s = self._pause_s * self._core.generator.uniform(0.5, 1.5)
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
        if self._core.now_ns() + int(pause_s * clock.NS_PER_S) >= self.ends_ns:
            return None
        return pause_s

    def tell(self, reason: VaultError) -> None:
        """Note the reason for another try."""
        self._core.notices.waits(reason, self._begun_ns, self._core.now_ns(), self.ends_ns)
