"""Ambushes: faults that are timed to hit a lease, a promise, a vote or a leadership transfer at the worst moment.

Each ambush is a sequence of the nemesis's ordinary faults. Most target the current leader while sending it reads.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from tests.simulation.node import Member
from vaultdb.raft.messages import TimeoutNow, VoteResponse
from vaultdb.runtime.clock import NS_PER_MS

if TYPE_CHECKING:
    from tests.simulation.nemesis import Nemesis, NemesisTarget

_READ_EVERY_MS = 4


class Ambushes:
    def __init__(self, target: NemesisTarget, nemesis: Nemesis) -> None:
        self._target = target
        self._nemesis = nemesis
        self._world, self._network = target.world, target.network

    def freeze_leader(self, member: Member) -> None:
        """Pause the leader, let the messages in flight reach it, and partition it before it resumes."""
        leader = self._nemesis.leader(member)
        if leader.is_up:
            leader.pause(self._world.between_ms(200.0, 1_200.0))
            self._world.after(self._world.between_ms(0.0, 15.0), self._nemesis.isolate, leader)

    def partition_leader(self, member: Member) -> None:
        """Partition the leader while sending it reads. The other nodes notice immediately, but the leader does not."""
        leader = self._nemesis.leader(member)
        self._flood_with_reads(leader, 200)
        fault = self._pause_followers if self._target.plan.stall and self._world.chance(0.5) else self._partition
        self._world.after(self._world.between_ms(50.0, 100.0), fault, leader)

    def _pause_followers(self, leader: Member) -> None:
        """Pause the followers, so that they answer the leader's queued messages just before it is partitioned."""
        if self._nemesis.is_over:
            return
        self._flood_with_reads(leader, 200)
        hold_ns = self._world.between_ms(50.0, 95.0)
        for other in self._target.members.values():
            if other is not leader:
                other.hold(self._world.now_ns + hold_ns)
        self._world.after(hold_ns + self._world.between_ms(0.5, 6.0), self._partition, leader)

    def _partition(self, leader: Member) -> None:
        if self._nemesis.is_over:
            return
        self._nemesis.isolate(leader)
        for other in self._target.members.values():
            if other.is_up and leader.id in other.connected:
                self._world.after(
                    self._world.between_ms(0.0, 5.0), self._network.break_connection, (other.id, leader.id)
                )

    def _flood_with_reads(self, leader: Member, duration_ms: int) -> None:
        """Send the leader a stream of reads, so that some of them arrive at the worst moment."""
        for instant_ms in range(0, duration_ms, _READ_EVERY_MS):
            self._world.after(instant_ms * NS_PER_MS, self._submit_read, leader)

    def _submit_read(self, leader: Member) -> None:
        if leader.is_up and not self._nemesis.is_over:
            leader.api.read(0, timeout_ms=100.0, done=lambda *_: None)

    def restart_promised_voter(self, member: Member) -> None:
        """Test whether a promise to the leader survives a restart.

        The largest possible minority is cut off from the leader until its promises expire. Then one more voter
        restarts, and the minority's connections to the leader break. Together, they are a majority that could elect a
        new leader.
        """
        self._network.heal_links()
        self._world.after(self._world.around_ms(150), self._hide, member)

    def _hide(self, member: Member) -> None:
        """Cut the followers with the longest logs off from the leader. The others could not win an election."""
        leader = self._nemesis.leader(member)
        if self._nemesis.is_over or not leader.is_leader:
            return
        others = [self._target.members[node] for node in leader.raft.membership.voters if node != leader.id]
        self._world.rng.shuffle(others)
        others.sort(key=lambda other: other.raft.last_index if other.is_up else 0)
        voters, isolated = others[: (len(others) + 1) // 2], others[(len(others) + 1) // 2 :]
        if isolated:
            self._flood_with_reads(leader, 300)
            self._cut_off(leader, isolated, is_reported=False)
            self._world.after(self._world.between_ms(95.0, 130.0), self._restart_voter, leader, isolated, voters[0])

    def _restart_voter(self, leader: Member, isolated: Sequence[Member], voter: Member) -> None:
        if self._nemesis.is_over or not voter.is_up:
            return
        voter.crash()
        self._cut_off(leader, [voter])
        self._world.after(self._world.between_ms(0.5, 5.0), self._target.restart, voter)
        for member in isolated:
            link = (member.id, leader.id)
            self._world.after(self._world.between_ms(0.0, 15.0), self._network.break_connection, link)

    def pass_leadership_on(self, member: Member) -> None:
        """Transfer the leadership three times, so that a delayed TimeoutNow reaches a follower of a different
        leader.
        """
        for delay_ms in (0.0, 150.0, 300.0):
            delay_ns = self._world.between_ms(delay_ms, delay_ms + 100.0)
            self._world.after(delay_ns, self._pass_on, member)

    def _pass_on(self, member: Member) -> None:
        leader = self._nemesis.leader(member)
        if leader.is_leader and not self._nemesis.is_over:
            self._flood_with_reads(leader, 200)
            successor = self._world.rng.choice(leader.raft.membership.voters)
            leader.api.administer("transfer", successor, timeout_ms=500.0, done=lambda *_: None)

    def _cut_off(self, member: Member, others: Iterable[Member], *, is_reported: bool = True) -> None:
        ways = [(member.id, other.id) for other in others]
        self._nemesis.block([*ways, *((b, a) for a, b in ways)], is_reported=is_reported)

    def on_sent(self, member: Member, item: object) -> None:
        """Sometimes inject a fault just after a vote or a TimeoutNow has been sent."""
        if self._nemesis.is_over:
            return
        if isinstance(item, TimeoutNow) and self._world.chance(0.4):
            self._world.after(0, self._block_incoming, member)
        elif isinstance(item, VoteResponse) and item.granted and not item.pre and self._world.chance(0.05):
            self._world.after(self._world.between_ms(0.0, 2.0), self._nemesis.bounce, member)

    def on_late_order(self) -> None:
        """Sometimes block messages to the leaders just before a long-delayed TimeoutNow arrives."""
        if not self._nemesis.is_over and self._world.chance(0.5):
            for leader in [member for member in self._target.members.values() if member.is_leader]:
                self._block_incoming(leader)

    def _block_incoming(self, member: Member) -> None:
        """Block all messages to `member`, so that it misses the next election, and send it reads."""
        if not self._nemesis.is_over:
            self._flood_with_reads(member, 60)
            self._nemesis.block([(other, member.id) for other in self._target.members if other != member.id])
