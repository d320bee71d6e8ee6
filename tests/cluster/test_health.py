"""Tests of how the commands discover members, assess their health, and report problems."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest
from click.testing import CliRunner, Result

from tests.cluster.cli_under_test import parts
from tests.cluster.conftest import LaunchedCluster, free_ports
from tests.cluster.fake_nodes import FakeNode, membership, run_here
from vaultdb import config as configuration
from vaultdb.cli import Setting, cli
from vaultdb.client.blocking import Client
from vaultdb.cluster import discovery, record, view
from vaultdb.cluster.joining import JoinedIdentity
from vaultdb.config import Config, NodeAddress
from vaultdb.errors import Unavailable
from vaultdb.net import hosts
from vaultdb.runtime import clock
from vaultdb.runtime.command_line import program
from vaultdb.supervisor.identity import ProcessIdentity

Nodes = Callable[..., FakeNode]
Run = Callable[..., Result]


@pytest.fixture
def config(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> Config:
    """The configuration of three nodes on free ports, with the cache and runtime files in the test's directory."""
    monkeypatch.setattr(tempfile, "tempdir", str(cluster.directory))
    monkeypatch.setenv("XDG_CACHE_HOME", str(cluster.directory / "cache"))
    monkeypatch.setattr(view, "PARALLEL_TIMEOUT_S", 30.0)
    return configuration.load(cluster.directory / "config.toml", environment={})


@pytest.fixture
def start() -> Iterator[Nodes]:
    """A function `start(address, membership)` that starts a fake node."""
    nodes: list[FakeNode] = []

    def begin(*arguments: object) -> FakeNode:
        nodes.append(FakeNode(*arguments))  # type: ignore[arg-type]
        return nodes[-1]

    yield begin
    for node in nodes:
        node.close()


@pytest.fixture
def run(cluster: LaunchedCluster, config: Config) -> Run:
    assert config.nodes
    setting = Setting(cluster.directory / "config.toml", lambda: parts(cluster.directory))

    def call(*arguments: str) -> Result:
        return CliRunner(env={"COLUMNS": "200"}).invoke(cli, arguments, obj=setting, prog_name="launcher.py")

    return call


def others(*ids: int) -> list[NodeAddress]:
    """Return the addresses of members that are not in the configuration."""
    ports = iter(free_ports(3 * len(ids)))
    return [NodeAddress(one, f"node{one}", "127.0.0.1", next(ports), next(ports), next(ports)) for one in ids]


def names(config: Config) -> dict[str, bool]:
    """Return the names of the discovered nodes, and whether each one responds."""
    return {one.node.name: one.status is not None for one in discovery.discover(config).nodes}


def test_members_are_found_from_any_node(config: Config, start: Nodes) -> None:
    """Promise: one responding node is enough to discover the members. Nodes that joined are listed, and nodes that were
    removed and stopped are not.

    Planted bug: only the nodes in the configuration file are probed.
    """
    run_here(config, 1)
    (joined,) = others(5)
    known = membership([config.nodes[0], config.nodes[1], joined])
    start(config.nodes[1], known)
    start(joined, known)
    assert names(config) == {"node0": False, "node1": True, "node5": True}


