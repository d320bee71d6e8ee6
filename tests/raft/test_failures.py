"""Tests for bugs that other Raft implementations have had."""

from __future__ import annotations

import random
from itertools import permutations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from tests.raft.cluster import Cluster, is_commit_notice
from vaultdb.errors import BrokenInvariant, Busy, IoFailed
from vaultdb.raft.membership import Change, ChangeKind, Membership, encode
from vaultdb.raft.messages import (
    NOBODY,
    Append,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    ReadIndex,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from vaultdb.raft.state import Role


def entries(first: int, *terms: int) -> list[Entry]:
    return [Entry(term, first + n, EntryKind.COMMAND, b"%d.%d" % (term, first + n)) for n, term in enumerate(terms)]


def figure_8() -> Cluster:
    """Build figure 8 (c): n0 leads term 4 and has copied index 2 of term 2 to a majority. n4 has term 3 there."""
    cluster = Cluster(logs=[[1, 2], [1, 2], [1], [1], [1, 3]], size=5, term=3)
    cluster.isolate(3, 4)
    cluster.elect(0)
    return cluster


class TestLogAndVoteSafety:
    def test_old_term_entry_is_not_committed_by_counting(self) -> None:
        """Figure 8 of the paper. Planted bug: the leader commits any entry that a majority holds."""
        cluster = Cluster(logs=[[1, 2], [1, 2], [1], [1], [1, 3]], size=5, term=3)
        cluster.isolate(3, 4)
        while cluster[0].role is Role.FOLLOWER:
            cluster.tick(0)
        cluster.settle(only=lambda message: not isinstance(message, Append))
        assert cluster[0].role is Role.LEADER
        # A majority holds index 2 of term 2, but not yet the first entry of term 4.
        for follower in (1, 2):
            cluster[0].step(AppendResponse(follower, 0, 4, accepted=True, index=2, hint_index=0, hint_term=0))
        assert cluster[0].commit_index == 0
        cluster[0].step(AppendResponse(1, 0, 4, accepted=True, index=3, hint_index=0, hint_term=0))
        assert cluster[0].commit_index == 0
        cluster[0].step(AppendResponse(2, 0, 4, accepted=True, index=3, hint_index=0, hint_term=0))
        assert cluster[0].commit_index == 3

    def test_an_entry_committed_in_the_leaders_own_term_survives(self) -> None:
        """Figure 8 (e): once an entry of term 4 is on a majority, n4 cannot win any more."""
        cluster = figure_8()
        assert cluster[0].commit_index == 3
        cluster.heal_links()
        cluster.crash(0)
        for node in (1, 2, 3):
            cluster[node].leader_unreachable()
        for _ in range(200):
            cluster.tick(4)
            cluster.settle()
        assert cluster[4].role is not Role.LEADER
        cluster.elect(1)
        assert cluster.members[4].terms()[:3] == [1, 2, 4]

    @pytest.mark.parametrize("node", [0, 1])
    def test_no_vote_or_acknowledgement_is_sent_if_the_disk_never_syncs(self, node: int) -> None:
        """No vote, vote request or acknowledgement is sent. Planted bug: responses are sent in `messages_now`."""
        cluster = Cluster()
        cluster.members[node].holds_writes = True
        cluster[1].step(VoteRequest(2, 1, 5, 0, 0, pre=False, transfer=False))
        cluster[1].step(Append(2, 1, 5, 0, 0, 0, entries(1, 5, 5)))
        cluster[1].step(Append(2, 1, 5, 0, 0, 0, entries(1, 5, 5)))
        for _ in range(50):
            cluster.tick(0)
            cluster.settle()
        promises = [
            message
            for message in [*cluster.lost, *cluster.wire]
            if message.src == node
            and (
                (isinstance(message, VoteResponse) and message.granted and not message.pre)
                or (isinstance(message, AppendResponse) and message.accepted)
                or (isinstance(message, VoteRequest) and not message.pre)
            )
        ]
        assert promises == []
        lines = [line for line in cluster.trace if line.startswith(f"n{node} →")]
        assert not any(
            "vote granted" in line or "accepted" in line or " vote?" in line for line in lines if "pre-" not in line
        )

    def test_a_repeated_acknowledgement_waits_for_the_write_that_it_is_about(self) -> None:
        """The duplicate append writes nothing, but its response must still wait for the sync of the first."""
        cluster = Cluster()
        cluster.members[1].holds_writes = True
        append = Append(2, 1, 5, 0, 0, 0, entries(1, 5, 5))
        for _ in range(2):
            cluster[1].step(append)
            cluster.process_readys(1)
        assert cluster.wire == []
        cluster.sync(1)
        assert [message.index for message in cluster.wire if isinstance(message, AppendResponse)] == [2, 2]

    def test_a_vote_survives_a_restart(self) -> None:
        """Planted bug: the hard state omits the vote."""
        cluster = Cluster()
        cluster[0].step(VoteRequest(1, 0, 5, 0, 0, pre=False, transfer=False))
        cluster.process_readys(0)
        cluster.crash(0)
        cluster.restart(0)
        cluster.wire.clear()
        cluster[0].step(VoteRequest(2, 0, 5, 9, 4, pre=False, transfer=False))
        cluster.process_readys(0)
        assert cluster.wire == [VoteResponse(0, 2, 5, granted=False, pre=False)]

    def test_a_candidate_does_not_stand_twice_in_a_term(self) -> None:
        """Vote requests wait until the candidate's own vote is durable, so no peer sees a campaign that a crash
        erases.
        """
        cluster = Cluster(pre_vote=False)
        cluster.members[0].holds_writes = True
        cluster.tick(0, count=19)
        assert cluster[0].role is Role.CANDIDATE
        assert cluster.wire == []
        cluster.sync(0)
        assert [message.term for message in cluster.wire] == [1, 1]

    def test_a_sole_voter_sends_nothing_until_its_vote_is_durable(self) -> None:
        """A sole voter wins immediately. If it crashed before its vote was durable, it would lead the same term again
        with different entries, so its learner must receive nothing until then. Planted bug: a leader's messages are
        sent immediately.
        """
        cluster = Cluster(1, nodes=2)
        cluster.elect(0)
        cluster.change(0, Change(ChangeKind.LEARNER, 1))
        cluster.settle()
        cluster.crash(0)
        cluster.restart(0)
        cluster.members[0].holds_writes = True
        cluster.tick(0, count=20)
        cluster.propose(0, b"x")
        assert (cluster[0].role, cluster[0].term, cluster.wire, cluster.lost) == (Role.LEADER, 2, [], [])
        cluster.sync(0)
        cluster.process_readys(0)
        assert {message.dst for message in cluster.wire} == {1}
        cluster.settle()
        assert cluster.members[1].committed() == [b"x"]

    def test_a_ready_without_writes_does_not_make_the_vote_durable(self) -> None:
        """An empty Ready is reported as persisted while the vote is still being written. Planted bug: any Ready number
        at or above the vote's confirms the vote, so a heartbeat is sent.
        """
        cluster = Cluster(1, nodes=2)
        cluster.elect(0)
        cluster.change(0, Change(ChangeKind.LEARNER, 1))
        cluster.settle()
        cluster.crash(0)
        cluster.restart(0)
        core = cluster[0]
        while core.role is not Role.LEADER:
            core.tick()
        elected, idle = core.ready(), core.ready()
        assert (elected.must_sync, idle.must_sync) == (True, False)
        core.persisted(idle.number)
        for _ in range(3):
            core.tick()
        beat = core.ready()
        assert beat.messages_now == []
        assert any(isinstance(message, Heartbeat) for message in beat.messages_after_sync)
        core.persisted(beat.number)
        for _ in range(3):
            core.tick()
        assert any(isinstance(message, Heartbeat) for message in core.ready().messages_now)

    def test_a_single_node_commits_only_what_is_synced(self) -> None:
        cluster = Cluster(1)
        cluster.elect(0)
        assert cluster[0].commit_index == 1
        cluster.members[0].holds_writes = True
        cluster.propose(0, b"x")
        assert (cluster[0].commit_index, cluster.members[0].committed()) == (1, [])
        cluster.sync(0)
        assert (cluster[0].commit_index, cluster.members[0].committed()) == (2, [b"x"])

    def test_an_empty_append_commits_no_unmatched_tail(self) -> None:
        """A deposed leader has extra entries. Planted bug: commit = min(leader's commit index, last index)."""
        cluster = Cluster(logs=[[1, 1, 1, 1], [], []])
        cluster[0].step(Append(1, 0, 2, 2, 1, 4, []))
        assert cluster[0].commit_index == 2
        cluster[0].step(Append(1, 0, 2, 2, 1, 9, entries(3, 2)))
        assert (cluster[0].commit_index, cluster.members[0].terms()) == (3, [1, 1, 2])

    def test_a_heartbeat_commits_no_unmatched_tail(self) -> None:
        """Planted bug: the leader sends its full commit index, and the follower accepts it unchecked."""
        cluster = Cluster(logs=[[1, 1, 1, 1], [], []])
        cluster[0].step(Heartbeat(1, 0, 2, 4, 0, 0))
        assert cluster[0].commit_index == 0
        cluster = Cluster(logs=[[1, 2, 2], [1, 2, 2], [1, 1, 1, 1]], term=2)
        cluster.elect(0)
        cluster.cut |= {(0, 2)}
        cluster.propose(0, b"x")
        cluster.settle()
        cluster.heal_links()
        cluster.tick(0, count=3)
        beats = [message for message in cluster.wire if isinstance(message, Heartbeat) and message.dst == 2]
        assert all(beat.commit <= cluster[0].progress[2].match_index for beat in beats)

    def test_late_append_does_not_truncate(self) -> None:
        """Each append is redelivered up to three times, in every order. Planted bug: the log is truncated to the end of
        the append.
        """
        appends = [
            Append(1, 0, 3, 0, 0, 0, entries(1, 1, 1)),
            Append(1, 0, 3, 2, 1, 0, entries(3, 3)),
            Append(1, 0, 3, 2, 1, 0, entries(3, 3, 3)),
            Append(1, 0, 3, 4, 3, 0, []),
        ]
        for times in (1, 2, 3):
            for order in permutations(appends):
                cluster = Cluster()
                for append in appends:
                    cluster[0].step(append)
                for append in order * times:
                    cluster[0].step(append)
                    assert cluster.members[0].terms() == [1, 1, 3, 3]

    def test_a_conflict_truncates_the_whole_tail(self) -> None:
        cluster = Cluster(logs=[[1, 1, 2, 2, 2, 2], [], []])
        cluster[0].step(Append(1, 0, 3, 2, 1, 0, entries(3, 3)))
        assert cluster.members[0].terms() == [1, 1, 3]

    def test_match_never_goes_back_in_a_term(self) -> None:
        cluster = Cluster()
        cluster.elect(0)
        cluster.propose(0, b"a", b"b")
        cluster.settle()
        cluster[0].step(AppendResponse(1, 0, 1, accepted=True, index=1, hint_index=0, hint_term=0))
        cluster[0].step(AppendResponse(1, 0, 1, accepted=False, index=2, hint_index=0, hint_term=0))
        assert cluster[0].progress[1].match_index == 3

    def test_a_compacted_entry_counts_as_matching(self) -> None:
        """Planted bug: a compacted entry at prev_index is treated as a conflict."""
        cluster = Cluster()
        cluster.elect(0)
        cluster.propose(0, b"a", b"b", b"c")
        cluster.settle()
        follower = cluster.members[1]
        late = Append(0, 1, 1, 1, 1, 1, [*follower.core.entries(2, 1), *follower.core.entries(3, 1)])
        follower.core.applied(3)
        follower.disk.cut(3)
        follower.core.compact(3)
        for append in (late, structs.replace(late, prev_index=0, prev_term=0, entries=[])):
            follower.core.step(append)
            cluster.process_readys(1)
            answer = cluster.wire.pop()
            assert isinstance(answer, AppendResponse)
            assert (answer.accepted, answer.index) == (True, 4)
        assert follower.log() == [(4, 1)]
        longer = [Entry(1, index, EntryKind.COMMAND, b"x") for index in range(2, 7)]
        follower.core.step(structs.replace(late, entries=longer))
        assert [index for index, _ in follower.log()] == [4, 5, 6]

    def test_a_higher_term_is_not_a_vote(self) -> None:
        """A candidate with an outdated log raises the term but gets no vote. Planted bug: its log is not checked."""
        cluster = Cluster(logs=[[1, 1], [1, 1], [1]], pre_vote=False)
        cluster[0].step(VoteRequest(2, 0, 8, 1, 1, pre=False, transfer=False))
        cluster.process_readys(0)
        assert cluster.wire == [VoteResponse(0, 2, 8, granted=False, pre=False)]
        assert cluster[0].term == 8
        for _ in range(100):
            cluster.tick(2)
            cluster.settle()
        assert cluster[2].role is not Role.LEADER

    def test_a_failed_log_read_stops_the_node(self) -> None:
        """The error propagates, and the leader does not send something else instead."""
        cluster = Cluster(logs=[[1, 1], [1, 1], []])
        cluster.isolate(2)
        cluster.elect(0)

        def broken(first: int, last: int, bytes_max: int) -> list[Entry]:
            raise IoFailed(f"[{first}, {last}] up to {bytes_max}")

        cluster.members[0].disk.entries = broken  # type: ignore[method-assign]
        cluster[0].step(AppendResponse(2, 0, 2, accepted=False, index=2, hint_index=0, hint_term=0))
        with pytest.raises(IoFailed):
            cluster[0].ready()

    @pytest.mark.parametrize(
        "append",
        [
            Append(1, 0, 3, 2, 1, 0, entries(4, 3)),
            Append(1, 0, 3, 2, 1, 0, [*entries(3, 3), *entries(5, 3)]),
            Append(1, 0, 3, 2, 1, 0, entries(3, 4)),
            Append(1, 0, 3, 2, 1, 0, [*entries(3, 3), *entries(4, 2)]),
            Append(1, 0, 3, -1, 0, 0, []),
        ],
        ids=["gap at the front", "gap inside", "term beyond the leader's", "terms go back", "negative"],
    )
    def test_malformed_appends_change_nothing(self, append: Append) -> None:
        cluster = Cluster(logs=[[1, 1], [], []])
        cluster[0].step(append)
        cluster.process_readys(0)
        assert cluster.members[0].terms() == [1, 1]
        assert cluster.wire == []

    def test_a_late_completion_does_not_mark_replaced_entries_durable(self) -> None:
        """This is the ABA race of asynchronous writes. Planted bug: truncation does not lower the index that a pending
        write will confirm.
        """
        cluster = Cluster()
        follower = cluster.members[0]
        follower.holds_writes = True
        cluster[0].step(Append(1, 0, 1, 0, 0, 0, entries(1, 1, 1, 1)))
        cluster.process_readys(0)
        cluster[0].step(Append(2, 0, 2, 1, 1, 0, entries(2, 2, 2)))
        cluster.process_readys(0)
        assert cluster[0].stable_index == 0
        cluster.sync(0, count=1)
        assert cluster[0].stable_index == 1
        assert [
            message.index for message in cluster.wire if message.term == 2 and isinstance(message, AppendResponse)
        ] == []
        cluster.sync(0)
        assert cluster[0].stable_index == 3

    def test_a_leader_does_not_count_its_unfinished_write(self) -> None:
        """Planted bug: the leader uses its last index as its own match index."""
        cluster = Cluster()
        cluster.elect(0)
        cluster.members[0].holds_writes = True
        cluster.isolate(2)
        cluster.propose(0, b"x")
        cluster.settle()
        assert cluster[0].progress[1].match_index == 2
        assert cluster[0].commit_index == 1
        cluster.crash(0)
        assert cluster[1].commit_index == 1

    def test_unsent_acknowledgements_of_an_earlier_term_are_dropped(self) -> None:
        """An unsent acknowledgement must be dropped when a newer leader replaces the entries that it covers."""
        cluster = Cluster()
        cluster[0].step(Append(1, 0, 1, 0, 0, 0, entries(1, 1, 1, 1)))
        cluster[0].step(Append(2, 0, 2, 0, 0, 0, entries(1, 2)))
        ready = cluster[0].ready()
        assert [(m.term, m.index) for m in ready.messages_after_sync if isinstance(m, AppendResponse)] == [(2, 1)]


class TestReads:
    def test_a_new_leader_reads_only_after_its_first_commit(self) -> None:
        """A new leader's commit index may lag behind the writes that its predecessor acknowledged. Planted bug: the
        read round starts immediately.
        """
        cluster = Cluster()
        cluster.elect(0)
        cluster.propose(0, b"x")
        cluster.settle(only=lambda message: not is_commit_notice(message))
        assert (cluster[0].commit_index, cluster[1].commit_index) == (2, 1)
        cluster.crash(0)
        cluster[2].leader_unreachable()
        cluster[1].leader_unreachable()
        while cluster[1].role is Role.FOLLOWER:
            cluster.tick(1)
        cluster.settle(only=lambda message: not isinstance(message, Append))
        assert (cluster[1].role, cluster[1].commit_index) == (Role.LEADER, 1)
        cluster.read(1, 7)
        for _ in range(3):
            cluster.tick(1, count=3)
            cluster.settle(only=lambda message: not isinstance(message, Append))
        assert cluster.members[1].reads == {}
        cluster.heartbeat(1)
        assert cluster.members[1].reads == {7: 3}

    def test_a_read_joins_the_next_round(self) -> None:
        """A round that began before a read arrived cannot confirm that read. Planted bug: the read joins the round in
        progress.
        """
        cluster = Cluster()
        cluster.elect(0)
        cluster.read(0, 1)
        early = [message for message in cluster.wire if isinstance(message, Heartbeat)]
        cluster.wire.clear()
        cluster.read(0, 2)
        cluster[0].step(HeartbeatResponse(1, 0, 1, early[0].round, 0))
        cluster.process_readys(0)
        assert cluster.members[0].reads == {1: 1}
        cluster.settle()
        assert cluster.members[0].reads == {1: 1, 2: 1}

    def test_answers_to_former_rounds_are_ignored(self) -> None:
        cluster = Cluster()
        cluster.elect(0)
        for context in (1, 2):
            cluster.read(0, context)
            cluster.settle()
        cluster.read(0, 3)
        for number in (0, 1, 2, 99):
            cluster[0].step(HeartbeatResponse(1, 0, 1, number, 0))
        cluster.process_readys(0)
        assert 3 not in cluster.members[0].reads

    def test_reads_are_dropped_when_the_term_changes(self) -> None:
        cluster = Cluster()
        cluster.elect(0)
        cluster.read(0, 1)
        cluster.read(1, 2)
        cluster.wire.clear()
        cluster.elect(2)
        cluster[0].step(ReadIndexResponse(2, 0, 2, 1, 0))
        cluster[1].step(ReadIndexResponse(2, 1, 2, 2, 0))
        for _ in range(3):
            cluster.heartbeat(2)
        assert (cluster.members[0].reads, cluster.members[1].reads) == ({}, {})

    def test_a_paused_leader_confirms_nothing(self) -> None:
        """The responses to its heartbeats carry a newer term."""
        cluster = Cluster()
        cluster.elect(0)
        cluster.isolate(0)
        cluster[0].request_read(1)
        cluster.elect(1)
        cluster.propose(1, b"x")
        cluster.settle()
        cluster.heal_links()
        cluster.settle()
        cluster.tick(0, count=3)
        cluster.settle()
        assert cluster.members[0].reads == {}
        assert cluster[0].role is Role.FOLLOWER

    def test_a_former_terms_heartbeat_confirms_no_round_of_the_present_one(self) -> None:
        """The sender of a delayed heartbeat is re-elected, so its rounds restart at 1 and the response carries its new
        term.

        The simulation found this once in 3,500 seeds. Planted bug: the response to a heartbeat from an old term echoes
        its round.
        """
        cluster = Cluster()
        cluster.elect(0)
        cluster.read(0, 1)
        late = next(message for message in cluster.wire if isinstance(message, Heartbeat) and message.dst == 1)
        cluster.settle()
        cluster.elect(1)
        cluster.elect(0)
        cluster[1].step(late)
        cluster.process_readys(1)
        answers = [message for message in cluster.wire if isinstance(message, HeartbeatResponse)]
        cluster.wire.clear()
        assert [answer.term for answer in answers] == [cluster[0].term]
        cluster.read(0, 2)
        for answer in answers:
            cluster[0].step(answer)
        cluster.process_readys(0)
        assert 2 not in cluster.members[0].reads


class TestLiveness:
    @pytest.mark.parametrize("cut", ["from the leader", "to the leader"])
    @pytest.mark.parametrize("size", [3, 5])
    def test_a_one_way_partition_ends_with_a_leader_and_steady_terms(self, cut: str, size: int) -> None:
        """The remaining, fully connected quorum elects a leader, and the partitioned node does not raise the term."""
        cluster = Cluster(size)
        cluster.elect(0)
        others = range(1, size)
        cluster.cut = {(0, other) if cut == "from the leader" else (other, 0) for other in others}
        for _ in range(10 * 20):
            cluster.tick()
            cluster.settle()
        (leader,) = [node for node in cluster.leaders() if node != 0]
        term = cluster[leader].term
        cluster.propose(leader, b"x")
        for _ in range(10 * 20):
            cluster.tick()
            cluster.settle()
        assert (cluster[leader].role, cluster[leader].term) == (Role.LEADER, term)
        assert all(cluster[node].commit_index == cluster[leader].commit_index for node in others)

    def test_a_bridge_partition_keeps_a_leader(self) -> None:
        """The pairs n0, n1 and n3, n4 cannot reach each other. Both reach n2, so every majority depends on it."""
        cluster = Cluster(5)
        cluster.elect(0)
        cluster.cut = {(a, b) for a in (0, 1) for b in (3, 4)} | {(b, a) for a in (0, 1) for b in (3, 4)}
        for _ in range(20 * 20):
            cluster.tick()
            cluster.settle()
        leaders = cluster.leaders()
        assert len(leaders) == 1
        term = cluster[leaders[0]].term
        for _ in range(20 * 20):
            cluster.tick()
            cluster.settle()
        assert (cluster.leaders(), cluster[leaders[0]].term) == (leaders, term)

    def test_a_node_stuck_in_a_higher_term_is_freed(self) -> None:
        """The node cannot win (its log is behind) or follow (its term is ahead), and the others have a live leader. Its
        responses to the leader force a new term, which lets it rejoin.
        """
        cluster = Cluster(logs=[[1, 1], [1, 1], [1]], term=1)
        cluster.elect(0)
        cluster.members[2].disk.hard_state = cluster.members[2].disk.hard_state._replace(term=9)
        cluster.restart(2)
        for _ in range(5 * 20):
            cluster.tick()
            cluster.settle()
        (leader,) = cluster.leaders()
        assert all(cluster[node].leader == leader for node in range(3))
        assert cluster[leader].term >= 9
        cluster.propose(leader, b"x")
        cluster.settle()
        assert cluster[2].commit_index == cluster[leader].last_index

    def test_a_split_vote_does_not_cost_an_election_timeout(self) -> None:
        """One of five nodes is down, and two simultaneous candidates get two votes each. Planted bug: both wait for a
        full election timeout, and so do the clients.
        """
        cluster = Cluster(5, election_ticks_min=100, election_ticks_max=200)
        cluster.elect(0)
        cluster.crash(0)
        for node in (1, 2, 3, 4):
            cluster[node].leader_unreachable()
        cluster.tick(1, 2, count=3)
        while any(getattr(message, "pre", False) for message in cluster.wire):
            cluster.deliver(cluster.wire.pop(0))
        assert [cluster[node].role for node in (1, 2)] == [Role.CANDIDATE] * 2
        cluster.wire.sort(key=lambda message: (message.src, message.dst) not in ((1, 3), (2, 4)))
        cluster.settle()
        assert cluster.leaders() == [0], "it does not know better"
        for _ in range(6):
            cluster.tick(1, 2, 3, 4)
            cluster.settle()
        assert set(cluster.leaders()) & {1, 2}

    def test_the_loser_of_an_election_waits_to_hear_from_the_winner(self) -> None:
        """Two nodes campaign at once, and the loser is refused before it hears from the winner. Planted bug: the loser
        retries immediately and deposes the winner with its higher term, so there is no leader for an election timeout.
        """
        for seed in range(10):
            cluster = Cluster(seed=seed, election_ticks_min=100, election_ticks_max=200, unreachable_ticks_max=8)
            cluster.elect(0)
            for node in (0, 1, 2):
                cluster[node].leader_unreachable()
            cluster.crash(0)
            cluster.restart(0)
            cluster.tick(1, 2, count=8)
            while any(getattr(message, "pre", False) for message in cluster.wire):
                cluster.deliver(cluster.wire.pop(0))
            term = cluster[2].term
            for link in ((1, 0), (2, 0), (0, 2)):
                message = next(message for message in cluster.wire if (message.src, message.dst) == link)
                cluster.wire.remove(message)
                cluster.deliver(message)
            cluster.tick(2, count=4)
            assert cluster[2].role is Role.CANDIDATE
            cluster.settle()
            assert (cluster.leaders(), cluster[1].term) == ([1], term)

    def test_a_refused_candidate_does_not_retry_early_without_pre_vote(self) -> None:
        """Without PreVote, a refused candidate has no evidence that it could have won.

        Planted bug: it retries immediately, and its term grows faster than the viable candidates can learn of it. Seed
        5439 of the simulation then never elects a leader.
        """
        cluster = Cluster(logs=[[1, 1], [1, 1], [1]], pre_vote=False, election_ticks_min=100, election_ticks_max=200)
        while cluster[2].role is not Role.CANDIDATE:
            cluster.tick(2)
        cluster.settle()
        assert (cluster[2].role, cluster[2].term) == (Role.FOLLOWER, 2)
        cluster.tick(2, count=99)
        assert cluster[2].term == 2

    def test_a_leader_that_steps_down_silently_is_replaced(self) -> None:
        """The two followers have different logs, so only one of them can win."""
        cluster = Cluster()
        cluster.elect(0)
        cluster.isolate(2)
        cluster.propose(0, b"x")
        cluster.settle()
        cluster.heal_links()
        cluster.isolate(0)
        for _ in range(5 * 20):
            cluster.tick()
            cluster.settle()
        assert cluster.leaders() == [1]

    def test_rejoining_node_does_not_depose(self) -> None:
        """A follower rejoins after 100 election timeouts. Planted bug: there is no PreVote or leader stickiness."""
        cluster = Cluster()
        cluster.elect(0)
        cluster.isolate(2)
        for _ in range(100 * 20):
            cluster.tick()
            cluster.settle()
        cluster.heal_links()
        for _ in range(5 * 20):
            cluster.tick()
            cluster.settle()
        assert (cluster.leaders(), cluster[0].term, cluster[2].leader) == ([0], 1, 0)


class TestOverload:
    def test_inflight_is_bounded_in_bytes_and_count(self) -> None:
        cluster = Cluster(append_bytes_max=100, inflight_bytes_max=1000, inflight_appends_max=50)
        cluster.elect(0)
        cluster.isolate(2)
        for _ in range(100):
            cluster.propose(0, b"x" * 60)
            cluster.settle()
        progress = cluster[0].progress[2]
        assert 1000 <= progress.inflight_bytes < 1100
        cluster = Cluster(inflight_appends_max=50)
        cluster.elect(0)
        cluster.isolate(2)
        for _ in range(100):
            cluster.propose(0, b"x")
            cluster.settle()
        assert cluster[0].progress[2].inflight_appends == 50

    @pytest.mark.parametrize("size", [40, 100, 101, 250])
    def test_an_append_holds_its_limit_or_one_entry(self, size: int) -> None:
        cluster = Cluster(append_bytes_max=100)
        cluster.elect(0)
        cluster.propose(0, *[b"x" * size] * 7)
        appends = [message for message in cluster.wire if isinstance(message, Append)]
        assert all(sum(len(e.payload) for e in a.entries) <= 100 or len(a.entries) == 1 for a in appends)
        assert sum(len(append.entries) for append in appends) == 14
        cluster.settle()
        assert cluster[1].commit_index == 8

    @staticmethod
    def entries_sent(cluster: Cluster, leader: int, peer: int) -> list[int]:
        """Return the indices of the entries that `leader` has sent to `peer`, in order."""
        return [
            entry.index
            for ready in cluster.members[leader].readys
            for message in [*ready.messages_now, *ready.messages_after_sync]
            if isinstance(message, Append) and message.dst == peer
            for entry in message.entries
        ]

    @pytest.mark.parametrize("heartbeats", [3, 4, 20])
    def test_entries_are_sent_only_once_to_a_follower_with_a_slow_disk(self, heartbeats: int) -> None:
        """Each write on n2 lasts for `heartbeats` heartbeats, all of which n2 answers. Planted bug: the leader resends
        all entries to a follower that has acknowledged none for a while.
        """
        cluster = Cluster(append_bytes_max=100)
        cluster.elect(0)
        cluster.members[2].holds_writes = True
        for beat in range(1, 41):
            cluster.propose(0, b"x" * 60, b"x" * 60)
            cluster.settle()
            cluster.heartbeat(0)
            if beat % heartbeats == 0:
                cluster.sync(2)
                cluster.settle()
        assert self.entries_sent(cluster, 0, 2) == [*range(1, 82)]
        assert cluster[0].progress[2].match_index >= 73

    def test_a_follower_with_a_slow_disk_gets_only_one_full_probe(self) -> None:
        """The connection to n2 breaks while its disk is stalled. Planted bug: every heartbeat response triggers another
        full append.
        """
        cluster = Cluster()
        cluster.elect(0)
        cluster.members[2].holds_writes = True
        cluster.propose(0, b"x" * 10_000)
        cluster[0].peer_unreachable(2)
        cluster.settle()
        for _ in range(20):
            cluster.heartbeat(0)
        cluster.sync(2)
        cluster.settle()
        assert self.entries_sent(cluster, 0, 2) == [1, 2, 2]
        assert cluster[0].progress[2].match_index == 2

    @pytest.mark.parametrize("lost", ["entries", "acknowledgements"])
    def test_what_was_lost_is_sent_again(self, lost: str) -> None:
        """Messages are lost although no connection breaks. Planted bug: the leader never probes the follower."""
        cluster = Cluster()
        cluster.elect(0)
        kind = Append if lost == "entries" else AppendResponse
        cluster.propose(0, b"x", b"y")
        cluster.settle(only=lambda message: not isinstance(message, kind) or 2 not in (message.src, message.dst))
        assert cluster[0].progress[2].match_index == 1
        for _ in range(6):
            cluster.heartbeat(0)
        assert self.entries_sent(cluster, 0, 2) == [1, 2, 3] + [2, 3] * (lost == "entries")
        assert cluster[0].progress[2].match_index == 3

    def test_uncommitted_bytes_are_bounded(self) -> None:
        cluster = Cluster(uncommitted_bytes_max=100)
        cluster.elect(0)
        cluster.isolate(0)
        cluster.propose(0, b"x" * 60)
        cluster.propose(0, b"x" * 40)
        with pytest.raises(Busy, match="too many writes are waiting to be committed"):
            cluster.propose(0, b"x")
        assert cluster[0].last_index == 3
        cluster.heal_links()
        for _ in range(5):
            cluster.heartbeat(0)
        assert (cluster[0].commit_index, cluster[0].uncommitted_bytes) == (3, 0)

    def test_one_proposal_of_any_size_passes_when_nothing_waits(self) -> None:
        cluster = Cluster(uncommitted_bytes_max=100)
        cluster.elect(0)
        cluster.propose(0, b"x" * 101)
        with pytest.raises(Busy):
            cluster.propose(0, b"")
        cluster.settle()
        assert cluster[1].commit_index == 2


indices = st.integers(-1, 8)
term_numbers = st.integers(-1, 5)
nodes = st.integers(-1, 4)
messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(VoteRequest, nodes, nodes, term_numbers, indices, term_numbers, st.booleans(), st.booleans()),
    st.builds(VoteResponse, nodes, nodes, term_numbers, st.booleans(), st.booleans()),
    st.builds(
        Append,
        nodes,
        nodes,
        term_numbers,
        indices,
        term_numbers,
        indices,
        st.lists(st.builds(Entry, term_numbers, indices, st.integers(0, 1), st.just(b"x")), max_size=3),
    ),
    st.builds(AppendResponse, nodes, nodes, term_numbers, st.booleans(), indices, indices, term_numbers),
    st.builds(Heartbeat, nodes, nodes, term_numbers, indices, st.integers(0, 3), st.integers(0, 9)),
    st.builds(HeartbeatResponse, nodes, nodes, term_numbers, st.integers(0, 3), st.integers(0, 9)),
    st.builds(ReadIndex, nodes, nodes, term_numbers, st.integers(0, 3)),
    st.builds(ReadIndexResponse, nodes, nodes, term_numbers, st.integers(0, 3), indices),
    st.builds(TimeoutNow, nodes, nodes, term_numbers, indices),
    st.builds(
        InstallSnapshot, nodes, nodes, term_numbers, indices, term_numbers, st.just(encode(Membership((0, 1, 2))))
    ),
)


