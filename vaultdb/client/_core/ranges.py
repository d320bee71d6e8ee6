"""Reads of key ranges: paginated scans, and watches that resume when a node fails. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from vaultdb.client._core import forks
from vaultdb.client._core.executor import BACKOFF_S_MAX, BACKOFF_S_MIN, RequestExecutor, RetryBudget
from vaultdb.client._core.nodes import NodeEndpoint
from vaultdb.client._core.requests import Get, KeyRange, NodeReply, PageRows, RawEvent, ScanPage, WatchRequest
from vaultdb.client._core.steps import EventStream, ReceiveStep, SleepStep, Steps
from vaultdb.errors import CursorExpired, Unavailable, VaultError
from vaultdb.runtime.clock import NS_PER_S

_PAGE_KEYS_MAX = 10_000
"""The maximum number of keys that a node returns in one page."""
_RESTARTS_MAX = 10
"""How many times `read_range` starts over before it gives up."""
_PAGE_TIMEOUT_S = 10.0
_PAGE_ATTEMPTS = 3
_IDLE_TIMEOUT_S = 15.0
"""A watch moves to another node after this long without an event. Nodes send a progress event at least every 5 s."""
_LAG_S_MAX = 12.0
"""A node that does not reach the cluster's revision within this time is considered cut off."""
_PROBE_TIMEOUT_S = 1.0
_REVISION_PROBE = Get("vaultdb:none")
"""A read whose only purpose is to learn the current revision. Any key would do."""


class Paginator:
    """Fetches the pages of a range at one revision.

    All pages come from the node that served the first one, except in a historical scan, which any node can continue.
    """

    def __init__(self, executor: RequestExecutor, first: ScanPage, timeout_s: float) -> None:
        self._executor = executor
        self._remaining = first.limit
        self._page = first._replace(limit=self._limit())
        self._timeout_s = timeout_s
        self._node: NodeEndpoint | None = None
        self.keys_only = first.keys_only
        self.revision = 0
        self.is_exhausted = False

    def next(self) -> Steps[PageRows]:
        """Fetch the next page. Raises CursorExpired if the node is gone or has released the scan's snapshot, which
        leaves the scan incomplete.
        """
        if self._node is None or self._page.at:
            answer, self._node = yield from self._executor.read_with_node(
                self._page, RetryBudget(self._executor, self._timeout_s)
            )
            self.revision = answer.revision
        else:
            answer = yield from self._continue_on(self._node)
        rows = answer.result
        assert isinstance(rows, PageRows)
        if self._remaining is not None:
            self._remaining -= len(rows.rows)
        self._page = self._page._replace(cursor=rows.cursor, limit=self._limit())
        self.is_exhausted = not rows.cursor or self._remaining == 0
        return rows

    def _limit(self) -> int | None:
        return None if self._remaining is None else min(self._remaining, _PAGE_KEYS_MAX)

    def _continue_on(self, node: NodeEndpoint) -> Steps[NodeReply]:
        for _ in range(_PAGE_ATTEMPTS):
            try:
                answer = yield from self._executor.ports.send(node, self._page, None, _PAGE_TIMEOUT_S)
            except VaultError as error:
                if error.retry_after_s is None:
                    raise
                last = error
                yield SleepStep(BACKOFF_S_MIN)
            else:
                return answer
        raise CursorExpired(f"{node.name} does not go on with the scan: {last}") from last


