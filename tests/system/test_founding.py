"""Tests that one configuration yields one cluster, however many of its nodes are started and in whatever order."""

from __future__ import annotations

import shutil
import socket
from collections.abc import Iterator

import pytest

from bench.harness.cluster import LocalCluster
from bench.harness.nodes import StandaloneCluster
from tests.processes import wait_until
from tests.system.conftest import secure_in_ci

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture
def five(is_secure: bool) -> Iterator[LocalCluster]:
    """A cluster of five nodes that has never been started."""
    cluster = LocalCluster(5, is_secure=is_secure)
    yield cluster
    cluster.close()
    assert cluster.processes() == [], "processes outlived the stop of the cluster"


def start(cluster: LocalCluster, nodes: int, *, exit_code: int = 0) -> str:
    done = cluster.launch("start", "--detach", "--nodes", str(nodes), is_checked=False)
    assert done.returncode == exit_code, done.stdout + done.stderr
    return done.stdout + done.stderr


def wait_for_voters(cluster: LocalCluster, *nodes: int) -> None:
    """Wait until exactly `nodes` are voters. On a busy machine, `start` may return before the last one is promoted."""

    def are_all() -> bool:
        members = cluster.request(nodes[0], "GET", "/cluster/members").json.get("members", ())
        return [(member["id"], member["role"]) for member in members] == [(node, "voter") for node in nodes]

    wait_until(are_all, f"the voters are {nodes}")


def test_started_with_more_nodes_each_time_it_stays_one_cluster(five: LocalCluster, is_secure: bool) -> None:
    """Every key can be read on every node. Planted bug: nodes without data found a separate cluster."""
    for nodes in (1, 3, 5):
        start(five, nodes)
        wait_for_voters(five, *range(nodes))
        assert five.put(nodes - 1, f"written/{nodes}", "here").status == 200
        written = [f"written/{count}" for count in (1, 3, 5) if count <= nodes]
        assert {five.get(node, key) for node in range(nodes) for key in written} == {"here"}
        wait_until(lambda: five.launch("status", is_checked=False).returncode == 0, "status finds a quorum")
        five.stop()

    assert "only 2 of 5 voters are up, and 3 are needed" in start(five, 2, exit_code=1)
    if is_secure:  # without a leader, the node cannot know which tokens were revoked, so it refuses reads
        assert five.request(0, "GET", "/key/written/5?consistency=stale").status == 503
    else:
        assert five.get(0, "written/5", "stale") == "here"


def test_two_clusters_with_the_same_name_are_reported_and_can_be_made_one(five: LocalCluster) -> None:
    """A version that founded a new cluster on every start could leave data in this state.

    Planted bug: `status` reports a leader and a quorum.
    """
    start(five, 1)
    five.put(0, "which", "first")
    five.stop()
    (five.directory / "node0").rename(five.directory / "node0.kept")
    start(five, 3)
    five.put(0, "which", "second")
    five.stop()
    shutil.rmtree(five.directory / "node0")
    (five.directory / "node0.kept").rename(five.directory / "node0")

    assert "There are 2 clusters with the same name" in start(five, 3, exit_code=1)
    status = five.launch("status", is_checked=False)
    assert status.returncode == 1
    assert "node1, node2 (id " in status.stdout
    five.stop()
    for node in ("node1", "node2"):
        (five.directory / node).rename(five.directory / f"{node}.old")
    start(five, 3)
    wait_for_voters(five, 0, 1, 2)
    assert [five.get(node, "which") for node in range(3)] == ["first"] * 3


@secure_in_ci
def test_new_nodes_are_not_started_without_those_that_have_the_data(five: LocalCluster) -> None:
    """The configuration's order decides which node is first. A cluster without keys still counts as a cluster."""
    start(five, 1)
    five.stop()
    five.config_path.write_text(five.config_text([1, 0]), encoding="utf-8")
    refused = start(five, 1, exit_code=1)
    assert "contains data for node0, but not for node1" in refused
    start(five, 2)
    wait_for_voters(five, 0, 1)


def test_on_machines_of_their_own_nodes_wait_to_be_added(is_secure: bool) -> None:
    """Nodes with data serve. An empty node founds no cluster, but waits and reports the command that adds it."""
    cluster = StandaloneCluster(3, settings={"cluster.founding_timeout_ms": "500"}, is_secure=is_secure)
    try:
        cluster.run(0, "--config", str(cluster.config_path), "--id", "0")
        cluster.run(1, "--config", str(cluster.config_path), "--id", "1")
        cluster.wait_until_up([0, 1])
        cluster.leader(among=[0, 1])  # a majority founds the cluster after waiting for the third node
        assert cluster.put(1, "k", "v").status == 200
        cluster.run(2)
        cluster.wait_until_up([2])
        wait_until(lambda: cluster.request(2, "GET", "/key/k").status == 200, "the third is a member, too")
        assert cluster.get(2, "k") == "v"

        cluster.request(0, "DELETE", "/cluster/members/2")
        cluster.terminate(2)
        shutil.rmtree(cluster.data_of(2))
        cluster.run(2)
        cluster.wait_until_up([2])
        wait_until(
            lambda: "add it with `vaultdb add node2`" in cluster.request(2, "GET", "/key/k").json.get("detail", ""),
            "the node says what to do",
        )
        wait_until(lambda: cluster.status(2)["role"] == "waiting", "the node reports that it is waiting")
        assert cluster.status(2)["ready"] is False
        for path in ("/key/k", "/keys?prefix=k"):
            stale = cluster.request(2, "GET", f"{path}{'&' if '?' in path else '?'}consistency=stale")
            assert stale.status == 503, "it says that there is no such key"
            assert is_secure or "no data yet: " in stale.json["detail"]
            assert "add it with `vaultdb add node2`" in stale.json["detail"]
        cluster.launch("add", "node2")
        wait_for_voters(cluster, 0, 1, 2)
        assert cluster.get(2, "k") == "v"
    finally:
        cluster.close()


@secure_in_ci
def test_no_cluster_is_founded_while_a_silent_node_accepts_connections(is_secure: bool) -> None:
    """The listener stands for a frozen node, which may have data. Once it is gone, the timeout applies."""
    cluster = StandaloneCluster(3, settings={"cluster.founding_timeout_ms": "500"}, is_secure=is_secure)
    try:
        with socket.create_server(("127.0.0.1", cluster.ports(0)["peer"]), backlog=1024):
            for node in (1, 2):
                cluster.run(node)
            cluster.wait_until_up([1, 2])
            for node in (1, 2):
                wait_until(
                    lambda node=node: "until it hears from node0, where" in cluster.last_output(node),
                    "the node waits for node0 alone",
                )
            assert [cluster.status(node)["role"] for node in (1, 2)] == ["waiting"] * 2
        cluster.leader(among=[1, 2])
    finally:
        cluster.close()
