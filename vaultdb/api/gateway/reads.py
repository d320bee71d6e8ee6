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

from vaultdb.api.gateway.cache.read_cache import ReadCache
from vaultdb.api.gateway.ipc.channel import WHEN_LOST_ONLY, IpcChannel
from vaultdb.api.gateway.ipc.query import storage_timeout_message
from vaultdb.api.gateway.readiness import Readiness
from vaultdb.api.gateway.stages import API, CONSENSUS, CURRENT_TIMER, STORAGE, StageTimer
from vaultdb.api.model.callbacks import resolve, run_callbacks
from vaultdb.api.model.levels import CONSENSUS_LEVELS, LINEARIZABLE, NO_BOUND, ConsistencyLevel
from vaultdb.api.model.results import ApiCounters, ReadIndex, ReadValues, Versioned
from vaultdb.config import ApiSettings
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, NS_PER_US, boot_ns, deadline_after_ms, monotonic_ns
from vaultdb.runtime.disks import slow_disk_message
from vaultdb.runtime.histograms import Histogram
from vaultdb.wire import ipc
from vaultdb.wire.applied_table import AppliedTable, CacheLookup
from vaultdb.wire.codec import pack
from vaultdb.wire.lease import SharedLeaderLease

FETCH_KEYS_MAX = 500
"""The number of keys, of different reads, that may share a READ."""
FETCH_RESEND_MS = 1_000
"""A storage process that is running and does not lag answers sooner. One that waits for a revision does not, and would
keep every copy of the question, so such a question is only repeated if the process was lost.
"""
INDEX_QUERY_WAIT_NS = 2 * NS_PER_MS
"""The longest time that reads wait for the answer to the question about earlier ones."""
LEASE_RENEWAL_NS = 100 * NS_PER_MS
"""How often a linearizable read asks consensus although there is a lease: the lease is renewed only while reads come
in.
"""
READY_KEY = b"\x00ready"
"""A key that is read, and never written, to check that reads work."""
READY_TIMEOUT_MS = 1_000
REJECTION_MARGIN_NS = 200 * NS_PER_MS
"""The time in which consensus notices that a question has expired, and says why there was no answer."""

_UNCONFIRMED = "no leader confirmed the read in time"

OnValues = Callable[[ReadValues | None, Exception | None], None]
"""Called with the values, or with the reason why they are not known."""
_ErrorFactory = Callable[[], Exception]
"""Makes a new error for each read, because a raised exception collects a traceback."""


class ClientRead(NamedTuple):
    """Keys that one caller reads together, as they are at one moment."""

    keys: Sequence[bytes]
    level: ConsistencyLevel
    callback: OnValues
    times: Histogram
    started_ns: int
    stages: StageTimer | None = None

    def record_latency(self, now_ns: int) -> None:
        self.times.observe(now_ns - self.started_ns, len(self.keys))
        if self.stages is not None:
            self.stages.enter(API, now_ns)


@dataclass(slots=True, eq=False)
class ReadQuery:
    """A question for many reads, which a lane sends (lane.Batch). It has callbacks, which are quicker than a future."""

    deadline_ns: int
    kind: int
    fields: tuple[object, ...]
    """The fields that follow the number of the message."""
    resend_after_ns: int | None
    on_reply: Callable[..., None]
    """Called with the fields of the answer."""
    on_rejected: Callable[[_ErrorFactory], None]
    timeout_message: Callable[[bool], str]
    """Returns the reason why there was no answer. Its argument is the `sent` of lane.Batch."""
    sent_ns: int = 0

    def frame(self, instance_id: int, number: int) -> bytes:
        return pack((self.kind, instance_id, number, *self.fields))

    def is_awaited(self) -> bool:
        return True

    def expire(self, sent: bool) -> None:
        self.on_rejected(partial(Unavailable, self.timeout_message(sent)))


class StorageFetch(NamedTuple):
    """The part of a read that storage is asked for."""

    read: ClientRead
    keys: Sequence[bytes]
    cached: CacheLookup[Versioned | None] | None
    """The rest, unless all keys are asked for."""


