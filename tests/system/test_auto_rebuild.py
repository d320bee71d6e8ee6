"""Tests that nodes with damaged or lost data rebuild themselves if `cluster.auto_rebuild` is set."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from bench.load.steady import Writer, lost_writes, running
from tests import fork_server
from tests.processes import wait_until
from tests.system.conftest import secure_in_ci, short_start_wait
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import NS_PER_S

pytestmark = [pytest.mark.system, pytest.mark.long]

NODES = 3
RATE = 30.0
SETTINGS = {"cluster.auto_rebuild": "true"}


@pytest.fixture
def cluster(is_secure: bool) -> Iterator[LocalCluster]:
    with LocalCluster(NODES, settings=SETTINGS, is_secure=is_secure) as running_cluster:
        yield running_cluster
    assert running_cluster.processes() == [], "processes outlived the stop of the cluster"


def follower_of(cluster: LocalCluster) -> int:
    leader = cluster.leader()
    return next(node for node in range(NODES) if node != leader)


def damage(cluster: LocalCluster, node: int, part: str) -> None:
    """Corrupt the files in one directory of a stopped node, or delete all its data if `part` is "all"."""
    if part == "all":
        shutil.rmtree(cluster.directory / f"node{node}")
        return
    for path in (cluster.directory / f"node{node}" / part).iterdir():
        path.write_bytes(b"\x5a" * 4_096)


def findings_of(cluster: LocalCluster, node: int, seen_by: int) -> list[dict[str, Any]]:
    """Return the findings about `node` that the node `seen_by` reports."""
    try:
        found = cluster.request(seen_by, "GET", "/cluster/health").json["findings"]
    except (Unavailable, Unknown):
        return []
    return [finding for finding in found if finding["node"] == f"node{node}"]


def is_voter_again(cluster: LocalCluster, node: int, seen_by: int) -> bool:
    rows = cluster.request(seen_by, "GET", "/cluster/members").json.get("members", [])
    return any(
        row["name"] == f"node{node}" and row["role"] == "voter" and row["connected"] and row["caught_up"]
        for row in rows
    ) and not list(cluster.directory.glob("*.rebuild.json"))


@pytest.mark.parametrize("part", ["log", "db", "all"])
def test_a_damaged_follower_is_rebuilt_automatically(cluster: LocalCluster, part: str) -> None:
    """Promise: a damaged or wiped follower becomes a voter with all data again, without an operator. Its old data is
    kept, and no acknowledged write is lost.
    """
    writer = Writer(cluster, RATE)
    with running(writer):
        wait_until(lambda: len(writer.acknowledged) > 30, "thirty writes")
        victim = follower_of(cluster)
        other = next(node for node in range(NODES) if node != victim)
        writer.nodes = [node for node in range(NODES) if node != victim]
        before = cluster.full_status(victim)["consensus"]["membership"]
        cluster.kill(victim)
        damage(cluster, victim, part)
        cluster.launch("restart", f"node{victim}", is_checked=False)
        wait_until(
            lambda: list(cluster.directory.glob("*.damaged-*")) and is_voter_again(cluster, victim, seen_by=other),
            "rebuild finished",
        )
    assert lost_writes(cluster, writer) == []
    cluster.digests()
    if part != "all":
        [moved] = cluster.directory.glob(f"node{victim}.damaged-*")
        assert any(path.read_bytes().startswith(b"\x5a" * 100) for path in (moved / part).iterdir())
    log_ids = [
        {row["id"]: row["incarnation"] for row in membership["members"]}
        for membership in (before, cluster.full_status(victim)["consensus"]["membership"])
    ]
    assert log_ids[0][victim] != log_ids[1][victim], "the node has the identity of the log that it lost"


@secure_in_ci
def test_no_node_is_rebuilt_while_another_is_down(is_secure: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: the rebuild is refused even though the remaining nodes are a quorum. A finding gives the reason and the
    manual command, no data is moved, and the node is rebuilt once the other one is back.
    """
    monkeypatch.setitem(fork_server.CONSTANTS, "vaultdb.supervisor.rebuild:_RETRY_NS", 5 * NS_PER_S)
    with LocalCluster(5, settings=SETTINGS, is_secure=is_secure) as cluster:
        leader = cluster.leader()
        victim, other, third = [node for node in range(5) if node != leader][:3]
        cluster.kill(other)
        cluster.kill(victim)
        damage(cluster, victim, "log")
        with short_start_wait():
            cluster.launch("restart", f"node{victim}", is_checked=False)

        refusals: list[dict[str, Any]] = []

        def is_refused() -> bool:
            found = findings_of(cluster, victim, seen_by=third)
            refusals.extend(one for one in found if "is not being rebuilt automatically" in one["sentence"])
            return bool(refusals)

        wait_until(is_refused, "the refusal is told")
        [refusal] = refusals
        assert refusal["code"] == "rebuild"
        assert f"node{other} must be up and caught up first" in refusal["sentence"]
        assert f"rebuild node{victim}" in refusal["command"]
        assert not list(cluster.directory.glob("*.damaged-*"))
        cluster.restart(other)
        wait_until(lambda: is_voter_again(cluster, victim, seen_by=third), "the node is rebuilt")
        cluster.digests()


def test_by_default_a_damaged_node_stays_down() -> None:
    with LocalCluster(NODES) as cluster:
        victim = follower_of(cluster)
        cluster.kill(victim)
        damage(cluster, victim, "log")
        failed = cluster.launch("restart", f"node{victim}", is_checked=False)
        assert "CORRUPT_DATA" in failed.stderr
        assert not list(cluster.directory.glob("*.damaged-*"))
        leader = cluster.leader(among=[node for node in range(NODES) if node != victim])
        assert len(cluster.request(leader, "GET", "/cluster/members").json["members"]) == NODES
