"""Tests of the driver with real Raft cores and logs.

A write is committed, refused, or has an unknown outcome, and the reported outcome must stay true across leader changes.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.consensus.cluster import PAYLOAD, Cluster, Member
from tests.consensus.log_harness import Harness
from vaultdb import limits
from vaultdb.consensus.archiving import read_log
from vaultdb.consensus.peers.format import (
    REFUSED_BUSY,
    REFUSED_LEADER,
    Forward,
    ForwardAnswer,
    Offer,
    PeerFrame,
    PeerItem,
    decode,
)
from vaultdb.consensus.timers import NEVER
from vaultdb.errors import BadRequest, CorruptData
from vaultdb.raft.messages import AppendResponse, Heartbeat, VoteResponse
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    yield cluster
    cluster.close()


def test_a_proposal_of_any_node_reaches_every_storage_with_its_origin(cluster: Cluster) -> None:
    leader = cluster.elect()
    follower = cluster.follower()
    leader.propose(1)
    follower.propose(2)
    cluster.run(200)
    for member in cluster.members:
        assert sorted(member.committed_batches()) == sorted([(leader.node.id, 1), (follower.node.id, 2)])


def test_all_pending_proposals_become_one_entry(cluster: Cluster) -> None:
    leader = cluster.elect()
    before = leader.raft.last_index
    for batch in range(50):
        leader.propose(batch)
    cluster.run(50)
    assert leader.raft.last_index == before + 1
    assert [batch for _, batch in leader.committed_batches()] == list(range(50))


def test_proposals_wait_for_the_first_leader(cluster: Cluster) -> None:
    """A request that arrives before the election has finished is served, not refused."""
    cluster.members[0].propose(1)
    cluster.elect()
    cluster.run(100)
    assert cluster.members[0].committed_batches() == [(0, 1)]


def test_without_a_quorum_proposals_and_reads_are_refused_in_bounded_time(cluster: Cluster) -> None:
    """With two of three nodes down, the survivor returns 503 within leader_wait_ms, even if it is the leader.

    The refused write is never committed later.
    """
    leader = cluster.elect()
    for member in cluster.members:
        if member is not leader:
            member.kill()
    leader.propose(1)
    leader.submit_read(2)
    cluster.run(1600)
    for batch in (1, 2):
        [answer] = leader.answers_to(batch)
        assert type(answer) is ipc.Rejected
        assert answer.code == "unavailable"
        assert "no quorum: 1 of 3" in answer.message
    for member in cluster.members:
        if member is not leader:
            member.start()
    cluster.elect()
    cluster.run(200)
    assert leader.committed_batches() == []


def test_a_node_without_leader_contact_reports_what_to_do(cluster: Cluster) -> None:
    """The node was removed before it received any entries. Planted bug: it reports an election in progress forever."""
    cluster.elect()
    stranger = cluster.join(3)
    stranger.submit_read(1)
    cluster.run(1600)
    [answer] = stranger.answers_to(1)
    assert answer.code == "unavailable"
    assert "no leader is replicating to it" in answer.message


def test_a_proposal_lost_with_its_leader_is_sent_to_the_next_one_exactly_once(cluster: Cluster) -> None:
    """The client of a surviving node sees a delay and no error."""
    leader = cluster.elect()
    follower = cluster.follower()
    follower.propose(1)
    follower.turn()
    cluster.network.clear()
    leader.kill()
    cluster.elect()
    cluster.run(200)
    assert follower.committed_batches() == [(follower.node.id, 1)]
    assert follower.answers_to(1) == []


def test_a_proposal_that_the_dead_leader_had_replicated_is_not_sent_again(cluster: Cluster) -> None:
    leader = cluster.elect()
    follower = cluster.follower()
    follower.propose(1)
    follower.turn()
    for _ in range(3):
        packets, cluster.network = cluster.network, []
        for src, dst, frame in packets:
            deliver(cluster.members[dst], src, frame)
        for member in cluster.members:
            if member is not leader:
                member.sync()
            member.turn()
    assert any(member.raft.last_index > leader.raft.commit_index for member in cluster.members)
    leader.kill()
    cluster.elect()
    cluster.run(500)
    assert follower.committed_batches() == [(follower.node.id, 1)]


def test_a_proposal_that_a_snapshot_may_contain_is_not_resent(cluster: Cluster) -> None:
    """The log entries that would show the outcome are gone. Caught: the proposal was resent to the next leader."""
    leader = cluster.elect()
    follower = cluster.follower()
    follower.propose(1)
    follower.turn()
    placement = follower.driver.parts.requests.router
    assert len(placement) == 1
    placement.replaced(leader.raft.last_index + 1, leader.raft.term)
    assert len(placement) == 0


def test_a_deposed_leader_proposes_its_lost_entries_again(cluster: Cluster) -> None:
    leader = cluster.elect()
    cluster.isolated = {leader.node.id}
    leader.propose(1)
    cluster.run(20)
    assert leader.raft.last_index > leader.raft.commit_index
    assert cluster.elect() is not leader
    cluster.isolated = set()
    cluster.elect()
    cluster.run(500)
    assert leader.committed_batches() == [(leader.node.id, 1)]


def wake_after_election(cluster: Cluster) -> tuple[Member, Member, list[tuple[int, int, bytes]]]:
    """Pause the leader with a forward in its socket, and run the other nodes until they resend it to the new leader.

    Return the paused leader, the follower that made the proposal, and the frames queued in the old leader's socket.
    """
    old = cluster.elect()
    survivors = [member for member in cluster.members if member is not old]
    for member in survivors:
        member.propose(1)
        member.turn()
    waiting: list[tuple[int, int, bytes]] = []
    for _ in range(400):
        cluster.now_ns += 10 * NS_PER_MS
        for member in survivors:
            member.driver.advance_ticks(1)
            member.turn()
        packets, cluster.network = cluster.network, []
        waiting += [packet for packet in packets if packet[1] == old.node.id]
        for src, dst, frame in packets:
            if dst != old.node.id:
                deliver(cluster.members[dst], src, frame)
        for member in survivors:
            member.sync()
            member.turn()
        leader = next((member for member in survivors if member.raft.role is Role.LEADER), None)
        follower = next(member for member in survivors if member is not leader)
        if leader is not None and (1, 1) in follower.forwarded_in([*packets, *cluster.network], leader.raft.term):
            return old, follower, waiting
    raise AssertionError("the proposal was not sent to the next leader")


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(6))
def test_a_leader_that_slept_through_its_term_refuses_in_the_term_of_the_forward(tmp_path: Path, seed: int) -> None:
    """The old leader reads a forward of its old term and messages of the new term in the same iteration.

    Planted bug: the refusal names the current term. The origin then resends a proposal that the new leader already has,
    and it is committed twice.
    """
    cluster = Cluster(3, tmp_path, seed)
    old, follower, waiting = wake_after_election(cluster)
    for src, _, frame in waiting:
        deliver(old, src, frame)
    old.turn()
    answers = [packet for packet in cluster.network if packet[0] == old.node.id]
    for src, dst, frame in answers:
        deliver(cluster.members[dst], src, frame)
    follower.turn()
    cluster.network = [packet for packet in cluster.network if packet not in answers]
    cluster.run(1000)
    for member in cluster.members:
        batches = member.committed_batches()
        assert len(set(batches)) == len(batches), "a proposal was committed twice"
    cluster.close()


@pytest.mark.parametrize("verdict", [REFUSED_BUSY, REFUSED_LEADER])
def test_a_late_refusal_from_an_earlier_term_is_ignored(tmp_path: Path, verdict: int) -> None:
    """Planted bug: BUSY is accepted from any term, so the client gets a refusal for a write that then commits."""
    cluster = Cluster(3, tmp_path)
    old, follower, _ = wake_after_election(cluster)
    send_frame(follower, old, ForwardAnswer(old.raft.term, [(1, 1, verdict)]))
    cluster.run(1000)
    assert follower.committed_batches().count((follower.node.id, 1)) == 1
    assert follower.answers_to(1) == []
    cluster.close()


def test_a_forward_of_another_term_is_never_proposed(cluster: Cluster) -> None:
    """Its origin may have resent it in the meantime. Planted bug: a leader that accepts forwards of any term."""
    leader = cluster.elect()
    follower = cluster.follower()
    before = leader.raft.last_index
    for term in (leader.raft.term - 1, leader.raft.term + 1):
        send_frame(leader, follower, Forward(term, [(1, 77, False, PAYLOAD)]))
    leader.turn()
    assert leader.raft.last_index == before


def test_a_node_that_does_not_lead_refuses_forwards_at_once_and_in_their_term(cluster: Cluster) -> None:
    """Planted bug: keeping the forwards, so that they are never freed and their origin waits for a reply."""
    leader = cluster.elect()
    rejecting, origin = (member for member in cluster.members if member is not leader)
    cluster.network.clear()
    send_frame(rejecting, origin, Forward(rejecting.raft.term, [(1, 77, False, PAYLOAD)]))
    rejecting.turn()
    answers = [item for src, _, frame in cluster.network if src == rejecting.node.id for item in decode(frame).items]
    assert ForwardAnswer(rejecting.raft.term, [(1, 77, REFUSED_LEADER)]) in answers


def test_an_unsent_forward_is_retried_in_the_same_term(cluster: Cluster) -> None:
    """The send queue to the leader was full.

    Planted bug: the proposal stays marked as sent, so the client gets no reply until its deadline.
    """
    cluster.elect()
    follower = cluster.follower()
    follower.propose(1)
    follower.fails_to_send = True
    follower.turn()
    follower.fails_to_send = False
    cluster.run(100)
    assert follower.committed_batches() == [(follower.node.id, 1)]


def test_a_leader_whose_disk_hangs_hands_over_and_accepts_no_proposals(cluster: Cluster) -> None:
    """Within half a second after the stall is detected, another node is the leader and commits the waiting proposal.

    Planted bug: a stalled leader keeps its role until its process gives up on the disk.
    """
    leader = cluster.elect()
    cluster.run(200)
    leader.hang_disk(2_000.0)
    leader.propose(1)
    cluster.step()
    assert leader.committed_batches() == []
    cluster.run(500)
    assert cluster.leader() not in (None, leader)
    assert leader.committed_batches() == [(leader.node.id, 1)]


def test_a_single_node_reports_a_hung_disk(tmp_path: Path) -> None:
    """No other node can take over, so waiting writes are refused with the reason, and none has an unknown outcome."""
    cluster = Cluster(1, tmp_path)
    leader = cluster.elect()
    cluster.run(200)
    before = leader.raft.last_index
    leader.hang_disk(2_000.0)
    leader.propose(1)
    cluster.run(1600)
    [answer] = leader.answers_to(1)
    assert answer.code == "unavailable"
    assert answer.message == "the disk of node0 takes 2000 ms per sync"
    assert leader.raft.last_index == before
    cluster.close()


@pytest.mark.long
def test_a_leader_whose_disk_is_slower_than_the_others_says_busy(cluster: Cluster) -> None:
    """The backlog of entries that a majority has committed but the leader has not synced is bounded too."""
    leader = cluster.elect()
    leader.syncs = False
    big = pack([[1, [1, [b"k", b"v" * limits.MIB]]]])
    for batch in range(100):
        leader.propose(batch, payload=big)
        cluster.step()
    waiting = sum(len(entry.payload) for write in leader.writes for entry in write.entries)
    assert waiting <= limits.UNCOMMITTED_BYTES_MAX + 2 * limits.MIB
    assert {answer.code for answer in leader.answers if type(answer) is ipc.Rejected} == {"busy"}


@pytest.mark.long
def test_unavailable_storage_does_not_grow_the_logs_memory(tmp_path: Path) -> None:
    cluster = Cluster(3, tmp_path)
    leader = cluster.elect()
    follower = cluster.follower()
    follower.applies = False
    big = pack([[1, [1, [b"k", b"v" * limits.MIB]]]])
    for batch in range(60):
        leader.propose(batch, payload=big)
        cluster.step()
    assert follower.raft.log_memory_bytes < 2 * follower.node.config.log.memory_bytes
    cluster.close()


def test_the_log_is_never_cut_above_what_storage_has_on_disk(cluster: Cluster) -> None:
    """Applied entries can still be lost if storage crashes. Planted bug: compacting the log at the applied index."""
    leader = cluster.elect()
    payload = pack([[1, [1, [b"k", b"v" * 30_000]]]])
    leader.flushed = 5
    for batch in range(20):
        leader.propose(batch, payload=payload)
        cluster.step()
    cluster.run(2500)
    assert leader.log.base_index <= 5
    assert cluster.follower().log.base_index > 5


def test_a_new_connection_begins_with_a_probe(cluster: Cluster) -> None:
    """Messages on the old connection may have been lost.

    Planted bug: ignoring the reconnect, which leaves the gap until the next heartbeats.
    """
    leader = cluster.elect()
    follower = cluster.follower()
    leader.propose(1)
    leader.turn()
    cluster.network = [packet for packet in cluster.network if packet[1] != follower.node.id]
    leader.driver.housekeeping.on_connection(follower.node.id, connected=False)
    leader.driver.housekeeping.on_connection(follower.node.id, connected=True)
    leader.turn()
    assert any(packet[:2] == (leader.node.id, follower.node.id) for packet in cluster.network)


def test_status_reports_since_when_a_peer_is_disconnected(cluster: Cluster) -> None:
    """Promise: commands can show how long a node has been down.

    No duration is reported for a peer that is connected or has never been connected.
    """
    leader, follower = cluster.elect(), cluster.follower()

    def away_ms() -> list[int | None]:
        peers = leader.status()["peers"]
        return [peer["disconnected_ms"] for peer in peers if peer["id"] == follower.node.id]

    assert away_ms() == [None]
    leader.driver.housekeeping.on_connection(follower.node.id, connected=False)
    cluster.run(250)
    assert away_ms() == [250]
    leader.driver.housekeeping.on_connection(follower.node.id, connected=True)
    assert away_ms() == [None]


@pytest.mark.long
def test_proposals_are_committed_once_despite_lost_frames_and_restarts(cluster: Cluster) -> None:
    """tests/simulation checks this more thoroughly, but cannot run with a compiled driver."""
    for batch in range(1, 600):
        member = cluster.rng.choice(cluster.members)
        member.propose(batch, queued=batch % 5 == 0)
        member.submit_read(-batch)
        member.syncs, member.fails_to_send = cluster.rng.random() < 0.8, cluster.rng.random() < 0.1
        if batch % 100 == 0:
            victim = cluster.leader() or member
            victim.kill()
            victim.start()
        cluster.step(loss=0.05)
    for member in cluster.members:
        member.syncs, member.fails_to_send = True, False
    cluster.run(3_000)
    committed, *others = [member.committed_batches() for member in cluster.members]
    refused = {(m.node.id, one.batch) for m in cluster.members for one in m.answers if type(one) is ipc.Rejected}
    assert others == [committed, committed]
    assert len(set(committed) - refused) == len(committed) > 100


def test_queued_is_answered_before_commit_while_the_queue_has_room(cluster: Cluster) -> None:
    """Above QUEUED_BYTES_MAX, the reply indicates that the client must wait for the commit."""
    leader = cluster.elect()
    follower = cluster.follower()
    big = pack([[1, [1, [b"k", b"v" * limits.MIB]]]])
    for batch in range(6):
        leader.propose(batch, queued=True, payload=big)
        leader.turn()
    assert [leader.answers_to(batch)[0].accepted for batch in range(6)] == [True, True, True, False, False, False]
    cluster.run(300)
    follower.propose(10, queued=True)
    cluster.run(100)
    assert follower.answers_to(10) == [ipc.Queued(1, 10, True)]
    assert len(follower.committed_batches()) == 7


def test_a_leader_with_too_much_uncommitted_says_busy(cluster: Cluster) -> None:
    """The leader's log does not grow past the limit while the followers are unreachable."""
    leader = cluster.elect()
    cluster.isolated = {leader.node.id}
    big = pack([[1, [1, [b"k", b"v" * limits.MIB]] * 4]])
    for batch in range(30):
        leader.propose(batch, payload=big)
        leader.turn()
    codes = {answer.code for answer in leader.answers if type(answer) is ipc.Rejected}
    assert codes == {"busy"}
    assert leader.raft.uncommitted_bytes <= limits.UNCOMMITTED_BYTES_MAX + len(big)