@pytest.mark.long
@settings(max_examples=300, deadline=None)
@given(incoming=st.lists(messages, max_size=12), leads=st.booleans())
def test_odd_messages_do_no_harm(incoming: list[Message], leads: bool) -> None:
    """For any messages, `step` raises only BrokenInvariant (two leaders in a term, or a committed entry replaced)."""
    cluster = Cluster()
    if leads:
        cluster.elect(0)
    rng = random.Random(1)
    for message in incoming:
        term, commit = cluster[0].term, cluster[0].commit_index
        try:
            cluster[0].step(structs.replace(message, dst=0) if rng.random() < 0.9 else message)
        except BrokenInvariant:
            return
        cluster.process_readys(0)
        assert cluster[0].term >= term
        assert commit <= cluster[0].commit_index <= cluster[0].last_index


@pytest.mark.parametrize("src", [NOBODY, 0])
def test_misaddressed_messages_are_ignored(src: int) -> None:
    cluster = Cluster()
    cluster[0].step(Heartbeat(src, 0, 9, 0, 0, 0))
    cluster[0].step(Heartbeat(1, 2, 9, 0, 0, 0))
    assert cluster[0].term == 0


class TestNonMembers:
    """The driver decides which peers to accept. Even so, the core must never count a non-member towards a quorum."""

    def test_votes_from_a_non_member_are_not_counted(self) -> None:
        """Planted bugs: every granted vote is counted; every refusal is counted."""
        cluster = Cluster(5)
        while cluster[0].role is Role.FOLLOWER:
            cluster.tick(0)

        def role_after(voters: range, *, granted: bool, pre: bool) -> Role:
            for voter in voters:
                cluster[0].step(VoteResponse(voter, 0, 1, granted, pre))
            return cluster[0].role

        assert role_after(range(7, 12), granted=True, pre=True) is Role.PRE_CANDIDATE
        assert role_after(range(1, 3), granted=True, pre=True) is Role.CANDIDATE
        assert role_after(range(7, 12), granted=True, pre=False) is Role.CANDIDATE
        assert role_after(range(12, 17), granted=False, pre=False) is Role.CANDIDATE, "nor do their refusals"
        assert role_after(range(1, 3), granted=True, pre=False) is Role.LEADER

    def test_acknowledgements_from_a_non_member_commit_nothing(self) -> None:
        """Planted bug: the leader tracks the progress of any node that responds."""
        cluster = Cluster()
        cluster.elect(0)
        cluster.isolate(0)
        cluster.propose(0, b"x")
        for stranger in (7, 8, 9):
            cluster[0].step(AppendResponse(stranger, 0, 1, accepted=True, index=2, hint_index=0, hint_term=0))
            cluster[0].step(AppendResponse(stranger, 0, 1, accepted=False, index=1, hint_index=0, hint_term=0))
        cluster.process_readys(0)
        assert (cluster[0].commit_index, sorted(cluster[0].progress)) == (1, [1, 2])

    def test_a_non_member_confirms_neither_reads_nor_leases(self) -> None:
        """Planted bug: every response to a round is counted."""
        cluster = Cluster(tick_us=1000, lease_us=8000)
        cluster.elect(0)
        cluster.isolate(0)
        cluster.read(0, 7)
        for stranger in (7, 8, 9):
            cluster[0].step(HeartbeatResponse(stranger, 0, 1, 1, cluster.members[0].now_us + 8000))
        cluster.process_readys(0)
        assert (cluster.members[0].reads, cluster[0].has_lease) == ({}, False)

    def test_a_non_member_does_not_keep_a_leader_from_stepping_down(self) -> None:
        """CheckQuorum counts only members."""
        cluster = Cluster()
        cluster.elect(0)
        cluster.isolate(0)
        for _ in range(20):
            for stranger in (7, 8, 9):
                cluster[0].step(HeartbeatResponse(stranger, 0, 1, 0, 0))
            cluster.tick(0)
        assert cluster[0].role is Role.FOLLOWER

    def test_a_non_member_may_request_a_vote(self) -> None:
        """The candidate may be a member that this node does not know about yet."""
        cluster = Cluster()
        cluster[0].step(VoteRequest(9, 0, 1, 0, 0, pre=False, transfer=False))
        cluster.process_readys(0)
        assert cluster.wire == [VoteResponse(0, 9, 1, granted=True, pre=False)]


