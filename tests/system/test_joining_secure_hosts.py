"""Tests that a node can join and leave a secure cluster without copying any file to the other hosts."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial

import pytest

from bench.harness import network
from bench.harness.encrypted import SecureHostCluster
from tests.processes import wait_until
from vaultdb.net import tokens

pytestmark = [pytest.mark.system, pytest.mark.long]

NEW = 3


@pytest.fixture
def cluster() -> Iterator[SecureHostCluster]:
    """A cluster of three nodes, with a spare host for a fourth."""
    if reason := network.missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")
    with SecureHostCluster(4, founders=3) as running:
        yield running


def test_a_node_joins_with_a_one_time_token_and_is_locked_out_once_removed(cluster: SecureHostCluster) -> None:
    before = [(cluster.host_directory(node) / "keys/peers").read_text() for node in cluster.founders]
    host = cluster.network.address(NEW)
    token = _join(cluster)
    key = (cluster.host_directory(NEW) / "keys/peers").read_text().split()[-1]
    wait_until(lambda: all(len(keys) == 1 for keys in _public_keys(cluster).values()), "all have said their keys")
    assert _public_keys(cluster)[NEW] == [key]
    assert [(cluster.host_directory(node) / "keys/peers").read_text() for node in cluster.founders] == before

    again = cluster.request(1, "POST", "/cluster/members", b"{}", tokens.headers(token))
    assert again.status == 401
    assert "login refused" in _log(cluster, 1)

    cluster.terminate(NEW)
    cluster.start_joining(NEW, token)
    wait_until(partial(_is_ready, cluster, NEW), "node3 is back without a valid token")

    cluster.terminate(NEW)
    assert cluster.request(0, "DELETE", f"/cluster/members/{NEW}").status == 200
    cluster.run(NEW, "--config", str(cluster.config_of(NEW)), "--join", f"https://{host}:11000", "--name", "node3")
    for node in cluster.founders:
        wait_until(partial(_has_rejected, cluster, node, key), f"node{node} turns node3 away")


def test_a_node_that_was_away_lets_in_a_leader_that_joined_meanwhile(cluster: SecureHostCluster) -> None:
    """The new leader's key is in neither the returning node's log nor its key file, so its peers must send it.

    Planted bug: they do not.
    """
    cluster.terminate(2)
    _join(cluster)
    for path, body in (("members", {"change": "promote", "id": NEW}), ("leader", {"id": NEW})):
        reply = cluster.request(0, "POST", f"/cluster/{path}", json.dumps(body).encode())
        assert reply.status == 200, reply
    assert cluster.put(0, "meanwhile", "written").status == 200
    cluster.restart(2)
    wait_until(partial(_is_ready, cluster, 2), "node2 has caught up")

    def follows_the_new_node() -> bool:
        cluster.request(0, "POST", "/cluster/leader", json.dumps({"id": NEW}).encode())  # in case of an election
        return cluster.request(2, "GET", "/cluster/members").json.get("leader") == NEW

    wait_until(follows_the_new_node, "node2 follows node3")


def _join(cluster: SecureHostCluster) -> str:
    """Join a node as described in docs/operating/security.md. Return the join token once the node has the data."""
    host = cluster.network.address(NEW)
    cluster.copy_keys(cluster.administer("config", "keys", "node3", "--host", host, "--config", "production.toml"), NEW)
    with cluster.on_client_host():
        token = cluster.administer("token", "create", "node3", "--may", "join", "--config", "production.toml").strip()
    cluster.start_joining(NEW, token)
    wait_until(partial(_is_ready, cluster, NEW), "node3 has the data")
    return token


def _public_keys(cluster: SecureHostCluster) -> dict[int, list[str]]:
    return {row["id"]: row["public_keys"] for row in cluster.request(0, "GET", "/cluster/members").json["members"]}


def _has_rejected(cluster: SecureHostCluster, node: int, key: str) -> bool:
    return any("rejected a connection" in line and key in line for line in _log(cluster, node).splitlines())


def _log(cluster: SecureHostCluster, node: int) -> str:
    return (cluster.directory / f"node{node}.err").read_text(encoding="utf-8", errors="replace")


def _is_ready(cluster: SecureHostCluster, node: int) -> bool:
    """Return whether the node is ready. A node that is not listening yet counts as not ready."""
    return cluster._is_up(node) and cluster.request(node, "GET", "/health/ready").status == 200
