"""Tests of five real nodes: the README's promises to a new user, and the failures that the cluster survives."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from bench.harness.cluster import LocalCluster, kill_now
from tests import processes
from tests.processes import PATIENCE_S
from vaultdb.errors import Unavailable, Unknown

pytestmark = pytest.mark.system


PAUSE_S = 0.01
"""The pause between writes. Writes must be continuous, but not too many, because each is read back at the end."""


class Load(threading.Thread):
    """Writes numbered keys to the nodes in turn until it is stopped, and records which writes were acknowledged."""

    def __init__(self, cluster: LocalCluster, nodes: list[int] | None = None) -> None:
        super().__init__(daemon=True)
        self._cluster = cluster
        self._nodes = nodes or list(range(cluster.nodes))
        self._done = threading.Event()
        self.acknowledged: dict[str, str] = {}

    def run(self) -> None:
        number = 0
        while not self._done.wait(PAUSE_S):
            key, value = f"load-{id(self)}/{number}", str(number)
            with contextlib.suppress(Unavailable, Unknown):
                if self._cluster.put(self._nodes[number % len(self._nodes)], key, value).status == 200:
                    self.acknowledged[key] = value
            number += 1

    def finish(self) -> None:
        self._done.set()
        self.join(30)
        assert not self.is_alive(), "a write did not end within 30 s"

    def assert_nothing_lost(self, nodes: list[int]) -> None:
        """Check every acknowledged write on each of `nodes`, with linearizable reads on the first and stale reads on
        the rest.
        """
        assert len(self.acknowledged) > 20, f"only {len(self.acknowledged)} writes: the run is void"
        for node in nodes:
            level = "linearizable" if node == nodes[0] else "stale"
            lost = [key for key, value in self.acknowledged.items() if self._cluster.get(node, key, level) != value]
            assert not lost, f"node{node} lost {len(lost)} of {len(self.acknowledged)} acknowledged writes: {lost[:5]}"


@contextlib.contextmanager
def load(cluster: LocalCluster, nodes: list[int] | None = None) -> Iterator[Load]:
    running = Load(cluster, nodes)
    running.start()
    wait_until(lambda: len(running.acknowledged) > 10, "ten writes")
    try:
        yield running
    finally:
        running.finish()


def wait_until(condition: Callable[[], bool], what: str, within_ms: float = PATIENCE_S * 1000) -> None:
    def is_true() -> bool:
        with contextlib.suppress(Unavailable, Unknown):
            return condition()
        return False

    processes.wait_until(is_true, what, within_ms / 1000)


def test_quick_start_of_the_readme(cluster: LocalCluster) -> None:
    """The README's three curl commands get the documented responses."""
    assert cluster.request(0, "POST", "/key", b'{"price": "100.50"}').status == 200
    assert cluster.request(1, "GET", "/key/price").body == b'{"price": "100.50"}'
    status = cluster.full_status(2)
    assert {"role", "term", "commit_index", "applied_index", "me", "leader", "followers"} <= status.keys()
    assert status["me"]["id"] == "node2"
    assert len(status["followers"]) == 4


def test_a_write_is_seen_at_once_by_a_linearizable_read_on_every_node(cluster: LocalCluster, effort: float) -> None:
    """This checks that the components work together.

    It does not catch the planted bug of a node that skips the quorum round, because the race is too short with real
    processes. `test_c10_…` and `test_c11_…` in tests/raft/test_failures.py catch that.
    """
    for number in range(round(60 * effort)):
        assert cluster.put(number % 5, "counter", str(number)).status == 200
        for node in range(5):
            assert cluster.get(node, "counter") == str(number)


def test_a_multi_key_post_is_atomic_on_every_node(cluster: LocalCluster) -> None:
    """All keys written by one command have the same revision."""
    assert cluster.request(3, "POST", "/key", b'{"a": "1", "b": "2", "c": "3"}').status == 200
    for node in range(5):
        tags = {cluster.request(node, "GET", f"/key/{key}").headers["etag"] for key in "abc"}
        assert len(tags) == 1


def test_queued_writes_arrive(cluster: LocalCluster) -> None:
    for number in range(50):
        reply = cluster.request(number % 5, "PUT", f"/key/queued-{number}?ack=queued", b"q")
        assert reply.status in (200, 202)
    wait_until(lambda: all(cluster.get(0, f"queued-{n}") == "q" for n in range(50)), "50 queued writes")


def test_the_leader_is_killed_under_load(cluster: LocalCluster) -> None:
    """No acknowledged write is lost, the other nodes keep serving, and the killed node catches up after its restart."""
    leader = cluster.leader()
    others = [node for node in range(5) if node != leader]
    with load(cluster, others) as running:
        before = len(running.acknowledged)
        cluster.kill(leader)
        cluster.leader(but=leader)
        wait_until(lambda: len(running.acknowledged) > before + 50, "fifty more writes")
    cluster.restart(leader)
    cluster.digests()
    running.assert_nothing_lost([leader, *others])