def test_reads_of_a_follower_get_an_index_that_covers_every_acknowledged_write(cluster: Cluster) -> None:
    cluster.elect()
    follower = cluster.follower()
    follower.propose(1)
    cluster.run(100)
    follower.submit_read(2)
    cluster.run(100)
    [answer] = follower.answers_to(2)
    assert answer.age_ms == 0
    assert answer.index >= max(index for index, payload in follower.entries.items() if payload)


def test_a_lease_answers_reads_without_a_round_and_a_suspended_machine_has_none(cluster: Cluster) -> None:
    """The node's tick clock stopped during the suspend, while the clocks of the other nodes kept running.

    Planted bugs: measuring the lease with the tick clock; never passing the time to the Raft core.
    """
    leader = cluster.elect()
    for batch in range(10):
        leader.submit_read(batch)
        cluster.run(100)
    assert leader.status()["has_lease"]
    leader.submit_read(50)
    leader.turn()
    assert [type(answer) for answer in leader.answers_to(50)] == [ipc.ReadState]
    leader.boot_offset_ns = 10_000 * NS_PER_MS
    leader.submit_read(51)
    leader.turn()
    assert leader.answers_to(51) == []
    cluster.run(200)
    assert [type(answer) for answer in leader.answers_to(51)] == [ipc.ReadState]


