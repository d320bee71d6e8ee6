"""Reads of key ranges: paginated scans, and watches that resume when a node fails. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from vaultdb import limits
from vaultdb.client._core.reading.identity import ClusterIdentity
from vaultdb.client._core.requests import Get, KeyRange, KeyState, NodeReply, PageRows, RawEvent, ScanPage, WatchRequest
from vaultdb.client._core.runtime import forks
from vaultdb.client._core.sending.executor import BACKOFF_S_MAX, BACKOFF_S_MIN, RequestExecutor, RetryBudget
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._core.steps import EventStream, ReceiveStep, SleepStep, Steps
from vaultdb.errors import BadRequest, Busy, Compacted, CursorExpired, Forbidden, Unavailable, VaultError
from vaultdb.runtime.clock import NS_PER_S

_PAGE_KEYS_MAX = 10_000
"""The maximum number of keys that a node returns in one page."""
_RESTARTS_MAX = 10
"""How many times `read_range` starts over before it gives up."""
_PAGE_ATTEMPTS = 3
CURSOR_RENEWAL_S = 7.0
"""The interval at which `keep_cursor` uses a cursor. A node drops one that has been idle for 30 s."""
_RENEWAL_TIMEOUT_S = 10.0
_RENEWAL_ATTEMPTS = 5
CHECK_S = 1.0
"""The interval at which a watch asks for the cluster's revision."""
_PATIENCE_S_MIN = 1.0
"""The initial time after which a watch switches to another node, if its node sends nothing or is behind and makes no
progress. The time doubles with each switch until a node delivers, so that a watch also works on an overloaded cluster.
"""
_PATIENCE_S_MAX = 15.0
"""The longest that a watch waits for a silent or stuck node before it switches to another. Nodes of earlier releases
always get this much time, because they report progress only every 5 s.
"""
_LAG_S_MAX = 12.0
"""A watch leaves a node that does not reach the cluster's revision within this time, even if it makes progress."""
_PROBE_TIMEOUT_S_MIN = 0.25
_PROBE_TIMEOUT_S_MAX = 1.0
_PROBE_RETRY_NS = NS_PER_S // 10
_WAIT_S_MIN = 0.001


class Paginator:
    """Fetches the pages of a range at one revision.

    All pages come from the node that served the first one, except in a historical scan, which any node can continue.
    """

    def __init__(
        self, executor: RequestExecutor, first: ScanPage, timeout_s: float, cluster: ClusterIdentity | None = None
    ) -> None:
        self._read = executor.read_with_node if cluster is None else partial(cluster.read, executor)
        self._executor = executor
        self.remaining = first.limit
        """The number of keys until the scan reaches its limit, or None if it has no limit."""
        self._page = first._replace(limit=self._limit())
        self.timeout_s = timeout_s
        self._node: NodeEndpoint | None = None
        self.keys_only = first.keys_only
        self.revision = 0
        self.is_exhausted = False
        self._last_page: NodeReply | None = None
        """The last page, if `keep_cursor` has received it. A node serves that page only once."""
        self._renewal_deadline_ns = 0
        """The deadline of the request that `keep_cursor` has in flight, or 0."""

    @property
    def has_cursor(self) -> bool:
        """Whether a node keeps a snapshot for the next page."""
        return bool(self._page.cursor) and not (self.is_exhausted or self._page.at or self._last_page)

    def keep_cursor(self) -> Steps[None]:
        """Keep the cursor from expiring, by regularly reading one key from it. This runs in a thread of its own."""
        failures = 0
        while failures < _RENEWAL_ATTEMPTS:
            yield SleepStep(CURSOR_RENEWAL_S)
            page = self._page._replace(limit=1)
            if self._node is None or not page.cursor or not self.has_cursor:
                return
            self._renewal_deadline_ns = self._executor.now_ns() + int(_RENEWAL_TIMEOUT_S * NS_PER_S)
            try:
                answer = yield from self._executor.ports.send(self._node, page, None, _RENEWAL_TIMEOUT_S)
                assert isinstance(answer.result, PageRows)
                failures, self._last_page = 0, None if answer.result.cursor else answer
            except VaultError:
                failures += 1
            finally:
                self._renewal_deadline_ns = 0

    def next(self) -> Steps[PageRows]:
        """Fetch the next page. Raises CursorExpired if the node is gone or has released the scan's snapshot, which
        leaves the scan incomplete.
        """
        is_final = self.remaining is not None and self.remaining == self._page.limit and not self._page.at
        try:
            answer = yield from self._fetch(self._page._replace(is_final=is_final))
        except BadRequest:
            if not is_final:
                raise
            answer = yield from self._fetch(self._page)  # An earlier release refuses `is_final`.
        rows = answer.result
        assert isinstance(rows, PageRows)
        if self.remaining is not None:
            self.remaining -= len(rows.rows)
        self._page = self._page._replace(cursor=rows.cursor, limit=self._limit())
        self.is_exhausted = not rows.cursor or self.remaining == 0
        return rows

    def _limit(self) -> int | None:
        return None if self.remaining is None else min(self.remaining, _PAGE_KEYS_MAX)

    def _fetch(self, page: ScanPage) -> Steps[NodeReply]:
        budget = RetryBudget(self._executor, self.timeout_s)
        if self._node is not None and not page.at:
            return (yield from self._continue_on(self._node, page, budget))
        answer, self._node = yield from self._read(page, budget)
        self.revision = answer.revision
        return answer

    def _continue_on(self, node: NodeEndpoint, page: ScanPage, budget: RetryBudget) -> Steps[NodeReply]:
        failures = 0
        budget.use_longest_attempts()
        while True:
            try:
                return (
                    yield from self._executor.ports.send(node, page, None, budget.timeout_s(self._executor.now_ns()))
                )
            except Busy:  # The cursor is still valid. The previous page may have used up the token's limit.
                if (pause_s := budget.backoff_s()) is None:
                    raise
            except CursorExpired:
                while self._executor.now_ns() < self._renewal_deadline_ns:
                    yield SleepStep(BACKOFF_S_MIN)
                if self._last_page is None:
                    raise
                return self._last_page
            except VaultError as error:
                if error.retry_after_s is None:
                    raise
                failures += 1
                if failures == _PAGE_ATTEMPTS or (pause_s := budget.backoff_s()) is None:
                    raise CursorExpired(f"the scan was interrupted and must be restarted ({error})") from error
            yield SleepStep(pause_s)