@pytest.mark.long
def test_a_follower_is_killed_under_load(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    follower = (leader + 1) % 5
    with load(cluster, [node for node in range(5) if node != follower]) as running:
        cluster.kill(follower)
        before = len(running.acknowledged)
        wait_until(lambda: len(running.acknowledged) > before + 50, "fifty more writes")
        cluster.restart(follower)
    cluster.digests()
    running.assert_nothing_lost([follower, leader])


@pytest.mark.parametrize(
    ("role", "process"),
    [
        ("follower", "storage"),
        pytest.param("leader", "consensus", marks=pytest.mark.long),
        pytest.param("follower", "api", marks=pytest.mark.long),
        pytest.param("leader", "storage", marks=pytest.mark.long),
        pytest.param("leader", "api", marks=pytest.mark.long),
        pytest.param("follower", "consensus", marks=pytest.mark.long),
    ],
)
def test_one_process_is_killed_under_load(cluster: LocalCluster, role: str, process: str) -> None:
    """The supervisor restarts the process. Requests wait or get 503 in the meantime, and no acknowledged write is
    lost.
    """
    leader = cluster.leader()
    node = leader if role == "leader" else (leader + 1) % 5
    with load(cluster) as running:
        pids = cluster.pids(node)
        kill_now(pids, process)
        wait_until(lambda: cluster.pids(node)[process] != pids[process], f"a new {process} of node{node}")
        before = len(running.acknowledged)
        wait_until(lambda: len(running.acknowledged) > before + 50, "fifty more writes")
    cluster.leader()
    cluster.digests()
    running.assert_nothing_lost([node, (node + 1) % 5])


@pytest.mark.long
def test_all_nodes_are_killed_at_once_and_restarted(cluster: LocalCluster) -> None:
    """After kill -9 of all twenty processes, the data that RocksDB had not flushed is recovered from the log."""
    with load(cluster) as running:
        wait_until(lambda: len(running.acknowledged) > 200, "200 writes")
        pids = [cluster.pids(node) for node in range(5)]
        for node in pids:
            kill_now(node)
    with ThreadPoolExecutor(5) as pool:
        list(pool.map(cluster.restart, range(5)))
    cluster.digests()
    running.assert_nothing_lost([0, 1, 2, 3, 4])


@pytest.mark.long
def test_a_clean_stop_and_start_keeps_everything(cluster: LocalCluster) -> None:
    assert cluster.put(0, "kept", "yes").status == 200
    cluster.stop()
    assert cluster.processes() == []
    cluster.start()
    assert cluster.get(4, "kept") == "yes"


@pytest.mark.long
def test_two_dead_all_works_three_dead_only_stale_reads(cluster: LocalCluster) -> None:
    """The cluster degrades gracefully and recovers. A 503 has a Retry-After header, and arrives long before the
    timeout.
    """
    assert cluster.put(0, "k", "before").status == 200
    leader = cluster.leader()
    dead = [leader, (leader + 1) % 5]
    alive = [node for node in range(5) if node not in dead]
    for node in dead:
        cluster.kill(node)
    cluster.leader(but=leader)
    for node in alive:
        assert cluster.put(node, "k", f"two dead, by {node}").status == 200
        assert cluster.get(node, "k") == f"two dead, by {node}"
    last = f"two dead, by {alive[-1]}"

    third, *left = alive
    cluster.kill(third)
    wait_until(  # A leader that has not noticed the loss yet would accept the write.
        lambda: all(cluster.full_status(node)["role"] != "leader" for node in left), "the leader steps down"
    )
    with ThreadPoolExecutor(6) as pool:
        requests = [
            pool.submit(cluster.request, node, method, "/key/k", body, timeout_s=PATIENCE_S)
            for node in left
            for method, body in (("PUT", b"never"), ("GET", None), ("DELETE", None))
        ]
        for request in requests:
            reply = request.result()
            assert reply.status == 503, reply
            assert int(reply.headers["retry-after"]) >= 1
            assert reply.json["outcome"] == "rejected"
    for node in left:
        assert cluster.get(node, "k", "stale") == last
        assert cluster.request(node, "GET", "/health/ready").status == 503
        assert cluster.request(node, "GET", "/health/live").status == 200
    assert cluster.launch("status", is_checked=False).returncode != 0

    cluster.restart(third)
    cluster.leader()
    assert cluster.get(third, "k") == last, "a write that was refused happened later"
    assert cluster.put(third, "k", "after").status == 200
    for node in dead:
        cluster.restart(node)
    cluster.digests()
    assert {cluster.get(node, "k") for node in range(5)} == {"after"}


@pytest.mark.long
def test_a_paused_leader_serves_no_stale_read_when_it_resumes(cluster: LocalCluster) -> None:
    """The leader is stopped with SIGSTOP until another is elected, while reads wait on it.

    This does not catch the planted bug of a leader that skips its quorum round, because the resumed leader handles its
    peers' messages before the reads. tests/raft/test_failures.py catches it, and this test runs the same scenario with
    real processes.
    """
    assert cluster.put(0, "k", "old").status == 200
    leader = cluster.leader()
    other = (leader + 1) % 5
    stopped = cluster.pause(leader)
    answers: list[str | None] = []
    readers = []
    try:

        def read() -> None:
            with contextlib.suppress(Unavailable, Unknown):
                answers.append(cluster.get(leader, "k"))

        readers = [threading.Thread(target=read) for _ in range(20)]
        for reader in readers:
            reader.start()
        wait_until(lambda: cluster.status(other)["leader_id"] not in (leader, None), "a new leader")
        assert cluster.put(other, "k", "new").status == 200
    finally:
        cluster.resume(stopped)
    for reader in readers:
        reader.join(20)
    assert set(answers) <= {"new"}
    cluster.leader()
    cluster.digests()
