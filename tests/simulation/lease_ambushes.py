"""Faults at the worst moments for read leases. A lease is so short that random faults would rarely hit one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.simulation.node import Member
from vaultdb.raft.membership import Change, ChangeKind
from vaultdb.raft.messages import LeaseGrant, LeaseRequest, NodeId, TimeoutNow, VoteRequest
from vaultdb.runtime.clock import NS_PER_MS

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster

_CHANCE = 0.005
"""The probability that a request or a grant starts one particular ambush."""
_FAVOURITE_CHANCE = 0.05
"""The higher probability of the one ambush that each seed favours."""
_FIRST_WRITER = 1_000


class LeaseAmbushes:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world, self._nemesis, self._members = cluster.world, cluster.nemesis, cluster.members
        self._writers = _FIRST_WRITER
        ambushes = (
            self._freeze_holder,
            self._restart_holder,
            self._partition_both,
            self._depose_leader,
            self._demote_leader,
        )
        favourite = ambushes[cluster.seed % len(ambushes)]
        self._chances = {ambush: _FAVOURITE_CHANCE if ambush == favourite else _CHANCE for ambush in ambushes}

    def on_sent(self, member: Member, item: object) -> None:
        world = self._world
        if self._nemesis.is_over:
            return
        if isinstance(item, TimeoutNow):
            for holder in self._members.values():
                if holder.shown_index is not None and holder.id not in (item.src, item.dst):
                    world.after(0, self._nemesis.isolate, holder)
        elif isinstance(item, VoteRequest):
            if not item.pre and not self._cluster.plan.is_fifo and self._members[item.dst].is_leader:
                world.after(0, self._delay_vote_request, member, item)
        elif isinstance(item, LeaseRequest) and world.chance(_CHANCE):
            world.after(0, self._lose_renewal, self._members[item.dst], member)
        elif isinstance(item, LeaseGrant):
            if self._cluster.plan.random_lengths and world.chance(0.2):
                self._change_length(member)
            for ambush, chance in self._chances.items():
                if world.chance(chance):
                    world.after(0, ambush, member, self._members[item.dst])

    def _change_length(self, leader: Member) -> None:
        """Safety must not depend on which length the leader chooses, or on how fast that changes."""
        if (replication := leader.raft._protocol.replication) is not None:
            replication.lease_length._wanted_us = self._world.rng.choice((0, 150_000, 1_000_000))

    def _lose_renewal(self, leader: Member, holder: Member) -> None:
        """The leader renews a lease right after a write, and the holder receives neither."""
        self._nemesis.block([(leader.id, holder.id)], is_reported=False)
        leader.hold(self._world.now_ns + 3 * NS_PER_MS)
        self._write(leader)

    def _freeze_holder(self, leader: Member, holder: Member) -> None:
        """A grant waits in the socket of a paused holder, which is partitioned before it resumes."""
        if holder.is_up:
            holder.pause(self._world.between_ms(60.0, 150.0))
            self._world.after(2 * NS_PER_MS, self._cut, [holder.id])
            self._world.after(5 * NS_PER_MS, self._write, leader)

    def _restart_holder(self, leader: Member, holder: Member) -> None:
        """A new consensus process acknowledges a write while the lease of its predecessor lasts."""
        self._world.after(2 * NS_PER_MS, self._bounce, holder)
        self._world.after(15 * NS_PER_MS, self._write, leader)

    def _bounce(self, member: Member) -> None:
        if member.is_up and not self._nemesis.is_over:
            member.crash()
            self._world.after(NS_PER_MS, self._cluster.restart, member)

    def _partition_both(self, leader: Member, holder: Member) -> None:
        """The leader reaches only the holder, and the others notice at once that it is gone."""
        self._cut([leader.id, holder.id])
        for other in self._members.values():
            if other.is_up and other is not holder and leader.id in other.connected:
                self._cluster.network.break_connection((other.id, leader.id))

    def _demote_leader(self, leader: Member, _holder: Member) -> None:
        """Demote the leader, which transfers its leadership as soon as the demotion is committed."""
        if leader.is_leader and len(leader.raft.membership.voters) > 2 and not self._cluster.plan.loses_disks:
            change = Change(ChangeKind.LEARNER, leader.id)
            leader.before_turn(lambda: self._cluster.administrator._propose_once(leader, [change], False))

    def _depose_leader(self, leader: Member, holder: Member) -> None:
        """A voter loses contact with the leader and campaigns, without the holder noticing."""
        voters = [self._members[node] for node in leader.raft.membership.voters if node not in (leader.id, holder.id)]
        if voters and voters[0].is_up and not self._cluster.plan.pre_vote:
            self._cut([voters[0].id])
            voters[0].connection_changed(leader.id, connected=False)

    def _delay_vote_request(self, candidate: Member, request: VoteRequest) -> None:
        """The request reaches the leader just after the candidate's answer to a heartbeat has made it step down."""
        network, link = self._cluster.network, (request.src, request.dst)
        network.unblock([link, link[::-1]])
        self._world.after(35 * NS_PER_MS, network._deliver, link, None, candidate.sender, (request,))

    def _links(self, side: list[NodeId]) -> list[tuple[NodeId, NodeId]]:
        return [(a, b) for a in self._members for b in self._members if (a in side) != (b in side)]

    def _cut(self, side: list[NodeId]) -> None:
        self._nemesis.block(self._links(side), is_reported=False)

    def _write(self, leader: Member) -> None:
        if not self._nemesis.is_over:
            self._writers += 1
            writer = self._cluster.client(self._writers)
            writer.is_stopped = True
            writer.start_operation(0, is_read=False, of=leader.id)
