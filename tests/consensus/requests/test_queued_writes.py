"""Tests that the leader acknowledges asynchronous writes first, and then neither loses nor reorders them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from tests.consensus.cluster import PAYLOAD, Cluster, Member, config
from tests.consensus.members.test_membership import formed
from vaultdb import limits
from vaultdb.config import RaftSettings
from vaultdb.consensus.members.administration import CHANGE, TRANSFER
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack

_ADMIN_BATCH = 99


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(limits, "UNCOMMITTED_BYTES_MAX", 10_000)
    cluster = Cluster(3, tmp_path)
    yield cluster
    cluster.close()


@pytest.fixture
def leader(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Member:
    """Return a leader that has committed write 1 and collected write 2. Time alone does not end the collection."""
    for member in cluster.members:
        monkeypatch.setattr(member.driver.parts.requests.router._queued, "_collect_ns", 3_600 * NS_PER_S)
    leader = formed(cluster)
    assert queue(leader, 1)
    assert queue(leader, 2)
    assert entries_of(leader) == [[1]]
    return leader


def put_of(size_bytes: int) -> bytes:
    return pack([[1, [1, [b"k", bytes(size_bytes)]]]])


def queue(member: Member, batch: int, payload: bytes = PAYLOAD) -> bool:
    """Make an asynchronous write, and return whether it is acknowledged as such without any time passing."""
    member.propose(batch, queued=True, payload=payload)
    member.cluster.step(0)
    return member.answers_to(batch) == [ipc.Queued(1, batch, True)]


def entries_of(member: Member) -> list[list[int]]:
    """Return the batch numbers in each committed entry that has any."""
    entries = [unpack(payload) for _, payload in sorted(member.entries.items()) if payload]
    return [[batch for _, _, batch, _ in entry[1]] for entry in entries if len(entry) > 1 and entry[1]]


def surviving(leader: Member) -> list[int]:
    """Kill a node, so that it cannot resend anything, and return the batches that the others commit."""
    leader.kill()
    successor = leader.cluster.elect()
    leader.cluster.run(200)
    return [batch for _, batch in successor.committed_batches()]


def pause_disks(cluster: Cluster, *, paused: bool = True) -> None:
    for member in cluster.members:
        member.syncs = not paused


def test_the_collection_time_is_a_setting(tmp_path: Path) -> None:
    settings = replace(config(3, tmp_path), raft=RaftSettings(queued_collect_ms=50))
    with closing(Cluster(3, tmp_path, files=dict.fromkeys(range(3), settings))) as cluster:
        leader = formed(cluster)
        assert queue(leader, 1)
        assert queue(leader, 2)
        cluster.run(40)
        assert entries_of(leader) == [[1]]
        cluster.run(10)
        assert entries_of(leader) == [[1], [2]]


def test_the_first_write_is_appended_at_once_and_the_next_share_an_entry(cluster: Cluster) -> None:
    leader, follower = formed(cluster), cluster.follower()
    due_ns = cluster.now_ns + 10 * NS_PER_MS
    for batch, member in enumerate([leader, follower, leader, follower], 1):
        assert queue(member, batch)
        cluster.step(2)
    assert entries_of(leader) == [[1]]
    assert leader.driver.wakes_at_ns == due_ns
    cluster.step((due_ns - cluster.now_ns) // NS_PER_MS)
    assert entries_of(leader) == [[1], [2, 3, 4]]
    cluster.step(10)
    assert queue(leader, 5)
    assert entries_of(leader)[-1] == [5]


@pytest.mark.parametrize("is_local", [True, False])
def test_a_synchronous_write_ends_the_collection_and_follows_it(leader: Member, is_local: bool) -> None:
    """Planted bug: the leader's own proposals come first in the entry."""
    follower = leader.cluster.follower()
    assert queue(follower, 3)
    (leader if is_local else follower).propose(4)
    leader.cluster.step(0)
    assert entries_of(leader) == [[1], [2, 3, 4]]


def test_a_collected_write_outlives_the_deadline_of_its_request(cluster: Cluster, leader: Member) -> None:
    leader.driver.dispatcher.on_api(ipc.Propose(1, 3, cluster.now_ns + NS_PER_MS, True, PAYLOAD), cluster.now_ns)
    leader.turn()
    cluster.run(200)
    leader.propose(4)
    cluster.step()
    assert leader.answers_to(3) == [ipc.Queued(1, 3, True)]
    assert entries_of(leader) == [[1], [2, 3, 4]]


