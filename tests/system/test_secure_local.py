"""Tests of a local cluster with TLS and CURVE: the commands, the monitor, imports, and a joining node."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.encrypted import CURVE, TLS, EncryptedCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb.net.tls import Trust, connection

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster() -> Iterator[EncryptedCluster]:
    with EncryptedCluster(3, TLS | CURVE) as running:
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


def test_commands_find_the_cluster_by_its_configuration(cluster: EncryptedCluster, tmp_path: Path) -> None:
    status = cluster.launch("status", "--wait", str(int(PATIENCE_S))).stdout
    assert "The cluster is available" in status
    assert f"https://127.0.0.1:{cluster.base_port}" in status
    cluster.launch("put", "prices/AAPL", "187.44")
    assert cluster.launch("get", "prices/AAPL").stdout == "187.44\n"
    cluster.launch("export", str(tmp_path / "prices.csv"), "--prefix", "prices/")
    assert "187.44" in (tmp_path / "prices.csv").read_text()
    cluster.launch("import", str(tmp_path / "prices.csv"), "--prefix", "copies/")
    cluster.launch("backup", str(tmp_path / "backup"))
    assert len(json.loads(cluster.launch("members", "--json").stdout)["members"]) == 3


def test_the_monitor_sees_the_nodes_and_speaks_tls(cluster: EncryptedCluster) -> None:
    def condition() -> str:
        http = connection("127.0.0.1", cluster.monitor_port, cluster.trust, PATIENCE_S)
        try:
            http.request("GET", "/api/state")
            return str(json.loads(http.getresponse().read())["cluster"]["condition"])
        finally:
            http.close()

    cluster.wait_for_monitor()
    wait_until(lambda: condition() == "serving", "the monitor to see that the cluster serves")
    plain = connection("127.0.0.1", cluster.monitor_port, None, PATIENCE_S)
    plain.request("GET", "/")
    answer = plain.getresponse()
    assert (answer.status, b"use https://" in answer.read()) == (400, True)


def test_a_restart_refuses_security_settings_that_all_nodes_share(cluster: EncryptedCluster) -> None:
    assert cluster.launch("restart", "node2", "--set", "security.cut_off_ms=30000").stderr == ""
    refused = cluster.launch("restart", "node2", "--set", "security.client_certs=optional", is_checked=False)
    assert (refused.returncode, "have changed (security.client_certs" in refused.stderr) == (1, True)


@pytest.mark.parametrize("client_certs", ["optional", "required"])
def test_a_cluster_with_client_certificates_is_healthy_and_can_be_maintained(client_certs: str, tmp_path: Path) -> None:
    cluster = EncryptedCluster(3, TLS | CURVE, {"security.client_certs": client_certs})
    cluster.trust = Trust(*(str(cluster.directory / "keys" / name) for name in ("ca.crt", "client.crt", "client.key")))
    with cluster:
        for node in range(3):
            cluster.restart(node)
            status = json.loads(cluster.launch("status", "--json", "--wait", str(int(PATIENCE_S))).stdout)
            assert "certificate" not in [finding["code"] for finding in status["findings"]]
        wait_until(lambda: cluster.request(0, "GET", "/cluster/health").status == 200, "a healthy cluster")
        cluster.launch("backup", str(tmp_path / "backup"))


@pytest.fixture
def own_cluster() -> Iterator[EncryptedCluster]:
    """A separate cluster for a test that changes the membership."""
    with EncryptedCluster(3, TLS | CURVE) as running:
        yield running


def test_a_node_joins_with_keys_of_its_own(own_cluster: EncryptedCluster) -> None:
    """Planted bug: the node is added to the cluster before its keys are checked."""
    cluster = own_cluster
    join = cluster.command("node", "--join", f"https://127.0.0.1:{cluster.base_port}", "--name", "node3")
    refused = subprocess.run(join, capture_output=True, text=True, timeout=90)
    assert "launcher.py config keys node3 --config " in refused.stderr
    assert len(json.loads(cluster.launch("members", "--json").stdout)["members"]) == 3
    cluster.launch("config", "keys", "node3", "--host", "127.0.0.1")
    joined = subprocess.Popen(join, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:

        def is_caught_up() -> bool:
            members = json.loads(cluster.launch("members", "--json").stdout)["members"]
            return any(row["name"] == "node3" and row["caught_up"] for row in members)

        wait_until(is_caught_up, "the new node to have all data")
    finally:
        joined.terminate()
        joined.wait(PATIENCE_S)


def test_a_cluster_that_runs_becomes_secure_by_a_short_stop() -> None:
    """Security is enabled as described in docs/operating/security.md, and then disabled again.

    Planted bug: the stored data depends on whether the cluster was created with keys.
    """
    with EncryptedCluster(3, {}) as cluster:
        plain, secure = list(cluster.settings), cluster.settings_with(TLS | CURVE)
        assert cluster.put(0, "before", "in the clear").status == 200
        for settings, trust in ((secure, Trust(f"{cluster.directory}/keys/ca.crt")), (plain, None)):
            cluster.stop()
            cluster.settings[:], cluster.trust = settings, trust
            cluster.start()
            assert cluster.get(1, "before") == "in the clear"
