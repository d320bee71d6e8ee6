"""Tests a client that never retries on a learner with raised timeouts (docs/getting-started/moving-from-redis.md)."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from bench.harness.cluster import wait_until
from bench.software.cluster import LEARNER, VOTERS, LearnerCluster
from bench.software.faults import OUTAGE_MS
from tests.processes import PATIENCE_S

pytestmark = [pytest.mark.system, pytest.mark.long]

# A learner that is cut off keeps forwarding writes until its election timeout.
PATIENT = {"raft.election_timeout_min_ms": "2000", "raft.election_timeout_max_ms": "3000"}
SHORT_LOG = {"log.segment_bytes": "65536", "log.retain_bytes": "65536", "storage.flush_interval_ms": "100"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[LearnerCluster]:
    with LearnerCluster(is_secure=False, settings=PATIENT | SHORT_LOG) as started:
        yield started


@pytest.fixture
def client(cluster: LearnerCluster) -> Iterator[redis.Connection]:
    """A bare connection, which sends each command once."""
    cluster.leader_of_all()
    connection = redis.Connection(host=cluster.host, port=cluster.redis_port, socket_timeout=PATIENCE_S)
    call(connection, "DEL", "count", "list")
    yield connection
    connection.disconnect()


def call(client: redis.Connection, *command: str | int) -> object:
    client.send_command(*command)
    return client.read_response()


def test_each_write_is_applied_once_when_the_leader_is_killed(
    cluster: LearnerCluster, client: redis.Connection
) -> None:
    count, stop = 0, threading.Event()

    def write() -> None:
        nonlocal count
        while not stop.is_set():
            count += 1
            assert call(client, "INCR", "count") == call(client, "RPUSH", "list", count) == count

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            with cluster.killed(cluster.leader_of_all()):
                target = count + 10
                wait_until(lambda: count > target or writer.done(), "the writes continue")
        finally:
            stop.set()
        writer.result()
    assert call(client, "LRANGE", "list", 0, -1) == [b"%d" % (number + 1) for number in range(count)]


@pytest.mark.parametrize("command", [("INCR", "count"), ("RPUSH", "list", "a")], ids=["blind", "reading first"])
def test_a_write_waits_for_the_quorum(
    cluster: LearnerCluster, client: redis.Connection, command: tuple[str, ...]
) -> None:
    with cluster.cut_off(*VOTERS):
        wait_until(lambda: cluster.status(LEARNER)["leader_id"] is None, "the learner has no leader")
        client.send_command(*command)
        assert not client.can_read(OUTAGE_MS / 1_000)
    assert client.read_response() == 1
    assert call(client, *command) == 2


def test_the_learner_holds_the_data_of_other_clients(cluster: LearnerCluster) -> None:
    wait_until(lambda: cluster.put(cluster.leader_of_all(), "other", "secret").status == 200, "the key is written")
    cluster.digests()
    with cluster.cut_off(LEARNER):
        assert cluster.get(LEARNER, "other", "stale") == "secret"


def test_a_snapshot_leaves_the_outcome_unknown(cluster: LearnerCluster, client: redis.Connection) -> None:
    def snapshots() -> int:
        return int(cluster.full_status(LEARNER)["consensus"]["counters"]["snapshots_received_total"])

    def has_discarded_entries() -> bool:
        cluster.put(leader, "filler", "x" * 60_000)
        return all(cluster.full_status(node)["consensus"]["log_base_index"] > needed for node in VOTERS)

    leader, before = cluster.leader_of_all(), snapshots()
    incoming = [(node, LEARNER) for node in VOTERS]
    cluster.partitions.cut(*incoming)
    try:
        client.send_command("INCR", "count")
        wait_until(lambda: cluster.get(leader, "count") == "1", "the write is committed")
        needed = cluster.full_status(leader)["commit_index"]
        wait_until(has_discarded_entries, "the learner needs a snapshot")
        cluster.partitions.reset(*incoming)
    finally:
        cluster.partitions.heal()
    wait_until(lambda: snapshots() > before, "the learner has received a snapshot")
    with pytest.raises(redis.ResponseError, match=r"^UNKNOWN"):
        client.read_response()
    assert call(client, "INCR", "count") == 2


def test_a_write_is_not_sent_twice_to_the_same_leader(cluster: LearnerCluster, client: redis.Connection) -> None:
    term, outgoing = cluster.full_status(LEARNER)["term"], [(LEARNER, node) for node in VOTERS]
    cluster.partitions.cut(*outgoing)
    try:
        client.send_command("INCR", "count")
        assert not client.can_read(2)
        cluster.partitions.reset(*outgoing)
    finally:
        cluster.partitions.heal()
    assert client.can_read(PATIENCE_S)
    if cluster.full_status(LEARNER)["term"] != term:
        pytest.skip("after an election, the learner may send the write again")
    with pytest.raises(redis.ResponseError, match=r"^UNKNOWN"):
        client.read_response()
    assert call(client, "INCR", "count") == 1


def test_a_write_fails_after_a_restart_or_the_timeout(cluster: LearnerCluster, client: redis.Connection) -> None:
    with cluster.cut_off(LEARNER):
        client.send_command("INCR", "count")
        with pytest.MonkeyPatch.context() as patch, cluster.killed(LEARNER):
            patch.setattr(cluster, "timeout_ms", 3_000)
            with pytest.raises(redis.ConnectionError):
                client.read_response()
        cluster.wait_until_up([LEARNER])
        client.send_command("INCR", "count")
        with pytest.raises(redis.exceptions.ClusterDownError):
            client.read_response()
    cluster.kill(LEARNER)
    cluster.restart(LEARNER)  # with the usual timeout
