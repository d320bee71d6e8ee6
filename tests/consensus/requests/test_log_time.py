"""Tests of log time, the clock for key expiry.

It never runs ahead of real time, and a leader change neither resets nor shortens a TTL. The leader appends an entry
when a key is due to expire. See etcd #9395, #13294, #17132 and #17642.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from vaultdb.consensus.requests.log_time import (
    MARK_INTERVAL_MS,
    NO_ENTRY,
    LogTime,
    StampedEntry,
    newest_command,
    stamp_of,
)
from vaultdb.consensus.timers import NEVER
from vaultdb.raft.messages import Entry, EntryKind, NodeId
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack

HOUR_MS = 3_600_000
WALL_MS = 1_700_000_000_000


def command(index: int, stamp_ms: int, term: int = 1) -> Entry:
    return Entry(term, index, EntryKind.COMMAND, pack([stamp_ms, []]))


def running(clock_ms: int = 5_000, at_ns: int = 0) -> LogTime:
    """Return a LogTime to which storage reported `clock_ms` at `at_ns`."""
    time = LogTime()
    time.reported(1, clock_ms, 0)
    time.update(at_ns, WALL_MS)
    return time


# Computing the current log time.


def test_a_new_cluster_begins_at_its_wall_clock() -> None:
    time = LogTime()
    time.update(1, WALL_MS)
    assert not time.is_known
    time.reported(0, 0, 0)
    time.update(NS_PER_S, WALL_MS)
    assert time.now_ms(NS_PER_S + 7 * NS_PER_MS) == WALL_MS + 7


def test_log_time_resumes_from_storage_regardless_of_the_wall_clock() -> None:
    time = running(5_000)
    time.update(NS_PER_S, WALL_MS)
    assert time.now_ms(3 * NS_PER_S) == 8_000


def test_a_follower_counts_from_the_arrival_of_the_newest_entry() -> None:
    time = running(5_000)
    time.appended([command(2, 9_000), Entry(1, 3, EntryKind.NOOP, b"")], 0, 10 * NS_PER_S)
    assert time.now_ms(11 * NS_PER_S) == 10_000


def test_storage_reports_of_logged_entries_do_not_set_log_time_back() -> None:
    """Planted bug: rebasing on storage's reports loses the latency of each entry, so the leader's clock runs slow."""
    time = running(5_000)
    for second in range(1, 100):
        stamp_ms = time.now_ms(second * NS_PER_S)
        time.appended([command(second + 1, stamp_ms)], 1, second * NS_PER_S)
        time.reported(second + 1, stamp_ms, 0)
        time.update(second * NS_PER_S + 50 * NS_PER_MS, WALL_MS)
    assert time.now_ms(100 * NS_PER_S) == 105_000


def test_a_leaders_own_timestamps_cause_no_drift() -> None:
    """Planted bug: rebasing on each of the leader's own entries loses up to a millisecond each time."""
    time = running(5_000)
    for n in range(1, 1000):
        now_ns = n * 1_500_000
        time.appended([command(n + 1, time.now_ms(now_ns))], 1, now_ns)
    assert time.now_ms(1500 * NS_PER_MS) == 6_500


def test_after_a_restart_it_counts_from_the_newest_entry_of_the_log() -> None:
    time = LogTime(StampedEntry(7, 9_000))
    time.update(50 * NS_PER_S, WALL_MS)
    time.reported(5, 8_000, 0)
    time.update(51 * NS_PER_S, WALL_MS)
    assert time.now_ms(52 * NS_PER_S) == 11_000


def test_a_state_from_a_snapshot_is_newer_than_the_log() -> None:
    time = LogTime(StampedEntry(7, 9_000))
    time.reported(70, 80_000, 0)
    time.update(NS_PER_S, WALL_MS)
    time.reported(70, 80_000, 0)
    time.update(2 * NS_PER_S, WALL_MS)
    assert time.now_ms(3 * NS_PER_S) == 82_000


