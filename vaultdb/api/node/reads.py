"""Reads of keys. A linearizable or bounded read asks consensus for an index, then storage for the keys at that index; a
session or stale one asks storage alone. At the leader the index is mostly known without a question (wire/lease.py), and
values that were read lately are known without asking storage.

One question serves all reads that wait for the same staleness, and only those: every read that uses an index arrived
before it was asked for (thesis §6.4). Reads that come while a question is under way wait for its answer, for a moment,
and then share the next one. A read did nothing when it fails, so questions and fetches may be repeated.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from vaultdb.api.node.inquiry import storage_is_silent
from vaultdb.api.node.lane import WHEN_LOST_ONLY, Lane
from vaultdb.api.node.read_cache import ReadCache
from vaultdb.api.node.readiness import Readiness
from vaultdb.api.node.stages import API, CONSENSUS, CURRENT, STORAGE, Stages
from vaultdb.api.node.telling import settle, tell
from vaultdb.api.requests.levels import ASKING, LINEARIZABLE, NO_BOUND, Level
from vaultdb.api.requests.results import Counters, ReadIndex, Values, Versioned
from vaultdb.clock import NS_PER_MS, NS_PER_S, NS_PER_US, boot_ns, deadline_after_ms, monotonic_ns
from vaultdb.config import ApiSettings
from vaultdb.disks import slowness
from vaultdb.errors import Unavailable
from vaultdb.histograms import Histogram
from vaultdb.wire import ipc
from vaultdb.wire.applied import AppliedTable, Held
from vaultdb.wire.codec import pack
from vaultdb.wire.lease import Lease

FETCH_KEYS_MAX = 500
"""The number of keys, of different reads, that may share a READ."""
FETCH_RESEND_MS = 1_000
"""A storage process that is running and does not lag answers sooner. One that waits for a revision does not, and would
keep every copy of the question, so such a question is only repeated if the process was lost.
"""
QUESTION_WAIT_NS = 2 * NS_PER_MS
"""The longest time that reads wait for the answer to the question about earlier ones."""
LEASE_QUESTIONS_NS = 100 * NS_PER_MS
"""How often a linearizable read asks consensus although there is a lease: the lease is renewed only while reads come
in.
"""
READY_KEY = b"\x00ready"
"""A key that is read, and never written, to check that reads work."""
READY_TIMEOUT_MS = 1_000
REFUSAL_NS = 200 * NS_PER_MS
"""The time in which consensus notices that a question has expired, and says why there was no answer."""

_UNCONFIRMED = "no leader confirmed the read in time"

OnValues = Callable[[Values | None, Exception | None], None]
"""Called with the values, or with the reason why they are not known."""
_Error = Callable[[], Exception]
"""Makes a new error for each read, because a raised exception collects a traceback."""


class Read(NamedTuple):
    """Keys that one caller reads together, as they are at one moment."""

    keys: Sequence[bytes]
    level: Level
    then: OnValues
    times: Histogram
    began_ns: int
    stages: Stages | None = None

    def end(self, now_ns: int) -> None:
        self.times.observe(now_ns - self.began_ns, len(self.keys))
        if self.stages is not None:
            self.stages.enter(API, now_ns)


@dataclass(slots=True, eq=False)
class Question:
    """A question for many reads, which a lane sends (lane.Batch). It has callbacks, which are quicker than a future."""

    deadline_ns: int
    kind: int
    fields: tuple[object, ...]
    """The fields that follow the number of the message."""
    resend_after_ns: int | None
    answer: Callable[..., None]
    """Called with the fields of the answer."""
    refuse: Callable[[_Error], None]
    why_silent: Callable[[bool], str]
    """Returns the reason why there was no answer. Its argument is the `sent` of lane.Batch."""
    sent_ns: int = 0

    def frame(self, instance_id: int, number: int) -> bytes:
        return pack((self.kind, instance_id, number, *self.fields))

    def waits(self) -> bool:
        return True

    def expire(self, sent: bool) -> None:
        self.refuse(partial(Unavailable, self.why_silent(sent)))


class Search(NamedTuple):
    """The part of a read that storage is asked for."""

    read: Read
    keys: Sequence[bytes]
    held: Held[Versioned | None] | None
    """The rest, unless all keys are asked for."""


class Reads:
    """Owns every read from its arrival to its end."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: Lane,
        storage: Lane,
        counters: Counters,
        settings: ApiSettings,
        applied: AppliedTable | None,
        lease: Lease | None,
        flush_soon: Callable[[], None],
    ) -> None:
        """`flush_soon` causes a call of `flush` at the end of this turn. For `applied` and `lease` see Gateway."""
        self._loop = loop
        self._consensus = consensus
        self._storage = storage
        self._counters = counters
        self._question_resend_ns = (settings.leader_wait_ms + 1_000) * NS_PER_MS
        """By then, consensus has refused a question for which it found no leader."""
        self._applied = applied
        self._cache = None if applied is None or not settings.cache_bytes else ReadCache(applied, settings.cache_bytes)
        self._lease = lease
        self._flush_soon = flush_soon
        self.readiness = Readiness(lambda: self.probe(deadline_after_ms(READY_TIMEOUT_MS)), lambda: self.failed)
        self._asks_at_ns = 0
        """Until this time, on the clock of `boot_ns`, reads may rely on a lease."""
        self._local: list[Read] = []
        """Reads of this turn that need storage only."""
        self._waiting: defaultdict[int, list[Read]] = defaultdict(list)
        """Reads that need an index, by the staleness that they allow."""
        self._asking_until_ns: dict[int, int] = {}
        """By staleness, the time until which other reads wait for the question under way, unless its answer comes
        sooner. So the more reads there are, the more of them share a question.
        """
        self._look_is_due = False
        self.open = 0
        self.failed = 0
        self.cached = 0
        """The number of keys that storage was not asked for."""

    # For callers.

    def look(self, keys: Sequence[bytes], level: Level) -> Values | None:
        """The values, if they are known without asking another process."""
        name, _, min_revision = level
        index: int | None = 0
        staleness_ms = None
        if name in ASKING:
            index, staleness_ms = self._leased_index(), 0
        if index is None or self._cache is None:
            return None
        values = self._cache.values(keys, index, min_revision, staleness_ms)
        if values is not None:
            self.cached += len(keys)
            self._counters.reads += len(keys)
            self._counters.read_times[name].pass_over(len(keys))
        return values

    def ask(self, keys: Sequence[bytes], level: Level, then: OnValues) -> None:
        """Ask for the values at the end of this turn. `then` is called once, later."""
        self._counters.reads += len(keys)
        self.open += 1
        read = Read(keys, level, then, self._counters.read_times[level.name], monotonic_ns(), CURRENT.get())
        (self._waiting[level.max_staleness_ms] if level.asks_consensus else self._local).append(read)

    def probe(self, deadline_ns: int) -> asyncio.Future[Values]:
        """Make one linearizable read with a deadline of its own, which storage always answers. It is not a client's
        read, and is not counted.
        """
        future: asyncio.Future[Values] = self._loop.create_future()
        self.open += 1
        read = Read((READY_KEY,), LINEARIZABLE, partial(settle, future), Histogram(), monotonic_ns())
        search = partial(self._fetch, deadline_ns, [Search(read, read.keys, None)])
        self._ask_consensus(NO_BOUND, deadline_ns, search, partial(self._fail, [read]), spare_ns=REFUSAL_NS)
        return future

    def index(self, level: Level, deadline_ns: int) -> asyncio.Future[ReadIndex]:
        """The index that a read of this level must wait for. The future ends with it or with a Rejected."""
        future: asyncio.Future[ReadIndex] = self._loop.create_future()
        if level.asks_consensus:
            self._ask_consensus(
                level.max_staleness_ms,
                deadline_ns,
                lambda index: settle(future, index, None),
                lambda error: settle(future, None, error()),
            )
        else:
            future.set_result(ReadIndex(0, None))
        return future

    def no_state(self) -> Unavailable:
        """The error for a read of a node that has applied nothing: a key that it does not find may well exist."""
        unready = self.readiness.unready()
        why = "" if unready is None else f": {unready.reason}"
        return Unavailable(f"this node has no state yet{why}; ask another node")

    def why_silent(self, sent: bool, min_revision: int) -> str:
        """The reason why storage did not answer a question in time. It must wait for entries until they are on the
        disk.
        """
        if sent and self._applied is not None and (sync_ms := self._applied.slow_sync_ms):
            return slowness("this node", sync_ms)
        return storage_is_silent(sent, min_revision)

    # Called by the gateway.

    def flush(self, deadline_ns: int) -> None:
        """Send the questions of the turn that has ended."""
        if self._local:
            reads, self._local = self._local, []
            self._find(reads, ReadIndex(0, None), deadline_ns)
        now_ns = monotonic_ns()
        for staleness_ms in [*self._waiting]:
            if now_ns >= self._asking_until_ns.get(staleness_ms, 0):
                self._ask_for_index(staleness_ms, self._waiting.pop(staleness_ms), deadline_ns)
        if self._waiting and not self._look_is_due:
            self._look_is_due = True
            self._loop.call_later(QUESTION_WAIT_NS / NS_PER_S, self._look_again)

    def abandon(self) -> None:
        """Fail all waiting reads, and forget all values: the node is stopping."""
        self._cache = None
        left = [read for reads in (self._local, *self._waiting.values()) for read in reads]
        self._local, self._waiting = [], defaultdict(list)
        self._fail(left, partial(Unavailable, "this node is stopping"))

    # The steps of a read.

    def _leased_index(self) -> int | None:
        """The index that a read arriving now must find applied, or None if consensus must be asked."""
        if self._lease is None:
            return None
        now_ns = boot_ns()
        return self._lease.index(now_ns // NS_PER_US) if now_ns < self._asks_at_ns else None

    def _ask_for_index(self, staleness_ms: int, reads: list[Read], deadline_ns: int) -> None:
        def then(index: ReadIndex) -> None:
            self._go_on(staleness_ms)
            self._find(reads, index, deadline_ns)

        def fail(error: _Error) -> None:
            self._go_on(staleness_ms)
            self._fail(reads, error)

        now_ns = monotonic_ns()
        for read in reads:
            if read.stages is not None:
                read.stages.enter(CONSENSUS, now_ns)
        self._asking_until_ns[staleness_ms] = now_ns + QUESTION_WAIT_NS
        self._ask_consensus(staleness_ms, deadline_ns, then, fail)

    def _go_on(self, staleness_ms: int) -> None:
        """Let the reads that waited for a question, which has now ended, ask the next one."""
        self._asking_until_ns.pop(staleness_ms, None)
        if staleness_ms in self._waiting:
            self._flush_soon()

    def _look_again(self) -> None:
        """Send reads that have waited long enough for the answer to an earlier question."""
        self._look_is_due = False
        if self._waiting:
            self._flush_soon()

    def _ask_consensus(
        self,
        staleness_ms: int,
        deadline_ns: int,
        then: Callable[[ReadIndex], None],
        fail: Callable[[_Error], None],
        spare_ns: int = 0,
    ) -> None:
        """Call `then` with the index that reads must wait for which arrived before this, or `fail`. Consensus is to
        refuse `spare_ns` before the deadline, because it knows the reason.
        """
        if staleness_ms == NO_BOUND:
            # For a bounded read, consensus may know an older index. The lease has the newest, which storage may not
            # have reached yet.
            index = self._leased_index()
            if index is not None:
                then(ReadIndex(index, 0))
                return
            self._asks_at_ns = boot_ns() + LEASE_QUESTIONS_NS
        self._consensus.submit(
            Question(
                deadline_ns,
                ipc.READ_INDEX,
                (deadline_ns - spare_ns, staleness_ms),
                self._question_resend_ns,
                lambda index, age_ms=0: then(ReadIndex(index, age_ms)),
                fail,
                lambda sent: _UNCONFIRMED if sent else "the consensus process of this node is not there",
            )
        )

    def _find(self, reads: Sequence[Read], index: ReadIndex, deadline_ns: int, *, is_again: bool = False) -> None:
        """Answer the reads whose values are known at that index, and ask storage for what is missing of the others. If
        that was done before, ask for all of their keys, so that this does not go on for ever.
        """
        known: list[tuple[Read, Values]] = []
        searches = []
        for read in reads:
            held = None
            if self._cache is not None:
                held = self._cache.held(read.keys, index.index, read.level.min_revision)
            if held is not None and not held.missing:
                known.append((read, Values(held.found, held.revision, held.index, index.age_ms)))
            elif held is None or is_again or len(held.missing) == len(read.keys):
                searches.append(Search(read, read.keys, None))
                continue
            else:
                searches.append(Search(read, [read.keys[place] for place in held.missing], held))
            if not is_again:
                self.cached += len(read.keys) - len(held.missing)
        self._fetch(deadline_ns, searches, index)
        self._end(known)

    def _fetch(self, deadline_ns: int, searches: Sequence[Search], index: ReadIndex) -> None:
        """Ask storage for the values, in as few messages as they fit into."""
        now_ns = monotonic_ns()
        together: dict[int, list[Search]] = {}
        """By the revision that storage must have reached."""
        room: dict[int, int] = {}
        for search in searches:
            if search.read.stages is not None:
                search.read.stages.enter(STORAGE, now_ns)
            min_revision = search.read.level.min_revision
            if room.get(min_revision, 0) < len(search.keys):
                if min_revision in together:
                    self._ask_storage(deadline_ns, together[min_revision], index, min_revision)
                together[min_revision], room[min_revision] = [], FETCH_KEYS_MAX
            together[min_revision].append(search)
            room[min_revision] -= len(search.keys)
        for min_revision, some in together.items():
            self._ask_storage(deadline_ns, some, index, min_revision)

    def _ask_storage(self, deadline_ns: int, searches: list[Search], index: ReadIndex, min_revision: int) -> None:
        keys = [key for search in searches for key in search.keys]
        self._storage.submit(
            Question(
                deadline_ns,
                ipc.READ,
                (index.index, min_revision, deadline_ns, keys),
                WHEN_LOST_ONLY if min_revision else FETCH_RESEND_MS * NS_PER_MS,
                partial(self._on_values, deadline_ns, searches, index),
                lambda error: self._fail([search.read for search in searches], error),
                lambda sent: self.why_silent(sent, min_revision),
            )
        )

    def _on_values(
        self,
        deadline_ns: int,
        searches: list[Search],
        index: ReadIndex,
        applied_index: int,
        revision: int,
        values: Sequence[Versioned | None],
    ) -> None:
        """Take the values of the first keys, as many as fit into a message. The rest is asked for again, and so are
        reads of which a part was known, but has changed since.
        """
        if not applied_index and index.age_ms is None:  # consensus was not asked for an index
            self._fail([search.read for search in searches], self.no_state)
            return
        ended: list[tuple[Read, Values]] = []
        again: list[Read] = []
        begin, cache = 0, self._cache
        for read, keys, held in searches:
            found = values[begin : begin + len(keys)]
            begin += len(keys)
            if cache is not None:
                cache.put(keys, applied_index, found)
            if held and cache and len(found) == len(keys) and cache.is_still(held, read.keys, applied_index):
                for place, versioned in zip(held.missing, found, strict=True):
                    held.found[place] = versioned
                found = held.found
            elif held is not None or (keys and not found):
                again.append(read)
                continue
            ended.append((read, Values(found, revision, applied_index, index.age_ms)))
        if again:
            self._find(again, index, deadline_ns, is_again=True)
        self._end(ended)

    def _end(self, ended: Sequence[tuple[Read, Values]]) -> None:
        self.open -= len(ended)
        now_ns = monotonic_ns()
        for read, _ in ended:
            read.end(now_ns)
        tell([(read.then, values, None) for read, values in ended])

    def _fail(self, reads: Sequence[Read], error: _Error) -> None:
        self.open -= len(reads)
        self.failed += len(reads)
        now_ns = monotonic_ns()
        for read in reads:
            read.end(now_ns)
        tell([(read.then, None, error()) for read in reads])
