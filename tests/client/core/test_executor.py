"""The routing and retries of RequestExecutor, without I/O."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest

from tests.client.scripted import Cluster, Script, Stream, led_by
from vaultdb import limits
from vaultdb.client._core.reading.ranges import ResumingWatcher, read_range
from vaultdb.client._core.requests import (
    LINEARIZABLE,
    STALE,
    Batch,
    Get,
    Increment,
    KeepSession,
    KeyRange,
    KeyState,
    ListMembers,
    NodeReply,
    OpenSession,
    PageRows,
    RawEvent,
    ReadLevel,
    Request,
    ScanPage,
    WatchRequest,
    WriteId,
)
from vaultdb.client._core.sending.executor import SESSION_TTL_MS
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort
from vaultdb.client._transport.error_decoder import extension_error
from vaultdb.config import ApiSettings
from vaultdb.errors import (
    Busy,
    Compacted,
    CursorExpired,
    Forbidden,
    InsufficientStorage,
    OutOfRange,
    SessionNotFound,
    Unauthorized,
    Unavailable,
    Undecided,
    Unknown,
    VaultError,
)
from vaultdb.runtime.clock import NS_PER_MS

WRITE = Increment("n")


def answering(*replies: NodeReply | VaultError) -> Script:
    """Return a script that opens the sessions s1, s2 and so on, and reports node2 as the leader. Other requests get the
    given replies in order, and the last one repeats.
    """
    left = list(replies)
    keys: list[str] = []

    def script(
        _cluster: Cluster, _node: NodeEndpoint, request: Request, _name: WriteId | None
    ) -> NodeReply | VaultError:
        if isinstance(request, OpenSession):
            if request.key not in keys:
                keys.append(request.key)
            return NodeReply(f"s{keys.index(request.key) + 1}", 0)
        if isinstance(request, ListMembers):
            return led_by("node2")
        return left.pop(0) if len(left) > 1 else left[0]

    return script


def names(cluster: Cluster) -> list[WriteId]:
    return [name for _, _, name in cluster.requests if name is not None]


def test_a_write_is_retried_with_the_same_id_until_its_outcome_is_known() -> None:
    """Planted bug: each attempt gets a new WriteId, so a lost reply causes a double increment."""
    cluster = Cluster(answering(Unknown("lost"), Unavailable("no leader"), Unknown("lost"), NodeReply(1, 7)))
    assert cluster.run(cluster.executor.write(WRITE, 30)).result == 1
    assert names(cluster) == [WriteId("s1", 1, 1)] * 4
    targets = [node for node, request, _ in cluster.requests if request is WRITE]
    assert len(set(targets[:3])) == 3, "each node is tried before one is tried again"
    assert cluster.executor.revision == 7


def test_a_refusal_is_final() -> None:
    cluster = Cluster(answering(Unknown("lost"), OutOfRange("too much")))
    with pytest.raises(OutOfRange):
        cluster.run(cluster.executor.write(WRITE, 30))
    assert len(names(cluster)) == 2


@pytest.mark.parametrize("refusal", [Unauthorized, Forbidden])
def test_a_retry_whose_token_is_refused_says_nothing_about_the_first_attempt(refusal: type[VaultError]) -> None:
    cluster = Cluster(answering(Unknown("lost"), refusal("revoked")))
    with pytest.raises(Undecided, match="lost; revoked"):
        cluster.run(cluster.executor.write(WRITE, 30))
    with pytest.raises(refusal):
        cluster.run(cluster.executor.write(WRITE, 30))


def test_a_write_is_undecided_only_if_it_may_have_been_executed() -> None:
    cluster = Cluster(answering(Unavailable("no leader")))
    with pytest.raises(Unavailable, match="no leader"):
        cluster.run(cluster.executor.write(WRITE, 30))
    assert cluster.now_ns <= 30_000 * NS_PER_MS
    cluster = Cluster(answering(Unavailable("no leader"), Unknown("node1 is silent"), Busy("later")))
    with pytest.raises(Undecided, match="node1 is silent"):
        cluster.run(cluster.executor.write(WRITE, 30))
    cluster = Cluster(answering(Unknown("lost")))
    with pytest.raises(Unavailable):
        cluster.run(cluster.executor.read(Get("k"), 30))


@pytest.mark.parametrize("timeout_ms", range(60, 1_000, 47))
def test_a_refused_write_is_not_sent_again_too_late_for_the_delayed_refusal(timeout_ms: int) -> None:
    busy = Busy("limited")
    busy.is_answer = True
    answer, sent_ns = answering(busy), []

    def script(cluster: Cluster, node: NodeEndpoint, request: Request, name: WriteId | None) -> NodeReply | VaultError:
        sent_ns.append(cluster.now_ns)
        return answer(cluster, node, request, name)

    cluster = Cluster(script)
    deadline_ns = cluster.now_ns + timeout_ms * NS_PER_MS
    with pytest.raises(Busy):
        cluster.run(cluster.executor.write(WRITE, timeout_ms / 1000))
    assert deadline_ns - sent_ns[-1] > limits.THROTTLE_MS * NS_PER_MS


def test_a_write_that_was_never_sent_is_not_undecided() -> None:
    """Planted bug: the write is sent after its deadline, when the client no longer waits for the reply."""

    def script(cluster: Cluster, _node: NodeEndpoint, _request: Request, _name: WriteId | None) -> NodeReply:
        cluster.sleep(1)
        return NodeReply("s1", 0)

    cluster = Cluster(script)
    with pytest.raises(Unavailable, match="before the request was sent"):
        cluster.run(cluster.executor.write(WRITE, 0.5))
    assert [type(request) for _, request, _ in cluster.requests] == [OpenSession]


def answered(error: VaultError) -> VaultError:
    """Mark the error as a reply from a node, as opposed to a timeout or connection failure."""
    error.is_answer = True
    return error


def test_a_node_error_is_reported_rather_than_timeouts_of_other_nodes() -> None:
    """Planted bug: the last error is raised. After a loss of quorum, the user then sees only that some node does not
    respond, and not the cause.
    """
    cluster = Cluster(answering(answered(Unavailable("no quorum")), Unknown("node1 does not answer")))
    with pytest.raises(Unavailable, match=r"^no quorum$"):
        cluster.run(cluster.executor.read(Get("k"), 30))
    cluster = Cluster(answering(answered(Unavailable("no quorum")), Unknown("node1 does not answer")))
    with pytest.raises(Undecided, match="node1 does not answer; no quorum"):
        cluster.run(cluster.executor.write(WRITE, 30))
    cluster = Cluster(answering(answered(InsufficientStorage("the disk is full")), Unavailable("node1: refused")))
    with pytest.raises(InsufficientStorage):
        cluster.run(cluster.executor.write(WRITE, 30))


@pytest.mark.parametrize(("status", "body"), [(302, b""), (403, b"no"), (400, b'{"detail":"no","code":"bad_request"}')])
def test_a_retry_that_an_extension_refuses_leaves_the_write_undecided(status: int, body: bytes) -> None:
    refusal = extension_error(status, body, None)
    for replies, expected in (([refusal], type(refusal)), ([Unknown("the reply was lost"), refusal], Undecided)):
        cluster = Cluster(answering(*replies))
        with pytest.raises(expected, match="an extension"):
            cluster.run(cluster.executor.write(WRITE, 30))


def test_a_waiting_call_reports_why_it_waits(caplog: pytest.LogCaptureFixture) -> None:
    """Planted bug: nothing is logged, so a program seems to hang for 30 s if its cluster is not running."""
    cluster = Cluster(answering(Unavailable("node1 cannot be reached")))
    with pytest.raises(Unavailable):
        cluster.run(cluster.executor.read(Get("k"), 1.5))
    assert caplog.messages == [], "a new leader takes as long"
    for _ in range(3):
        with pytest.raises(Unavailable):
            cluster.run(cluster.executor.read(Get("k"), 5))
    assert len(caplog.messages) == 2, "and not for each try"
    assert caplog.messages[0].startswith("node1 cannot be reached; trying again for up to ")


def test_a_waiting_watch_reports_why_it_waits(caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster()
    with pytest.raises(Unavailable):
        cluster.run(ResumingWatcher(cluster.executor, WatchRequest(KeyRange("")), 30).open())
    assert caplog.messages[0].startswith("no more streams; trying again for up to ")


def test_a_write_without_an_id_is_not_retried_if_it_may_have_executed() -> None:
    cluster = Cluster(answering(Unavailable("no leader"), Unknown("lost"), NodeReply(1, 1)))
    with pytest.raises(Undecided):
        cluster.run(cluster.executor.write(WRITE, 30, once=False))
    assert [name for _, _, name in cluster.requests] == [None, None]


def test_a_write_that_cannot_be_retried_waits_for_the_timeout_of_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    def answer_late(_port: NodePort, _request: Request, _write_id: WriteId | None, timeout_s: float) -> NodeReply:
        if 1000 * timeout_s <= ApiSettings.request_timeout_ms:
            raise Unknown("the node does not answer")
        return NodeReply(1, 1)

    cluster = Cluster()
    monkeypatch.setattr(cluster, "send", answer_late)
    assert cluster.run(cluster.executor.write(WRITE, 30, once=False)).result == 1


def test_a_session_that_has_ended_is_replaced() -> None:
    """A session lives for its TTL after the last write. SessionNotFound therefore proves that this write was never
    executed, even if an earlier reply was lost.
    """
    cluster = Cluster(answering(NodeReply(1, 1), Unknown("lost"), SessionNotFound("ended"), NodeReply(2, 2)))
    cluster.run(cluster.executor.write(WRITE, 30))
    assert cluster.run(cluster.executor.write(WRITE, 30)).result == 2
    assert names(cluster)[1:] == [WriteId("s1", 2, 2), WriteId("s1", 2, 2), WriteId("s2", 1, 1)]


def test_a_write_is_undecided_if_a_suspend_outlasts_its_session() -> None:
    """Planted bug: the client does not check how much time has passed. If the lost attempt was executed, the increment
    then happens twice.
    """

    def script(
        cluster: Cluster, _node: NodeEndpoint, _request: Request, name: WriteId | None
    ) -> NodeReply | VaultError:
        if name is None:
            return NodeReply("s1", 0)
        if len(names(cluster)) == 1:
            cluster.now_ns += SESSION_TTL_MS * NS_PER_MS
            return Unknown("lost")
        return SessionNotFound("ended")

    cluster = Cluster(script)
    with pytest.raises(Undecided):
        cluster.run(cluster.executor.write(WRITE, 3600))


def test_a_batch_is_retried_while_any_outcome_may_still_change() -> None:
    cluster = Cluster(answering(NodeReply([1, Busy("later")], 1), NodeReply([1, 2], 2), NodeReply(1, 1)), nodes=1)
    assert cluster.run(cluster.executor.write(Batch([WRITE, WRITE]), 30)).result == [1, 2]
    cluster.run(cluster.executor.write(WRITE, 30))
    assert names(cluster) == [WriteId("s1", 1, 1), WriteId("s1", 1, 1), WriteId("s1", 3, 3)]


@pytest.mark.parametrize(
    ("first", "raised"),
    [
        (Unknown("lost"), Undecided),
        (NodeReply([1, Unavailable("later")], 1), Undecided),
        (NodeReply([Unavailable("later"), Unknown("lost")], 1), Undecided),
        (NodeReply([Unavailable("later"), Unavailable("later")], 1), Busy),
    ],
)
def test_refused_retries_do_not_hide_what_the_first_attempt_may_have_done(
    first: NodeReply | VaultError, raised: type[VaultError]
) -> None:
    limited = Busy("the token is limited")
    limited.is_answer = True
    cluster = Cluster(answering(first, limited), nodes=1)
    with pytest.raises(raised, match="the token is limited"):
        cluster.run(cluster.executor.write(Batch([WRITE, WRITE]), 30))


def test_a_write_that_is_forbidden_in_a_retried_batch_is_undecided_and_fenced() -> None:
    forbidden = Forbidden("the role has changed")
    reply = NodeReply([forbidden, 5, forbidden], 5)
    batch = Batch([WRITE, Increment("m"), Get("n")])
    cluster = Cluster(answering(Unknown("lost"), reply, NodeReply(6, 6)), nodes=1)
    first, second, read = cluster.run(cluster.executor.write(batch, 30)).result
    assert (type(first), second, read) == (Undecided, 5, forbidden)
    assert "lost; the role has changed" in str(first)
    cluster.run(cluster.executor.write(WRITE, 30, once=False))
    assert [type(request) for _, request, _ in cluster.requests[-2:]] == [KeepSession, Increment]

    cluster = Cluster(answering(reply), nodes=1)
    assert cluster.run(cluster.executor.write(batch, 30)).result == [forbidden, 5, forbidden]


def test_an_interrupted_write_releases_its_id() -> None:
    def script(
        cluster: Cluster, _node: NodeEndpoint, _request: Request, _name: WriteId | None
    ) -> NodeReply | VaultError:
        if len(names(cluster)) == 1:
            raise KeyboardInterrupt
        return NodeReply("s1", 0)

    cluster = Cluster(script)
    with pytest.raises(KeyboardInterrupt):
        cluster.run(cluster.executor.write(WRITE, 30))
    cluster.run(cluster.executor.write(WRITE, 30))
    assert names(cluster)[-1] == WriteId("s1", 2, 2), "so a try that is still on its way is refused from now on"
    assert not any(node.in_flight for node in cluster.executor.nodes.all)


def test_concurrent_calls_are_spread_over_the_nodes() -> None:
    cluster = Cluster(answering(NodeReply(KeyState(b"", 1), 1)))
    reads = [cluster.executor.read(Get("k"), 30) for _ in range(6)]
    nodes = [next(read).port.node for read in reads]  # type: ignore[union-attr]
    assert sorted(nodes.count(node) for node in cluster.executor.nodes.all) == [2, 2, 2]
    for read in reads:
        read.close()
    assert len({next(cluster.executor.read(Get("k"), 30)).port.node for _ in range(6)}) == 1  # type: ignore[union-attr]


@pytest.mark.parametrize(("level", "nodes"), [(LINEARIZABLE, 1), (STALE, 2)])
def test_stale_reads_do_not_all_wait_for_one_node(level: ReadLevel, nodes: int) -> None:
    """Promise: one hung node, even the leader, cannot block all stale reads. The client's two concurrent requests go to
    different nodes.
    """
    cluster = Cluster(answering(NodeReply(KeyState(b"", 1), 1)))
    reads = [cluster.executor.read(Get("k", level), 30) for _ in range(2)]
    assert len({next(read).port.node for read in reads}) == nodes  # type: ignore[union-attr]
    for read in reads:
        read.close()


def test_sequential_calls_go_to_the_leader() -> None:
    cluster = Cluster(answering(NodeReply(KeyState(b"", 1), 1)))
    for _ in range(30):
        cluster.run(cluster.executor.read(Get("k"), 30))
    assert [node.name for node, _, _ in cluster.requests[-15:]] == ["node2:11000"] * 15
    assert sum(isinstance(request, ListMembers) for _, request, _ in cluster.requests) == 1


def test_an_unresponsive_node_delays_only_occasional_calls() -> None:
    """Planted bug: a node that times out gets the same backoff as one that refuses requests, so calls wait for it twice
    as often.
    """
    waited = 0

    def script(cluster: Cluster, node: NodeEndpoint, request: Request, _name: WriteId | None) -> NodeReply | VaultError:
        nonlocal waited
        cluster.sleep(0.001)
        if node.name != "node0:11000":
            return led_by("none") if isinstance(request, ListMembers) else NodeReply(KeyState(b"", 1), 1)
        waited += 1
        cluster.sleep(1)
        return Unknown("silent")

    cluster = Cluster(script)
    while cluster.now_ns < 20_000 * NS_PER_MS:
        cluster.run(cluster.executor.read(Get("k"), 30))
    assert 1 <= waited <= 4


def test_leader_discovery_leaves_time_for_the_call() -> None:
    """Planted bug: the timeout of leader discovery ignores the call's own timeout. A call with a short timeout then
    fails, although other nodes would reply.
    """

    class HangingCluster(Cluster):
        def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
            if isinstance(request, ListMembers):
                self.sleep(timeout_s)
                raise Unknown("silent")
            return super().send(port, request, write_id, timeout_s)

    cluster = HangingCluster(answering(NodeReply(KeyState(b"", 1), 1)))
    for _ in range(20):
        assert cluster.run(cluster.executor.read(Get("k"), 0.2)).result == KeyState(b"", 1)
    assert cluster.now_ns > 0, "it was asked"


# Scans and watches.


def page(*keys: str, cursor: str = "") -> NodeReply:
    return NodeReply(PageRows([(key, b"", 1) for key in keys], cursor), 5)


def test_a_snapshot_restarts_when_its_node_is_gone() -> None:
    cluster = Cluster(answering(page("a", cursor="c"), CursorExpired("gone"), page("a", cursor="d"), page("b")))
    revision, rows = cluster.run(read_range(cluster.executor, KeyRange(""), 30))
    assert (revision, [row[0] for row in rows]) == (5, ["a", "b"])
    assert cluster.requests[0][0] is cluster.requests[1][0], "pages of a state come from one node"
    assert [request.cursor for _, request, _ in cluster.requests if isinstance(request, ScanPage)] == ["", "c", "", "d"]


def test_a_snapshot_ends_if_each_page_goes_to_another_node() -> None:
    """Planted bug: the snapshot restarts forever without reporting an error."""
    cluster = Cluster(
        lambda *_: page("a", cursor="c") if len(cluster.requests) % 2 else CursorExpired("of another node")
    )
    with pytest.raises(CursorExpired, match="proxy"):
        cluster.run(read_range(cluster.executor, KeyRange(""), 30))


def test_a_scan_waits_while_its_token_is_limited() -> None:
    """Planted bug: the refusal counts as a lost cursor, so a limited token never gets past the first page."""
    cluster = Cluster(answering(page("a", cursor="c"), *[Busy("limited")] * 10, page("b")))
    _, rows = cluster.run(read_range(cluster.executor, KeyRange(""), 30))
    assert [row[0] for row in rows] == ["a", "b"]
    cluster = Cluster(answering(page("a", cursor="c"), Busy("limited")))
    with pytest.raises(Busy, match="limited"):
        cluster.run(read_range(cluster.executor, KeyRange(""), 30))
    assert cluster.now_ns <= 30_000 * NS_PER_MS


def change(revision: int, previous: int) -> RawEvent:
    return RawEvent(revision, previous, [("k", b"%d" % revision)])


def mark(revision: int, previous: int) -> RawEvent:
    return RawEvent(revision, previous, [])


def followed(cluster: Cluster, count: int, watch: WatchRequest | None = None) -> list[int]:
    """Run a watch, and return the revisions of its first `count` changes."""
    follower = ResumingWatcher(cluster.executor, watch or WatchRequest(KeyRange("")), 30)
    revisions: list[int] = []
    while len(revisions) < count:
        revisions += [event.revision for event in cluster.run(follower.next()) if event.changes]
    return revisions


def test_a_watch_resumes_on_another_node_after_the_last_event() -> None:
    """Planted bug: the watch resumes after the last change instead of the last progress event, and so requests
    revisions that it has already passed.
    """
    cluster = Cluster(answering(NodeReply(KeyState(None, 0), 0)))
    cluster.streams = [
        Stream([[mark(3, 3)], [change(5, 3), mark(8, 5)], Unavailable("it broke")]),
        Stream([[mark(8, 8), change(9, 8)]]),
    ]
    assert followed(cluster, 2) == [5, 9]
    assert [watch.from_revision for _, watch in cluster.watched] == [None, 9]
    assert len({node for node, _ in cluster.watched}) == 2


def test_a_gap_is_noticed_and_filled() -> None:
    cluster = Cluster(answering(NodeReply(KeyState(None, 0), 0)))
    cluster.streams = [Stream([[change(5, 4), change(9, 7), change(10, 9)]]), Stream([[change(7, 5), change(9, 7)]])]
    assert followed(cluster, 3, WatchRequest(KeyRange(""), 5)) == [5, 7, 9]


def test_an_interrupted_watch_loses_nothing() -> None:
    """The interrupt arrives while the watch asks another node for its revision. It could come from asyncio.wait_for, or
    from Ctrl-C in a notebook.
    """
    interrupts = [KeyboardInterrupt(), KeyboardInterrupt()]

    def script(cluster: Cluster, _node: NodeEndpoint, request: Request, _name: WriteId | None) -> NodeReply:
        if isinstance(request, ListMembers):
            return led_by("node2")
        cluster.sleep(10)
        if interrupts:
            raise interrupts.pop()
        return NodeReply(KeyState(None, 0), 0)

    cluster = Cluster(script)
    cluster.streams = [Stream([[change(5, 4), change(6, 5)], [change(7, 6)]])]
    follower = ResumingWatcher(cluster.executor, WatchRequest(KeyRange(""), 5), 30)
    cluster.sleep(10)
    revisions: list[int] = []
    while len(revisions) < 3:
        try:
            revisions += [event.revision for event in cluster.run(follower.next())]
        except KeyboardInterrupt:
            continue
    assert (revisions, interrupts) == ([5, 6, 7], [])


def test_a_closed_watch_does_not_reconnect() -> None:
    """This holds whether the watch is closed before or during a connection attempt."""

    class EndingCluster(Cluster):
        def listen(self, *arguments: Any) -> Stream:
            follower.end()
            return super().listen(*arguments)

    cluster = EndingCluster()
    follower = ResumingWatcher(cluster.executor, WatchRequest(KeyRange(""), 5), 1_000_000)
    cluster.run(follower.read_into(events := deque()))
    assert not events
    assert len(cluster.watched) == 1
    with pytest.raises(Unavailable, match="closed"):
        cluster.run(follower.open())
    assert len(cluster.watched) == 1


def test_a_watch_leaves_a_partitioned_node() -> None:
    """The partitioned node reports the same revision every 5 s, while the other nodes advance."""
    cluster = Cluster(answering(NodeReply(KeyState(None, 0), 20)))
    still = Stream([[mark(3, 3)], *([(), [mark(3, 3)]] * 20)])
    cluster.streams = [still, Stream([[change(20, 3)]])]
    assert followed(cluster, 1) == [20]
    assert still.is_closed


def test_a_watch_without_a_node_ends_with_the_reason() -> None:
    with pytest.raises(Unavailable, match="no more streams"):
        followed(Cluster(answering(NodeReply(None, 0))), 1)


def test_discarded_history_is_reported() -> None:
    cluster = Cluster(answering(NodeReply(KeyState(None, 0), 0)))
    cluster.streams = [Stream([[change(5, 4)], Compacted("gone")])]
    with pytest.raises(Compacted):
        followed(cluster, 2, WatchRequest(KeyRange(""), 5))
