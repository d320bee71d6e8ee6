"""Tests of an operator's everyday commands, on a plain and on a secure cluster.

The tests of founding, membership, backups, rebuilds and recovery are in separate files, and also use both kinds.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import ROOT, LocalCluster
from bench.harness.nodes import StandaloneCluster
from tests.processes import PATIENCE_S, wait_until
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from tests.system.conftest import secure_in_ci
from vaultdb.net import tokens
from vaultdb.versions import NEWEST

pytestmark = [pytest.mark.system, pytest.mark.long]

NODES = 3


@pytest.fixture(scope="module")
def cluster(is_secure: bool) -> Iterator[LocalCluster]:
    """A cluster shared by the module. Each test must leave all nodes running."""
    with LocalCluster(NODES, is_secure=is_secure) as running:
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


def roles(cluster: LocalCluster) -> dict[str, str]:
    return {row["name"]: row["role"] for row in json.loads(cluster.launch("members", "--json").stdout)["members"]}


def test_the_commands_that_inspect_a_cluster(cluster: LocalCluster) -> None:
    cluster.launch("status", "--wait", str(int(PATIENCE_S)))
    assert roles(cluster) == {f"node{node}": "voter" for node in range(NODES)}
    wait_until(lambda: cluster.launch("health", "--all", is_checked=False).returncode == 0, "all are healthy")
    assert "ports" in cluster.launch("doctor").stdout
    assert "commands" in cluster.launch("cluster", "version").stdout
    cluster.launch("log-level", "info", "node1")
    assert "log level changed" in cluster.launch("logs", "node1", "-n", "1000").stdout
    wait_until(lambda: cluster.launch("silence", "node1", "1h", is_checked=False).returncode == 0, "the monitor is up")
    assert "node1" in cluster.launch("silence").stdout


def test_keys_are_exported_and_imported(cluster: LocalCluster, tmp_path: Path) -> None:
    cluster.launch("put", "prices/AAPL", "187.44")
    cluster.launch("export", str(tmp_path / "prices.jsonl"), "--prefix", "prices/")
    cluster.launch("del", "prices/AAPL")
    cluster.launch("import", str(tmp_path / "prices.jsonl"))
    assert cluster.launch("get", "prices/AAPL").stdout == "187.44\n"


def test_nodes_are_killed_restarted_and_stopped(cluster: LocalCluster, tmp_path: Path) -> None:
    """The last node's api process restarts without a quorum, so it knows no leader when it is inspected."""
    cluster.launch("put", "kept", "yes")
    cluster.launch("transfer", "node0")
    cluster.kill(1, "storage")
    cluster.restart(2)
    cluster.digests()
    cluster.kill(1)
    cluster.kill(2)
    cluster.kill(0, "api")

    def status() -> str:
        return cluster.launch("status", is_checked=False).stdout

    wait_until(lambda: "only 1 of 3 voters" in status().lower(), "status reports the lost quorum")
    assert "node2" in cluster.launch("members", "--stale").stdout
    cluster.launch("backup", "--local", str(tmp_path / "backup"), "--node", "node0")
    cluster.restart(1)
    assert cluster.launch("stop").stdout == "The cluster is stopped.\n"
    assert cluster.processes() == []
    cluster.start()
    assert cluster.launch("get", "kept").stdout == "yes\n"


def test_a_node_joins_is_promoted_and_is_removed(cluster: LocalCluster, tmp_path: Path, is_secure: bool) -> None:
    """The joined node uses a separate data directory, so `stop` cannot stop it and must report that."""
    if is_secure:
        cluster.launch("config", "keys", "node3", "--host", cluster.host)
    seed = f"{'https' if is_secure else 'http'}://{cluster.host}:{cluster.base_port}"
    command = cluster.command("node", "--join", seed, "--name", "node3", "--data", str(tmp_path))
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as joined:
        try:
            wait_until(lambda: cluster.launch("promote", "node3", is_checked=False).returncode == 0, "it has a vote")
            cluster.launch("status", "--wait", str(int(PATIENCE_S)))
            stopped = cluster.launch("stop").stdout.splitlines()
            assert stopped[0] == "Stopped on this machine: node0, node1, node2."
            assert stopped[1].endswith(f"data directories: node3 ({cluster.host}:{cluster.base_port + 3}).")
            cluster.start()
            cluster.launch("remove", "node3")
        finally:
            joined.terminate()
    assert "node3" not in roles(cluster)


def test_new_machines_are_added_while_the_old_one_keeps_running(
    is_secure: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old machine has neither the new configuration nor the new keys, and the operator's token is not the root
    token. The two new nodes are a majority of their configuration, but must not found a cluster.
    """
    cluster = StandaloneCluster(
        NODES, founders=1, settings={"cluster.founding_timeout_ms": "5000"}, is_secure=is_secure
    )
    if is_secure:
        lines = (cluster.directory / "keys/peers").read_text().splitlines(keepends=True)
        (cluster.directory / "keys/old-peers").write_text("".join(line for line in lines if line.startswith("node0")))
        cluster.config_of(0).write_text(cluster.config_text([0]).replace("keys/peers", "keys/old-peers"))
    with cluster:
        assert cluster.put(0, "k", "v").status == 200
        if is_secure:
            token = cluster.launch("token", "create", "ann", "--may", "members", "--may", "metrics").stdout
            monkeypatch.setenv(tokens.VARIABLE, token)
        cluster.config_path.write_text(cluster.config_text(range(NODES)))
        for node in (1, 2):
            cluster.run(node, "--config", str(cluster.config_path), "--id", str(node))
        cluster.wait_until_up([1, 2])
        for node in (1, 2):
            cluster.launch("add", f"node{node}")
        assert roles(cluster) == {f"node{node}": "voter" for node in range(NODES)}

        cluster.launch("remove", "node2")
        cluster.terminate(2)
        shutil.rmtree(cluster.data_of(2))
        cluster.run(2, "--config", str(cluster.config_path), "--id", "2")
        cluster.wait_until_up([2])
        cluster.launch("add", "node2")
        assert cluster.get(2, "k") == "v"


@secure_in_ci
def test_release_0_2_0_is_upgraded(is_secure: bool) -> None:
    with MixedNodes(NODES, check_out(HERE / "3e3d948"), is_secure=is_secure) as cluster:
        cluster.check_writes()
        cluster.replace_all(ROOT)
        wait_until(lambda: cluster.launch("cluster", "upgrade", is_checked=False).returncode == 0, "it is upgraded")
        assert json.loads(cluster.launch("cluster", "version", "--json").stdout)["in_use"] == NEWEST._asdict()
        cluster.check_writes()