def test_the_log_is_cut_once_every_member_has_it_and_storage_made_it_durable(cluster: Cluster) -> None:
    leader = cluster.elect()
    payload = pack([[1, [1, [b"k", b"v" * 30_000]]]])
    for batch in range(20):
        leader.propose(batch, payload=payload)
        cluster.step()
    cluster.run(2500)
    for member in cluster.members:
        assert member.log.base_index > 0
    lagging = cluster.follower()
    lagging.kill()
    base = leader.log.base_index
    for batch in range(20, 40):
        leader.propose(batch, payload=payload)
        cluster.step()
    cluster.run(2500)
    assert leader.log.base_index <= base + 10
    lagging.start()
    cluster.run(2500)
    assert lagging.committed_batches() == leader.committed_batches()
    assert len(leader.committed_batches()) == 40


def test_storage_that_holds_what_the_log_lacks_is_refused(cluster: Cluster) -> None:
    with pytest.raises(CorruptData, match="the database is at log index 99"):
        cluster.members[0].driver.dispatcher.on_storage(ipc.Subscribe(1, 99, 99, 0, 0))


@pytest.mark.parametrize("message", [ipc.Entries(1, 1, []), ipc.Queued(1, 1, True)])
def test_invalid_messages_from_local_processes_are_bad_requests(cluster: Cluster, message: ipc.Message) -> None:
    with pytest.raises(BadRequest):
        cluster.members[0].driver.dispatcher.on_api(message, 0)
    with pytest.raises(BadRequest):
        cluster.members[0].driver.dispatcher.on_storage(message)


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.release) for seed in (4, 5))])
def test_every_proposal_commits_at_most_once_and_a_refused_one_never(tmp_path: Path, seed: int) -> None:
    """Runs 1,500 steps with random kills, restarts and message loss, and with proposals on every node.

    Storage must receive the same sequence on every node, with no duplicate or refused batch. After recovery, in the
    runs without message loss, it must have every batch that was neither refused nor submitted to a process that died.

    Planted bugs: parking sent proposals again when the leader changes (a batch commits twice); refusing sent proposals
    when they time out (a refused batch commits); deciding the outcome by the term of the soft state instead of that of
    a committed entry.
    """
    cluster = Cluster(5 if seed % 2 else 3, tmp_path, seed)
    rng = random.Random(seed)
    submitted: dict[tuple[int, int], int] = {}
    instance_ids = [0] * len(cluster.members)
    batch = 0
    for _ in range(1500):
        for member in cluster.members:
            if member.is_up and rng.random() < 0.2:
                batch += 1
                member.propose(batch)
                submitted[(member.node.id, batch)] = instance_ids[member.node.id]
        if rng.random() < 0.01:
            victim = rng.choice(cluster.members)
            if victim.is_up:
                victim.kill()
                instance_ids[victim.node.id] += 1
        if rng.random() < 0.02:
            down = [member for member in cluster.members if not member.is_up]
            if down:
                rng.choice(down).start()
        cluster.step(loss=0.05 if seed % 3 else 0.0)
    for member in cluster.members:
        if not member.is_up:
            member.start()
    cluster.elect()
    cluster.run(3000)
    sequences = [member.committed_batches() for member in cluster.members]
    assert all(sequence == sequences[0] for sequence in sequences)
    assert len(set(sequences[0])) == len(sequences[0]), "a proposal was committed twice"
    refused = {
        (m.node.id, answer.batch) for m in cluster.members for answer in m.answers if type(answer) is ipc.Rejected
    }
    assert not refused & set(sequences[0]), "a refused proposal was committed"
    assert len(sequences[0]) > 100
    if seed % 3 == 0:
        unanswered = {key for key, instance_id in submitted.items() if instance_ids[key[0]] == instance_id} - refused
        assert unanswered <= set(sequences[0]), "a proposal vanished without a refusal"
    cluster.close()


