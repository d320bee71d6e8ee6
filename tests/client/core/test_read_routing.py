"""The choice of a node for reads, on a scripted cluster with a fake clock, and on a real one."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections import Counter
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from tests.client.scripted import Cluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client
from vaultdb.client._core.requests import (
    LINEARIZABLE,
    STALE,
    CheckHealth,
    Get,
    Increment,
    KeyState,
    ListMembers,
    MemberAddress,
    MemberList,
    NodeReply,
    ReadLevel,
    Request,
    WriteId,
)
from vaultdb.client._core.runtime import forks
from vaultdb.client._core.sending.executor import DISCOVERY_INTERVAL_S
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._core.sending.read_routing import REPLICATION_NS, SLOW_READS_MAX, SURVEY_INTERVAL_NS
from vaultdb.errors import Unavailable, Unknown, VaultError

LEADER = "node0"


class Network(Cluster):
    """Five nodes, of which node0 leads. The client has already discovered and measured them."""

    def __init__(self, seed: int = 1, *, has_leases: bool = True, **round_trips_ms: float) -> None:
        super().__init__(Network._reply, nodes=5, seed=seed)  # type: ignore[arg-type]
        self.has_leases = has_leases
        self.round_trips_ms = round_trips_ms
        self.read_ms: dict[str, float] = {}
        self.silent: set[str] = set()
        self.unready: set[str] = set()
        self.behind: set[str] = set()
        self.readers(20)

    def _reply(self, node: NodeEndpoint, request: Request, _: WriteId | None) -> NodeReply | VaultError:
        self.sleep(self.round_trips_ms.get(node.host, 0.3) / 1000)
        if node.host in self.silent:
            return Unknown("silent")
        if isinstance(request, ListMembers):
            members = [MemberAddress(one.host, 11000, 0, one.host in self.behind) for one in self.executor.nodes.all]
            return NodeReply(MemberList("c1", members[0], members, self.has_leases), 0)
        if request == CheckHealth("ready") and node.host in self.unready:
            return Unavailable("no leader")
        if isinstance(request, Get):
            self.sleep(self.read_ms.get(node.host, 0) / 1000)
        return NodeReply(KeyState(b"", 1), 1)

    def readers(self, count: int = 5, level: ReadLevel = LINEARIZABLE) -> set[str]:
        """Read `count` times, and return the nodes that were asked."""
        self.requests.clear()
        for _ in range(count):
            self.run(self.executor.read(Get("k", level), 30))
        return {node.host for node, request, _ in self.requests if isinstance(request, Get)}

    def write(self) -> str:
        self.run(self.executor.write(Increment("n"), 30))
        return self.requests[-1][0].host

    def await_survey(self) -> None:
        self.now_ns += SURVEY_INTERVAL_NS
        self.readers(1)


def test_each_client_stays_with_one_node_and_clients_spread() -> None:
    """Planted bugs: every client picks the node with the shortest round trip, and so the same one; a client picks a new
    node after each latency measurement.
    """
    chosen: Counter[str] = Counter()
    for seed in range(40):
        network = Network(seed, node3=0.2)
        (reader,) = network.readers()
        network.round_trips_ms = {reader: 0.6}
        network.await_survey()
        assert (network.readers(), network.write()) == ({reader}, LEADER)
        chosen[reader] += 1
    assert len(chosen) == 5
    assert max(chosen.values()) < 20


@pytest.mark.parametrize("seed", range(5))
def test_a_clearly_nearer_node_is_preferred(seed: int) -> None:
    network = Network(seed, node0=30, node1=30, node2=2, node4=80)
    assert network.readers() == {"node3"}
    network.silent = {"node3"}
    assert network.readers() == {"node3", "node2"}
    network.silent = set()
    network.sleep(DISCOVERY_INTERVAL_S)
    assert network.readers() == {"node3"}


def test_without_read_leases_reads_go_to_the_leader_and_nothing_is_measured() -> None:
    network = Network(has_leases=False, node0=30)
    assert not any(isinstance(request, CheckHealth) for _, request, _ in network.requests)
    assert network.readers() == network.readers(level=STALE) == {LEADER}
    network.has_leases = True  # as after `vaultdb cluster upgrade`
    network.sleep(DISCOVERY_INTERVAL_S)
    assert LEADER not in network.readers()
    network.has_leases = False
    network.sleep(DISCOVERY_INTERVAL_S)
    assert network.readers() == {LEADER}


def test_a_node_that_fails_or_lags_is_left_for_good() -> None:
    """Promise: the client does not return to the node when its backoff ends, since another node is just as near."""
    network = Network(node0=30)
    (silent,) = network.readers()
    network.silent = {silent}
    (slow,) = network.readers() - {silent}
    network.read_ms = {slow: 500}
    assert network.readers(SLOW_READS_MAX) == {slow}
    (behind,) = network.readers()
    network.behind, network.unready = {behind}, {slow}
    network.sleep(DISCOVERY_INTERVAL_S)
    (last,) = network.readers()
    assert len({silent, slow, behind, last, LEADER}) == 5
    network.silent, network.behind, network.unready, network.read_ms = set(), set(), set(), {}
    network.await_survey()
    assert network.readers() == {last}


def test_a_node_that_is_not_ready_is_not_chosen() -> None:
    network = Network(node0=30, node1=30, node2=30, node4=30)
    network.unready = {"node3"}
    network.await_survey()
    assert "node3" not in network.readers()


def test_weaker_reads_follow_a_write_to_a_near_leader() -> None:
    """Promise: a session read does not wait for a follower to apply the write, unless the leader is farther away."""
    network = next(one for one in map(Network, range(10)) if one.readers() != {LEADER})
    session, reader = ReadLevel("session", 1), network.readers()
    network.write()
    assert (network.readers(level=session), network.readers()) == ({LEADER}, reader)
    network.now_ns += REPLICATION_NS
    assert network.readers(level=session) == reader
    network = Network(node0=30)
    network.write()
    assert LEADER not in network.readers(level=session)


def test_forked_workers_choose_for_themselves(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the workers inherit the parent's random state, and so all read from one node."""
    chosen = set()
    for _ in range(20):
        network = Network()
        monkeypatch.setattr(forks, "_offset", forks._offset + 1)
        network.readers()
        chosen |= network.readers()
    assert len(chosen) > 1


