"""Wipes one disk at any moment of a cluster's life: while it is founded, restored or recovered, or changes its members.

The nodes start at different times, and those without a log run the real FoundingDecision. The cluster may become
unavailable if it loses a voter before the others have joined, but it must lose nothing.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any

from tests.simulation.cluster import Cluster, address
from tests.simulation.disk import Disk
from tests.simulation.liveness import Liveness
from tests.simulation.node import Member
from tests.simulation.plan import Plan
from tests.simulation.storage import State
from vaultdb.config import NodeConfig
from vaultdb.consensus.members.durable_positions import PositionTable, founders_notes
from vaultdb.consensus.members.founding import FoundingDecision
from vaultdb.consensus.members.new_log import BASE_TERM, restored_membership
from vaultdb.consensus.peers.format import PeerFrame, PeerItem, Sender
from vaultdb.consensus.peers.roster import parse
from vaultdb.raft.membership import NOBODY_YET
from vaultdb.raft.messages import NOBODY, Heartbeat, VoteRequest
from vaultdb.raft.quorum import has_quorum
from vaultdb.raft.state import HardState, Role, Snapshot
from vaultdb.runtime.clock import NS_PER_MS

BEGINNINGS = ("founded by all", "founded by a majority", "restored", "recovered")
_TIMEOUT_NS = {"founded by a majority": 300 * NS_PER_MS}
_BACKUP_INDEX = 1
_POLL_MS = (5.0, 80.0)


class SecondCluster(Exception):
    """Nodes that had never held an entry have founded another cluster, which only waiting for all voters prevents."""


class FoundingMember(Member):
    """A node that begins with a blank log. It counts as down until it has decided how to begin that log."""

    cluster: DiskLossCluster
    decision: FoundingDecision | None = None

    def new_disk(self) -> None:
        super().new_disk()
        self.disk = Disk(NOBODY_YET, self.disk.log_id, self.disk.grain)
        self.is_blank, self.decision = not self.node.joins, None

    def restore(self) -> None:
        """Give the node the data and the log that `vaultdb restore` and `vaultdb recover` write."""
        membership = restored_membership([address(node) for node in range(self.plan.nodes)], "ab" * 16)
        self.disk.image.restart(Snapshot(_BACKUP_INDEX, BASE_TERM, membership))
        self.disk.hard_state = HardState(BASE_TERM, NOBODY, _BACKUP_INDEX)
        self.disk.notes = founders_notes({self.id: self.disk.log_id})
        self.storage.flushed, self.is_blank = State(_BACKUP_INDEX), False

    def start(self) -> None:
        if not self.is_blank:
            super().start()
        elif self.decision is None:
            names = {node: f"node{node}" for node in range(self.plan.nodes)}
            timeout_ns = _TIMEOUT_NS.get(self.cluster.beginning, 1 << 60)
            self.decision = FoundingDecision(self.id, names, self.world.now_ns, timeout_ns)
            self._listen(self.decision)

    def _listen(self, decision: FoundingDecision) -> None:
        """Pass a frame of each node that reaches this one to `decision`, as consensus/members/bootstrap.py does."""
        if decision is not self.decision:
            return
        others = [one for one in self.cluster.founders if one is not self and (one.is_up or one.decision)]
        others = [one for one in others if self.cluster.network.blocked.isdisjoint(self._links_to(one))]
        decision.alive = {other.id for other in others}
        for other in others:
            decision.on_frame(other.frame_for(self), self.world.now_ns)
        membership = decision.decide(self.world.now_ns)
        if membership is None:
            self.world.after(self.world.between_ms(*_POLL_MS), self._listen, decision)
            return
        founders = decision.founders(self.disk.log_id)
        self.world.note(f"n{self.id} begins its log with the voters {membership.voters} and the founders {[*founders]}")
        self.disk.image.restart(Snapshot(0, 0, membership))
        self.disk.notes = founders_notes(founders)
        self.is_blank, self.decision = False, None
        super().start()

    def _links_to(self, other: Member) -> list[tuple[int, int]]:
        return [(self.id, other.id), (other.id, self.id)]

    def frame_for(self, other: Member) -> PeerFrame:
        if not self.is_up:
            return PeerFrame(Sender("local", "", self.id, self.disk.log_id, 0, 0, 0), other.id, [])
        raft = self.raft
        items: list[PeerItem] = []
        if other.id in raft.progress:
            items = [Heartbeat(self.id, other.id, raft.term, 0, 0, 0)]
        elif raft.role is not Role.FOLLOWER and raft.membership.is_voter(other.id):
            items = [VoteRequest(self.id, other.id, raft.term + 1, 0, 0, True, False)]
        return PeerFrame(self.sender, other.id, items)


class DiskLossCluster(Cluster):
    """Runs the usual faults and checkers. The seed also chooses how the cluster begins, and when it loses a disk."""

    def __init__(self, seed: int, **options: Any) -> None:
        self.beginning = BEGINNINGS[seed % len(BEGINNINGS)]
        self.founders: list[FoundingMember] = []
        self.wiped: Member | None = None
        plan = replace(Plan.draw(Random(seed), seed), loses_disks=False, pre_vote=True, reads=0.5, safety_ms=6_000)
        if self.beginning == "recovered":
            plan = replace(plan, nodes=1, spares=3, change_ms=100.0)
        super().__init__(seed, plan=plan, **options)
        if self.beginning in ("restored", "recovered"):
            self.checks.commits.begin_after(_BACKUP_INDEX, BASE_TERM)
            self.checks.ledger.applied(0, _BACKUP_INDEX, b"")
            for member in self.founders[: plan.nodes]:
                member.restore()

    def _add(self, node: NodeConfig) -> None:
        member = self.members[node.id] = self.network.endpoints[node.id] = FoundingMember(node, self)
        self.founders.append(member)

    def run(self) -> None:
        with suppress(SecondCluster):
            super().run()

    def _start_nodes(self) -> None:
        """Start a majority at once, and the others a little or much later."""
        voters = self.world.rng.sample(self.founders[: self.plan.nodes], self.plan.nodes)
        for number, member in enumerate(voters):
            delay_ms = 1.0 if 2 * number < len(voters) else self.world.rng.choice((1.0, 500.0, 1_500.0))
            if delay_ms > 1 and self.world.chance(0.7):
                self.world.after(self.world.around_ms(delay_ms), self._start_late, member, voters[0])
            else:
                self.world.after(self.world.around_ms(delay_ms), self.restart, member)
        self.world.after(self.world.around_ms(self.world.rng.choice((400.0, 2_000.0))), self._wipe_any)

    def _start_late(self, late: Member, early: Member) -> None:
        """Let `late` take the place of `early`, which misses what follows, and wipe a disk soon afterwards."""
        self._keep_down([early], 1_500.0)
        self.restart(late)
        self.world.after(self.world.between_ms(100.0, 1_200.0), self._wipe, late)

    def _wipe_any(self) -> None:
        self._wipe(self.world.rng.choice([one for one in self.founders if one.incarnation] or self.founders))

    def _wipe(self, victim: Member) -> None:
        """Wipe the disk, unless it holds the only copy. Usually the node then meets only those that are behind."""
        histories = [one.disk.image.memberships.all() for one in self.members.values()]
        voter_sets = {voters for history in histories for _, held in history[-2:] for voters in held.voter_sets}
        if self.wiped or self.nemesis.is_over:
            return
        if (victim.id,) in voter_sets:
            self.world.after(self.world.around_ms(300), self._wipe_any)
            return
        self.world.note(f"the disks of n{victim.id} are wiped")
        self.nemesis.counts["wipe"] = 1
        last_index = victim.disk.image.last_index
        if victim.is_up:
            victim.crash()
        self.wiped, victim.is_lost = victim, True
        victim.new_disk()
        others = [one for one in self.founders[: self.plan.nodes] if one is not victim]
        behind = [one for one in others if one.disk.image.last_index < last_index]
        if self.world.chance(0.8):
            self._keep_down([one for one in others if one not in behind], 2_000.0)
            self.network.heal_links()
        for member in (victim, *behind):
            self.world.after(self.world.around_ms(50), self.restart, member)

    def _keep_down(self, members: list[Any], duration_ms: float) -> None:
        for member in members:
            if member.is_up:
                member.crash()
                self.world.after(self.world.between_ms(duration_ms / 2, duration_ms), self.restart, member)

    def _sent(self, src: int, item: object) -> None:
        begins_anew = isinstance(item, VoteRequest) and not item.pre and item.last_index == 0
        if begins_anew and self.wiped and self.beginning == "founded by a majority" and self.checks.elections.terms_led:
            raise SecondCluster
        super()._sent(src, item)

    def _heal(self) -> None:
        super()._heal()
        for member in self.founders[: self.plan.nodes]:
            self.restart(member)

    def _check_liveness(self) -> None:
        """Expect a recovery only if each surviving node has recorded a majority that is left."""
        for member in self.members.values():
            membership = member.disk.image.memberships.newest
            recorded = {node for node, one in parse(membership.context).members.items() if one.log_id}
            if not recorded and member.disk.image.found:
                recorded = {*PositionTable(member.disk.notes).founders}
            if self.wiped and recorded and not has_quorum(membership.voter_sets, recorded - {self.wiped.id}):
                return
        Liveness(self).check()
