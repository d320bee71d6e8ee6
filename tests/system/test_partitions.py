"""Tests of one-way and two-way partitions between real nodes: no stale reads, no livelock, no disruption on healing."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator

import pytest

from bench.faults.prevote import isolate_and_return, timings
from bench.harness.nodes import StandaloneCluster
from bench.harness.partition import Link
from bench.load.steady import Writer, running
from tests.processes import PATIENCE_S
from tests.system.test_five_nodes import wait_until
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns, ms_until, sleep_ms

pytestmark = [pytest.mark.system, pytest.mark.long]

ELECTION_TIMEOUT_MS = 600
"""The maximum election timeout in the default configuration."""
CALM_TIMEOUTS = 5
RETURNS_MAX = 5
PATIENT = {"raft.heartbeat_ms": "300", "raft.election_timeout_min_ms": "1500", "raft.election_timeout_max_ms": "3000"}
"""With these settings, an isolated leader keeps its role for 1.5 to 3 s."""
READERS = 3


@pytest.fixture(scope="module")
def relayed() -> Iterator[StandaloneCluster]:
    """Five nodes connected through relays. Each test must leave them connected and healthy."""
    with StandaloneCluster(5, is_relayed=True) as cluster:
        yield cluster
    assert cluster.processes() == [], "processes outlived the stop of the cluster"


@pytest.fixture
def healed(relayed: StandaloneCluster) -> Iterator[StandaloneCluster]:
    """The `relayed` cluster. After the test, all links are healed, and all replicas must be equal."""
    yield relayed
    relayed.partitions.heal()
    relayed.leader()
    relayed.digests()


class ReadersAt:
    """Threads that repeatedly read one key from one node with linearizable reads, and record the results."""

    def __init__(self, cluster: StandaloneCluster, node: int, key: str) -> None:
        self._cluster, self._node, self._key = cluster, node, key
        self._done = threading.Event()
        self._threads = [threading.Thread(target=self._read, daemon=True) for _ in range(READERS)]
        self.seen: list[tuple[int, str | None]] = []
        """The start time, in monotonic nanoseconds, and the value of each successful read."""
        self.refused = 0

    def __enter__(self) -> ReadersAt:
        for thread in self._threads:
            thread.start()
        wait_until(lambda: len(self.seen) > READERS, "reads before the partition")
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        for thread in self._threads:
            thread.join(PATIENCE_S)
            assert not thread.is_alive(), "a read did not end within 20 s"

    def _read(self) -> None:
        while not self._done.wait(0.01):
            begun_ns = monotonic_ns()
            try:
                self.seen.append((begun_ns, self._cluster.get(self._node, self._key)))
            except (Unavailable, Unknown):
                self.refused += 1

    def begun_since(self, begun_ns: int) -> list[str | None]:
        return [value for begun, value in self.seen if begun >= begun_ns]


def others_than(cluster: StandaloneCluster, node: int) -> list[int]:
    return [other for other in range(cluster.nodes) if other != node]


def write_through(cluster: StandaloneCluster, node: int, key: str, value: str) -> None:
    """Retry a write until it is acknowledged. On a timeout, report the last response and the status of each node."""
    last = ""

    def is_written() -> bool:
        nonlocal last
        try:
            reply = cluster.put(node, key, value)
        except (Unavailable, Unknown) as error:
            last = str(error)
            return False
        last = f"{reply.status} {reply.body.decode()}"
        return reply.status == 200

    try:
        wait_until(is_written, f"a write through node{node}")
    except pytest.fail.Exception as error:
        error.add_note(f"last answer: {last}")
        for observer in range(cluster.nodes):
            with contextlib.suppress(Unavailable, Unknown):
                error.add_note(f"node{observer}: {cluster.status(observer)}")
        raise


def is_stable(cluster: StandaloneCluster, quorum: list[int]) -> bool:
    """Return whether the nodes in `quorum` accept every write, in one term, for several election timeouts."""
    term = cluster.status(cluster.leader(among=quorum))["term"]
    end_ns = deadline_after_ms(CALM_TIMEOUTS * ELECTION_TIMEOUT_MS)
    while ms_until(end_ns) > 0:
        if any(cluster.put(node, "calm", "yes").status != 200 for node in quorum):
            return False
        sleep_ms(100)
    return bool(cluster.status(cluster.leader(among=quorum))["term"] == term)


@pytest.mark.long
def test_a_deposed_leader_that_does_not_know_it_serves_no_stale_read() -> None:
    """The leader is cut off in both directions.

    The others notice at once because their connections to it are reset, so they elect a new leader and commit a write.
    The old leader keeps its role for about another second. A linearizable read that it receives then must fail or wait,
    and must not return the old value.

    Planted bug: reads are confirmed without contacting a quorum, so the old value is returned.
    """
    with StandaloneCluster(3, settings={**PATIENT, "raft.leases": "false"}, is_relayed=True) as cluster:
        for _ in range(10):
            old = cluster.leader()
            others = others_than(cluster, old)
            assert cluster.put(old, "k", "old").status == 200
            assert cluster.get(old, "k") == "old"
            cluster.partitions.cut(*cluster.partitions.around(old))
            cluster.partitions.reset(*((other, old) for other in others))
            new = cluster.leader(but=old, among=others)
            write_through(cluster, new, "k", "new")
            if cluster.status(old)["role"] == "leader":
                break
            cluster.partitions.heal()  # on a busy machine, the old leader may have stepped down already, so try again
        else:
            pytest.fail("the old leader knew already each time")
        with contextlib.suppress(Unavailable):
            assert cluster.get(old, "k") == "new", "a deposed leader served a stale read"
        cluster.partitions.heal()
        wait_until(lambda: cluster.get(old, "k") == "new", "a read of the new value from the old leader")
        cluster.digests()


@pytest.mark.long
def test_a_lease_ends_before_the_others_elect() -> None:
    """Reads keep the leader's lease alive until the leader is cut off. The followers have promised to
    respect the lease, so resetting their connections does not bring the election forward. The lease has expired by the
    time another node leads.

    Planted bugs: the lease never expires; a follower forgets its promise when its connection breaks; reads are
    confirmed without contacting a quorum.
    """
    with StandaloneCluster(3, settings=PATIENT, is_relayed=True) as cluster:
        old = cluster.leader()
        others = others_than(cluster, old)
        assert cluster.put(old, "k", "old").status == 200
        with ReadersAt(cluster, old, "k") as readers:
            cluster.partitions.cut(*cluster.partitions.around(old))
            cluster.partitions.reset(*((other, old) for other in others))
            new = cluster.leader(but=old, among=others)
            write_through(cluster, new, "k", "new")
            written_ns = monotonic_ns()
            wait_until(lambda: cluster.status(old)["role"] != "leader", "the old leader's insight")
            cluster.partitions.heal()
            wait_until(lambda: "new" in readers.begun_since(written_ns), "a read of the new value from the old leader")
        assert set(readers.begun_since(written_ns)) == {"new"}
        cluster.digests()


@pytest.mark.parametrize("direction", ["to the leader", pytest.param("from the leader", marks=pytest.mark.long)])
def test_a_one_sided_partition_makes_no_stale_read(healed: StandaloneCluster, direction: str) -> None:
    """Clients keep reading from the old leader. If it cannot receive, it steps down. If it cannot send, it learns of
    the new leader.
    """
    cluster = healed
    old = cluster.leader()
    others = others_than(cluster, old)
    assert cluster.put(old, "k", "old").status == 200
    links = [(other, old) if direction == "to the leader" else (old, other) for other in others]
    with ReadersAt(cluster, old, "k") as readers:
        cluster.partitions.cut(*links)
        new = cluster.leader(but=old, among=others, within_ms=PATIENCE_S * 1000)
        write_through(cluster, new, "k", "new")
        written_ns = monotonic_ns()
        wait_until(lambda: cluster.status(old)["role"] != "leader", "the old leader's insight")
        cluster.partitions.heal()
        wait_until(lambda: "new" in readers.begun_since(written_ns), "a read of the new value from the old leader")
    assert set(readers.begun_since(written_ns)) == {"new"}


def addresses_tried(cluster: StandaloneCluster, node: int, peer: int) -> list[str]:
    """Return the addresses at which `node` has failed to reach `peer` so far, according to its log."""
    for line in (cluster.directory / f"node{node}.err").read_text(encoding="utf-8").split("\n")[:-1]:
        if "a member cannot be reached" in line and (result := json.loads(line))["peer"] == peer:
            return [*result["addresses"]]
    return []


def test_a_node_does_not_route_around_a_cut_link(healed: StandaloneCluster) -> None:
    """A node tries every address that it knows for a peer. If one of them bypassed the cut link, the tests would run
    with a different partition than intended, possibly one in which a node cannot have a leader.

    Planted bug: the configuration files name the relays, but the nodes advertise their real addresses to each other.
    """
    healed.partitions.cut((0, 1))
    wait_until(lambda: addresses_tried(healed, 0, 1) != [], "node0 misses node1")
    assert addresses_tried(healed, 0, 1) == [f"127.0.0.1:{healed.ports(1)['peer']}"]


def leader_hears_nobody(leader: int, others: list[int]) -> tuple[list[Link], list[int]]:
    return [(other, leader) for other in others], others


def nobody_hears_the_leader(leader: int, others: list[int]) -> tuple[list[Link], list[int]]:
    return [(leader, other) for other in others], others


def leader_sees_only_a_bridge(leader: int, others: list[int]) -> tuple[list[Link], list[int]]:
    _, *cut_off = others
    return [link for other in cut_off for link in ((leader, other), (other, leader))], others


def only_a_bridge_hears_the_leader(leader: int, others: list[int]) -> tuple[list[Link], list[int]]:
    _, *deaf = others
    return [(leader, other) for other in deaf], others


def two_halves_and_a_bridge(leader: int, others: list[int]) -> tuple[list[Link], list[int]]:
    bridge, with_leader, *rest = others
    half = (leader, with_leader)
    return [link for a in half for b in rest for link in ((a, b), (b, a))], [bridge, *half]


def one_follower_and_the_leader_lost_each_other(leader: int, others: list[int]) -> tuple[list[Link], list[int]]:
    """This is the partition that took Cloudflare's control plane down for six hours in 2020."""
    lonely, *rest = others
    return [(leader, lonely), (lonely, leader)], [leader, *rest]


