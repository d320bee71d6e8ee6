"""Reads under a leader lease (thesis §6.4.1).

In these tests, a tick is 1000 µs on every node's clock, the minimum election timeout is 10 ticks, and a lease lasts
7000 µs.
"""

from __future__ import annotations

from fractions import Fraction
from typing import Any

import pytest

from tests.raft.cluster import Cluster, is_commit_notice
from vaultdb.raft.membership import Change, ChangeKind
from vaultdb.raft.messages import (
    NOBODY,
    Append,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    Message,
    ReadIndex,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from vaultdb.raft.state import CLOCK_DRIFT_PERCENT, Role, lease_us_max

LEASE_US = 7000


def leased(size: int = 3, *, tick_us: int = 1000, lease_us: int = LEASE_US, **settings: Any) -> Cluster:
    """Return a cluster whose leader n0 has confirmed one read with a heartbeat round, and so has a lease if enabled."""
    cluster = Cluster(size, tick_us=tick_us, lease_us=lease_us, **settings)
    cluster.elect(0)
    cluster.propose(0, b"x")
    cluster.settle()
    cluster.read(0, 1)
    cluster.settle()
    assert cluster.members[0].reads == {1: 2}
    return cluster


def beats(cluster: Cluster) -> list[Heartbeat]:
    return [message for message in cluster.wire if isinstance(message, Heartbeat)]


class TestReadsByLease:
    def test_a_read_is_served_at_once(self) -> None:
        """No message is sent."""
        cluster = leased()
        assert cluster[0].has_lease
        cluster.read(0, 2)
        assert (cluster.members[0].reads, cluster.wire) == ({1: 2, 2: 2}, [])

    def test_a_lease_starts_when_the_request_was_sent(self) -> None:
        """A heartbeat sent at time t is answered 6 ticks later, so the lease ends at t + 7 ticks, not at t + 13.
        Planted bug: the lease is measured from the arrival of the response.
        """
        cluster = leased()
        cluster.tick(0, count=8)
        cluster.wire.clear()
        assert not cluster[0].has_lease
        cluster.read(0, 2)
        sent = beats(cluster)
        assert [beat.lease_from_us for beat in sent] == [cluster.members[0].now_us] * 2
        cluster.tick(0, count=6)
        cluster.wire.clear()
        cluster.deliver(sent[0])
        cluster.settle()
        assert cluster[0].has_lease
        cluster.tick(0)
        assert not cluster[0].has_lease

    def test_a_lease_expires_at_the_exact_microsecond(self) -> None:
        cluster = leased()
        now_us = cluster.members[0].now_us
        cluster[0].clock(now_us + LEASE_US - 1)
        assert cluster[0].has_lease
        cluster[0].clock(now_us + LEASE_US)
        assert not cluster[0].has_lease

    def test_a_lease_has_expired_after_a_stall(self) -> None:
        """The process is paused, so its clock advances without any ticks. The next read needs a heartbeat round.
        Planted bug: the lease is measured in ticks.
        """
        cluster = leased()
        cluster.isolate(0)
        cluster.members[0].now_us += 60_000_000
        cluster.read(0, 2)
        assert 2 not in cluster.members[0].reads
        cluster.heal_links()
        cluster.heartbeat(0)
        assert cluster.members[0].reads[2] == 2

    def test_a_read_after_expiry_needs_a_heartbeat_round(self) -> None:
        cluster = leased()
        cluster.isolate(0)
        cluster.tick(0, count=7)
        assert (cluster[0].role, cluster[0].has_lease) == (Role.LEADER, False)
        cluster.heal_links()
        cluster.read(0, 2)
        assert {beat.round for beat in beats(cluster)} == {2}
        cluster.settle()
        assert cluster.members[0].reads == {1: 2, 2: 2}

    def test_heartbeats_renew_it_while_reads_come_in(self) -> None:
        cluster = leased()
        for context in range(2, 50):
            cluster.heartbeat(0)
            cluster.trace.clear()
            cluster.read(0, context)
            assert cluster.members[0].reads[context] == 2
            assert not any("round" in line for line in cluster.trace)

    def test_no_lease_is_requested_without_reads(self) -> None:
        """Promises delay the election after a leader fails, so a group that serves only writes does not request
        them.
        """
        cluster = leased()
        for _ in range(12):
            cluster.heartbeat(0)
        assert not cluster[0].has_lease
        cluster.tick(0, count=3)
        assert [beat.lease_from_us for beat in beats(cluster)] == [0, 0]
        writes_only = Cluster(tick_us=1000, lease_us=LEASE_US)
        writes_only.elect(0)
        for _ in range(5):
            writes_only.tick(0, count=3)
            assert [beat.lease_from_us for beat in beats(writes_only)] == [0, 0]
            writes_only.settle()

    def test_a_follower_reads_through_the_leaders_lease(self) -> None:
        """The read takes one request and one response, and no heartbeat round."""
        cluster = leased()
        cluster.trace.clear()
        cluster.read(1, 5)
        cluster.settle()
        assert cluster.members[1].reads == {5: 2}
        assert len([line for line in cluster.trace if "→" in line]) == 2

    def test_a_minority_makes_no_lease(self) -> None:
        cluster = leased(5)
        cluster.tick(0, count=8)
        cluster.wire.clear()
        cluster[0].step(HeartbeatResponse(1, 0, 1, 0, cluster.members[0].now_us + LEASE_US))
        assert not cluster[0].has_lease
        cluster[0].step(HeartbeatResponse(2, 0, 1, 0, cluster.members[0].now_us + LEASE_US))
        assert cluster[0].has_lease

    def test_the_second_latest_promise_determines_the_expiry(self) -> None:
        """The leader keeps each follower's latest promise. With five voters, the second latest of those ends the
        lease.
        """
        cluster = leased(5)
        start_us = cluster.members[0].now_us
        cluster.tick(0, count=8)
        for peer, late_us in ((1, 1), (2, 9), (3, 5), (3, 4)):
            cluster[0].step(HeartbeatResponse(peer, 0, 1, 0, start_us + late_us + LEASE_US))
        cluster[0].clock(start_us + 5 + LEASE_US - 1)
        assert cluster[0].has_lease
        cluster[0].clock(start_us + 5 + LEASE_US)
        assert not cluster[0].has_lease


class TestNoLease:
    def test_no_lease_if_the_clock_is_never_set(self) -> None:
        cluster = leased(tick_us=0)
        assert not cluster[0].has_lease
        cluster.read(0, 2)
        assert {(beat.round, beat.lease_from_us) for beat in beats(cluster)} == {(2, 0)}

    def test_no_lease_if_the_clock_was_read_before_the_request_arrived(self) -> None:
        """The process may have been paused since it read the clock, so the lease may have expired by now."""
        cluster = leased()
        assert cluster[0].has_lease
        cluster[0].request_read(2)
        assert not cluster[0].has_lease
        assert cluster[0].ready().read_states == []
        cluster[0].clock(cluster.members[0].now_us)
        assert cluster[0].has_lease
        cluster[0].step(ReadIndex(1, 0, 1, 9))
        assert not cluster[0].has_lease

    def test_no_lease_if_leases_are_disabled(self) -> None:
        cluster = leased(lease_us=0)
        assert not cluster[0].has_lease
        cluster.read(0, 2)
        assert {beat.lease_from_us for beat in beats(cluster)} == {0}

    def test_no_lease_before_the_first_commit_of_the_term(self) -> None:
        """n1 is the leader and holds a majority's promises, but its commit index lags behind a write that n0
        acknowledged. Planted bug: the lease is used immediately.
        """
        cluster = Cluster(tick_us=1000, lease_us=LEASE_US)
        cluster.elect(0)
        cluster.propose(0, b"x")
        cluster.settle(only=lambda message: not is_commit_notice(message))
        assert (cluster[0].commit_index, cluster[1].commit_index) == (2, 1)

        def not_append(message: Message) -> bool:
            return not isinstance(message, Append)

        cluster.isolate(0)
        for node in (1, 2):
            cluster[node].leader_unreachable()
        while cluster[1].role is Role.FOLLOWER:
            cluster.tick(1)
        cluster.settle(only=not_append)
        assert (cluster[1].role, cluster[1].commit_index) == (Role.LEADER, 1)
        cluster.read(1, 7)
        cluster.tick(1, count=3)
        cluster.settle(only=not_append)
        assert (cluster[1].progress[2].lease_until_us > 0, cluster[1].has_lease) == (True, False), "n2 has promised"
        cluster.read(1, 8)
        assert cluster.members[1].reads == {}
        cluster.heartbeat(1)
        assert cluster.members[1].reads == {7: 3, 8: 3}

    def test_no_lease_during_a_leadership_transfer(self) -> None:
        """The target may take over at any moment, so reads need a heartbeat round. Planted bug: the lease stays
        valid.
        """
        cluster = leased()
        cluster.isolate(2)
        cluster[0].propose([b"y"])
        cluster.transfer(0, 2)
        assert not cluster[0].has_lease
        cluster.settle()
        cluster.read(0, 2)
        assert 2 not in cluster.members[0].reads
        cluster.settle()
        assert cluster.members[0].reads == {1: 2, 2: 3}

    def test_no_lease_after_an_aborted_transfer(self) -> None:
        """TimeoutNow has been sent and may still arrive, so the leader has no lease for the rest of its term. Planted
        bug: the lease is restored when the transfer times out.
        """
        cluster = leased()
        cluster.transfer(0, 2)
        late = cluster.wire.pop(0)
        assert isinstance(late, TimeoutNow)
        cluster.tick(0, count=10)
        assert cluster[0].transferring == NOBODY
        cluster.settle()
        cluster.read(0, 2)
        cluster.settle()
        cluster.heartbeat(0)
        assert (cluster[0].role, cluster[0].has_lease) == (Role.LEADER, False)
        cluster.isolate(0)
        cluster.deliver(late)
        cluster.settle()
        cluster.propose(2, b"new")
        cluster.settle()
        assert (cluster.members[2].committed(), cluster.leaders()) == ([b"x", b"new"], [0, 2])
        cluster.read(0, 3)
        assert 3 not in cluster.members[0].reads, "it would not see what n2 has acknowledged"

    def test_a_transfer_aborted_before_timeout_now_is_sent_keeps_the_lease(self) -> None:
        cluster = leased()
        cluster.isolate(2)
        cluster.propose(0, b"y")
        cluster.settle()
        cluster.transfer(0, 2)
        for _ in range(10):
            cluster.tick(0)
            cluster.settle()
        cluster.read(0, 2)
        cluster.settle()
        assert cluster[0].has_lease

    def test_the_next_term_has_leases_again(self) -> None:
        cluster = leased()
        cluster.transfer(0, 2)
        cluster.settle()
        cluster.read(2, 2)
        cluster.settle()
        assert cluster[2].has_lease
        cluster.transfer(2, 0)
        cluster.settle()
        cluster.read(0, 3)
        cluster.settle()
        assert cluster[0].has_lease

    def test_promises_of_a_former_term_are_worth_nothing(self) -> None:
        """n0 is re-elected, and a promise made to it in term 1 does not count in the new term."""
        cluster = leased()
        old = HeartbeatResponse(1, 0, 1, 0, cluster.members[0].now_us + LEASE_US)
        cluster.transfer(0, 2)
        cluster.settle()
        cluster.transfer(2, 0)
        cluster.settle()
        assert (cluster[0].role, cluster[0].term) == (Role.LEADER, 3)
        cluster[0].step(old)
        assert not cluster[0].has_lease

    def test_a_leader_that_removes_itself_counts_no_promise_of_its_own(self) -> None:
        """The promise of n1 is not enough, because n2 and n3 could elect a leader between them."""
        cluster = leased(4)
        cluster.isolate(0, 1)
        cluster.change(0, Change(ChangeKind.REMOVE, 0))
        cluster.tick(0, count=8)
        cluster[0].step(HeartbeatResponse(1, 0, 1, 0, cluster.members[0].now_us + LEASE_US))
        assert not cluster[0].has_lease
        cluster[0].step(HeartbeatResponse(2, 0, 1, 0, cluster.members[0].now_us + LEASE_US))
        assert cluster[0].has_lease


class TestPromises:
    """A follower that answers a lease request promises not to vote for any other node for 10 of its ticks."""

    @staticmethod
    def promised(*, lease_us: int = LEASE_US) -> Cluster:
        """Return a cluster with identical logs, in which n1 has just made a promise to n0."""
        cluster = Cluster(logs=[[1], [1], [1]], term=1, lease_us=lease_us, tick_us=1000)
        cluster[1].step(Heartbeat(0, 1, 1, 0, 0, 500))
        cluster.process_readys(1)
        assert cluster.wire == [HeartbeatResponse(1, 0, 1, 0, 500 + lease_us)]
        cluster.wire.clear()
        return cluster

    @staticmethod
    def supports(cluster: Cluster, *, pre: bool, transfer: bool = False) -> bool:
        cluster.wire.clear()
        cluster[1].step(VoteRequest(2, 1, cluster[1].term + 1, 1, 1, pre, transfer))
        cluster.process_readys(1)
        return any(isinstance(message, VoteResponse) and message.granted for message in cluster.wire)

    @pytest.mark.parametrize("pre", [False, True])
    def test_a_promise_outlives_a_broken_connection(self, pre: bool) -> None:
        """Planted bug: `leader_unreachable` cancels the promise."""
        cluster = self.promised()
        cluster[1].leader_unreachable()
        for _ in range(10):
            assert not self.supports(cluster, pre=pre)
            cluster.tick(1)
        assert cluster[1].term == 1
        assert self.supports(cluster, pre=pre)

    def test_without_a_promise_a_broken_connection_allows_voting_at_once(self) -> None:
        cluster = Cluster(lease_us=LEASE_US)
        cluster[1].step(Heartbeat(0, 1, 1, 0, 0, 0))
        cluster[1].leader_unreachable()
        assert self.supports(cluster, pre=True)

    def test_a_node_bound_by_a_promise_does_not_campaign(self) -> None:
        """After a broken connection, the node campaigns within `unreachable_ticks_max` ticks of the promise's
        expiry.
        """
        for seed in range(20):
            cluster = Cluster(tick_us=1000, lease_us=LEASE_US, seed=seed)
            cluster.elect(0)
            cluster.tick(1, count=3)
            cluster[1].step(Heartbeat(0, 1, 1, 0, 0, 500))
            cluster[1].leader_unreachable()
            cluster.tick(1, count=9)
            assert (cluster[1].role, cluster[1].leader) == (Role.FOLLOWER, 0)
            cluster.tick(1, count=4)
            assert (cluster[1].role, cluster[1].leader) == (Role.PRE_CANDIDATE, NOBODY)

    def test_a_promise_survives_a_restart(self) -> None:
        """A restarted node cannot know whether it made a promise, so it withholds its vote for a minimum election
        timeout. Planted bug: it votes immediately after a restart.
        """
        cluster = self.promised()
        cluster.crash(1)
        cluster.restart(1)
        for _ in range(10):
            assert not self.supports(cluster, pre=False)
            cluster.tick(1)
        assert self.supports(cluster, pre=False)

    def test_a_node_with_nothing_on_disk_makes_no_promise(self) -> None:
        """With nothing on disk yet, the node would look new after a crash and would vote immediately. Planted bug: it
        makes the promise anyway.
        """
        cluster = Cluster(tick_us=1000, lease_us=LEASE_US)
        cluster.members[1].holds_writes = True
        cluster[1].step(Heartbeat(0, 1, 1, 0, 3, 500))
        cluster.process_readys(1)
        assert cluster.wire == [HeartbeatResponse(1, 0, 1, 3, 0)]
        cluster[1].step(Append(0, 1, 1, 0, 0, 0, [Entry(1, 1, EntryKind.NOOP, b"")]))
        cluster[1].step(Heartbeat(0, 1, 1, 0, 3, 600))
        cluster.process_readys(1)
        assert cluster.wire[-1] == HeartbeatResponse(1, 0, 1, 3, 0)
        cluster.sync(1)
        cluster[1].step(Heartbeat(0, 1, 1, 0, 3, 700))
        cluster.process_readys(1)
        assert cluster.wire[-1] == HeartbeatResponse(1, 0, 1, 3, 700 + LEASE_US)

    def test_a_node_with_leases_off_promises_nothing(self) -> None:
        """It would not keep the promise after a restart, whatever the leader's settings. Planted bug: it promises."""
        cluster = Cluster(logs=[[1], [1], [1]], term=1)
        cluster[1].step(Heartbeat(0, 1, 1, 0, 3, 500))
        cluster.process_readys(1)
        assert cluster.wire == [HeartbeatResponse(1, 0, 1, 3, 0)]
        cluster[1].leader_unreachable()
        assert self.supports(cluster, pre=True)

    def test_a_restarted_node_is_still_bound_if_leases_were_just_disabled(self) -> None:
        """The driver requests this with `bound_at_start`."""
        for bound in (False, True):
            cluster = Cluster(logs=[[1], [1], [1]], bound_at_start=bound)
            assert self.supports(cluster, pre=False) is not bound
            cluster.tick(1, count=10)
            assert self.supports(cluster, pre=False)

    def test_a_leader_is_no_longer_bound_by_its_promise(self) -> None:
        """The leader that held the promise has either transferred its leadership or lost its lease."""
        cluster = self.promised()
        cluster[1].step(TimeoutNow(0, 1, 1, 1))
        cluster.settle()
        assert cluster[1].role is Role.LEADER
        cluster[1].step(HeartbeatResponse(2, 1, 3, 0, 0))
        cluster[1].step(VoteRequest(2, 1, 3, 9, 2, pre=False, transfer=False))
        cluster.process_readys(1)
        assert cluster.wire == [VoteResponse(1, 2, 3, granted=True, pre=False)]

    def test_with_leases_off_a_restarted_node_is_not_bound(self) -> None:
        cluster = Cluster(logs=[[1], [1], [1]])
        cluster.crash(1)
        cluster.restart(1)
        assert self.supports(cluster, pre=False)

    def test_a_promise_survives_a_new_term(self) -> None:
        """The new term arrives in an unrelated message, and the old leader's lease may still be valid."""
        cluster = self.promised()
        cluster[1].step(HeartbeatResponse(2, 1, 7, 0, 0))
        assert cluster[1].term == 7
        assert not self.supports(cluster, pre=True)
        cluster.wire.clear()
        cluster[1].step(VoteRequest(2, 1, 7, 1, 1, pre=False, transfer=False))
        cluster.process_readys(1)
        assert cluster.wire == [VoteResponse(1, 2, 7, granted=False, pre=False)]

    def test_a_leadership_transfer_releases_the_promise(self) -> None:
        """A leadership transfer releases the promise, because the leader gives up its lease first."""
        assert self.supports(self.promised(), pre=False, transfer=True)
        cluster = self.promised()
        cluster[1].step(TimeoutNow(0, 1, 1, 1))
        assert cluster[1].role is Role.CANDIDATE

    def test_a_new_leader_is_followed(self) -> None:
        """The new leader won without this node. A promise only withholds a vote, and does not prevent following."""
        cluster = self.promised()
        cluster[1].step(Heartbeat(2, 1, 2, 0, 0, 0))
        assert (cluster[1].term, cluster[1].leader) == (2, 2)

    def test_a_node_in_a_newer_term_neither_promises_nor_confirms(self) -> None:
        cluster = Cluster(logs=[[1], [1], [1]], term=5, lease_us=LEASE_US)
        cluster[1].step(Heartbeat(0, 1, 4, 0, 3, 500))
        cluster.process_readys(1)
        assert cluster.wire == [HeartbeatResponse(1, 0, 5, 0, 0)]

    @pytest.mark.parametrize("promise_ticks", [5, 20])
    def test_the_lease_duration_follows_the_followers_settings(self, promise_ticks: int) -> None:
        """During a rolling change of settings, the leader's settings differ from its followers'.

        Guards against a bug in which the leader used its own duration, and served reads after promises that were half
        as long had expired.
        """
        cluster = Cluster(
            tick_us=1000,
            lease_us=lease_us_max(10, 1000),
            promise_ticks=10,
            election_ticks_min=20,
            election_ticks_max=40,
        )
        cluster.restart(0, lease_us=lease_us_max(promise_ticks, 1000), promise_ticks=promise_ticks)
        cluster.elect(0)
        cluster.read(0, 1)
        cluster.settle()
        assert cluster[0].has_lease
        cluster.tick(0, count=7)
        assert cluster[0].has_lease
        cluster.tick(0)
        assert not cluster[0].has_lease

    def test_a_promise_is_renewed_with_every_answer(self) -> None:
        cluster = self.promised()
        cluster.tick(1, count=9)
        cluster[1].step(Heartbeat(0, 1, 1, 0, 0, 700))
        cluster[1].leader_unreachable()
        cluster.tick(1, count=9)
        assert not self.supports(cluster, pre=True)

    def test_the_first_failover_after_writes_alone_is_fast(self) -> None:
        """No read, no promise: a broken connection leads to an election within `unreachable_ticks_max`."""
        cluster = Cluster(tick_us=1000, lease_us=LEASE_US)
        cluster.elect(0)
        cluster.tick(count=10)
        cluster.settle()
        cluster.crash(0)
        for node in (1, 2):
            cluster[node].leader_unreachable()
        cluster.tick(1, count=3)
        cluster.settle()
        assert cluster[1].role is Role.LEADER


class TestDrift:
    @pytest.mark.parametrize("election_ticks_min", [2, 3, 10, 30])
    @pytest.mark.parametrize("tick_us", [1, 999, 1000, 10_000])
    def test_the_longest_lease_is_over_before_the_shortest_promise(self, election_ticks_min: int, tick_us: int) -> None:
        """In the worst case, the follower's clock is fast by the maximum drift and its first tick is immediate. Then n
        of its ticks last (n - 1) / 1.2 ticks of real time.
        """
        promise_us = Fraction((election_ticks_min - 1) * tick_us * 100, 100 + CLOCK_DRIFT_PERCENT)
        assert lease_us_max(election_ticks_min, tick_us) <= promise_us

    def test_the_maximum_lease_is_long_enough_to_be_useful(self) -> None:
        assert lease_us_max(30, 10_000) == 232_000

    @pytest.mark.parametrize("percent", [80, 90, 100, 110, 120])
    def test_no_stale_read_whatever_the_clocks_rates(self, percent: int) -> None:
        """The leader is partitioned at the worst moment, and the other nodes' clocks run at `percent` of its speed.
        They must not elect a new leader while the old lease is valid. Planted bug: promises last only half the minimum
        election timeout.
        """
        cluster = Cluster(tick_us=1000, lease_us=lease_us_max(10, 1000), unreachable_ticks_max=1, election_ticks_max=11)
        cluster.elect(0)
        for context in range(5):
            cluster.heartbeat(0)
            cluster.read(0, context)
            cluster.settle()
        # In the worst case, every promise was made just before a tick.
        cluster.isolate(0)
        for node in (1, 2):
            cluster[node].leader_unreachable()
        ticked = 0
        for tick in range(40):
            while ticked < 1 + tick * percent // 100:
                for node in (1, 2):
                    cluster.tick(node)
                    cluster.settle()
                ticked += 1
            assert not (cluster[0].has_lease and cluster.leaders() != [0]), f"after {tick} ticks"
            cluster.tick(0)
        assert cluster[1].role is Role.LEADER or cluster[2].role is Role.LEADER


def test_a_single_node_needs_no_promises() -> None:
    cluster = Cluster(1, tick_us=1000, lease_us=LEASE_US)
    cluster.elect(0)
    cluster.read(0, 7)
    assert (cluster.members[0].reads, cluster[0].has_lease) == ({7: 1}, True)


def test_a_read_by_lease_names_the_commit_index_of_the_leader() -> None:
    """n1 is lagging, and must apply the log up to that index before it serves the read."""
    cluster = leased()
    cluster.isolate(1)
    cluster.propose(0, b"y")
    cluster.settle()
    cluster.heal_links()
    cluster[1].request_read(9)
    assert cluster[1].ready().messages_now == [ReadIndex(1, 0, 1, 9)]
    cluster[0].step(ReadIndex(1, 0, 1, 9))
    cluster.process_readys(0)
    cluster.settle()
    assert (cluster.members[1].reads, cluster[1].commit_index) == ({9: 3}, 2)


class TestLargeMessages:
    """A message that is still arriving shows that its sender was alive, but not when."""

    def receive(self, cluster: Cluster, ticks: int, *links: tuple[int, int]) -> None:
        """Let data arrive on `links`. Of the leader's messages, none arrives whole."""
        for _ in range(ticks):
            cluster.tick()
            for src, dst in links:
                cluster[dst].receiving_from(src)
                cluster.process_readys(dst)
            cluster.wire = [message for message in cluster.wire if message.src != 0]
            cluster.settle()

    @pytest.mark.parametrize("is_forwarding", [False, True])
    def test_it_prevents_an_election_but_renews_no_lease_and_confirms_no_read(self, is_forwarding: bool) -> None:
        cluster = leased()
        term = cluster[0].term
        if is_forwarding:  # The responses of n1 wait behind a large message of its own.
            cluster.cut = {(1, 0), (2, 0)}
        links = [(0, 1), (0, 2), *[(1, 0)] * is_forwarding]
        self.receive(cluster, 10, *links)
        cluster.read(0, 2)
        self.receive(cluster, 50, *links)
        assert [(cluster[node].leader, cluster[node].term) for node in range(3)] == [(0, term)] * 3
        assert not cluster[0].has_lease
        assert cluster.members[0].reads == {1: 2}

    def test_a_leader_whose_data_stops_arriving_steps_down(self) -> None:
        cluster = leased()
        self.receive(cluster, 30, (0, 1), (0, 2))
        self.receive(cluster, 21)
        assert cluster[0].role is not Role.LEADER

    def test_data_from_another_follower_delays_no_election(self) -> None:
        cluster = leased()
        self.receive(cluster, 60, (1, 2), (2, 1))
        assert cluster[1].term > 1
