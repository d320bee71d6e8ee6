"""Passes requests from the front ends to the node's other processes, and their answers back. Requests of one turn of
the event loop travel together.

A write ends in one of three ways. Done: its RESULTS came. Rejected: consensus refused the batch, or it was never sent.
Unknown: it was sent, and its deadline passed or consensus died; it may still happen, and it is never sent again.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Any, TypeVar

from vaultdb import limits
from vaultdb.api import backup, retention
from vaultdb.api.awaitable_keys import AwaitableKeys
from vaultdb.api.node.gathering import Gathering
from vaultdb.api.node.inquiry import Inquiry
from vaultdb.api.node.lane import Batch, Lane, Transport
from vaultdb.api.node.node import read
from vaultdb.api.node.reads import OnValues, Reads
from vaultdb.api.node.stages import CONSENSUS, STORAGE, within
from vaultdb.api.node.writes import Names, OnOutcomes, Outcome, Writes
from vaultdb.api.past import Past
from vaultdb.api.requests import responses
from vaultdb.api.requests.cluster_requests import AdminRequest
from vaultdb.api.requests.levels import LINEARIZABLE, Level
from vaultdb.api.requests.range_requests import PastPlan, RangePlan, ScanPlan, WatchPlan
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.results import Checkpoint, Counters, Digest, Fields, Siblings
from vaultdb.api.room import Room
from vaultdb.api.scans import Scans
from vaultdb.api.streams import Stream
from vaultdb.api.views import Views
from vaultdb.api.watches.history import Changes
from vaultdb.api.watches.hub import Watches
from vaultdb.api.watches.stream import Form, WatchStream
from vaultdb.clock import NS_PER_MS, deadline_after_ms, monotonic_ns
from vaultdb.config import ApiSettings
from vaultdb.errors import REJECTIONS, BadRequest, BrokenInvariant, Busy, Rejected, Unavailable, Unknown, VaultError
from vaultdb.kv.commands import Command
from vaultdb.versions import FIRST
from vaultdb.wire import ipc
from vaultdb.wire.applied import AppliedTable
from vaultdb.wire.codec import unpack
from vaultdb.wire.lease import Lease

T = TypeVar("T")

STATUS_TIMEOUT_MS = 500
DIGEST_TIMEOUT_MS = 60_000
ORDERS_MAX = 4
"""The number of requests about the members under way. The leader makes one change at a time, so more of them would only
wait.
"""
DIGESTS_MAX = 2
"""The number of state hashes that may be computed at once. Each is a scan of the whole store."""
REVISION_KEY = b"\x00watch"
"""A key that is read, and never written, to learn the current revision."""


class Gateway(AwaitableKeys):
    """Owns both links and every request under way.

    Belongs to the event loop's thread; `sweep` must be called some ten times a second.
    """

    tells_leases = True

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: Transport,
        storage: Transport,
        settings: ApiSettings,
        *,
        instance_id: int,
        counters: Counters,
        applied: AppliedTable | None = None,
        lease: Lease | None = None,
        commands_in_use: Callable[[], int] = lambda: FIRST.commands,
    ) -> None:
        """With `applied`, values can be cached; with `lease`, linearizable reads need not ask consensus.
        `commands_in_use` tells the version of the commands.
        """
        self._commands_in_use = commands_in_use
        self.instance_id = instance_id
        self._applied = applied
        self._reads_seen = 0
        """The number of reads counted at the last sweep, or -1 if something else was read since."""
        self._enough = limits.API_REQUESTS_MAX
        """New operations are refused while this many are under way, since they would wait too long."""
        self._loop = loop
        self._counters = counters
        self._timeout_ns = settings.request_timeout_ms * NS_PER_MS
        numbers = count(1)
        self._consensus = Lane(consensus, instance_id, numbers, counters)
        self._storage = Lane(storage, instance_id, numbers, counters)
        self._writes = Writes(self._consensus, counters)
        self._flush_soon = Gathering(loop, self._flush).soon
        self._reads = Reads(loop, self._consensus, self._storage, counters, settings, applied, lease, self._flush_soon)
        self.look = self._reads.look
        """See api/node/node.py. Most reads need nothing else, so callers get the method itself and no wrapper."""
        self.readiness = self._reads.readiness
        views = Views(self._storage, self._reads, counters)
        self._past = Past(self._storage, self._reads, settings.request_timeout_ms)
        self.scans = Scans(views, self._past, settings.request_timeout_ms)
        self.watches = Watches(
            loop,
            self._storage,
            self.revision,
            is_busy=lambda: self.operations > 0,
            watches_max=min(limits.WATCHES_MAX, settings.connections_max * 3 // 4),
        )
        self._orders = Room(ORDERS_MAX, "requests about the members are under way")
        self._digests = Room(DIGESTS_MAX, "state hashes are being computed")
        self.closed = False
        self._handlers: dict[int, Callable[..., None]] = {
            **dict.fromkeys(_ANSWERS, self._on_answer),
            ipc.RESULTS: self._writes.on_results,
            ipc.QUEUED: self._on_queued,
            ipc.REJECTED: self._on_rejected,
            ipc.PAGE: views.on_page,
        }
        self._consensus.start(self._on_message)
        self._storage.start(self._on_message)

    @property
    def commands_in_use(self) -> int:
        return self._commands_in_use()

    def ask(self, keys: Sequence[bytes], level: Level, then: OnValues) -> None:
        if (refusal := self._refusal()) is not None:
            self._loop.call_soon(then, None, refusal())
            return
        self._reads.ask(keys, level, then)
        self._flush_soon()

    def propose(
        self, commands: Sequence[Command], then: OnOutcomes, names: Names = None, *, queued: bool = False, by: str = ""
    ) -> None:
        refusal = self._refusal(len(commands)) or self._writes.add(commands, then, names, queued=queued, by=by)
        if refusal is None:
            self._flush_soon()
        else:
            outcomes: list[Outcome] = [refusal() for _ in commands]
            self._loop.call_soon(then, outcomes)

    async def revision(self) -> int:
        """The current revision or a higher one: no write that was acknowledged before the call is above it. Raises
        Rejected.
        """
        return (await read(self, (REVISION_KEY,), LINEARIZABLE)).revision

    async def changes(self, from_revision: int) -> Changes | None:
        """See History.ask."""
        self._reads_seen = -1
        return await self.watches.history.ask(from_revision)

    async def open(self, plan: RangePlan) -> Response | Stream:
        """Scan or watch a range of keys, or look into its past. Raises Rejected."""
        self._check_open()
        if isinstance(plan, WatchPlan) and plan.is_over:
            return responses.empty(204)
        self._reads_seen = -1
        if isinstance(plan, PastPlan):
            return await self._past.open(plan)
        opened = await (self.scans.open(plan) if isinstance(plan, ScanPlan) else self.watches.open(plan))
        if not plan.head or isinstance(opened, Response):
            return opened
        opened.close()
        return Response(200, opened.headers, b"")

    async def watch(self, plan: WatchPlan, form: Form) -> WatchStream:
        """Watch a range of keys, told in this form. Raises Rejected."""
        self._check_open()
        self._reads_seen = -1
        return await self.watches.open(plan, form)

    async def settle(self, timeout_ms: int) -> None:
        """Wait until a linearizable read has been answered or refused, for at most `timeout_ms`."""
        with contextlib.suppress(Rejected):
            await self._reads.probe(deadline_after_ms(timeout_ms))

    async def ready(self) -> None:
        """Raises Unavailable, with the reason, if a linearizable read cannot be served within a second."""
        self._check_open()
        with within(CONSENSUS):
            await asyncio.wait((self.readiness.examine(),))
        if (unready := self.readiness.unready()) is not None:
            raise Unavailable(unready.reason)

    async def siblings(self) -> Siblings:
        """Ask both processes to describe themselves; None for one that does not answer soon."""
        asked = self._describe(self._consensus, ipc.STATUS, STATUS_TIMEOUT_MS, Fields)
        storage = self._describe(self._storage, ipc.STATUS, STATUS_TIMEOUT_MS, Fields)
        with within(CONSENSUS):
            consensus = await asked
        with within(STORAGE):
            return Siblings(consensus, await storage)

    async def log_time_ms(self) -> int:
        """The log time or slightly less, never more. Raises Unavailable."""
        told = (await self._describe(self._consensus, ipc.STATUS, STATUS_TIMEOUT_MS, Fields) or {}).get("log_time_ms")
        if told is None:
            raise Unavailable("the consensus process of this node did not tell the log time")
        return int(told)

    async def digest(self) -> Digest:
        """The hash of this node's state. Raises Busy while DIGESTS_MAX are being computed, and Unavailable if no answer
        comes in time.
        """
        with self._digests, within(STORAGE):
            answer = await self._describe(self._storage, ipc.DIGEST, DIGEST_TIMEOUT_MS, Digest)
        if answer is None:
            raise Unavailable("the storage process of this node did not answer in time")
        return answer

    async def checkpoint(self, name: str, timeout_ms: int, *, is_stale: bool) -> Checkpoint:
        """Have storage make a checkpoint that holds every write acknowledged before the call, or, if `is_stale`, those
        that it has applied. Raises Unavailable; files whose names begin with `name` may then be left behind.
        """
        self._check_open()
        newest = 0
        if not is_stale:
            newest = (await self._reads.probe(monotonic_ns() + self._timeout_ns)).applied_index
        question = backup.CheckpointInquiry(name, deadline_after_ms(timeout_ms))
        self._storage.submit(question)
        made = await question.future
        if made.index < newest:
            raise Unavailable("the storage process of this node was replaced meanwhile; try again")
        return made

    async def admin(self, request: AdminRequest) -> Fields:
        """Answer a question, or carry out an order. Those about the members go to consensus. Raises Rejected, or
        Unknown for an order that may have been carried out.
        """
        self._check_open()
        if request.operation in retention.OPERATIONS:
            return await retention.answer(self, request)
        deadline_ns = monotonic_ns() + self._timeout_ns
        fields = (deadline_ns, *request)
        question = Inquiry(deadline_ns, ipc.ADMIN, fields, Fields, partial(_no_order, request.changes_something))
        if request.changes_something:
            question.resend_after_ns = None
        with self._orders, within(CONSENSUS):
            self._consensus.submit(question)
            return await question.future

    @property
    def operations(self) -> int:
        return len(self._writes.open) + self._reads.open

    def figures(self) -> Fields:
        return {
            "operations": self.operations,
            "cached_reads": self._reads.cached,
            "outbox_bytes": self._writes.size_bytes,
            "outbox_messages": self._consensus.unsent + self._storage.unsent,
        }

    def sweep(self, now_ns: int) -> None:
        """End requests whose deadline has passed, and repeat questions that were not answered."""
        if self._applied is not None and (self._counters.reads != self._reads_seen or len(self.watches)):
            self._reads_seen = self._counters.reads
            self._applied.was_read(now_ns)
        self._consensus.sweep(now_ns)
        self._storage.sweep(now_ns)
        self.watches.sweep(now_ns)
        self._cut_queue()

    def stop_streams(self) -> None:
        """End all streams now, with a last event that says so."""
        self.scans.stop()
        self.watches.stop()

    def close(self) -> None:
        """End everything under way as if its deadline had passed, then close the links. Later requests are refused."""
        self.closed = True  # first: the flush may answer callers who then ask for more
        self._flush()
        self.scans.stop()
        self.watches.close()
        self._consensus.close()
        self._storage.close()
        self._reads.abandon()

    def _check_open(self) -> None:
        if self.closed:
            raise Unavailable("this node is stopping")

    def _refusal(self, count: int = 1) -> Callable[[], Rejected] | None:
        """The reason why `count` more operations cannot be accepted, or None if they can."""
        if self.closed:
            return partial(Unavailable, "this node is stopping")
        operations = self.operations
        if operations + count > limits.API_REQUESTS_MAX:
            return partial(Busy, f"{limits.API_REQUESTS_MAX} operations are under way already")
        if operations >= self._enough:
            return partial(Busy, "this node has more to do than it gets done in time")
        return None

    def _cut_queue(self) -> None:
        """Adapt the limits to the time that the last write waited: if that was twice as long as allowed, only half as
        many operations may be under way. Without a leader no write ends, and the limits stay as they are.
        """
        operations, size_bytes = self.operations, self._writes.size_bytes
        wait_ms = self._writes.last_wait_ns // NS_PER_MS
        is_short = operations < limits.API_KEPT_REQUESTS and size_bytes < limits.API_KEPT_BYTES
        if is_short or wait_ms <= limits.API_WAIT_MS:
            self._enough, self._writes.bytes_max = limits.API_REQUESTS_MAX, limits.API_OUTBOX_BYTES_MAX
        else:
            in_time = limits.API_WAIT_MS / wait_ms
            self._enough = max(limits.API_KEPT_REQUESTS, int(operations * in_time))
            self._writes.bytes_max = max(limits.API_KEPT_BYTES, int(size_bytes * in_time))

    def _flush(self) -> None:
        """Send all gathered calls, in as few messages as possible."""
        deadline_ns = monotonic_ns() + self._timeout_ns
        self._writes.flush(deadline_ns)
        self._reads.flush(deadline_ns)

    def _describe(
        self, lane: Lane, kind: int, timeout_ms: int, result_of: Callable[..., T]
    ) -> asyncio.Future[T | None]:
        """Have a process describe itself. None if no answer comes in time."""
        question: Inquiry[T | None] = Inquiry(deadline_after_ms(timeout_ms), kind, (), result_of, lambda _: None)
        if self.closed:
            question.expire(sent=False)
        else:
            lane.submit(question)
        return question.future

    def _on_message(self, frame: bytes) -> None:
        """Raises BrokenInvariant if the frame is no valid ipc message, since the sibling processes run our own code."""
        try:
            kind, instance_id, *fields = unpack(frame)
            handler = self._handlers[kind]
        except (BadRequest, TypeError, ValueError, KeyError) as error:
            raise BrokenInvariant(
                f"a sibling process sent {len(frame)} bytes that are no message: {error!r}"
            ) from error
        if instance_id == self.instance_id:
            handler(*fields)
        else:
            self._counters.stray += 1

    def _taken(self, number: int) -> Batch | None:
        """The open batch with this number, which ends."""
        batch = self._consensus.take(number) or self._storage.take(number)
        self._counters.stray += batch is None
        return batch

    def _on_answer(self, number: int, *fields: Any) -> None:
        if (batch := self._taken(number)) is not None:
            batch.answer(*fields)

    def _on_queued(self, number: int, accepted: bool) -> None:
        """The RESULTS of a proposal that was not accepted are still to come."""
        proposal = self._consensus.peek(number)
        self._counters.stray += proposal is None
        if proposal is not None:
            proposal.answer(accepted)

    def _on_rejected(self, number: int, code: str, sentence: str, retry_after_s: int | None) -> None:
        if (batch := self._taken(number)) is not None:
            batch.refuse(partial(_rejection, code, sentence, retry_after_s))


_ANSWERS = (
    ipc.READ_STATE,
    ipc.VALUES,
    ipc.STATUS_IS,
    ipc.DIGEST_IS,
    ipc.CHANGES,
    ipc.PAST_IS,
    ipc.CHECKPOINT_IS,
    ipc.ADMIN_DONE,
)
"""The messages that answer the batch whose number they have."""


def _no_order(is_change: bool, sent: bool) -> Fields:
    """A request about the members has had no answer."""
    if not sent:
        raise Unavailable("the consensus process of this node is not there; the request was not sent")
    if is_change:
        raise Unknown("no answer came in time; the change may have happened, or may still happen")
    raise Unavailable("no leader answered in time")


def _rejection(code: str, sentence: str, retry_after_s: int | None) -> VaultError:
    """The error as it was raised on the other side of the process boundary."""
    error = Unknown(sentence) if code == Unknown.code else REJECTIONS.get(code, Unavailable)(sentence)
    error.retry_after_s = retry_after_s
    return error