def test_collected_and_uncommitted_writes_share_one_limit(leader: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "QUEUED_BYTES_MAX", 2 * len(PAYLOAD) + 1)
    pause_disks(leader.cluster)
    assert [queue(leader, batch) for batch in (3, 4, 5)] == [True, False, False]
    pause_disks(leader.cluster, paused=False)
    leader.cluster.run(100)
    assert entries_of(leader) == [[1], [2, 3, 4], [5]]
    assert queue(leader, 6)


def test_a_collection_does_not_outgrow_an_entry(leader: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_BATCH_BYTES", 2 * len(PAYLOAD))
    assert queue(leader, 3)
    assert queue(leader, 4)
    assert entries_of(leader) == [[1], [2, 3], [4]]


@pytest.mark.parametrize("queued", [True, False])
def test_a_busy_leader_refuses_only_what_it_has_not_acknowledged(leader: Member, queued: bool) -> None:
    """Write 3 fills the log exactly, apart from the framing of its entry. Planted bug: its size is checked again."""
    pause_disks(leader.cluster)
    leader.propose(9)
    leader.turn()
    overhead_bytes = len(put_of(1_000)) - 1_000
    assert queue(leader, 3, put_of(limits.UNCOMMITTED_BYTES_MAX - leader.raft.uncommitted_bytes - overhead_bytes))
    leader.propose(4, queued=queued)
    leader.turn()
    assert [answer.code for answer in leader.answers_to(4)] == ["busy"]
    pause_disks(leader.cluster, paused=False)
    leader.cluster.run(100)
    assert entries_of(leader) == [[1], [2, 9], [3]]


@pytest.mark.parametrize("whose", ["leader", "followers", "all"])
def test_full_disks_lose_no_collected_write(cluster: Cluster, leader: Member, whose: str) -> None:
    for member in cluster.members:
        if whose in ("all", "leader" if member is leader else "followers"):
            member.disk_free_bytes = member.node.config.disk.reserve_bytes // 3
    cluster.run(1_500)
    assert entries_of(leader) == [[1], [2]]
    assert leader.status()["counters"]["proposals_resent_total"] == 0
    assert not queue(leader, 3)


@pytest.mark.parametrize("cause", ["request", "stalled disk", "removal"])
def test_a_leader_that_gives_up_its_role_loses_nothing(cluster: Cluster, leader: Member, cause: str) -> None:
    if cause == "request":
        leader.administer(_ADMIN_BATCH, TRANSFER, cluster.follower().node.id)
    elif cause == "removal":
        leader.administer(_ADMIN_BATCH, CHANGE, [{"change": "remove", "id": leader.node.id}])
    else:
        leader.hang_disk(2_000.0)
    leader.propose(3, queued=True)
    leader.turn()
    assert ipc.Queued(1, 3, True) not in leader.answers
    cluster.until(lambda: leader.raft.role is not Role.LEADER)
    assert surviving(leader)[:2] == [1, 2]


def test_a_clean_stop_loses_nothing(cluster: Cluster, leader: Member) -> None:
    assert not leader.driver.may_stop(cluster.now_ns)
    assert not queue(cluster.follower(), 3)
    cluster.until(lambda: leader.driver.may_stop(cluster.now_ns))
    assert surviving(leader) == [1, 2, 3]


def test_a_clean_stop_of_a_single_node_loses_nothing(tmp_path: Path) -> None:
    cluster = Cluster(1, tmp_path)
    node = formed(cluster)
    assert queue(node, 1)
    assert queue(node, 2)
    cluster.until(lambda: node.driver.may_stop(cluster.now_ns))
    cluster.close()
    assert entries_of(node) == [[1], [2]]


def test_a_leader_that_loses_its_quorum_writes_the_collection_to_its_log(cluster: Cluster, leader: Member) -> None:
    before = leader.log.last_index
    for member in cluster.members:
        if member is not leader:
            member.kill()
    assert not queue(leader, 3)
    assert leader.log.last_index == before + 1


def test_a_deposed_leader_resends_its_collected_writes_once(cluster: Cluster, leader: Member) -> None:
    cluster.isolated = {leader.node.id}
    successor = cluster.elect()
    cluster.isolated = set()
    cluster.run(500)
    successor.propose(3)
    cluster.run(100)
    assert entries_of(leader) == [[1], [2], [3]]


@pytest.mark.parametrize("origin", [0, 1])
def test_followers_resend_what_a_crash_lost_before_their_newer_writes(leader: Member, origin: int) -> None:
    """One of the two origins becomes the leader. Write 2 is lost, because only the old leader had it."""
    cluster = leader.cluster
    follower = [member for member in cluster.members if member is not leader][origin]
    assert queue(follower, 3)
    assert queue(follower, 4)
    follower.propose(5)
    assert surviving(leader) == [1, 3, 4, 5]