class ReadBatcher:
    """Owns every read from its arrival to its end."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: IpcChannel,
        storage: IpcChannel,
        counters: ApiCounters,
        settings: ApiSettings,
        applied: AppliedTable | None,
        lease: SharedLeaderLease | None,
        flush_soon: Callable[[], None],
    ) -> None:
        """`flush_soon` causes a call of `flush` at the end of this turn. For `applied` and `lease` see Gateway."""
        self._loop = loop
        self._consensus = consensus
        self._storage = storage
        self._counters = counters
        self._index_resend_ns = (settings.leader_wait_ms + 1_000) * NS_PER_MS
        """By then, consensus has refused a question for which it found no leader."""
        self._applied = applied
        self._cache = None if applied is None or not settings.cache_bytes else ReadCache(applied, settings.cache_bytes)
        self._lease = lease
        self._flush_soon = flush_soon
        self.readiness = Readiness(lambda: self.probe(deadline_after_ms(READY_TIMEOUT_MS)), lambda: self.failed)
        self._renew_lease_at_ns = 0
        """Until this time, on the clock of `boot_ns`, reads may rely on a lease."""
        self._local: list[ClientRead] = []
        """Reads of this turn that need storage only."""
        self._waiting: defaultdict[int, list[ClientRead]] = defaultdict(list)
        """Reads that need an index, by the staleness that they allow."""
        self._wait_until_ns: dict[int, int] = {}
        """By staleness, the time until which other reads wait for the question under way, unless its answer comes
        sooner. So the more reads there are, the more of them share a question.
        """
        self._retry_is_scheduled = False
        self.in_flight = 0
        self.failed = 0
        self.cached = 0
        """The number of keys that storage was not asked for."""

    # For callers.

    def read_cached(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues | None:
        """The values, if they are known without asking another process."""
        name, _, min_revision = level
        index: int | None = 0
        staleness_ms = None
        if name in CONSENSUS_LEVELS:
            index, staleness_ms = self._leased_index(), 0
        if index is None or self._cache is None:
            return None
        values = self._cache.values(keys, index, min_revision, staleness_ms)
        if values is not None:
            self.cached += len(keys)
            self._counters.reads += len(keys)
            self._counters.read_times[name].observe_instant(len(keys))
        return values

    def submit(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        """Ask for the values at the end of this turn. `callback` is called once, later."""
        self._counters.reads += len(keys)
        self.in_flight += 1
        read = ClientRead(
            keys, level, callback, self._counters.read_times[level.name], monotonic_ns(), CURRENT_TIMER.get()
        )
        (self._waiting[level.max_staleness_ms] if level.needs_consensus else self._local).append(read)

    def probe(self, deadline_ns: int) -> asyncio.Future[ReadValues]:
        """Make one linearizable read with a deadline of its own, which storage always answers. It is not a client's
        read, and is not counted.
        """
        future: asyncio.Future[ReadValues] = self._loop.create_future()
        self.in_flight += 1
        read = ClientRead((READY_KEY,), LINEARIZABLE, partial(resolve, future), Histogram(), monotonic_ns())
        fetch = partial(self._fetch, deadline_ns, [StorageFetch(read, read.keys, None)])
        self._query_consensus(NO_BOUND, deadline_ns, fetch, partial(self._fail, [read]), margin_ns=REJECTION_MARGIN_NS)
        return future

    def index(self, level: ConsistencyLevel, deadline_ns: int) -> asyncio.Future[ReadIndex]:
        """The index that a read of this level must wait for. The future ends with it or with a Rejected."""
        future: asyncio.Future[ReadIndex] = self._loop.create_future()
        if level.needs_consensus:
            self._query_consensus(
                level.max_staleness_ms,
                deadline_ns,
                lambda index: resolve(future, index, None),
                lambda error: resolve(future, None, error()),
            )
        else:
            future.set_result(ReadIndex(0, None))
        return future

    def no_state_error(self) -> Unavailable:
        """The error for a read of a node that has applied nothing: a key that it does not find may well exist."""
        unready = self.readiness.not_ready()
        why = "" if unready is None else f": {unready.reason}"
        return Unavailable(f"this node has no state yet{why}; ask another node")

    def timeout_message(self, sent: bool, min_revision: int) -> str:
        """The reason why storage did not answer a question in time. It must wait for entries until they are on the
        disk.
        """
        if sent and self._applied is not None and (sync_ms := self._applied.slow_sync_ms):
            return slow_disk_message("this node", sync_ms)
        return storage_timeout_message(sent, min_revision)

    # Called by the gateway.

    def flush(self, deadline_ns: int) -> None:
        """Send the questions of the turn that has ended."""
        if self._local:
            reads, self._local = self._local, []
            self._serve(reads, ReadIndex(0, None), deadline_ns)
        now_ns = monotonic_ns()
        for staleness_ms in [*self._waiting]:
            if now_ns >= self._wait_until_ns.get(staleness_ms, 0):
                self._request_index(staleness_ms, self._waiting.pop(staleness_ms), deadline_ns)
        if self._waiting and not self._retry_is_scheduled:
            self._retry_is_scheduled = True
            self._loop.call_later(INDEX_QUERY_WAIT_NS / NS_PER_S, self._flush_waiting)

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
        return self._lease.index(now_ns // NS_PER_US) if now_ns < self._renew_lease_at_ns else None

    def _request_index(self, staleness_ms: int, reads: list[ClientRead], deadline_ns: int) -> None:
        def callback(index: ReadIndex) -> None:
            self._release_waiting(staleness_ms)
            self._serve(reads, index, deadline_ns)

        def fail(error: _ErrorFactory) -> None:
            self._release_waiting(staleness_ms)
            self._fail(reads, error)

        now_ns = monotonic_ns()
        for read in reads:
            if read.stages is not None:
                read.stages.enter(CONSENSUS, now_ns)
        self._wait_until_ns[staleness_ms] = now_ns + INDEX_QUERY_WAIT_NS
        self._query_consensus(staleness_ms, deadline_ns, callback, fail)

    def _release_waiting(self, staleness_ms: int) -> None:
        """Let the reads that waited for a question, which has now ended, ask the next one."""
        self._wait_until_ns.pop(staleness_ms, None)
        if staleness_ms in self._waiting:
            self._flush_soon()

    def _flush_waiting(self) -> None:
        """Send reads that have waited long enough for the answer to an earlier question."""
        self._retry_is_scheduled = False
        if self._waiting:
            self._flush_soon()

    def _query_consensus(
        self,
        staleness_ms: int,
        deadline_ns: int,
        callback: Callable[[ReadIndex], None],
        fail: Callable[[_ErrorFactory], None],
        margin_ns: int = 0,
    ) -> None:
        """Call `callback` with the index that reads must wait for which arrived before this, or `fail`. Consensus is to
        refuse `margin_ns` before the deadline, because it knows the reason.
        """
        if staleness_ms == NO_BOUND:
            # For a bounded read, consensus may know an older index. The lease has the newest, which storage may not
            # have reached yet.
            index = self._leased_index()
            if index is not None:
                callback(ReadIndex(index, 0))
                return
            self._renew_lease_at_ns = boot_ns() + LEASE_RENEWAL_NS
        self._consensus.submit(
            ReadQuery(
                deadline_ns,
                ipc.READ_INDEX,
                (deadline_ns - margin_ns, staleness_ms),
                self._index_resend_ns,
                lambda index, age_ms=0: callback(ReadIndex(index, age_ms)),
                fail,
                lambda sent: _UNCONFIRMED if sent else "the consensus process of this node is not there",
            )
        )

    def _serve(
        self, reads: Sequence[ClientRead], index: ReadIndex, deadline_ns: int, *, is_retry: bool = False
    ) -> None:
        """Answer the reads whose values are known at that index, and ask storage for what is missing of the others. If
        that was done before, ask for all of their keys, so that this does not go on for ever.
        """
        hits: list[tuple[ClientRead, ReadValues]] = []
        fetches = []
        for read in reads:
            cached = None
            if self._cache is not None:
                cached = self._cache.lookup_partial(read.keys, index.index, read.level.min_revision)
            if cached is not None and not cached.missing:
                hits.append((read, ReadValues(cached.found, cached.revision, cached.index, index.age_ms)))
            elif cached is None or is_retry or len(cached.missing) == len(read.keys):
                fetches.append(StorageFetch(read, read.keys, None))
                continue
            else:
                fetches.append(StorageFetch(read, [read.keys[position] for position in cached.missing], cached))
            if not is_retry:
                self.cached += len(read.keys) - len(cached.missing)
        self._fetch(deadline_ns, fetches, index)
        self._complete(hits)

    def _fetch(self, deadline_ns: int, fetches: Sequence[StorageFetch], index: ReadIndex) -> None:
        """Ask storage for the values, in as few messages as they fit into."""
        now_ns = monotonic_ns()
        by_revision: dict[int, list[StorageFetch]] = {}
        """By the revision that storage must have reached."""
        free_keys: dict[int, int] = {}
        for fetch in fetches:
            if fetch.read.stages is not None:
                fetch.read.stages.enter(STORAGE, now_ns)
            min_revision = fetch.read.level.min_revision
            if free_keys.get(min_revision, 0) < len(fetch.keys):
                if min_revision in by_revision:
                    self._query_storage(deadline_ns, by_revision[min_revision], index, min_revision)
                by_revision[min_revision], free_keys[min_revision] = [], FETCH_KEYS_MAX
            by_revision[min_revision].append(fetch)
            free_keys[min_revision] -= len(fetch.keys)
        for min_revision, group in by_revision.items():
            self._query_storage(deadline_ns, group, index, min_revision)

    def _query_storage(
        self, deadline_ns: int, fetches: list[StorageFetch], index: ReadIndex, min_revision: int
    ) -> None:
        keys = [key for fetch in fetches for key in fetch.keys]
        self._storage.submit(
            ReadQuery(
                deadline_ns,
                ipc.READ,
                (index.index, min_revision, deadline_ns, keys),
                WHEN_LOST_ONLY if min_revision else FETCH_RESEND_MS * NS_PER_MS,
                partial(self._on_values, deadline_ns, fetches, index),
                lambda error: self._fail([fetch.read for fetch in fetches], error),
                lambda sent: self.timeout_message(sent, min_revision),
            )
        )

    def _on_values(
        self,
        deadline_ns: int,
        fetches: list[StorageFetch],
        index: ReadIndex,
        applied_index: int,
        revision: int,
        values: Sequence[Versioned | None],
    ) -> None:
        """Take the values of the first keys, as many as fit into a message. The rest is asked for again, and so are
        reads of which a part was known, but has changed since.
        """
        if not applied_index and index.age_ms is None:  # consensus was not asked for an index
            self._fail([fetch.read for fetch in fetches], self.no_state_error)
            return
        completed: list[tuple[ClientRead, ReadValues]] = []
        retries: list[ClientRead] = []
        begin, cache = 0, self._cache
        for read, keys, cached in fetches:
            found = values[begin : begin + len(keys)]
            begin += len(keys)
            if cache is not None:
                cache.put(keys, applied_index, found)
            if cached and cache and len(found) == len(keys) and cache.is_valid_at(cached, read.keys, applied_index):
                for position, versioned in zip(cached.missing, found, strict=True):
                    cached.found[position] = versioned
                found = cached.found
            elif cached is not None or (keys and not found):
                retries.append(read)
                continue
            completed.append((read, ReadValues(found, revision, applied_index, index.age_ms)))
        if retries:
            self._serve(retries, index, deadline_ns, is_retry=True)
        self._complete(completed)

    def _complete(self, completed: Sequence[tuple[ClientRead, ReadValues]]) -> None:
        self.in_flight -= len(completed)
        now_ns = monotonic_ns()
        for read, _ in completed:
            read.record_latency(now_ns)
        run_callbacks([(read.callback, values, None) for read, values in completed])

    def _fail(self, reads: Sequence[ClientRead], error: _ErrorFactory) -> None:
        self.in_flight -= len(reads)
        self.failed += len(reads)
        now_ns = monotonic_ns()
        for read in reads:
            read.record_latency(now_ns)
        run_callbacks([(read.callback, None, error()) for read in reads])