@dataclass
class Node:
    """A node in the model below, with a log and a clock that has an arbitrary offset."""

    offset_ns: int
    log: list[Entry] = field(default_factory=list)
    time: LogTime = field(default_factory=LogTime)


def test_log_time_never_runs_ahead_for_any_log() -> None:
    """Between any two entries of a log, log time advances by no more than the real time that has elapsed.

    Leaders change and lose the end of their log, entries are delayed, and nodes restart.

    Planted bugs: counting from storage's reports (an unapplied entry is then older than the base); keeping the base
    when a newer entry replaces the end of the log.
    """
    for seed in range(150):
        _check_never_early(random.Random(seed))


def _check_never_early(rng: random.Random) -> None:
    nodes = [Node(rng.randrange(10 * NS_PER_S)) for _ in range(3)]
    created_ns: dict[tuple[int, int], int] = {}
    now_ns = NS_PER_S
    for node in nodes:
        node.time.reported(0, 0, 0)
        node.time.update(now_ns + node.offset_ns, WALL_MS + rng.randrange(-HOUR_MS, HOUR_MS))
    for term in range(1, 13):
        leader = rng.choice([node for node in nodes if node.time.is_known])
        for _ in range(rng.randrange(4)):
            now_ns += rng.choice((1, 20, 3_000, 60_000)) * NS_PER_MS + rng.randrange(NS_PER_MS)
            entry = command(len(leader.log) + 1, leader.time.now_ms(now_ns + leader.offset_ns), term)
            created_ns[term, entry.index] = now_ns
            leader.log.append(entry)
            leader.time.appended([entry], term, now_ns + leader.offset_ns)
        for follower in nodes:
            if follower is not leader and rng.random() < 0.7:
                now_ns += rng.randrange(40 * NS_PER_MS)
                _replicate(leader, follower, now_ns, rng)
        if rng.random() < 0.3:
            restarted = rng.choice(nodes)
            restarted.time = LogTime(
                next((StampedEntry(e.index, stamp_of(e.payload)) for e in restarted.log[::-1]), NO_ENTRY)
            )
            restarted.time.update(now_ns + restarted.offset_ns, WALL_MS)
        for node in nodes:
            for first, second in zip(node.log, node.log[1:], strict=False):
                real_ns = created_ns[second.term, second.index] - created_ns[first.term, first.index]
                logged_ms = stamp_of(second.payload) - stamp_of(first.payload)
                assert 0 <= logged_ms <= real_ns / NS_PER_MS + 1, (first, second, real_ns)


def _replicate(leader: Node, follower: Node, now_ns: int, rng: random.Random) -> None:
    common = next((n for n, pair in enumerate(zip(leader.log, follower.log, strict=False)) if pair[0] != pair[1]), None)
    common = min(len(leader.log), len(follower.log)) if common is None else common
    last = rng.randrange(common, len(leader.log) + 1)
    if last > common:
        follower.log[common:] = leader.log[common:last]
        follower.time.appended(leader.log[common:last], 0, now_ns + follower.offset_ns)


# Entries that only advance the clock.


def test_an_expiry_entry_is_due_once_when_something_expires() -> None:
    time = running(5_000)
    time.reported(1, 5_000, 6_000)
    time.update(1, WALL_MS)
    assert time.due_ns() == NS_PER_S
    assert time.now_ms(NS_PER_S) == 6_000
    time.marked(2)
    time.appended([command(2, 6_000)], 1, NS_PER_S)
    assert time.due_ns() is None
    time.reported(1, 5_000, 6_000)  # a stale report
    assert time.due_ns() is None
    time.reported(2, 6_000, 9_000)
    assert time.due_ns() == 4 * NS_PER_S


def test_an_expiry_backlog_makes_the_next_entry_due_at_once() -> None:
    time = running(5_000)
    time.marked(2)
    time.appended([command(2, 6_000)], 1, NS_PER_S)
    time.reported(2, 6_000, 5_500)
    due_ns = time.due_ns()
    assert due_ns is not None
    assert due_ns <= NS_PER_S