class ResumingWatcher:
    """A watch that delivers every change in a range in order and without gaps, and resumes on another node if
    necessary.

    It asks its node for frequent progress events, and so notices when the node falls silent. A node that is cut off
    keeps reporting that nothing changes, so the watch also probes the cluster's revision (freshness.py).
    """

    def __init__(
        self, executor: RequestExecutor, watch: WatchRequest, timeout_s: float, cluster: ClusterIdentity | None = None
    ) -> None:
        """Create a watcher. `timeout_s` is how long it keeps trying to connect while no node accepts the watch.
        `cluster` is shared with the scan that the watch continues, if any.
        """
        self._cluster = cluster or ClusterIdentity()
        self._executor = executor
        self._proofs = executor.proofs
        self._process = forks.process()
        self._watch = watch._replace(progress_ms=watch.progress_ms or limits.WATCH_HEARTBEAT_MS)
        self.timeout_s = timeout_s
        self._budget = RetryBudget(executor, timeout_s)
        self.take_s = CHECK_S
        """The longest time that `next` waits for events."""
        self._backoff_s = BACKOFF_S_MIN
        self._node: NodeEndpoint | None = None
        self._previous: int | None = None
        self._buffered: Sequence[RawEvent] = ()
        self._probe_from_ns = self._proofs.now_ns()
        """The time from which the interval until this watch's next read of the cluster's revision is counted, unless
        the client has sent such a read more recently.
        """
        self._patience_s = _PATIENCE_S_MIN
        self._has_heartbeats = True
        """Whether the node has accepted the request for frequent progress events."""
        self._received_bytes = 0
        self._received_ns = 0
        """When data last arrived from the node."""
        self._target: int | None = None
        """A revision that the cluster is known to have reached, but that this watch has not received yet. It is None if
        the watch is not known to be behind.
        """
        self._behind_ns = 0
        """The time at which the watch began to wait for its current node to deliver the revision `_target`."""
        self._advanced_ns = 0
        """When the watch last advanced, or received a part of a large event."""
        self.stream: EventStream | None = None
        self._is_reading = False
        self.is_ended = False
        """True after `end` has been called."""

    def open(self) -> Steps[None]:
        """Start the watch on some node. Raises Unavailable if none accepts it in time, or a node's permanent error."""
        self._budget = RetryBudget(self._executor, self.timeout_s)
        self._check_ended()  # after creating the budget, because `end` cancels the retries by expiring it
        yield from self._connect()
        # The first event has the current revision, which is needed to resume on another node.
        while self._watch.from_revision is None:
            yield from self._connect() if self.stream is None else self._receive(CHECK_S)

    def _connect(self) -> Steps[None]:
        watch, cluster, has_gone_back = self._watch, self._cluster, False
        while not cluster.is_replaced:
            try:
                answer, self._node = yield from cluster.read(self._executor, watch, self._budget)
            except BadRequest:  # Every node refuses a future revision, and an earlier release refuses `progress_ms`.
                if watch.progress_ms is not None:
                    watch = watch._replace(progress_ms=None)
                    if cluster.id and watch.from_revision:
                        has_gone_back = (yield from self._cluster_revision()) < watch.from_revision - 1
                elif has_gone_back:
                    cluster.is_replaced = True
                else:
                    raise
            else:
                self.stream = answer.result  # type: ignore[assignment]
                break
        if cluster.is_replaced:
            self.close()
            raise (yield from self._replaced())
        self._has_heartbeats = watch.progress_ms is not None
        self._received_bytes = 0
        self._received_ns = self._behind_ns = self._executor.now_ns()
        self._previous = None if watch.from_revision is None else watch.from_revision - 1

    def _cluster_revision(self) -> Steps[int]:
        span = self._watch.range
        answer = yield from self._executor.read(Get(span.prefix or span.start or self._proofs.key), self.timeout_s)
        return answer.revision

    def _replaced(self) -> Steps[Compacted]:
        """Return the error for a watch whose cluster has been replaced."""
        error = Compacted(
            "the cluster has been replaced, for example by a restore, so changes that this watch delivered may have"
            " been lost; read the keys again"
        )
        return error.naming(oldest_revision=(yield from self._cluster_revision()) + 1)

    def next(self) -> Steps[Sequence[RawEvent]]:
        """Return the events that have arrived, including those that only report progress. Return an empty sequence if
        none arrives within `take_s`, or before it is time to read the cluster's revision again. Raises Compacted, and
        the same errors as `open`.
        """
        if self._process != forks.process():  # the parent still reads from the same connection
            self._process = forks.process()
            self.close()
        if self.stream is None:
            yield from self.open()
        if not self._buffered:
            yield from self._receive(min(self.take_s, self.until_probe_s(CHECK_S)))
        yield from self.probe(CHECK_S)  # if this is interrupted, the next call returns the waiting events
        events, self._buffered = self._buffered, ()
        return events

    def _receive(self, wait_s: float) -> Steps[None]:
        """Wait for events and buffer them. Leave the node if its stream ends, or if it is silent or stuck."""
        stream, position = self.stream, self._watch.from_revision
        assert stream is not None
        self._check_ended()
        try:
            events: Sequence[RawEvent] = yield ReceiveStep(
                stream, max(min(wait_s, self._patience_left_s(self._received_ns)), _WAIT_S_MIN)
            )
        except Unavailable:
            self._abandon_node()
            yield SleepStep(self._backoff_s)
            self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)
            return
        now_ns = self._executor.now_ns()
        if events:
            self._received_ns, self._backoff_s = now_ns, BACKOFF_S_MIN
            self._buffered = self._until_gap(events)
            if self._watch.from_revision != position:
                self._advanced_ns, self._patience_s = now_ns, _PATIENCE_S_MIN
            elif self._target is None:
                self._patience_s = _PATIENCE_S_MIN
        elif stream.received_bytes != self._received_bytes:  # Another node would send the large event from its start.
            self._received_ns = self._advanced_ns = self._behind_ns = now_ns
        self._received_bytes = stream.received_bytes
        if self._is_lagging(now_ns) or self._patience_left_s(self._received_ns) <= 0:
            self._abandon_node(self._received_ns)
            self._patience_s = min(2 * self._patience_s, _PATIENCE_S_MAX)

    def _patience_left_s(self, since_ns: int) -> float:
        patience_s = self._patience_s if self._has_heartbeats else _PATIENCE_S_MAX
        return patience_s - (self._executor.now_ns() - since_ns) / NS_PER_S

    def _is_lagging(self, now_ns: int) -> bool:
        """Compare the watch's revision with the latest known revision of the cluster, and return whether the watch has
        been stuck or behind for too long.
        """
        if (following := self._watch.from_revision) is None:
            return False
        revision = self._proofs.revision  # It may go back if the cluster is replaced.
        if self._target is None or min(self._target, revision) < following:
            self._target, self._behind_ns = revision if revision >= following else None, now_ns
            return False
        is_stuck = self._patience_left_s(max(self._behind_ns, self._advanced_ns)) <= 0
        return is_stuck or now_ns - self._behind_ns > _LAG_S_MAX * NS_PER_S

    def changes(self) -> Steps[Sequence[RawEvent]]:
        """Wait for events that contain changes, and return them. Returns no events once `end` has been called."""
        self._is_reading = True
        try:
            while not self.is_ended:
                try:
                    events = yield from self.next()
                except Unavailable:
                    if not self.is_ended:
                        raise
                else:
                    if changed := [one for one in events if one.changes]:
                        return changed
            return ()
        finally:
            self._is_reading = False
            if self.is_ended:
                self.close()

    def end(self) -> None:
        """End the watch. This may be called while another thread is waiting in `changes`."""
        self.is_ended = True
        self._budget.deadline_ns = 0
        stream = self.stream
        if stream is not None:
            stream.abort()
        if not self._is_reading:
            self.close()

    def _check_ended(self) -> None:
        if self.is_ended:
            raise Unavailable("the watch was closed")

    def close(self) -> None:
        if self.stream is not None:
            self.stream.close()
            self.stream = None

    def _abandon_node(self, waited_from_ns: int | None = None) -> None:
        """Close the stream and mark its node as failed, so that the watch resumes on another one."""
        if self.stream is not None and self._node is not None:
            self.close()
            self._executor.nodes.failed(self._node, self._executor.now_ns(), waited_from_ns)

    def _until_gap(self, events: Sequence[RawEvent]) -> Sequence[RawEvent]:
        """Return the events before the first gap. If there is a gap, the watch is reopened from there."""
        for count, one in enumerate(events):
            if self._previous is not None and one.previous != self._previous:
                self._abandon_node()
                events = events[:count]
                break
            self._previous = one.revision if one.changes else one.previous
        if events:
            self._watch = self._watch._replace(from_revision=events[-1].revision + 1)
        return events

    def until_probe_s(self, interval_s: float) -> float:
        """Return the seconds until the cluster's revision should be read again, which is `interval_s` after any watch
        of this client last read it.
        """
        return interval_s - (self._proofs.now_ns() - max(self._proofs.asked_ns, self._probe_from_ns)) / NS_PER_S

    def probe(self, interval_s: float) -> Steps[None]:
        """Read the cluster's current revision and record it for all of the client's watches and mirrors, if this watch
        is connected and such a read is due.

        Another thread or task may call this while the watch's reader waits in `next`.
        """
        if self.stream is None or self.until_probe_s(interval_s) > _WAIT_S_MIN:
            return
        proofs, position = self._proofs, (self._watch.from_revision or 1) - 1
        asked_ns = proofs.asked_ns = proofs.now_ns()
        try:
            answer = yield from self._read_anywhere(Get(proofs.key))
        except VaultError as error:
            span = self._watch.range
            if isinstance(error, Forbidden) and proofs.prefix != (start := span.prefix or span.start):
                proofs.prefix = start  # a token that may watch a range may read all keys that begin with its start
            else:
                self._probe_from_ns = proofs.now_ns() + _PROBE_RETRY_NS
        else:
            is_same_cluster = answer.revision >= position and not self._cluster.is_replaced
            if answer.result == KeyState(None, 0) and is_same_cluster:
                proofs.add(asked_ns, answer.revision, self._cluster.id)

    def _read_anywhere(self, request: Get) -> Steps[NodeReply]:
        """Send a read to the node that serves the watch or, if that fails, to any node. The watch switches nodes only
        if a different node answers, so it survives an outage of the whole cluster, however long.
        """
        executor, stream, node, started_ns = self._executor, self.stream, self._node, self._executor.now_ns()
        assert node is not None
        timeout_s = min(max(self._patience_left_s(self._received_ns), _PROBE_TIMEOUT_S_MIN), _PROBE_TIMEOUT_S_MAX)
        try:
            return (yield from executor.ports.send(node, request, None, timeout_s))
        except VaultError as error:
            if error.retry_after_s is None or isinstance(error, Busy):  # retries would only delay the events
                raise
        self._check_ended()
        executor.nodes.failed(node, executor.now_ns(), started_ns)
        answer, other = yield from executor.read_with_node(request, RetryBudget(executor, _PROBE_TIMEOUT_S_MAX))
        if other is not node and stream is not None:
            stream.abort()
        return answer


def read_range(
    executor: RequestExecutor, span: KeyRange, timeout_s: float, cluster: ClusterIdentity | None = None
) -> Steps[tuple[int, list[tuple[str, bytes, int]]]]:
    """Read a whole range, and return the revision and the (key, value, revision) of each key.

    Starts over if the node fails between pages. Raises CursorExpired if that keeps happening, as behind a proxy that
    sends each page to a different node.
    """
    restarts = 0
    while True:
        pages = Paginator(executor, ScanPage(span), timeout_s, cluster)
        rows: list[tuple[str, bytes, int]] = []
        try:
            while not pages.is_exhausted:
                rows += (yield from pages.next()).rows
        except CursorExpired as error:
            restarts += 1
            if restarts == _RESTARTS_MAX:
                advice = "if you use a proxy, configure it to send all requests of a client to the same node"
                raise CursorExpired(f"{error}; {advice}") from error
            yield SleepStep(BACKOFF_S_MIN)
            continue
        return pages.revision, rows