def test_two_leaders_in_a_term_are_a_broken_invariant() -> None:
    cluster = Cluster()
    cluster[0].step(Heartbeat(1, 0, 1, 0, 0, 0))
    with pytest.raises(BrokenInvariant, match="term 1 has two leaders, nodes 1 and 2"):
        cluster[0].step(Heartbeat(2, 0, 1, 0, 0, 0))


def test_a_leader_that_lacks_a_committed_entry_is_a_broken_invariant() -> None:
    cluster = Cluster()
    cluster[0].step(Append(1, 0, 1, 0, 0, 2, entries(1, 1, 1)))
    with pytest.raises(BrokenInvariant, match=r"committed log entry 2 \(stored term 1, received term 2"):
        cluster[0].step(Append(2, 0, 2, 0, 0, 0, entries(1, 1, 2)))


def test_a_leader_stops_if_its_term_has_another_leader() -> None:
    cluster = Cluster()
    cluster.elect(0)
    with pytest.raises(BrokenInvariant, match="two leaders, nodes 0 and 1"):
        cluster.deliver(Heartbeat(1, 0, cluster[0].term, 0, 0, 0))


def test_an_acknowledgement_beyond_the_log_commits_nothing() -> None:
    cluster = Cluster()
    cluster.elect(0)
    term, index = cluster.propose(0, b"a")
    cluster.deliver(AppendResponse(1, 0, term, True, index + 1, 0, 0))
    assert cluster[0].commit_index == cluster[0].progress[1].match_index == index - 1