def test_an_entry_in_flight_past_the_deadline_makes_another_unnecessary() -> None:
    time = running(5_000)
    time.reported(1, 5_000, 6_000)
    time.appended([command(2, 6_100)], 1, NS_PER_S + 100 * NS_PER_MS)
    assert time.due_ns() is None


def test_a_truncated_entry_does_not_delay_the_next_expiry_entry() -> None:
    time = running(5_000)
    time.reported(1, 5_000, 6_000)
    time.marked(2)
    time.appended([command(2, 6_000)], 1, NS_PER_S)
    time.appended([Entry(2, 2, EntryKind.NOOP, b"")], 2, NS_PER_S)
    assert time.due_ns() is not None


def test_log_time_is_recorded_while_an_expiry_is_pending() -> None:
    """This limits how far the clock of a newly started successor can lag."""
    time = running(5_000)
    assert time.due_ns() is None
    time.reported(1, 5_000, 5_000 + HOUR_MS)
    time.update(1, WALL_MS)
    assert time.due_ns() == MARK_INTERVAL_MS * NS_PER_MS


@pytest.mark.parametrize("stamp_ms", [1, 127, 128, 255, 256, 65_535, 65_536, (1 << 32) - 1, 1 << 32, WALL_MS, 1 << 62])
def test_the_stamp_is_found_without_unpacking(stamp_ms: int) -> None:
    assert stamp_of(pack([stamp_ms, [(1, 2, 3, b"x")]])) == stamp_ms


@pytest.mark.parametrize("payload", [b"", b"\x92", b"\x92\xcf", b"text", pack([-1, []]), pack(["a", []])])
def test_other_payloads_have_no_timestamp(payload: bytes) -> None:
    assert stamp_of(payload) == 0


# Tests with a three-node cluster.

TTL_MS = 4_000


class TimedMember(Member):
    """A member whose fake storage sets a key with a TTL of TTL_MS for each proposal, and expires keys on each entry."""

    def storage_send(self, message: bytes) -> bool:
        applied = max(self.entries, default=0)
        super().storage_send(message)
        for index in range(applied + 1, max(self.entries) + 1):
            self._apply(self.entries[index])
        return True

    def _apply(self, payload: bytes) -> None:
        if not payload or len(unpack(payload)) == 1:  # the entry has no commands, but may list format versions
            return
        if not hasattr(self, "deadlines"):
            self.deadlines: dict[tuple[NodeId, int], int] = {}
            self.expired_ns: dict[tuple[NodeId, int], int] = {}
            self.clock_ms = 0
            self.empty_entries = 0
        stamp_ms, proposals, *_ = unpack(payload)
        self.empty_entries += not proposals
        self.clock_ms = max(self.clock_ms, stamp_ms)
        for key in [key for key, deadline_ms in self.deadlines.items() if deadline_ms <= self.clock_ms]:
            del self.deadlines[key]
            self.expired_ns[key] = self.cluster.now_ns
        for origin, _, batch, _ in proposals:
            self.deadlines[origin, batch] = self.clock_ms + TTL_MS

    def clock_and_due(self) -> tuple[int, int]:
        if not hasattr(self, "deadlines"):
            return 0, 0
        return self.clock_ms, min(self.deadlines.values(), default=0)


def timed(member: Member) -> TimedMember:
    assert isinstance(member, TimedMember)
    return member


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path, member=TimedMember)
    for n, member in enumerate(cluster.members):
        member.wall_offset_ms = n * HOUR_MS
        member.boot_offset_ns = (2 - n) * 77 * NS_PER_S
    yield cluster
    cluster.close()


def expired_after_ms(cluster: Cluster, key: tuple[NodeId, int], put_ns: int) -> list[float]:
    def everywhere() -> bool:
        return all(key in getattr(member, "expired_ns", {}) for member in cluster.members if member.is_up)

    cluster.until(everywhere, within_ms=3 * TTL_MS)
    return [(timed(member).expired_ns[key] - put_ns) / NS_PER_MS for member in cluster.members if member.is_up]


