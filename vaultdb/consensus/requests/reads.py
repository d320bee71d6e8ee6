"""Obtains read indexes for linearizable and bounded reads.

All requests that arrive in one iteration share one read context of the Raft core. A context is used only once. If it is
dropped by a change of leader or term, or gets no reply for a while, its requests are retried under a new one. So a
request is never answered by a confirmation that is older than the request itself (etcd#20418).

A bounded read must see every write that was acknowledged more than `max_staleness_ms` before it began. A recent message
from a leader does not prove that: the leader may have been deposed without knowing it, or the message may have been
delayed. A confirmed read index does: after it was requested, a quorum agreed that everything committed by then is at or
below it. Its age is therefore counted from the request, on this node's own clock, and a node that is cut off stops
answering by itself, even if it is the leader.

While the last read index is fresh enough, bounded reads are answered from it immediately. At half the allowed age, it
is refreshed in the background. If it is too old, they wait for a new one like linearizable reads, but no longer than it
could satisfy them.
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
"""A read with bounded staleness triggers a refresh of the cached read index if that is older than this.

This applies even if the read allows more staleness.
"""
_LINEARIZABLE = -1


@dataclass(slots=True)
class ReadIndexRequest:
    """One ReadIndex message of the api."""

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
    """The requests that share one ReadIndex call to the Raft core, and the time of that call."""

    now_ns: int
    boot_ns: int
    """The time of the ReadIndex call, on the clock that also runs during suspend. It may be slightly early, never
    late.
    """
    requests: list[ReadIndexRequest]


class ConfirmedIndex(NamedTuple):
    """A confirmed read index. Everything that was committed before `requested_ns` is at or below `index`."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    requested_ns: int


