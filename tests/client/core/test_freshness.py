"""The staleness of mirrors, and the failover of watches, on a simulated cluster with a fake clock."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from tests.client.scripted import Cluster, Stream, led_by
from vaultdb import limits
from vaultdb.client import TEXT
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.reading.ranges import ResumingWatcher
from vaultdb.client._core.requests import (
    Get,
    KeyRange,
    KeyState,
    ListMembers,
    NodeReply,
    PageRows,
    RawEvent,
    Request,
    ScanPage,
    WatchRequest,
    WriteId,
)
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort
from vaultdb.client.mirrors import MirrorState
from vaultdb.errors import BadRequest, Forbidden, Unavailable, Unknown
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

WRITE_NS = NS_PER_MS
"""Other keys are written at this interval, so revision n is acknowledged at n * WRITE_NS."""


class NodeStream(Stream):
    def __init__(self, node: NodeEndpoint, watch: WatchRequest, now_ns: int) -> None:
        super().__init__([])
        self.node, self.due_ns = node, now_ns
        self.position = self.previous = (watch.from_revision or 1) - 1
        self.interval_ns = (watch.progress_ms or limits.WATCH_PROGRESS_MS_MAX) * NS_PER_MS


class BusyCluster(Cluster):
    """A cluster whose nodes send progress events at the requested interval. A frozen node sends nothing. A node that is
    cut off repeats its last revision and does not reply to reads.
    """

    def __init__(self) -> None:
        super().__init__()
        self.now_ns = NS_PER_S
        self.executor._next_discovery_ns = 1 << 62
        self.frozen: set[NodeEndpoint] = set()
        self.cut_off: set[NodeEndpoint] = set()
        self.reply_s = 0.001
        self.lag_ns = NS_PER_MS
        self.is_released = False
        self.readable = ""
        self.probes = 0
        self.after_step: Callable[[], object] = lambda: None

    def sleep(self, seconds: float) -> None:
        super().sleep(seconds)
        self.after_step()

    def send(self, port: NodePort, request: Request, _write_id: WriteId | None, timeout_s: float) -> NodeReply:
        if port.node in self.frozen | self.cut_off:
            self.sleep(timeout_s)
            raise Unknown("no answer")
        if isinstance(request, ListMembers):
            return led_by("node0")
        revision = self.now_ns // WRITE_NS
        self.sleep(self.reply_s)
        if isinstance(request, WatchRequest):
            if self.is_released and request.progress_ms:
                raise BadRequest("a parameter is unknown")
            self.watched.append((port.node, request))
            return NodeReply(NodeStream(port.node, request, self.now_ns), 0)
        if isinstance(request, ScanPage):
            return NodeReply(PageRows([], ""), revision)
        assert isinstance(request, Get)
        if not request.key.startswith(self.readable):
            raise Forbidden("this token may not read that")
        self.probes += 1
        return NodeReply(KeyState(None, 0), revision)

    def receive(self, stream: Any, timeout_s: float) -> Sequence[RawEvent]:
        if stream.is_closed:
            raise Unavailable("the stream was aborted")
        wait_s = max(stream.due_ns - self.now_ns, 0) / NS_PER_S
        if stream.node in self.frozen or wait_s > timeout_s:
            self.sleep(timeout_s)
            return ()
        self.sleep(wait_s)
        stream.due_ns = self.now_ns + stream.interval_ns
        if stream.node not in self.cut_off:
            stream.position = max(stream.position, (self.now_ns - self.lag_ns) // WRITE_NS)
        return [RawEvent(stream.position, stream.previous, ())]

    def mirror(self, bound_s: float) -> MirrorState[str]:
        mirror = MirrorState(ClientCalls(self.executor, TEXT), KeyRange("quiet/"), None)
        self.run(mirror.start(bound_s))
        return mirror

    def ages(self, mirror: MirrorState[str], seconds: float) -> list[float]:
        """Update the mirror, and return the ages that it reports meanwhile. None may be below the true age."""
        ages = []

        def sample() -> None:
            ages.append(mirror.staleness_s)
            assert ages[-1] >= (self.now_ns - (mirror.revision + 1) * WRITE_NS) / NS_PER_S

        self.after_step, end_ns = sample, self.now_ns + seconds * NS_PER_S
        while self.now_ns < end_ns:
            self.run(mirror._catch_up())
        return ages

    def seconds_to_leave(self, watcher: ResumingWatcher, limit_s: float) -> float | None:
        start_ns, stream = self.now_ns, watcher.stream
        while self.now_ns - start_ns < limit_s * NS_PER_S:
            self.run(watcher.next())
            if watcher.stream is not stream:
                return (self.now_ns - start_ns) / NS_PER_S
        return None

    def watcher(self) -> ResumingWatcher:
        watcher = ResumingWatcher(self.executor, WatchRequest(KeyRange(""), self.now_ns // WRITE_NS), 30)
        self.run(watcher.open())
        return watcher


@pytest.mark.parametrize("readable", ["", "quiet/"])
def test_a_tight_bound_holds_on_a_quiet_prefix_from_the_first_read(readable: str) -> None:
    """It also holds with a token that may read only that prefix."""
    cluster = BusyCluster()
    cluster.readable, cluster.reply_s = readable, 0.002
    mirror = cluster.mirror(0.05)
    assert max(cluster.ages(mirror, 2)) < 0.05
    assert cluster.probes <= 2.2 / 0.01


@pytest.mark.parametrize(("reply_s", "lag_ms"), [(0.2, 1), (0.2, 150), (0.001, 200)])
def test_the_age_is_never_understated(reply_s: float, lag_ms: int) -> None:
    """A proof of freshness is a read that returns the current revision. Planted bugs: the age is measured from the
    reply instead of the request; a proof is used before the mirror has reached its revision.
    """
    cluster = BusyCluster()
    mirror = cluster.mirror(0.05)
    cluster.reply_s, cluster.lag_ns = reply_s, lag_ms * NS_PER_MS
    assert 0.2 <= max(cluster.ages(mirror, 3)) < 1
    assert len(cluster.watched) == 1


def test_proofs_are_requested_beside_the_watch_as_often_as_the_bound_needs() -> None:
    cluster = BusyCluster()
    assert len(cluster.mirror(60).background_work()) == 1
    mirror = cluster.mirror(0.05)
    _, prove = mirror.background_work().values()
    end_ns, cluster.probes = cluster.now_ns + NS_PER_S, 0
    cluster.after_step = lambda: cluster.now_ns < end_ns or mirror.end()
    cluster.run(prove)
    assert 95 <= cluster.probes <= 105


def test_the_mirrors_of_a_client_share_their_proofs() -> None:
    cluster = BusyCluster()
    cluster.reply_s = 0
    mirrors = [cluster.mirror(0.5) for _ in range(10)]
    start_ns, cluster.probes = cluster.now_ns, 0
    for mirror in mirrors * 20:
        cluster.ages(mirror, 0.001)
    assert cluster.probes <= 1 + (cluster.now_ns - start_ns) / NS_PER_S / 0.1


@pytest.mark.parametrize("fault", ["frozen", "cut_off"])
def test_a_mirror_recovers_from_a_bad_node_in_about_a_second_and_stays_away(fault: str) -> None:
    cluster = BusyCluster()
    mirror = cluster.mirror(0.05)
    getattr(cluster, fault).add(cluster.watched[-1][0])
    assert 0.9 < max(cluster.ages(mirror, 1.2)) < 1.2
    assert max(cluster.ages(mirror, 12)) < 0.05


@pytest.mark.parametrize("after_s", [0.1, 0.5, 0.9])
@pytest.mark.parametrize(("fault", "seconds_max"), [("frozen", 1.3), ("cut_off", 2.1)])
def test_a_watch_leaves_a_bad_node(fault: str, seconds_max: float, after_s: float) -> None:
    cluster = BusyCluster()
    watcher = cluster.watcher()
    assert cluster.seconds_to_leave(watcher, 3 + after_s) is None
    getattr(cluster, fault).add(cluster.watched[-1][0])
    assert cluster.seconds_to_leave(watcher, seconds_max)
    cluster.run(watcher.next())
    assert cluster.watched[0][0] is not cluster.watched[1][0]


def test_a_watch_leaves_a_node_that_answers_reads_but_is_stuck() -> None:
    cluster = BusyCluster()
    watcher = cluster.watcher()
    cluster.lag_ns = 1_000 * NS_PER_S
    assert cluster.seconds_to_leave(watcher, 3)


def test_a_watch_outlasts_a_cluster_without_a_leader() -> None:
    cluster = BusyCluster()
    watcher = cluster.watcher()
    cluster.cut_off = set(cluster.executor.nodes.all)
    assert cluster.seconds_to_leave(watcher, 100) is None


def test_a_large_event_on_a_slow_link_is_not_mistaken_for_a_stall() -> None:
    class SlowLink(BusyCluster):
        def receive(self, stream: Any, timeout_s: float) -> Sequence[RawEvent]:
            self.sleep(timeout_s)
            stream.received_bytes += 1
            return ()

    cluster = SlowLink()
    assert cluster.seconds_to_leave(cluster.watcher(), 60) is None


def test_a_watch_gets_through_if_every_node_is_slow_to_begin() -> None:
    class SlowStart(BusyCluster):
        def send(self, *arguments: Any) -> NodeReply:
            reply = super().send(*arguments)
            if isinstance(reply.result, NodeStream):
                reply.result.due_ns += 3 * NS_PER_S
            return reply

    cluster = SlowStart()
    watcher = cluster.watcher()
    assert any(cluster.run(watcher.next()) for _ in range(30))


def test_released_nodes_keep_a_loose_bound_and_are_not_left() -> None:
    cluster = BusyCluster()
    cluster.is_released = True
    assert max(cluster.ages(cluster.mirror(10), 40)) < 6.5
    assert len(cluster.watched) == 1


def test_creating_a_mirror_fails_if_it_cannot_watch() -> None:
    cluster = Cluster(lambda *_: NodeReply(PageRows([], ""), 5))
    cluster.executor._next_discovery_ns = 1 << 62
    with pytest.raises(Unavailable, match="no more streams"):
        cluster.run(MirrorState(ClientCalls(cluster.executor, TEXT), KeyRange(""), None).start(1))
