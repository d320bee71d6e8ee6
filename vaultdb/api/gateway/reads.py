"""Reads keys. A linearizable or bounded read gets a read index from consensus, and then the values at that index from
storage. A session or stale read only needs storage. While the node holds a read lease or the leader's lease, the index
comes from shared memory instead (wire/lease.py), and a read need not wait for it unless a write to one of its
keys is pending.

Reads with the same staleness bound share one index query. A read only uses an index that was requested after it arrived
(Raft thesis §6.4), so reads that arrive while a query is in flight wait briefly for it to finish, and then share the
next one. Reads have no side effects, so all queries can be retried.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.ipc.channel import WHEN_LOST_ONLY, IpcChannel
from vaultdb.api.gateway.ipc.query import storage_timeout_message
from vaultdb.api.gateway.pending_reads import ClientRead, ErrorFactory, ReadQuery
from vaultdb.api.gateway.readiness import Readiness
from vaultdb.api.gateway.stages import CONSENSUS, CURRENT_TIMER, STORAGE
from vaultdb.api.model.callbacks import resolve, run_callbacks
from vaultdb.api.model.levels import CONSENSUS_LEVELS, LINEARIZABLE, NO_BOUND, ConsistencyLevel
from vaultdb.api.model.results import OnValues, ReadIndex, ReadValues
from vaultdb.config import ApiSettings
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, NS_PER_US, boot_ns, deadline_after_ms, monotonic_ns
from vaultdb.runtime.disks import slow_disk_message
from vaultdb.runtime.histograms import Histogram
from vaultdb.wire import ipc
from vaultdb.wire.applied_table import AppliedTable
from vaultdb.wire.cache import CacheReader
from vaultdb.wire.lease import SharedLease

FETCH_KEYS_MAX = 500
"""The maximum number of keys from different reads that are combined into one Read message."""
FETCH_RESEND_MS = 1_000
"""A Read message to storage is resent after this time without a reply; a healthy storage process replies sooner. A Read
that waits for a revision is resent only if storage dies, because otherwise every copy would stay queued there.
"""
INDEX_QUERY_WAIT_NS = 2 * NS_PER_MS
"""The longest time that new reads wait for an earlier read index query to finish before they send their own."""
UNCOMMITTED_WAIT_NS = 100 * NS_PER_MS
"""How long a read waits for a log entry to be committed, when the read index taken from the node's lease points to an
uncommitted entry. After this time, the read asks the leader for a read index instead. A new leader may have discarded
the entry, and without further writes the log would never reach that index.
"""
READY_KEY = b"\x00ready"
"""A key that is read, and never written, to check that reads work."""
READY_TIMEOUT_MS = 1_000
REJECTION_MARGIN_NS = 200 * NS_PER_MS
"""The consensus process gives up on the read index query of a readiness check this long before the check's own
deadline. Its rejection, which states the reason, then arrives before the check times out.
"""

_UNCONFIRMED = "no leader confirmed the read in time"
_NO_INDEX = ReadIndex(0, None)

_make_tuple = tuple.__new__
"""Creates a named tuple from all its fields. That takes half as long as calling the class, which runs Python code."""


class ReadBatcher:
    """Batches reads, and tracks each from its submission to its callback."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        consensus: IpcChannel,
        storage: IpcChannel,
        counters: ApiCounters,
        settings: ApiSettings,
        applied: AppliedTable | None,
        cache: CacheReader | None,
        lease: SharedLease | None,
        flush_soon: Callable[[], None],
    ) -> None:
        """`applied` is the table in shared memory that shows whether the disk is slow. `cache` lets reads skip storage,
        and `lease` lets linearizable reads skip consensus while this node holds a lease. `flush_soon` schedules a call
        of `flush`.
        """
        self._loop = loop
        self._consensus = consensus
        self._storage = storage
        self._counters = counters
        self._sampler = counters.load.read_keys
        self._index_resend_ns = (settings.leader_wait_ms + 1_000) * NS_PER_MS
        """How long to wait for a read index before asking again. By then, consensus would have rejected the first query
        if there were no leader.
        """
        self._timeout_ns = settings.request_timeout_ms * NS_PER_MS
        self._applied = applied
        self._cache = cache
        self._lease = lease
        self._flush_soon = flush_soon
        self.readiness = Readiness(lambda: self.probe(deadline_after_ms(READY_TIMEOUT_MS)), lambda: self.failed)
        self._local: list[ClientRead] = []
        """The reads at the levels `session` and `stale` that arrived since the last `flush`. They need no read
        index.
        """
        self._waiting: defaultdict[int, list[ClientRead]] = defaultdict(list)
        """The reads that are waiting to request a read index, grouped by their `max_staleness_ms`."""
        self._wait_until_ns: dict[int, int] = {}
        """For each value of `max_staleness_ms`, the time until which new reads are held back because a read index query
        is already in flight. The reads that were held back share the next query, so batches grow with the load.
        """
        self._retry_is_scheduled = False
        self._stalled_commit = -1
        """The commit index at the time when a read last gave up waiting for a log entry to be committed. Until the
        commit index rises above this value, later reads ask consensus at once instead of waiting, because commits may
        be stalled, for example by full disks on a majority of nodes.
        """
        self._was_alone = False
        """Whether no other read was in flight when the latest one was submitted."""
        self.in_flight = 0
        self.failed = 0
        self.cached = 0
        """The number of keys that were served from the cache."""
        self.local = 0
        """The number of keys that were read linearizably without asking the consensus process, because this node held a
        lease.
        """

    # Called by front ends, scans and history reads.

    def read_cached(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues | None:
        """Return the values from the cache if they are known to be fresh enough for `level` without asking another
        process. Otherwise return None.
        """
        name, min_revision = level.name, level.min_revision
        cache, lease, count = self._cache, self._lease, len(keys)
        if cache is None:
            return None
        if name not in CONSENSUS_LEVELS:
            if (cached := cache.lookup(keys, 0, min_revision)) is None:
                return None
            values = _make_tuple(ReadValues, (*cached, None))
        else:
            now_us = boot_ns() // NS_PER_US
            if lease is None or (index := lease.index(now_us)) is None:
                return None
            if (cached := cache.lookup(keys, 0, min_revision)) is None:
                return None
            found, revision, applied_index = cached
            is_linearizable = level.max_staleness_ms == NO_BOUND  # A bounded read reports the age of the whole state.
            if applied_index < index and not (
                is_linearizable and not level.covers_all_keys and lease.are_current(keys, found, applied_index)
            ):
                return None
            values = _make_tuple(ReadValues, (found, revision, applied_index, 0))
            if is_linearizable:
                lease.record_read(now_us)
                self.local += count
        counters, sampler = self._counters, self._sampler
        self.cached += count
        counters.reads += count
        counters.read_times[name].observe_instant(count)
        sampler.countdown -= count
        if sampler.countdown < 0:
            sampler.sample(keys)
        return values

    def submit(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        """Add a read to the current batch. `callback` is called once, after this method has returned.

        While reads arrive one at a time, waiting for a batch would only cost two iterations of the event loop, so a
        cache miss goes to storage at once.
        """
        self._counters.reads += len(keys)
        self._sampler.countdown -= len(keys)
        if self._sampler.countdown < 0:
            self._sampler.sample(keys)
        self.in_flight += 1
        read = ClientRead(
            keys, level, callback, self._counters.read_times[level.name], monotonic_ns(), CURRENT_TIMER.get()
        )
        was_alone, self._was_alone = self._was_alone, self.in_flight == 1
        if not (was_alone and self._was_alone and self._fetch_at_once(read)):
            (self._waiting[level.max_staleness_ms] if level.needs_consensus else self._local).append(read)
            self._flush_soon()

    def probe(self, deadline_ns: int, key: bytes = READY_KEY) -> asyncio.Future[ReadValues]:
        """Start a linearizable read that bypasses the cache, to check that the node works. It is not counted as a
        client's read.
        """
        future: asyncio.Future[ReadValues] = self._loop.create_future()
        self.in_flight += 1
        read = ClientRead((key,), LINEARIZABLE, partial(resolve, future), Histogram(), monotonic_ns())
        fetch = partial(self._fetch, deadline_ns, [read])
        self._obtain_index(NO_BOUND, deadline_ns, fetch, partial(self._fail, [read]), margin_ns=REJECTION_MARGIN_NS)
        return future

    def index(self, level: ConsistencyLevel, deadline_ns: int) -> asyncio.Future[ReadIndex]:
        """Return a future for the log index that a read at this level must wait for. It may fail with a Rejected."""
        future: asyncio.Future[ReadIndex] = self._loop.create_future()
        if level.name == LINEARIZABLE.name and self._lease is not None:
            self._lease.record_read(boot_ns() // NS_PER_US)
        if level.needs_consensus:
            self._obtain_index(
                level.max_staleness_ms,
                deadline_ns,
                lambda index: resolve(future, index, None),
                lambda error: resolve(future, None, error()),
            )
        else:
            future.set_result(_NO_INDEX)
        return future

    def no_state_error(self) -> Unavailable:
        """Return the error for a read on a node that has applied nothing yet, and so cannot know whether a key
        exists.
        """
        unready = self.readiness.not_ready()
        why = "" if unready is None else f": {unready.reason}"
        return Unavailable(f"this node has no data yet{why}; try another node")

    def timeout_message(self, sent: bool, min_revision: int) -> str:
        """Return the error message for a storage query that timed out. It blames the disk if syncs are slow, because
        storage has to wait for them.
        """
        if sent and self._applied is not None and (sync_ms := self._applied.slow_sync_ms):
            return slow_disk_message("this node", sync_ms)
        return storage_timeout_message(sent, min_revision)

    # Called by the gateway.

    def flush(self, deadline_ns: int) -> None:
        """Start the reads that have been submitted: serve them from the cache, or query consensus and storage for
        them.
        """
        if self._local:
            reads, self._local = self._local, []
            self._serve(reads, _NO_INDEX, deadline_ns)
        if not self._waiting:
            return
        if NO_BOUND in self._waiting and self._lease is not None:
            self._lease.record_read(boot_ns() // NS_PER_US)
            if (index := self._leased_index()) is not None:
                reads = self._waiting.pop(NO_BOUND)
                self.local += sum([len(read.keys) for read in reads])
                if not index.is_committed:
                    reads = self._fetch_uncached(reads, index, deadline_ns)
                self._serve(reads, index, deadline_ns)
        now_ns = monotonic_ns()
        for staleness_ms in [*self._waiting]:
            if now_ns >= self._wait_until_ns.get(staleness_ms, 0):
                self._request_index(staleness_ms, self._waiting.pop(staleness_ms), deadline_ns)
        if self._waiting and not self._retry_is_scheduled:
            self._retry_is_scheduled = True
            self._loop.call_later(INDEX_QUERY_WAIT_NS / NS_PER_S, self._flush_waiting)

    def abandon(self) -> None:
        """Fail all reads that have not been started, and stop using the cache, because the node is stopping."""
        self._cache = None
        left = [read for reads in (self._local, *self._waiting.values()) for read in reads]
        self._local, self._waiting = [], defaultdict(list)
        self._fail(left, partial(Unavailable, "this node is stopping"))

    # The steps of a read.

    def _leased_index(self) -> ReadIndex | None:
        """Return the read index from the node's lease, or None if consensus must be asked."""
        if self._lease is None or (index := self._lease.index(boot_ns() // NS_PER_US)) is None:
            return None
        committed = self._lease.committed
        if index > committed == self._stalled_commit:
            return None
        return _make_tuple(ReadIndex, (index, 0, index <= committed))

    def _fetch_at_once(self, read: ClientRead) -> bool:
        """Send a read to storage if it misses the cache and need not ask consensus. Return whether it was sent."""
        level, index, lease = read.level, _NO_INDEX, self._lease
        if self._cache is None or self._cache.lookup(read.keys, 0, 0) is not None:
            return False
        if level.name in CONSENSUS_LEVELS:
            if level != LINEARIZABLE or lease is None or (leased := self._leased_index()) is None:
                return False
            lease.record_read(boot_ns() // NS_PER_US)
            self.local += len(read.keys)
            index, read.skipped_index = (leased, None) if leased.is_committed else (ReadIndex(0, 0), leased)
        if read.stages is not None:
            read.stages.enter(STORAGE, read.started_ns)
        self._query_storage(read.started_ns + self._timeout_ns, [read], index, level.min_revision)
        return True

    def _fetch_uncached(self, reads: list[ClientRead], index: ReadIndex, deadline_ns: int) -> list[ClientRead]:
        """Fetch the values that are not cached without waiting for the commit of `index`, which probably concerns other
        keys. Return the remaining reads.
        """
        cache = self._cache
        for read in reads:
            if read.level == LINEARIZABLE and cache is not None and cache.lookup(read.keys, 0, 0) is None:
                read.skipped_index = index
        self._fetch(deadline_ns, [read for read in reads if read.skipped_index], ReadIndex(0, 0))
        return [read for read in reads if not read.skipped_index]

    def _are_current(self, keys: Sequence[bytes], found: list[Any], applied_index: int) -> bool:
        """Return whether the lease shows that no entry after `applied_index` changes the values of `keys`."""
        lease = self._lease
        if lease is None or len(found) < len(keys) or lease.index(boot_ns() // NS_PER_US) is None:
            return False
        return lease.are_current(keys, found, applied_index)

    def _request_index(self, staleness_ms: int, reads: list[ClientRead], deadline_ns: int) -> None:
        def callback(index: ReadIndex) -> None:
            self._release_waiting(staleness_ms)
            self._serve(reads, index, deadline_ns)

        def fail(error: ErrorFactory) -> None:
            self._release_waiting(staleness_ms)
            self._fail(reads, error)

        now_ns = monotonic_ns()
        for read in reads:
            if read.stages is not None:
                read.stages.enter(CONSENSUS, now_ns)
        self._wait_until_ns[staleness_ms] = now_ns + INDEX_QUERY_WAIT_NS
        self._query_consensus(staleness_ms, deadline_ns, callback, fail)

    def _release_waiting(self, staleness_ms: int) -> None:
        """Called when a read index query has finished. The reads that arrived in the meantime may now send their own
        query.
        """
        self._wait_until_ns.pop(staleness_ms, None)
        if staleness_ms in self._waiting:
            self._flush_soon()

    def _flush_waiting(self) -> None:
        """Flush the reads that have waited INDEX_QUERY_WAIT_NS for an earlier index query."""
        self._retry_is_scheduled = False
        if self._waiting:
            self._flush_soon()

    def _obtain_index(
        self,
        staleness_ms: int,
        deadline_ns: int,
        callback: Callable[[ReadIndex], None],
        fail: Callable[[ErrorFactory], None],
        margin_ns: int = 0,
    ) -> None:
        """Get a read index and call `callback` with it, or call `fail`. A linearizable read takes the index from the
        node's lease if that index is committed. In all other cases the consensus process is asked.

        Reads with bounded staleness do not use the lease here. The lease gives the newest index, which storage may not
        have reached yet, whereas consensus may know an older index that is fresh enough.
        """
        if staleness_ms == NO_BOUND and (index := self._leased_index()) is not None and index.is_committed:
            callback(index)
        else:
            self._query_consensus(staleness_ms, deadline_ns, callback, fail, margin_ns)

    def _query_consensus(
        self,
        staleness_ms: int,
        deadline_ns: int,
        callback: Callable[[ReadIndex], None],
        fail: Callable[[ErrorFactory], None],
        margin_ns: int = 0,
    ) -> None:
        """Get a read index that is valid for all reads that have arrived so far, and call `callback` with it, or call
        `fail`. Consensus times out `margin_ns` before the deadline, so that it can report the reason.
        """
        self._consensus.submit(
            ReadQuery(
                deadline_ns,
                partial(ipc.ReadIndex, deadline_ns=deadline_ns - margin_ns, max_staleness_ms=staleness_ms),
                self._index_resend_ns,
                lambda state: callback(ReadIndex(state.index, state.age_ms)),
                fail,
                lambda sent: _UNCONFIRMED if sent else "the consensus process of this node is not running",
            )
        )

    def _serve(self, reads: Sequence[ClientRead], index: ReadIndex, deadline_ns: int) -> None:
        """Complete those reads whose keys are all in the cache and up to date as of the read index `index`. Every other
        read is sent to storage with all its keys, even the cached ones, so that its values come from one consistent
        state.
        """
        hits: list[tuple[ClientRead, ReadValues]] = []
        misses = []
        cache = self._cache
        for read in reads:
            if cache is None or (cached := cache.lookup(read.keys, index.index, read.level.min_revision)) is None:
                misses.append(read)
            else:
                hits.append((read, ReadValues(*cached, index.age_ms)))
                self.cached += len(read.keys)
        if misses:
            self._fetch(deadline_ns, misses, index)
        if hits:
            self._complete(hits)

    def _fetch(self, deadline_ns: int, reads: Sequence[ClientRead], index: ReadIndex) -> None:
        """Ask storage for the values, in as few messages as they fit into."""
        now_ns = monotonic_ns()
        by_revision: dict[int, list[ClientRead]] = {}
        """The reads for the next messages, by the revision that storage must have reached."""
        free_keys: dict[int, int] = {}
        for read in reads:
            if read.stages is not None:
                read.stages.enter(STORAGE, now_ns)
            min_revision = read.level.min_revision
            if min_revision not in by_revision or free_keys[min_revision] < len(read.keys):
                if min_revision in by_revision:
                    self._query_storage(deadline_ns, by_revision[min_revision], index, min_revision)
                by_revision[min_revision], free_keys[min_revision] = [], FETCH_KEYS_MAX
            by_revision[min_revision].append(read)
            free_keys[min_revision] -= len(read.keys)
        for min_revision, group in by_revision.items():
            self._query_storage(deadline_ns, group, index, min_revision)

    def _query_storage(self, deadline_ns: int, reads: list[ClientRead], index: ReadIndex, min_revision: int) -> None:
        def on_rejected(error: ErrorFactory) -> None:
            if index.is_committed or self._lease is None:
                self._fail(reads, error)
            else:
                self._stalled_commit = self._lease.committed
                self._request_index(NO_BOUND, reads, deadline_ns)

        keys = [key for read in reads for key in read.keys]
        until_ns = deadline_ns if index.is_committed else min(deadline_ns, monotonic_ns() + UNCOMMITTED_WAIT_NS)
        self._storage.submit(
            ReadQuery(
                until_ns,
                lambda instance_id, batch: ipc.Read(instance_id, batch, index.index, min_revision, until_ns, keys),
                WHEN_LOST_ONLY if min_revision else FETCH_RESEND_MS * NS_PER_MS,
                partial(self._on_values, deadline_ns, reads, index),
                on_rejected,
                lambda sent: self.timeout_message(sent, min_revision),
            )
        )

    def _on_values(self, deadline_ns: int, reads: list[ClientRead], index: ReadIndex, reply: ipc.Values) -> None:
        """Handle the values that storage has read. They may cover only the first keys if the message was full. Reads
        that got no values are retried, and so are those that must wait for the read index after all.
        """
        if not reply.applied_index and index.age_ms is None:  # consensus was not asked for an index
            self._fail(reads, self.no_state_error)
            return
        completed: list[tuple[ClientRead, ReadValues]] = []
        retries: list[ClientRead] = []
        begin = 0
        for read in reads:
            found = reply.values[begin : begin + len(read.keys)]
            begin += len(read.keys)
            if read.skipped_index is not None:  # All reads of the message have skipped the same index.
                index, read.skipped_index = read.skipped_index, None
                if reply.applied_index < index.index and not self._are_current(read.keys, found, reply.applied_index):
                    found = []
            if read.keys and not found:
                retries.append(read)
            else:
                values = _make_tuple(ReadValues, (found, reply.revision, reply.applied_index, index.age_ms))
                completed.append((read, values))
        if retries:
            self._serve(retries, index, deadline_ns)
        self._complete(completed)

    def _complete(self, completed: Sequence[tuple[ClientRead, ReadValues]]) -> None:
        self.in_flight -= len(completed)
        now_ns = monotonic_ns()
        for read, _ in completed:
            read.record_latency(now_ns)
        run_callbacks([(read.callback, values, None) for read, values in completed])

    def _fail(self, reads: Sequence[ClientRead], error: ErrorFactory) -> None:
        self.in_flight -= len(reads)
        self.failed += len(reads)
        now_ns = monotonic_ns()
        for read in reads:
            read.record_latency(now_ns)
        run_callbacks([(read.callback, None, error()) for read in reads])