def a_follower_hears_nobody(leader: int, others: list[int]) -> tuple[list[Link], list[int]]:
    deaf, *rest = others
    return [(node, deaf) for node in (leader, *rest)], [leader, *rest]


SHAPES: list[Callable[[int, list[int]], tuple[list[Link], list[int]]]] = [
    leader_hears_nobody,
    nobody_hears_the_leader,
    leader_sees_only_a_bridge,
    only_a_bridge_hears_the_leader,
    two_halves_and_a_bridge,
    one_follower_and_the_leader_lost_each_other,
    a_follower_hears_nobody,
]
"""Each function returns the links to cut, and a quorum whose members remain fully connected."""


@pytest.mark.parametrize(
    "shape",
    [SHAPES[0], *(pytest.param(shape, marks=pytest.mark.long) for shape in SHAPES[1:])],
    ids=lambda shape: shape.__name__,
)
def test_a_connected_quorum_stays_available(
    healed: StandaloneCluster, shape: Callable[[int, list[int]], tuple[list[Link], list[int]]]
) -> None:
    """Every member of the quorum accepts writes again, and the term then stays the same while the
    partition lasts. A busy machine may cause one election, but not a series.

    Planted bug: a leader that receives nothing from a quorum does not step down (`leader_hears_nobody`).
    """
    cluster = healed
    leader = cluster.leader()
    links, quorum = shape(leader, others_than(cluster, leader))
    cluster.partitions.cut(*links)
    for node in quorum:
        write_through(cluster, node, f"through-{node}", "yes")
    wait_until(lambda: is_stable(cluster, quorum), "a time without an election or a refused write")


@pytest.mark.long
def test_a_follower_that_was_away_comes_back_quietly() -> None:
    """A follower is cut off for several election timeouts under load. After it returns, the leader
    and term are unchanged. The test makes several attempts, because a busy machine may also cause an election.
    `python -m bench prevote` measures longer absences.

    Planted bug: PreVote (`raft.pre_vote`) is disabled, so every return deposes the leader.
    """
    election_ms = 150
    with StandaloneCluster(3, settings=timings(election_ms), is_relayed=True) as cluster:
        writer = Writer(cluster, 50)
        with running(writer):
            rounds = (isolate_and_return(cluster, writer, 2 * election_ms, timeouts=10) for _ in range(RETURNS_MAX))
            assert any(not result.leader_changed and result.terms == 0 for result in rounds)
        assert not writer.given_up
        cluster.digests()
