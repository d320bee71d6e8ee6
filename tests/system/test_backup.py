"""Tests of backing up a real cluster under load, restoring clusters from backups, and rebuilding nodes."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from bench.harness.cluster import ROOT, LocalCluster
from bench.harness.nodes import StandaloneCluster
from bench.load.steady import Writer, lost_writes, running
from tests.system.conftest import secure_in_ci, short_start_wait
from tests.system.test_five_nodes import wait_until

pytestmark = pytest.mark.system

NODES = 3
RATE = 30.0
REVISIONS_BUMP = 1_000_000_000


@pytest.fixture
def cluster(is_secure: bool) -> Iterator[LocalCluster]:
    with LocalCluster(NODES, is_secure=is_secure) as running_cluster:
        yield running_cluster
    assert running_cluster.processes() == [], "processes outlived the stop of the cluster"


@pytest.fixture
def other(is_secure: bool) -> Iterator[LocalCluster]:
    """A second cluster with its own directory and ports, not started yet."""
    prepared = LocalCluster(NODES, is_secure=is_secure)
    yield prepared
    prepared.close()
    assert prepared.processes() == []


def cluster_id_of(cluster: LocalCluster, node: int = 0) -> str:
    found: str = cluster.full_status(node)["consensus"]["membership"]["cluster_id"]
    return found


def backed_up_under_load(cluster: LocalCluster, writer: Writer, directory: Path, *options: str) -> dict[str, str]:
    """Make a backup while `writer` keeps writing. Return the writes that were acknowledged before the backup began."""
    with running(writer):
        wait_until(lambda: len(writer.acknowledged) > 60, "sixty writes")
        before = dict(writer.acknowledged)
        output = cluster.launch("backup", str(directory), *options).stdout
        since = len(writer.acknowledged)
        wait_until(lambda: len(writer.acknowledged) > since + 20, "twenty writes more")
    assert not writer.given_up, "the backup stopped writes"
    assert since > len(before), "nothing was written meanwhile: the test is void"
    assert "keys" in output
    return before


@pytest.mark.long
@secure_in_ci
def test_a_restored_cluster_is_a_new_one_with_every_write_and_higher_revisions(
    cluster: LocalCluster, other: LocalCluster, tmp_path: Path
) -> None:
    """A cluster is backed up, written to, and restored from the backup.

    The restored cluster has a new cluster id and every write acknowledged before the backup began. It issues only
    revisions that the old cluster never used, so clients cannot mistake a new value for an old one. Its nodes agree,
    and it survives the loss of one. A watch that resumes from a revision of the old cluster is notified of the gap.

    Planted bugs: the revision is not bumped; the log starts at index 0 although the database does not.
    """
    directory = tmp_path / "backup"
    writer = Writer(cluster, RATE)
    before = backed_up_under_load(cluster, writer, directory)
    old_revisions = [cluster.full_status(node)["revision"] for node in range(NODES)]
    old_id = cluster_id_of(cluster)
    checkpoints = [cluster.directory / f"node{node}" / "checkpoints" for node in range(NODES)]
    wait_until(lambda: not any(any(path.iterdir()) for path in checkpoints if path.exists()), "a tidy disk")
    cluster.stop()

    command = [sys.executable, str(ROOT / "launcher.py"), "backup", "verify", str(directory)]
    assert "is intact" in subprocess.run(command, capture_output=True, text=True, check=True).stdout
    other.launch("restore", str(directory))
    refused = other.launch("restore", str(directory), is_checked=False)
    assert refused.returncode == 1
    assert "data already exists" in refused.stderr
    other.start()
    writer.acknowledged = before
    assert lost_writes(other, writer) == []
    first = other.put(0, "first", "of the new cluster")
    assert first.status == 200
    assert int(first.headers["etag"].strip('"')) > max(old_revisions) + REVISIONS_BUMP // 2
    assert cluster_id_of(other) != old_id
    resumed = other.request(0, "GET", f"/watch?from_revision={max(old_revisions)}")
    assert "event: compacted" in resumed.body.decode(), "a watch of the old cluster would go on with a gap"
    other.digests()

    victim = next(node for node in range(NODES) if node != other.leader())
    other.kill(victim)
    assert other.put(other.leader(but=victim, among=[n for n in range(NODES) if n != victim]), "k", "v").status == 200
    other.restart(victim)
    assert other.digests()["revision"] == int(first.headers["etag"].strip('"')) + 1


@pytest.mark.long
@secure_in_ci
def test_a_restored_cluster_may_have_one_node(cluster: LocalCluster, tmp_path: Path) -> None:
    directory = tmp_path / "backup"
    leader = cluster.leader()
    assert cluster.put(0, "k", "v").status == 200
    entry = cluster.request(0, "POST", "/append?prefix=tape/", b"v").json["key"]
    assert cluster.request(0, "DELETE", f"/key/{entry}").status == 200
    cluster.launch("backup", "create", "--node", f"node{(leader + 1) % NODES}", str(directory))  # a follower
    cluster.stop()
    alone = LocalCluster(1)
    try:
        alone.launch("restore", str(directory), "--bump-revisions", "10")
        alone.start()
        assert alone.get(0, "k") == "v"
        assert alone.put(0, "k", "w").headers["etag"] == '"14"'
        assert alone.request(0, "POST", "/append?prefix=tape/", b"w").json["number"] == 2, "the counter was kept"
    finally:
        alone.close()


def restored_in_part(cluster: LocalCluster, tmp_path: Path, forgotten: Sequence[int]) -> None:
    """Back up, write more, change the leader, stop, and restore in place. The `forgotten` nodes keep their old data."""
    with running(writer := Writer(cluster, RATE)):
        wait_until(lambda: len(writer.acknowledged) > 20, "twenty writes")
        cluster.launch("backup", str(tmp_path / "backup"))
        cluster.launch("transfer")
        since = len(writer.acknowledged)
        wait_until(lambda: len(writer.acknowledged) > since + 20, "twenty writes more")
    cluster.stop()
    for node in range(NODES):
        (cluster.directory / f"node{node}").rename(tmp_path / f"node{node}")
    cluster.launch("restore", str(tmp_path / "backup"))
    for node in forgotten:
        shutil.rmtree(cluster.directory / f"node{node}")
        (tmp_path / f"node{node}").rename(cluster.directory / f"node{node}")
    with short_start_wait():
        cluster.launch("start", "--detach", is_checked=False)  # fails, because not all nodes can serve
    alone = forgotten[0] if len(forgotten) == 1 else 0
    wait_until(lambda: cluster.full_status(alone)["consensus"]["foreign"], "the other cluster has contacted the node")


@pytest.mark.long
@secure_in_ci
def test_a_node_of_the_old_cluster_is_ignored(cluster: LocalCluster, tmp_path: Path) -> None:
    """The node that was not restored has the same ports, id and cluster name as a restored one, but a longer log and a
    higher term. It neither leads nor votes, and can be rebuilt like a damaged node.
    """
    restored_in_part(cluster, tmp_path, forgotten=[2])
    wait_until(lambda: cluster.put(0, "k", "v").status == 200, "a write to the restored cluster")
    revision = int(cluster.put(0, "k", "v").headers["etag"].strip('"'))
    assert revision > REVISIONS_BUMP
    assert cluster.full_status(2)["revision"] < REVISIONS_BUMP
    cluster.launch("rebuild", "node2")
    assert cluster.digests()["revision"] == revision


@pytest.mark.long
def test_an_old_cluster_that_still_runs_does_not_take_a_restored_node(
    cluster: LocalCluster, tmp_path: Path, is_secure: bool
) -> None:
    """Two of three nodes were not restored, so they are a quorum of the old cluster, which keeps serving. The restored
    node follows no leader and keeps its data.

    Planted bug: a restored node has no cluster id, and accepts the first peer that contacts it.
    """
    restored_in_part(cluster, tmp_path, forgotten=[1, 2])
    wait_until(lambda: cluster.put(1, "k", "v").status == 200, "a write to the old cluster")
    assert int(cluster.put(1, "k", "v").headers["etag"].strip('"')) < REVISIONS_BUMP
    status = cluster.full_status(0)
    assert (status["leader_id"], status["revision"] > REVISIONS_BUMP) == (None, True), status
    assert cluster.request(0, "GET", "/key/k?consistency=stale").status == (503 if is_secure else 404)


@pytest.mark.long
@pytest.mark.parametrize("damaged", ["log", "db"])
@secure_in_ci
def test_a_node_with_a_damaged_disk_is_rebuilt_by_one_command(cluster: LocalCluster, damaged: str) -> None:
    """A node's log or database is destroyed. The cluster keeps serving, `rebuild` copies the data to
    the node and makes it a voter again, and no acknowledged write is lost.
    """
    writer = Writer(cluster, RATE)
    with running(writer):
        wait_until(lambda: len(writer.acknowledged) > 30, "thirty writes")
        victim = next(node for node in range(NODES) if node != cluster.leader())
        others = [node for node in range(NODES) if node != victim]
        writer.nodes = others
        cluster.kill(victim)
        for path in (cluster.directory / f"node{victim}" / damaged).iterdir():
            path.write_bytes(b"\x5a" * 4_096)
        cluster.launch("restart", f"node{victim}", is_checked=False)  # the node fails now or a little later
        output = cluster.launch("rebuild", f"node{victim}").stdout
        assert f"node{victim} is rebuilt" in output
        again = cluster.launch("rebuild", "node9", is_checked=False)
        assert "node9 is not a member of the cluster" in again.stderr
    assert lost_writes(cluster, writer) == []
    cluster.digests()
    moved = list(cluster.directory.glob(f"node{victim}.damaged-*"))
    assert len(moved) == 1
    assert (moved[0] / damaged).is_dir()
    members = cluster.launch("members", "--json").stdout
    assert members.count('"voter"') == NODES


@pytest.mark.long
def test_rebuilding_needs_a_quorum_and_for_the_leader_also_force(cluster: LocalCluster) -> None:
    assert cluster.put(0, "k", "v").status == 200
    leader = cluster.leader()
    refused = cluster.launch("rebuild", f"node{leader}", is_checked=False)
    assert "is the leader" in refused.stderr
    cluster.launch("rebuild", f"node{leader}", "--force", "--discard")
    cluster.digests()
    assert not list(cluster.directory.glob("*.damaged-*"))
    assert not list(cluster.directory.glob("*.rebuild.*"))

    one, two = set(range(NODES)) - {cluster.leader()}
    cluster.kill(one)
    refused = cluster.launch("rebuild", f"node{two}", is_checked=False)
    assert "can reach 1 of the other voters, but a quorum requires 2" in refused.stderr
    assert cluster.put(two, "k", "w").status == 200, "the refusal has changed something"


@pytest.mark.long
@secure_in_ci
def test_a_wiped_node_of_a_restored_cluster_is_rebuilt(
    cluster: LocalCluster, other: LocalCluster, tmp_path: Path
) -> None:
    """The restored cluster's log begins at the backup, so the node needs a snapshot."""
    assert cluster.put(0, "k", "v").status == 200
    cluster.launch("backup", str(tmp_path / "backup"))
    cluster.stop()
    other.launch("restore", str(tmp_path / "backup"))
    other.start()
    assert other.put(0, "l", "w").status == 200
    wiped = next(node for node in range(NODES) if node != other.leader())
    other.kill(wiped)
    shutil.rmtree(other.directory / f"node{wiped}")
    other.launch("rebuild", f"node{wiped}", "--discard")
    other.digests()
    assert other.get(wiped, "k", "stale") == "v"


@pytest.mark.long
@secure_in_ci
def test_a_node_without_a_launcher_is_rebuilt_too(tmp_path: Path, is_secure: bool) -> None:
    """Without a launcher, `rebuild` stops the node and asks the operator to start it again with its usual command."""
    with StandaloneCluster(NODES, is_secure=is_secure) as cluster:
        assert cluster.put(0, "k", "v").status == 200
        victim = next(node for node in range(NODES) if node != cluster.leader())
        command = cluster.command("rebuild", f"node{victim}")
        with (tmp_path / "errors").open("w") as errors:
            rebuild = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True)
        assert rebuild.stdout is not None
        messages = []
        for line in rebuild.stdout:
            messages.append(line)
            if "start it now" in line:
                cluster.run(victim)
        assert rebuild.wait(60) == 0, (messages, (tmp_path / "errors").read_text())
        assert cluster.get(victim, "k") == "v"
        cluster.digests()
    assert cluster.processes() == []