@pytest.mark.system
@pytest.mark.long
def test_both_clients_measure_a_real_cluster() -> None:
    def has_chosen(client: Any) -> bool:
        executor = client._calls.executor
        router = executor._process_state().read_router
        if not is_measuring():  # a busy machine may have failed the last survey
            executor._next_discovery_ns = router._next_survey_ns = 0
        return router.order(Get("k"), 0) is not None

    def is_measuring() -> bool:
        names = [thread.name for thread in threading.enumerate()]
        with contextlib.suppress(RuntimeError):  # no event loop is running
            names += [task.get_name() for task in asyncio.all_tasks()]
        return "vaultdb measures the nodes" in names

    async def read_until_chosen(nodes: list[str]) -> None:
        async with AsyncClient(nodes) as client, asyncio.timeout(PATIENCE_S):
            while not has_chosen(client):
                assert await client.get("k") == b"1"
                await asyncio.sleep(0.01)
            assert await client.increment("k") == 2
            assert await client.get("k") == b"2"

    with LocalCluster(3) as cluster:
        nodes = [f"127.0.0.1:{cluster.ports(node)['http']}" for node in range(3)]
        with Client(nodes) as client:
            client.put("k", b"1")
            wait_until(lambda: client.get("k") == b"1" and has_chosen(client), "the choice of a node")
            asyncio.run(read_until_chosen(nodes))
            assert client.get("k") == b"2"


@pytest.mark.parametrize("site", [("node0", "node1"), ("node1", "node2")])
def test_a_busy_node_is_preferred_to_one_at_another_site(site: tuple[str, str]) -> None:
    """Planted bug: calls spill to the next node in the order, however far away it is."""
    network = Network(**{f"node{n}": 80.0 for n in range(5) if f"node{n}" not in site})  # type: ignore[arg-type]
    for node in network.executor.nodes.all:
        if node.host in (*site, LEADER):
            node.in_flight.update(range(10))
    assert network.readers() | network.readers(level=STALE) <= {*site}
    assert network.write() in (*site, LEADER)
    network.silent = {*site}
    assert network.readers() - {*site}, "a retry may go anywhere"


def test_quick_stale_reads_do_not_shorten_the_timeout_of_linearizable_ones() -> None:
    """Planted bug: all read levels share one estimate, so a follower that asks a distant leader seems slow."""
    network = Network()
    network.read_ms = {f"node{n}": 300.0 for n in range(5)}
    network.readers(100)
    network.read_ms = {}
    network.readers(100, level=STALE)
    _, timeout = network.executor._policy(Get("k", LINEARIZABLE), None)
    assert timeout is not None
    assert timeout.share == 1.0
