"""Tests that real nodes get a snapshot when the entries they need have been truncated, even if processes are killed."""

from __future__ import annotations

import json
import random
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.faults.membership import Administrator
from bench.harness.nodes import StandaloneCluster
from bench.load.steady import Writer, lost_writes, running
from tests.patient import PATIENT_SETTINGS, PatientNodes
from tests.system.test_five_nodes import wait_until
from vaultdb import limits
from vaultdb.runtime.failpoints import ENVIRONMENT

pytestmark = [pytest.mark.system, pytest.mark.long]

SETTINGS = PATIENT_SETTINGS | {
    "log.segment_bytes": "65536",
    "log.retain_bytes": "65536",
    "storage.flush_interval_ms": "100",
}
"""With these settings, the log is truncated early."""
VALUE = "v" * 8_192
BINARY = "application/octet-stream"
PATIENCE_MS = 120_000


@pytest.fixture
def cluster() -> Iterator[StandaloneCluster]:
    with PatientNodes(4, founders=3, settings=SETTINGS) as running_nodes:
        yield running_nodes
    assert running_nodes.processes() == [], "processes outlived the stop of the cluster"


def figures(cluster: StandaloneCluster, node: int) -> dict[str, Any]:
    found: dict[str, Any] = cluster.full_status(node)["consensus"]
    return found


def fill(cluster: StandaloneCluster, prefix: str, *, requests: int = 12) -> None:
    """Write about 4 MiB by default, and wait until the leader has truncated all earlier entries from its log."""
    leader = cluster.leader(among=cluster.founders)
    last = figures(cluster, leader)["last_index"]
    for number in range(requests):
        body = json.dumps({f"{prefix}/{number}/{n}": VALUE for n in range(40)}).encode()
        reply = cluster.request(leader, "POST", "/key", body, {"Content-Type": "application/json"})
        assert reply.status == 200, reply
    wait_until(lambda: figures(cluster, leader)["log_base_index"] > last, "the log is cut", PATIENCE_MS)


def write_block(cluster: StandaloneCluster, node: int, number: int) -> None:
    """Write 128 KiB of incompressible data."""
    body = random.Random(number).randbytes(128 * limits.KIB)
    reply = cluster.request(node, "PUT", f"/key/block/{number}", body, {"Content-Type": BINARY})
    assert reply.status == 200, reply


def left_behind(cluster: StandaloneCluster, *, requests: int = 12) -> int:
    """Stop a follower, write until the leader has truncated entries that it needs, and return its id."""
    cluster.put(0, "first", "1")
    follower = next(node for node in cluster.founders if node != cluster.leader(among=cluster.founders))
    cluster.digests(among=cluster.founders)
    cluster.terminate(follower)
    fill(cluster, "missed", requests=requests)
    return follower


def others(cluster: StandaloneCluster, node: int) -> list[int]:
    return [other for other in cluster.founders if other != node]


def most_offers(cluster: StandaloneCluster, follower: int) -> int:
    """Return the most snapshots that any one node has offered. A busy machine may have elected another leader since."""
    return max(int(figures(cluster, node)["counters"]["snapshots_offered_total"]) for node in others(cluster, follower))


def assert_no_leftovers(cluster: StandaloneCluster) -> None:
    """Check that the files of finished snapshot transfers are deleted on all nodes."""

    def leftovers() -> list[str]:
        paths = [cluster.data_of(node) for node in cluster.founders]
        return [
            str(entry)
            for path in paths
            for entry in [*path.glob("received/*"), *path.glob("checkpoints/*"), *path.glob("db.replaced")]
        ]

    # After a minute, the sender would delete an idle checkpoint anyway.
    wait_until(lambda: not leftovers(), "nothing is left in received/ and checkpoints/", 50_000)


def test_a_follower_missing_compacted_entries_catches_up_from_a_snapshot(cluster: StandaloneCluster) -> None:
    """Writes continue during the transfer. One snapshot is enough, and all nodes end with the same state."""
    follower = left_behind(cluster)
    writer = Writer(cluster, 50.0, others(cluster, follower))
    with running(writer):
        cluster.restart(follower)
        wait_until(lambda: figures(cluster, follower)["counters"]["snapshots_received_total"] > 0,
                   "the snapshot has come", PATIENCE_MS)  # fmt: skip
        since = len(writer.acknowledged)
        wait_until(lambda: len(writer.acknowledged) > since + 50, "fifty writes more")
    cluster.digests(among=cluster.founders)
    assert cluster.get(follower, "missed/3/7") == VALUE
    assert figures(cluster, follower)["log_base_index"] > 0
    assert most_offers(cluster, follower) == 1
    assert not lost_writes(cluster, writer, cluster.founders)
    assert_no_leftovers(cluster)


POINTS = [
    "snapshot.received.file",
    "snapshot.received.sealed",
    "snapshot.received.renamed",
    "log.anew.durable",
    "snapshot.log.begun",
    "snapshot.install.sent",
    "install.begun",
    "install.moved_away",
    "install.moved_in",
    "install.durable",
    "install.deleted",
    "install.confirmed",
]
"""The failpoints in the receiving node's consensus and storage processes."""