class ResumingWatcher:
    """A watch that delivers every change in a range in order and without gaps, and resumes on another node if
    necessary.
    """

    def __init__(self, executor: RequestExecutor, watch: WatchRequest, timeout_s: float, check_s: float = 5.0) -> None:
        """`timeout_s` is how long to keep trying while no node serves. `check_s` is the interval between checks that
        the watched node keeps up with the cluster.
        """
        self._executor = executor
        self._generation = forks.generation
        self._watch = watch
        self._timeout_s = timeout_s
        self._budget = RetryBudget(executor, timeout_s)
        self._check_ns = int(check_s * NS_PER_S)
        self.take_s = min(check_s, _IDLE_TIMEOUT_S)
        self._backoff_s = BACKOFF_S_MIN
        self._node: NodeEndpoint | None = None
        self._previous: int | None = None
        self._buffered: Sequence[RawEvent] = ()
        self._last_event_ns = 0
        self._probed_ns = 0
        self._probed_revision: int | None = None
        """The cluster's revision as it was read at `_probed_ns`, which the watch has yet to reach. None if the watch is
        not waiting for such a revision.
        """
        self.stream: EventStream | None = None
        self._is_reading = False
        self.is_ended = False
        """True after `end` has been called."""
        self.fresh_ns = 0
        """The time up to which the watch is known to be complete: it has delivered all writes that were acknowledged
        before then.
        """

    def open(self) -> Steps[None]:
        """Start the watch on some node. Raises Unavailable if none accepts it in time, or a node's permanent error."""
        self._budget = RetryBudget(self._executor, self._timeout_s)
        self._check_ended()  # after creating the budget, because `end` cancels the retries by expiring it
        from_revision = self._watch.from_revision
        while True:
            answer, self._node = yield from self._executor.read_with_node(self._watch, self._budget)
            self.stream = answer.result  # type: ignore[assignment]
            self._last_event_ns = self._executor.now_ns()
            self._previous = None if from_revision is None else from_revision - 1
            if (
                from_revision is None
            ):  # the first event has the current revision, which is needed to resume on another node
                yield from self._receive()
            if from_revision is not None or self._buffered:
                return
            self._abandon_node()

    def next(self) -> Steps[Sequence[RawEvent]]:
        """Return the events that have arrived, including those that only report progress. If none arrives within
        `check_s`, return an empty sequence. Raises Compacted, and the same errors as `open`.
        """
        if self._generation != forks.generation:  # the parent still reads from the same connection
            self._generation = forks.generation
            self.close()
        if self.stream is None:
            yield from self.open()
        if not self._buffered:
            yield from self._receive()
        yield from self._check_lag()  # if this is interrupted, the next call returns the waiting events
        events, self._buffered = self._buffered, ()
        return events

    def _receive(self) -> Steps[None]:
        assert self.stream is not None
        self._check_ended()
        try:
            events: Sequence[RawEvent] = yield ReceiveStep(self.stream, self.take_s)
        except Unavailable:
            self._abandon_node()
            yield SleepStep(self._backoff_s)
            self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)
            return
        if events:
            self._buffered = self._until_gap(events)
        elif self._executor.now_ns() - self._last_event_ns > _IDLE_TIMEOUT_S * NS_PER_S:
            self._abandon_node()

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

    def _abandon_node(self) -> None:
        """Close the stream and mark its node as failed, so that the watch resumes on another one."""
        if self.stream is not None and self._node is not None:
            self.close()
            self._executor.nodes.failed(self._node, self._executor.now_ns())
            self._probed_revision = None

    def _until_gap(self, events: Sequence[RawEvent]) -> Sequence[RawEvent]:
        """Return the events before the first gap. If there is a gap, the watch is reopened from there."""
        self._last_event_ns = self._executor.now_ns()
        self._backoff_s = BACKOFF_S_MIN
        for count, one in enumerate(events):
            if self._previous is not None and one.previous != self._previous:
                self._abandon_node()
                return events[:count]
            self._previous = one.revision if one.changes else one.previous
            self._watch = self._watch._replace(from_revision=one.revision + 1)
            if self._probed_revision is not None and one.revision >= self._probed_revision:
                self.fresh_ns, self._probed_revision = self._probed_ns, None
        return events

    def _check_lag(self) -> Steps[None]:
        """Periodically read the cluster's revision, and abandon the node if it lags. A node that is cut off would keep
        reporting that nothing changes.
        """
        now_ns = self._executor.now_ns()
        if self._probed_revision is not None:
            if now_ns - self._probed_ns > _LAG_S_MAX * NS_PER_S:
                self._abandon_node()
        elif now_ns - self._probed_ns > self._check_ns:
            self._probed_ns = now_ns
            try:
                answer = yield from self._executor.read(_REVISION_PROBE, _PROBE_TIMEOUT_S)
            except VaultError:
                return  # try again at the next check
            self._probed_revision = answer.revision
            if self._watch.from_revision is not None and self._watch.from_revision > answer.revision:
                self.fresh_ns, self._probed_revision = now_ns, None


def read_range(
    executor: RequestExecutor, span: KeyRange, timeout_s: float
) -> Steps[tuple[int, list[tuple[str, bytes, int]]]]:
    """Read a whole range, and return the revision and the rows. Starts over if the node fails between pages.

    Raises CursorExpired if that keeps happening, as behind a proxy that sends each page to a different node.
    """
    restarts = 0
    while True:
        pages = Paginator(executor, ScanPage(span), timeout_s)
        rows: list[tuple[str, bytes, int]] = []
        try:
            while not pages.is_exhausted:
                rows += (yield from pages.next()).rows
        except CursorExpired as error:
            restarts += 1
            if restarts == _RESTARTS_MAX:
                advice = "if there is a proxy in between, let it send all requests of a client to the same node"
                raise CursorExpired(f"{error}; {advice}") from error
            yield SleepStep(BACKOFF_S_MIN)
            continue
        return pages.revision, rows