@pytest.mark.parametrize(("granted_term", "counts"), [(2, False), (3, True), (4, False)])
def test_a_pre_vote_counts_only_for_the_next_term(granted_term: int, counts: bool) -> None:
    cluster = Cluster(logs=[[2]] * 3)
    cluster.tick(0, count=20)
    cluster.deliver(VoteResponse(1, 0, granted_term, True, True))
    assert (cluster[0].role is Role.CANDIDATE, cluster[0].term) == (counts, 2 + counts)


@pytest.mark.parametrize(("node", "peer"), [(0, 7), (1, 2)])
def test_only_a_leader_notifies_of_commits_and_only_its_members(node: int, peer: int) -> None:
    cluster = Cluster()
    cluster.elect(0)
    cluster[node].await_commit(peer)
    cluster.process_readys(node)
    assert cluster.wire == []


def test_a_new_leader_appends_to_announce_a_commit_that_it_learned_from_storage() -> None:
    """Storage has applied more than the restarted leader knows to be committed, and only one of four peers responds."""
    cluster = Cluster(5, logs=[[1, 1]] * 5, hurries_commits=True)
    cluster.tick(0, count=20)
    cluster.settle(lambda message: not isinstance(message, Append) or message.dst == 1)
    assert (cluster[0].role, cluster[0].commit_index) == (Role.LEADER, 0)
    cluster.cut_log(0, 2)
    cluster.settle(lambda message: isinstance(message, Append) and message.dst == 1)
    assert cluster[1].commit_index == 2