@pytest.mark.long
def test_killed_at_any_step_it_has_the_old_state_or_the_new_one_whole(
    cluster: StandaloneCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process that reaches each failpoint is killed with SIGKILL. The node recovers by itself,
    catches up, and leaves no files behind.
    """
    for number, point in enumerate(POINTS):
        token = tmp_path / str(number)
        token.touch()
        follower = left_behind(cluster, requests=4)
        monkeypatch.setenv(ENVIRONMENT, f"{point}:{token}")
        cluster.restart(follower)
        wait_until(lambda: not token.exists(), f"the process is killed at {point}", PATIENCE_MS)  # noqa: B023
        fill(cluster, f"after-{number}", requests=2)
        monkeypatch.delenv(ENVIRONMENT)
        cluster.digests(among=cluster.founders)
        assert cluster.get(follower, "missed/3/7") == VALUE, point
    assert_no_leftovers(cluster)


@pytest.mark.long
@pytest.mark.parametrize("point", ["checkpoint.made", "checkpoint.sealed", "checkpoint.finished", "snapshot.made"])
def test_a_kill_during_snapshot_creation_leads_to_a_new_snapshot(
    point: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The failpoints are in the leader's storage and consensus processes."""
    token = tmp_path / "token"
    monkeypatch.setenv(ENVIRONMENT, f"{point}:{token}")
    with PatientNodes(3, settings=SETTINGS) as cluster:
        follower = left_behind(cluster, requests=4)
        token.touch()
        cluster.restart(follower)
        wait_until(lambda: not token.exists(), f"the process is killed at {point}", PATIENCE_MS)
        cluster.digests(among=cluster.founders)
        assert_no_leftovers(cluster)


@pytest.mark.long
def test_a_new_node_joins_although_the_logs_were_cut(cluster: StandaloneCluster) -> None:
    """The node joins as a learner, receives a snapshot, and is then promoted."""
    admin = Administrator(cluster, Writer(cluster, 50.0, cluster.founders))
    for number in range(3):
        fill(cluster, f"before-{number}")
    with running(admin.writer):
        admin.join(3)
        admin.promote([3])
    cluster.digests(among=range(4))
    assert admin.voters() == [0, 1, 2, 3]
    assert figures(cluster, 3)["counters"]["snapshots_received_total"] == 1
    assert not lost_writes(cluster, admin.writer, range(4))


@pytest.mark.long
def test_the_leadership_moves_and_a_node_stops_while_a_snapshot_is_on_its_way() -> None:
    """A snapshot transfer delays neither a leadership change nor a shutdown, because its threads stop at once. The new
    leader sends its own snapshot, and the stopped node gets one after its restart.
    """
    slow = {"snapshots.bytes_per_s": "524288"}
    with PatientNodes(3, settings=SETTINGS | slow) as cluster:
        follower = left_behind(cluster)
        leader = cluster.leader(among=others(cluster, follower))
        for number in range(24):
            write_block(cluster, leader, number)
        cluster.restart(follower)
        leader = cluster.leader(among=others(cluster, follower))  # a busy machine may have caused an election
        other = next(node for node in others(cluster, follower) if node != leader)

        def receiving_from() -> list[int]:
            return [transfer["peer"] for transfer in figures(cluster, follower)["transfers"]]

        wait_until(lambda: receiving_from() == [leader], "it is being brought a snapshot", PATIENCE_MS)
        body = json.dumps({"id": other}).encode()
        handed_over = cluster.request(leader, "POST", "/cluster/leader", body, {"Content-Type": "application/json"})
        assert handed_over.status == 200, handed_over
        wait_until(lambda: receiving_from() == [other], "the new leader brings it one", PATIENCE_MS)
        cluster.terminate(follower)
        assert [*cluster.data_of(follower).glob("received/*")], "the stop waited for the end of the transfer"
        cluster.restart(follower)
        cluster.digests(among=cluster.founders, within_ms=120_000)
        cluster.terminate(leader)
        cluster.restart(leader)
        cluster.digests(among=cluster.founders)
        # A former leader deletes its checkpoint after a minute without requests, or on its next start.
        cluster.terminate(other)
        cluster.restart(other)
        assert_no_leftovers(cluster)


@pytest.mark.long
def test_a_slow_transfer_does_not_make_the_log_grow_and_ends_once_writes_pause() -> None:
    """A snapshot is sent at 512 KiB/s, while more is written than the log may retain for the
    follower. The snapshot is replaced repeatedly, and the leader's log stays near `log.disk_bytes_max`. The follower
    catches up when writes pause.
    """
    disk_bytes_max = limits.MIB
    slow = {"snapshots.bytes_per_s": "524288", "log.disk_bytes_max": str(disk_bytes_max)}
    sizes: list[int] = []
    transfers = 0
    with PatientNodes(3, settings=SETTINGS | slow) as cluster:
        follower = left_behind(cluster)
        leader = cluster.leader(among=others(cluster, follower))
        pause = threading.Event()
        for number in range(40):
            if number == 16:
                sizes.clear()
                cluster.restart(follower)
            write_block(cluster, leader, number)
            sizes.append(figures(cluster, leader)["log_bytes"])
            transfers += len(figures(cluster, leader)["transfers"])
            pause.wait(0.2)
        assert transfers, "a snapshot was in transit during the writes"
        cluster.digests(among=cluster.founders, within_ms=180_000)
        assert max(sizes) < 2 * disk_bytes_max, "a second's writes come on top of the limit"
        assert most_offers(cluster, follower) > 1
        assert_no_leftovers(cluster)