@pytest.mark.long
def test_an_idle_cluster_expires_what_is_due_and_proposes_once(cluster: Cluster) -> None:
    leader = cluster.elect()
    leader.propose(1)
    put_ns = cluster.now_ns
    times = expired_after_ms(cluster, (leader.node.id, 1), put_ns)
    assert min(times) >= TTL_MS
    assert max(times) <= TTL_MS + 50
    cluster.run(2 * MARK_INTERVAL_MS)
    assert {timed(member).empty_entries for member in cluster.members} == {1}


def test_three_changes_of_leader_neither_reset_nor_shorten_a_ttl(cluster: Cluster) -> None:
    """The nodes' wall clocks are an hour apart. Planted bug: stamping entries with the leader's wall clock."""
    leader = cluster.elect()
    leader.propose(1)
    put_ns, key = cluster.now_ns, (leader.node.id, 1)
    for quarter in range(1, 4):
        cluster.run(TTL_MS * quarter // 4 - (cluster.now_ns - put_ns) // NS_PER_MS)
        cluster.isolated = {leader.node.id}
        cluster.until(lambda: cluster.leader() is not None)
        cluster.isolated = set()
        leader = cluster.elect()
    times = expired_after_ms(cluster, key, put_ns)
    assert min(times) >= TTL_MS
    assert max(times) <= TTL_MS + 100


def test_leader_restarts_extend_a_ttl_by_at_most_downtime_plus_idle_time(cluster: Cluster) -> None:
    """All nodes restart at once, so none of them knows how old its entries are."""
    leader = cluster.elect()
    leader.propose(1)
    put_ns, key = cluster.now_ns, (leader.node.id, 1)
    cluster.run(TTL_MS // 2)
    for member in cluster.members:
        member.kill()
    for member in cluster.members:
        member.start()
    times = expired_after_ms(cluster, key, put_ns)
    assert min(times) >= TTL_MS
    assert max(times) <= TTL_MS + TTL_MS // 2 + 100


@pytest.mark.parametrize("reason", ["no quorum", "handing over"])
def test_no_entry_is_made_without_a_quorum_or_while_leadership_is_handed_over(cluster: Cluster, reason: str) -> None:
    leader = cluster.elect()
    leader.propose(1)
    cluster.run(100)
    assert leader.driver.wakes_at_ns != NEVER
    last = leader.raft.last_index
    if reason == "no quorum":
        leader.reachable.clear()
    else:
        leader.raft.transfer_leadership(cluster.follower().node.id)
    for _ in range(2 * TTL_MS // 10):
        cluster.now_ns += 10 * NS_PER_MS
        leader.turn()
        assert leader.driver.wakes_at_ns == NEVER
    assert leader.raft.last_index == last


def test_the_newest_command_is_found_behind_non_command_entries(cluster: Cluster) -> None:
    leader = cluster.elect()
    leader.propose(1)
    cluster.run(100)
    index = leader.raft.last_index
    leader.kill()
    cluster.elect()
    other = cluster.leader()
    assert other is not None
    cluster.run(100)
    found = newest_command(other.log, other.log.base_index, other.raft.last_index)
    assert found.index == index < other.raft.last_index
    assert found.stamp_ms == stamp_of(other.entries[index])


def test_a_nodes_reported_log_time_is_not_ahead_of_the_leader(cluster: Cluster) -> None:
    """Promise: a TTL that is computed from the reported log time does not end early.

    Planted bug: counting from the start of the process.
    """
    leader = cluster.elect()
    leader.propose(1)
    cluster.run(1_000)
    result = {}
    for member in cluster.members:
        member.driver.dispatcher.on_api(ipc.Status(1, 99), cluster.now_ns)
        [fields] = [answer.fields for answer in member.answers_to(99)]
        result[member.node.id] = fields["log_time_ms"]
    leader.propose(2)
    cluster.run(100)
    stamp_ms = stamp_of(leader.entries[leader.raft.last_index])
    assert all(stamp_ms - 500 <= log_ms <= stamp_ms for log_ms in result.values()), (result, stamp_ms)
