"""Tests of turning the most up-to-date survivor into a new cluster after most or all voters are permanently lost."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
import redis

from bench.harness.cluster import ROOT, HttpReply, LocalCluster, kill_now
from bench.harness.nodes import StandaloneCluster
from bench.load import steady
from bench.load.steady import Writer, lost_writes, running
from tests.maintenance.survivors import values_in
from tests.system.conftest import secure_in_ci
from tests.system.test_five_nodes import wait_until

pytestmark = pytest.mark.system

RATE = 60.0
BUMP = 1_000_000_000


def write_once(cluster: LocalCluster, node: int) -> HttpReply:
    headers = {"Idempotency-Key": "order-1"}
    return cluster.request(node, "POST", "/key/position/increment", b'{"by": 5}', headers)


def last_entry(data: Path) -> tuple[int, int]:
    """Return the term and index of the last log entry, as `log verify` shows them to an operator."""
    command = [sys.executable, str(ROOT / "launcher.py"), "log", "verify", str(data)]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    found = re.search(r"The last entry has term (\d+) and index (\d+)\.", output)
    assert found is not None, output
    return int(found[1]), int(found[2])


def kill_for_good(cluster: LocalCluster, lost: list[int], writer: Writer) -> None:
    """Kill all `lost` nodes at once while `writer` is writing."""
    pids = [cluster.pids(node) for node in lost]
    with patch.object(steady, "_GIVE_UP_MS", 1_000), running(writer):
        wait_until(lambda: len(writer.acknowledged) > 200, "two hundred writes")
        for node in pids:
            kill_now(node)


@pytest.fixture
def cluster(is_secure: bool) -> Iterator[LocalCluster]:
    with LocalCluster(5, is_secure=is_secure) as running_cluster:
        yield running_cluster
    assert running_cluster.processes() == [], "processes outlived the stop of the cluster"


@pytest.mark.long
@secure_in_ci
def test_a_cluster_that_lost_its_majority_goes_on_from_the_best_survivor(cluster: LocalCluster, tmp_path: Path) -> None:
    """Promise: all data of any survivor is kept, new revisions are higher, and a retried write is not executed again.
    The other survivor rejoins without its old data, and new nodes replace the lost ones.
    """
    leader = cluster.leader()
    lost = [leader, *[node for node in range(5) if node != leader][:2]]
    left = [node for node in range(5) if node not in lost]
    first = write_once(cluster, left[0])
    assert first.status == 200
    writer = Writer(cluster, RATE)
    kill_for_good(cluster, lost, writer)

    assert cluster.launch("backup", str(tmp_path / "all"), is_checked=False).returncode == 1
    output = cluster.launch("backup", "--local", str(tmp_path / "running"), "--node", f"node{left[0]}").stdout
    assert f"contains the writes that node{left[0]} had applied" in output
    data = {node: cluster.directory / f"node{node}" for node in left}
    refused = cluster.launch("recover", "--yes", "--from", str(data[left[0]]), is_checked=False)
    assert "is in use by pid" in refused.stderr
    cluster.stop()
    for node in lost:
        shutil.rmtree(cluster.directory / f"node{node}")

    survived: set[str] = set()
    for node in left:
        cluster.launch("backup", "--local", str(tmp_path / f"node{node}"), "--node", f"node{node}")
        survived |= {key.decode() for key in values_in(tmp_path / f"node{node}")}
    worse, best = sorted(left, key=lambda node: last_entry(data[node]))
    if last_entry(data[worse]) < last_entry(data[best]):
        refused = cluster.launch("recover", "--yes", "--from", str(data[worse]), is_checked=False)
        assert f"{data[best]} has newer data" in refused.stderr
    cluster.launch("recover", "--yes", "--from", str(data[best]))

    cluster.start()
    cluster.launch("status", "--wait", "60")
    again = write_once(cluster, best)
    assert (again.status, again.json, again.headers["idempotent-replayed"]) == (200, first.json, "true")
    new = cluster.put(best, "new", "written")
    assert int(new.headers["etag"].strip('"')) > BUMP
    assert cluster.launch("members", "--json").stdout.count('"voter"') == 5
    writer.acknowledged = {key: value for key, value in writer.acknowledged.items() if key in survived}
    assert len(writer.acknowledged) > 100, "hardly anything survived: the test is void"
    assert lost_writes(cluster, writer) == []
    cluster.digests()


@pytest.mark.long
def test_a_learner_at_another_site_becomes_the_cluster() -> None:
    """This follows docs/operating/disasters.md. The learner joined later, so the configuration lists only lost
    nodes.
    """
    voter, learner, new = range(3)
    with StandaloneCluster(3, founders=1) as cluster:
        cluster.join(learner, via=voter)
        wait_until(lambda: write_once(cluster, voter).status == 200, "a write")
        wait_until(lambda: cluster.get(learner, "position", "stale") == "5", "the learner has the write")
        cluster.kill(voter)
        shutil.rmtree(cluster.data_of(voter))

        cluster.terminate(learner)
        cluster.launch("recover", "--yes", "--from", str(cluster.data_of(learner)))
        cluster.join(learner, via=voter)  # its usual command works, although the voter is gone
        wait_until(lambda: cluster.put(learner, "after", "1").status == 200, "the learner leads")
        assert cluster.get(learner, "position") == "5"

        cluster.join(new, via=learner)
        wait_until(lambda: cluster.get(new, "after") == "1", "the new node has the data")
        with redis.Redis(port=cluster.ports(new)["native"]) as client:
            assert client.wait(1, 0) == 0, "a learner is not certain to have a write"
            wait_until(lambda: bool(cluster.launch("promote", f"node{new}")), "a promotion")
            wait_until(lambda: client.wait(1, 0) == 1, "WAIT counts the new voter")
        assert cluster.digests(among=[learner, new])["revision"] > BUMP