class PendingReads:
    """Holds the requests that wait for a read index, in groups (contexts) that each share one call to the Raft core."""

    def __init__(self, wait_ms: int, retry_ms: int, first_context: int) -> None:
        """Create an empty queue. A request waits up to `wait_ms`, and an unanswered ReadIndex is retried after
        `retry_ms`.

        The ReadIndex calls are numbered from `first_context`, which should be random, so that replies meant for an
        earlier process match none of them.
        """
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
        """Queue a request. A read with bounded staleness waits no longer than `max_staleness_ms`.

        Raises Busy if READS_WAITING_MAX requests are already waiting.
        """
        if len(self) >= limits.READS_WAITING_MAX:
            raise Busy(
                f"too many reads are waiting for the leader (the limit is {limits.READS_WAITING_MAX}); try again later"
            )
        wait_ns = self._wait_ns
        if max_staleness_ms >= 0:
            wait_ns = min(wait_ns, max_staleness_ms * NS_PER_MS)
        self._waiting.append(ReadIndexRequest(instance_id, batch, min(deadline_ns, now_ns + wait_ns), max_staleness_ms))

    def refresh(self) -> None:
        """Ask for a new read index even if no request is waiting, unless one is in flight."""
        self._is_refresh_wanted = not self._in_flight

    @property
    def is_idle(self) -> bool:
        return not (self._waiting or self._in_flight or self._is_refresh_wanted)

    @property
    def wants_context(self) -> bool:
        return (bool(self._waiting) or self._is_refresh_wanted) and len(self._in_flight) < _CONTEXTS_MAX

    def open_context(self, now_ns: int, boot_ns: int = 0) -> int:
        """Group all waiting requests for one ReadIndex call, and return the context number that identifies the call."""
        context = next(self._contexts)
        self._in_flight[context] = ReadContext(now_ns, boot_ns, self._waiting)
        self._waiting, self._is_refresh_wanted = [], False
        return context

    def confirmed(self, context: int) -> list[ReadIndexRequest]:
        """Remove and return the requests of the ReadIndex call `context`. The result is empty if it was abandoned."""
        opened = self._in_flight.pop(context, None)
        return [] if opened is None else opened.requests

    def opened_at(self, context: int) -> int | None:
        """Return the `boot_ns` at which the ReadIndex call `context` was made, or None if it was abandoned."""
        opened = self._in_flight.get(context)
        return None if opened is None else opened.boot_ns

    def requeue(self) -> None:
        """Abandon all ReadIndex calls in flight and queue their requests again, after a change of leader or term."""
        for opened in self._in_flight.values():
            self._waiting += opened.requests
        self._in_flight.clear()

    def expire(self, now_ns: int) -> list[ReadIndexRequest]:
        """Abandon the ReadIndex calls that got no reply in time. Then remove and return the requests that have timed
        out.
        """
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
    """Passes the api's ReadIndex requests to the Raft core, and replies with the confirmed read indexes."""

    def __init__(
        self, raft: RaftNode, replies: ApiReplies, pending: PendingReads, behind_reason: Callable[[], str | None]
    ) -> None:
        """Create the service, with `pending` as its queue of waiting reads.

        `behind_reason` returns an error message while a full disk keeps this node behind the leader, and otherwise
        None.
        """
        self._raft = raft
        self._behind_reason = behind_reason
        self._replies = replies
        self._pending = pending
        self._arrived: list[ReadIndexRequest] = []
        """The new requests with bounded staleness. They are checked in `update`, which knows the current time."""
        self._confirmed: ConfirmedIndex | None = None
        self.has_work = False
        """Whether `update` must be called. It is set by a request, and stays set until nothing is pending."""

    def __len__(self) -> int:
        return len(self._pending)

    def add(
        self, instance_id: int, batch: int, deadline_ns: int, now_ns: int, max_staleness_ms: int = _LINEARIZABLE
    ) -> None:
        self.has_work = True
        if max_staleness_ms >= 0 and len(self._arrived) < limits.READS_WAITING_MAX:
            self._arrived.append(ReadIndexRequest(instance_id, batch, deadline_ns, max_staleness_ms))
        else:
            self._enqueue(ReadIndexRequest(instance_id, batch, deadline_ns, max_staleness_ms), now_ns)

    def update(self, now_ns: int, boot_ns: int, *, may_request: bool) -> None:
        """Answer the reads with bounded staleness from the cached read index if it is fresh enough.

        Then request a new read index for the reads that are still waiting, unless `may_request` is False, as it is
        while the leader ignores this node. `boot_ns` must be read after all requests have arrived.
        """
        may_request = may_request and self._raft.leader != NOBODY
        if self._arrived:
            self._answer_bounded(now_ns, boot_ns, may_request=may_request)
        if may_request and self._pending.wants_context:
            self._request_index(now_ns, boot_ns)
        self.has_work = not self._pending.is_idle

    def leadership_changed(self) -> None:
        self._pending.requeue()

    def answer(self, confirmed: Iterable[ReadState], boot_ns: int) -> None:
        """Reply to the reads whose read index Raft has `confirmed`. `boot_ns` is the current time, or slightly
        earlier.
        """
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
                error = TooStale(
                    f"this node's data may be too stale, and no leader confirmed that it is current: {error}"
                )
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
        """Answer `request` with the read index in `confirmed`.

        Refuse the request instead if there is no read index, if it is older than the request allows, or if a full disk
        keeps this node from receiving the entries up to it.
        """
        instance_id, batch = request.instance_id, request.batch
        if confirmed is not None and confirmed.index > self._raft.last_index and (why := self._behind_reason()):
            self._replies.refuse(instance_id, batch, TooStale(why) if request.is_bounded else Unavailable(why))
            return
        if not request.is_bounded and confirmed is not None:
            self._replies.send(ipc.ReadState(instance_id, batch, confirmed.index, 0))
            return
        age_ms = None if confirmed is None else -(-(boot_ns - confirmed.requested_ns) // NS_PER_MS)
        if confirmed is not None and age_ms is not None and age_ms <= request.max_staleness_ms:
            self._replies.send(ipc.ReadState(instance_id, batch, confirmed.index, age_ms))
            return
        detail = "no leader has confirmed it yet" if age_ms is None else f"a leader last confirmed it {age_ms} ms ago"
        error = TooStale(
            f"this node's data may be older than {request.max_staleness_ms} ms: {detail}; try another node"
        )
        self._replies.refuse(instance_id, batch, error)