def deliver(member: Member, _src: int, frame: bytes) -> None:
    member.receive(frame)


def send_frame(member: Member, src: Member, *items: PeerItem) -> None:
    member.driver.dispatcher.on_frame(PeerFrame(src.sender, member.node.id, list(items)), member.cluster.now_ns)


def test_a_quiet_node_applies_in_steps_without_delaying_waiters(cluster: Cluster) -> None:
    """Planted bug: the driver never calls `expedite`, so every write waits for the batching delay."""
    for member in cluster.members:
        member.is_read = False
    leader = cluster.elect()
    cluster.run(200)
    origin, other = (member for member in cluster.members if member is not leader)
    index = leader.raft.last_index + 1
    origin.propose(1)
    while origin.raft.commit_index < index:
        cluster.step()
    assert index in origin.entries
    assert index not in leader.entries
    assert leader.driver.wakes_at_ns != NEVER
    other.submit_read(2)
    while other.raft.commit_index < index or not other.answers_to(2):
        cluster.step()
    assert index in other.entries
    assert index not in leader.entries
    cluster.run(20)
    assert index in leader.entries


@pytest.mark.sources
def test_a_message_in_the_name_of_another_node_is_dropped(cluster: Cluster) -> None:
    leader = cluster.elect()
    sender, other = (member for member in cluster.members if member is not leader)
    term = leader.raft.term
    head = other.node.id, leader.node.id, term + 1
    items: list[PeerItem] = [
        Heartbeat(*head, 0, 0, 0),
        AppendResponse(*head, True, 1, 0, 0),
        VoteResponse(*head, False, False),
        Offer(*head, 99, 1, b"", "a-1", {}),
    ]
    leader.driver.parts.disk.snapshot_receiver = receiver = Mock()
    for member, taken in ((sender, 0), (other, 1)):
        leader.driver.dispatcher.on_frame(PeerFrame(member.sender, leader.node.id, items), cluster.now_ns)
        assert (leader.raft.term, receiver.on_offer.call_count) == (term + taken, taken)


def test_the_archiver_is_told_of_entries_that_were_cut(cluster: Cluster, tmp_path: Path) -> None:
    harness = Harness(tmp_path / "log")
    harness.begin_segment()
    base = harness.cut(harness.log.last_index)
    assert read_log(cluster.members[0].raft, harness.log, base - 1, base) is None
    harness.close()
