"""Reads that wait for a read index, or make do with one that was confirmed a while ago.

All questions that arrived in one turn share one context of the core. A context is used once: when it was dropped (a
change of leader or term) or has had no answer for a while, its questions are asked again under a new one, so that no
confirmation older than a question can answer it (etcd#20418).

A bounded read is promised every write that was acknowledged earlier than `max_staleness_ms` before it began. Having
heard of a leader is no proof of that: the leader may have been deposed and not know it, or what it said may have been
long on its way. A confirmed read index is one: a quorum agreed, after the question was asked, that whatever had been
committed by then lies at or below it. So its age counts from the asking, on this node's own clock, and a node that is
cut off, leader or not, ends by itself to answer. While it is fresh enough bounded reads are answered at once and alone;
when it is half as old as they allow, it is asked for anew without anybody waiting; too old, they wait for the answer
like a linearizable read, for as long as that can still help.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import count
from typing import NamedTuple

from vaultdb import limits
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.errors import Busy, NotLeader, Rejected, TooStale, Unavailable
from vaultdb.raft.messages import NOBODY
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import ReadState
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc

_CONTEXTS_MAX = 64
_REFRESH_AGE_NS_MAX = 1_000 * NS_PER_MS
"""While bounded reads come in, a read index that is older is asked for anew, however much they allow."""
_LINEARIZABLE = -1


@dataclass(slots=True)
class ReadIndexRequest:
    """One READ_INDEX of the api."""

    instance_id: int
    batch: int
    refuse_at_ns: int
    max_staleness_ms: int = _LINEARIZABLE

    @property
    def is_bounded(self) -> bool:
        return self.max_staleness_ms >= 0

    def is_met_by(self, age_ns: int) -> bool:
        return not self.is_bounded or age_ns <= self.max_staleness_ms * NS_PER_MS


class ReadContext(NamedTuple):
    """A context that is open."""

    now_ns: int
    boot_ns: int
    """The same instant or an earlier one, on the clock that never stands still."""
    requests: list[ReadIndexRequest]


class ConfirmedIndex(NamedTuple):
    """Everything that was committed before `requested_ns` lies at or below `index`."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which nobody needs
    requested_ns: int


class PendingReads:
    def __init__(self, wait_ms: int, retry_ms: int, first_context: int) -> None:
        """`first_context` should be random: answers to a predecessor's questions must not fit ours."""
        self._wait_ns = wait_ms * NS_PER_MS
        self._retry_ns = retry_ms * NS_PER_MS
        self._contexts = count(first_context)
        self._waiting: list[ReadIndexRequest] = []
        self._in_flight: dict[int, ReadContext] = {}
        self._is_refresh_wanted = False

    def __len__(self) -> int:
        return len(self._waiting) + sum(len(opened.requests) for opened in self._in_flight.values())

    def add(
        self, instance_id: int, batch: int, deadline_ns: int, now_ns: int, max_staleness_ms: int = _LINEARIZABLE
    ) -> None:
        """A bounded one waits no longer than an answer could serve it. Raises Busy when READS_WAITING_MAX questions
        wait already.
        """
        if len(self) >= limits.READS_WAITING_MAX:
            raise Busy(f"{limits.READS_WAITING_MAX} reads wait for a read index already")
        wait_ns = self._wait_ns
        if max_staleness_ms >= 0:
            wait_ns = min(wait_ns, max_staleness_ms * NS_PER_MS)
        self._waiting.append(ReadIndexRequest(instance_id, batch, min(deadline_ns, now_ns + wait_ns), max_staleness_ms))

    def refresh(self) -> None:
        """Ask although nobody waits, unless an answer is on its way."""
        self._is_refresh_wanted = not self._in_flight

    @property
    def wants_context(self) -> bool:
        return (bool(self._waiting) or self._is_refresh_wanted) and len(self._in_flight) < _CONTEXTS_MAX

    def open_context(self, now_ns: int, boot_ns: int = 0) -> int:
        """All waiting questions go under a new context, which is returned."""
        context = next(self._contexts)
        self._in_flight[context] = ReadContext(now_ns, boot_ns, self._waiting)
        self._waiting, self._is_refresh_wanted = [], False
        return context

    def confirmed(self, context: int) -> list[ReadIndexRequest]:
        """The questions that this context answers; none if it was given up."""
        opened = self._in_flight.pop(context, None)
        return [] if opened is None else opened.requests

    def opened_at(self, context: int) -> int | None:
        """The `boot_ns` of `open_context`; None: it was given up."""
        opened = self._in_flight.get(context)
        return None if opened is None else opened.boot_ns

    def requeue(self) -> None:
        """Every context is void (the leader or the term changed)."""
        for opened in self._in_flight.values():
            self._waiting += opened.requests
        self._in_flight.clear()

    def expire(self, now_ns: int) -> list[ReadIndexRequest]:
        """Void the contexts without an answer, then take out and return the questions whose time is up."""
        for context in [c for c, opened in self._in_flight.items() if now_ns - opened.now_ns >= self._retry_ns]:
            self._waiting += self._in_flight.pop(context).requests
        expired = [request for request in self._waiting if now_ns >= request.refuse_at_ns]
        if expired:
            self._waiting = [request for request in self._waiting if now_ns < request.refuse_at_ns]
        for opened in self._in_flight.values():
            late = [request for request in opened.requests if request.is_bounded and now_ns >= request.refuse_at_ns]
            opened.requests[:] = [request for request in opened.requests if request not in late]
            expired += late
        return expired