def test_members_are_remembered_when_all_initial_nodes_are_gone(
    config: Config, start: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise: the commands keep working, but ignore a local node that now belongs to another cluster.

    Planted bugs: the members are not cached; any node that responds at a cached address is trusted.
    """
    run_here(config, 1)
    joined = others(5, 6)
    first = start(config.nodes[1], membership([*joined, config.nodes[1]]))
    later = [start(one, membership(joined, index=12)) for one in joined]
    assert names(config) == {"node1": True, "node5": True, "node6": True}
    first.close()
    assert names(config) == {"node1": False, "node5": True, "node6": True}
    found, addresses = discovery.endpoints(config)
    assert set(addresses[:2]) == {(one.host, one.http_port) for one in joined}
    assert {one.name for one in found.nodes} >= {"node5", "node6"}
    for node in later:
        node.status["consensus"]["membership"] = membership(joined, cluster_id="cd" * 16)
    assert names(config) == {"node0": False, "node1": False, "node2": False}
    monkeypatch.setattr(hosts, "is_loopback", lambda _host: False)  # On other hosts, this is the recovered cluster.
    assert names(config) == {"node1": False, "node5": True, "node6": True}


def test_a_node_that_joined_here_belongs_to_this_machine(config: Config, start: Nodes, run: Run) -> None:
    """Promise: `health` and `status` find a joined node on a host that runs none of the configured nodes."""
    (joined,) = others(5)
    JoinedIdentity(config.cluster.name, "ab" * 16, joined, (joined,)).write(
        config.data_path / "node5" / "identity.json"
    )
    here = discovery.with_joined(config)
    run_here(here, 5)
    start(joined, membership([joined]))
    assert run("health").stdout == "Up, admitted and caught up: node5.\n"
    assert "Nothing is running" not in run("status").stdout


def test_another_nodes_answer_does_not_count(config: Config, start: Nodes) -> None:
    """A different node responds at the address that the configuration gives for node0."""
    run_here(config, 1)
    wrong = replace(config.nodes[0], id=7, name="other")
    start(wrong, membership([wrong]))
    seen = discovery.discover(config).nodes[0]
    assert (seen.status, str(seen.error)) == (None, "its address is in use by other of the cluster 'local'")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            {"admitted": False, "notice": "its disk is not known"},
            "is not admitted to the cluster: its disk is not known",
        ),
        (
            {"awaited_cluster_id": "ab"},
            "has no data and is not a member yet; its clients have to use another node. Run: ",
        ),
        ({"disk_full": True, "disk_free_bytes": 7 << 20}, "is full: 7 MiB left"),
        (
            {"transfers": [{"role": "receiving", "bytes_done": 432, "bytes_total": 1000}]},
            "is receiving a snapshot (43 % received)",
        ),
    ],
)
def test_health_says_what_a_node_lacks(
    config: Config, start: Nodes, run: Run, change: dict[str, object], message: str
) -> None:
    """Promise: the exit status is 1 even if a leader and a quorum serve. Without --all, only local nodes are
    checked.
    """
    run_here(config, 0)
    nodes = [start(one, membership(config.nodes)) for one in config.nodes]
    assert run("health").stdout == "Up, admitted and caught up: node0.\n"
    assert run("health", "--all").exit_code == 0
    nodes[1].status["consensus"] |= change
    assert run("health").exit_code == 0
    failed = run("health", "--all")
    assert failed.exit_code == 1
    assert f"node1 {message}" in failed.stdout
    assert run("status").exit_code == 0


def test_a_node_that_cannot_serve_is_unhealthy(config: Config, start: Nodes, run: Run) -> None:
    """Promise: the node's own readiness check counts, and the report shows how far the node is behind."""
    run_here(config, 1)
    nodes = [start(one, membership(config.nodes)) for one in config.nodes]
    nodes[1].refusal = "storage did not answer"
    assert run("health").stdout.startswith("node1 is not serving requests: storage did not answer; ")
    nodes[1].status["applied_index"] = 5
    message = "node1 is not serving requests and is 12 entries behind: storage did not answer; "
    assert run("health").stdout.startswith(message)
    result = run("status")
    assert message in result.stdout
    assert "follower, not ready" in result.stdout
    assert result.exit_code == 0
    nodes[1].status["not_ready_ms"] = 205_000
    message = "node1 is not serving requests and is 12 entries behind (for 3m25s): storage did not answer; "
    assert run("health").stdout.startswith(message)
    [row] = [row for row in json.loads(run("status", "--json").stdout)["nodes"] if row["node"] == "node1"]
    assert (row["ready"], row["not_ready_reason"], row["not_ready_ms"]) == (False, "storage did not answer", 205_000)


def test_nodes_that_do_not_serve_do_not_count_toward_the_quorum(config: Config, start: Nodes, run: Run) -> None:
    """Promise: `status` counts only the nodes whose /health/ready succeeds.

    Planted bug: it counts every node that responds and knows a leader.
    """
    run_here(config, 0)
    nodes = [start(one, membership(config.nodes)) for one in config.nodes]
    assert run("status").exit_code == 0
    for node in nodes[1:]:
        node.refusal = "no leader confirmed the read in time"
    assert run("status").exit_code == 1


def test_why_and_since_when_a_node_is_down(config: Config, start: Nodes, run: Run) -> None:
    """Promise: `status` and `health` report the cause, and the duration as measured by the leader."""
    run_here(config, 0)
    nodes = [start(one, membership(config.nodes)) for one in config.nodes[:2]]
    for node, ms in zip(nodes, (205_000, 999_000), strict=True):
        others = [{"id": 1 - node.status["id"], "connected": True, "disconnected_ms": None}]
        node.status["consensus"]["peers"] = [{"id": 2, "connected": False, "disconnected_ms": ms}, *others]
    message = "node2 is down (for 3m25s): connection refused; "
    result = run("health", "--all").stdout.splitlines()
    assert [one.partition(" restart ")[0] for one in result] == [
        f"Only 2 of 3 voters are up (for 3m25s); if one more is lost, writes are refused. Run: {program()}",
        f"{message}its clients have to use another node. Run: {program()}",
    ]
    waited = run("status", "--wait", "0")
    assert waited.exit_code == 1
    assert message in waited.stdout
    assert run("status").exit_code == 0


def launch_here(config: Config) -> None:
    """Register the test process as the launcher of this cluster."""
    run_here(config, 0)
    record.write(config, config.data_path / "c.toml", ProcessIdentity.of(os.getpid()), 0.0)


def test_status_reports_the_cluster_that_it_has_waited_for(
    config: Config, start: Nodes, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: whether anything runs is decided before the wait."""

    def launch(_ms: float) -> None:
        launch_here(replace(config, nodes=config.nodes[:1]))
        start(config.nodes[0], membership(config.nodes[:1]))

    monkeypatch.setattr(clock, "sleep_ms", launch)
    waited = run("status", "--wait", "600")
    assert waited.exit_code == 0, waited.output
    assert f"launcher: pid {os.getpid()}" in waited.stdout
    assert "Nothing is running" not in waited.stdout


@pytest.mark.parametrize("command", ["get a", "status"])
def test_a_cluster_with_other_data_on_these_ports_is_named(
    config: Config, start: Nodes, run: Run, command: str
) -> None:
    start(config.nodes[0], membership(config.nodes))
    assert f"Another process is listening on 127.0.0.1:{config.nodes[0].http_port}" in run(*command.split()).output
    other = replace(config, data_dir=f"{config.data_path}2")
    launch_here(other)
    assert f"To use it, add --data {other.data_path}" in run(*command.split()).output


def test_data_commands_leave_cached_nodes_that_are_gone_or_fail(
    config: Config, start: Nodes, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: the nodes are cached for a minute, whatever happens to them."""
    used: list[list[str]] = []

    def connect(_self: object, nodes: list[str], **_: object) -> None:
        used.append(nodes)
        raise Unavailable("there is no leader") if len(used) == 3 else SystemExit

    monkeypatch.setattr(Client, "__init__", connect)
    monkeypatch.setattr(hosts, "is_loopback", lambda _host: False)
    lost = start(config.nodes[0], membership(config.nodes))
    run("get", "a")
    lost.close()
    old = start(config.nodes[1], membership(config.nodes))
    run("get", "a")
    run("get", "a")
    old.refusal = "there is no leader"
    start(config.nodes[2], membership(config.nodes))
    run("get", "a")
    assert used == [[config.node(node).http_url] for node in (0, 1, 1, 2)]


def test_no_local_nodes_to_check(run: Run) -> None:
    refused = run("health")
    assert refused.exit_code == 1
    assert "no cluster member was found in" in refused.stderr
    assert "--all" in refused.stderr


def test_nodes_on_other_machines_are_always_queried(config: Config) -> None:
    """Promise: `status` works on a machine where no node runs."""
    assert not discovery.may_run_elsewhere(config)
    far = [replace(one, host="vault.internal") for one in config.nodes]
    assert discovery.may_run_elsewhere(configuration.with_nodes(config, far, "here"))


def test_warnings_are_shown_and_do_not_make_a_node_unhealthy(config: Config, start: Nodes, run: Run) -> None:
    """Promise: a warning does not block scripts that wait for healthy members between restarts."""
    run_here(config, 1)
    nodes = [start(one, membership(config.nodes)) for one in config.nodes]
    nodes[1].status["consensus"]["sync"] = {"typical_ms": 300, "since_ms": 1}
    health_result = run("health")
    assert health_result.exit_code == 0
    assert "The disk of node1 takes 300 ms per sync" in health_result.stdout
    assert "Up, admitted and caught up: node1." in health_result.stdout
    result = json.loads(run("status", "--json").stdout)
    assert [(one["code"], one["node"]) for one in result["findings"]] == [("slow_disk", "node1")]
    assert result["troubles"][0].startswith(result["findings"][0]["sentence"])


@pytest.mark.parametrize(("role", "exit_code"), [("learner", 0), ("voter", 1)])
def test_waiting_for_the_voters_ignores_a_learner_that_is_off(
    config: Config, start: Nodes, run: Run, role: str, exit_code: int
) -> None:
    run_here(config, 0)
    members = membership(config.nodes)
    members["members"][2]["role"] = role
    for node in config.nodes[:2]:
        start(node, members)
    assert run("status", "--wait", "0").exit_code == 1
    waited = run("status", "--wait", "0", "--voters", "--json")
    assert (waited.exit_code, "node2 is not responding" in waited.stdout) == (exit_code, True)
    assert "needs --wait" in run("status", "--voters").stderr


def test_broken_links_delay_a_restart_but_leave_the_nodes_healthy(config: Config, start: Nodes, run: Run) -> None:
    """Otherwise one broken link would fail a readiness probe that runs `health` on every node at once."""
    run_here(config, 0)
    for node in [start(one, membership(config.nodes)) for one in config.nodes]:
        me = node.status["id"]
        node.status["consensus"]["peers"] = [
            {"id": peer, "connected": {me, peer} != {1, 2}} for peer in range(3) if peer != me
        ]
    for words, exit_code in ((["health"], 0), (["health", "--all"], 0), (["status", "--wait", "0"], 1)):
        result = run(*words)
        assert (result.exit_code, "Too few voters can reach each other" in result.stdout) == (exit_code, True)