class ReadIndexService:
    """The api's questions on their way to the core, and its answers back."""

    def __init__(
        self, raft: RaftNode, replies: ApiReplies, pending: PendingReads, behind_reason: Callable[[], str | None]
    ) -> None:
        """`behind_reason`: why this node will lack the newest entries for a while, if it does."""
        self._raft = raft
        self._behind_reason = behind_reason
        self._replies = replies
        self._pending = pending
        self._arrived: list[ReadIndexRequest] = []
        """Bounded ones, to be looked at once it is known what time it is."""
        self._confirmed: ConfirmedIndex | None = None

    def __len__(self) -> int:
        return len(self._pending)

    def add(
        self, instance_id: int, batch: int, deadline_ns: int, now_ns: int, max_staleness_ms: int = _LINEARIZABLE
    ) -> None:
        if max_staleness_ms >= 0 and len(self._arrived) < limits.READS_WAITING_MAX:
            self._arrived.append(ReadIndexRequest(instance_id, batch, deadline_ns, max_staleness_ms))
        else:
            self._enqueue(ReadIndexRequest(instance_id, batch, deadline_ns, max_staleness_ms), now_ns)

    def update(self, now_ns: int, boot_ns: int, *, may_request: bool) -> None:
        """`boot_ns` was read after all questions had come. `may_request`: a leader would listen."""
        may_request = may_request and self._raft.leader != NOBODY
        if self._arrived:
            self._answer_bounded(now_ns, boot_ns, may_request=may_request)
        if may_request and self._pending.wants_context:
            self._request_index(now_ns, boot_ns)

    def leadership_changed(self) -> None:
        self._pending.requeue()

    def answer(self, confirmed: Iterable[ReadState], boot_ns: int) -> None:
        """`boot_ns`: now, or earlier."""
        for context, index in confirmed:
            requested_ns = self._pending.opened_at(context)
            if requested_ns is None:
                continue
            if self._confirmed is None or requested_ns >= self._confirmed.requested_ns:
                self._confirmed = ConfirmedIndex(index, requested_ns)
            for request in self._pending.confirmed(context):
                self._reply(request, ConfirmedIndex(index, requested_ns), boot_ns)

    def expire(self, now_ns: int, unavailable_reason: Callable[[], str]) -> None:
        for request in self._pending.expire(now_ns):
            error: Rejected = Unavailable(unavailable_reason())
            if request.is_bounded:
                error = TooStale(f"no leader confirmed a newer state: {error}")
            self._replies.refuse(request.instance_id, request.batch, error)

    def _answer_bounded(self, now_ns: int, boot_ns: int, *, may_request: bool) -> None:
        arrived, self._arrived = self._arrived, []
        confirmed = self._confirmed
        age_ns = boot_ns - confirmed.requested_ns if confirmed is not None else 0
        for request in arrived:
            if confirmed is not None and request.is_met_by(age_ns):
                self._reply(request, confirmed, boot_ns)
                if age_ns > min(request.max_staleness_ms * NS_PER_MS // 2, _REFRESH_AGE_NS_MAX):
                    self._pending.refresh()
            elif may_request:
                self._enqueue(request, now_ns)
            else:
                self._reply(request, confirmed, boot_ns)

    def _enqueue(self, request: ReadIndexRequest, now_ns: int) -> None:
        instance_id, batch, deadline_ns = request.instance_id, request.batch, request.refuse_at_ns
        try:
            self._pending.add(instance_id, batch, deadline_ns, now_ns, request.max_staleness_ms)
        except Busy as error:
            self._replies.refuse(instance_id, batch, error)

    def _request_index(self, now_ns: int, boot_ns: int) -> None:
        try:
            self._raft.request_read(self._pending.open_context(now_ns, boot_ns))
        except (NotLeader, Busy):
            self._pending.requeue()

    def _reply(self, request: ReadIndexRequest, confirmed: ConfirmedIndex | None, boot_ns: int) -> None:
        """The index, if it is young enough, and storage can get there."""
        instance_id, batch = request.instance_id, request.batch
        if confirmed is not None and confirmed.index > self._raft.last_index and (why := self._behind_reason()):
            self._replies.refuse(instance_id, batch, TooStale(why) if request.is_bounded else Unavailable(why))
            return
        if not request.is_bounded and confirmed is not None:
            self._replies.send([ipc.READ_STATE, instance_id, batch, confirmed.index, 0])
            return
        age_ms = None if confirmed is None else -(-(boot_ns - confirmed.requested_ns) // NS_PER_MS)
        if confirmed is not None and age_ms is not None and age_ms <= request.max_staleness_ms:
            self._replies.send([ipc.READ_STATE, instance_id, batch, confirmed.index, age_ms])
            return
        detail = "no leader has confirmed any" if age_ms is None else f"what a leader confirmed last is {age_ms} ms old"
        error = TooStale(f"the state may be older than {request.max_staleness_ms} ms: {detail}")
        self._replies.refuse(instance_id, batch, error)
