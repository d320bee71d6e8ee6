"""Simulates a cluster with sites, spares and leader priorities, and checks each automatic replacement."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any

from tests.simulation.checkers import Violation
from tests.simulation.cluster import Cluster
from tests.simulation.liveness import Liveness
from tests.simulation.node import Member
from tests.simulation.plan import READ_LEASE_SEEDS, Plan
from vaultdb.config import ClusterSettings, Config, NodePlacement
from vaultdb.consensus.peers.roster import parse
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_MS

SETTINGS = ClusterSettings(replace_after_ms=1_000, stable_ms=400, priority_pause_ms=1_500)
_PATIENCE_MS = 45_000
"""This exceeds the pause between two voluntary handovers."""


class StandbyCluster(Cluster):
    """Adds long outages and flapping links to the usual faults. The last three nodes are a learner and two spares."""

    def __init__(self, seed: int, **options: Any) -> None:
        rng = random.Random(seed)
        plan = Plan.draw(rng, rng.choice((0, READ_LEASE_SEEDS)))
        sites = rng.choice(("a", "aab", "abc"))
        self._placement = {
            f"node{n}": NodePlacement(n >= plan.nodes, n > plan.nodes, rng.choice(sites), rng.choice((0, 0, 1, 2)))
            for n in range(plan.nodes + 3)
        }
        plan = replace(
            plan, nodes=plan.nodes + 3, spares=0, safety_ms=15_000, fault_ms=1_500.0, change_ms=5_000.0,
            clients=3, think_ms=100.0, promotion_lag=20, loses_disks=False,
        )  # fmt: skip
        super().__init__(seed, plan=self._adjusted(plan), **options)
        self._counts = Counter[str]()
        self._heard_ns: dict[tuple[int, NodeId], int] = {}
        """When the leader of each term last considered each peer alive, or else when it was elected."""
        self._checked: set[tuple[int, int]] = set()

    def _adjusted(self, plan: Plan) -> Plan:
        return plan

    def _config(self, joining: NodeId | None) -> Config:
        return replace(super()._config(joining), cluster=SETTINGS, placement=self._placement)

    def run(self) -> None:
        self.world.after(self.world.around_ms(1_500), self._disturb)
        super().run()
        self._check_final_replacement()

    def figures(self) -> Counter[str]:
        return super().figures() + self._counts

    def _disturb(self) -> None:
        """Cut off a node or a whole site, either for long or again and again."""
        if self.nemesis.is_over:
            return
        world = self.world
        node = world.rng.choice([*self.members])
        side = {one for one in self.members if self._site(one) == self._site(node)} if world.chance(0.2) else {node}
        links = [(a, b) for a in self.members for b in self.members if (a in side) != (b in side)]
        cuts, length_ms = world.rng.choice(((1, 4_000), (1, 4_000), (5, 400)))
        at_ns = 0
        for _ in range(cuts):
            world.after(at_ns, lambda: self.nemesis.is_over or self.network.block(links))
            at_ns += world.around_ms(length_ms)
            world.after(at_ns, self.network.unblock, links)
            at_ns += world.around_ms(300)
        world.after(world.around_ms(2_000), self._disturb)

    def _sent(self, src: NodeId, item: object) -> None:
        super()._sent(src, item)
        member = self.members[src]
        raft = member.raft
        if not member.is_leader:
            return
        position = raft.term, raft.membership_index
        if raft.membership.is_joint and not raft.is_membership_committed and position not in self._checked:
            self._checked.add(position)
            # A change that this leader inherited has an earlier term, and only automatic ones create spares.
            members = parse(raft.membership.context).members
            is_automatic = member.driver.parts.autopilot._replacing is not None
            if (
                is_automatic
                and (raft.term, src) in self._heard_ns
                and any(members[n].is_spare for n in raft.membership.learners_next)
            ):
                self._check_replacement(member)
        for node in raft.membership.nodes:
            if (raft.term, node) not in self._heard_ns or (node in raft.progress and raft.progress[node].active):
                self._heard_ns[raft.term, node] = self.world.now_ns

    def _check_replacement(self, leader: Member) -> None:
        old, new = leader.raft.committed_membership, leader.raft.membership
        (voter,), (spare,) = {*old.voters} - {*new.voters}, {*new.voters} - {*old.voters}
        if not parse(old.context).members[spare].is_spare or old.nodes != new.nodes:
            raise Violation(f"n{spare} was promoted although it is no spare, or a member was removed")
        if self._majority(old.voters) != self._majority(new.voters):
            raise Violation(f"replacing n{voter} with n{spare} moves the majority between sites")
        silent_ms = (self.world.now_ns - self._heard_ns[leader.raft.term, voter]) / NS_PER_MS
        if silent_ms < 0.85 * SETTINGS.replace_after_ms:  # Clocks drift.
            raise Violation(f"n{voter} was replaced after only {silent_ms:.0f} ms")
        self._counts["replacements_after_faults" if self.nemesis.is_over else "replacements"] += 1

    def _heal(self) -> None:
        super()._heal()
        self._wait("the leader is not a preferred voter", self._has_preferred_leader)

    def _has_preferred_leader(self) -> bool:
        """Voters with a slow disk are exempt."""
        if not (members := Liveness(self).settled()):
            return False
        leader = self.members[members[0].raft.leader]
        fit = [
            self.members[n]
            for n in leader.raft.membership.voters
            if not self.members[n].driver.parts.disk.speed.is_slow
        ]
        priority = {member: self._placement[member.node.name].leader_priority for member in (leader, *fit)}
        return priority[leader] == max(priority.values())

    def _check_final_replacement(self) -> None:
        """Lose a voter for good, if a spare may replace one."""
        self._wait("the cluster has not settled", lambda: bool(Liveness(self).settled()))
        now = self.members[Liveness(self).settled()[0].raft.leader].raft.membership
        spares = [node for node in now.learners if parse(now.context).members[node].is_spare]
        replaceable = [
            voter
            for voter in now.voters
            for spare in spares
            if self._majority({*now.voters} ^ {voter, spare}) == self._majority(now.voters)
        ]
        if replaceable and len(now.voters) > 2:
            lost = self.members[self.world.rng.choice(replaceable)]
            self.restart = lambda _member: None
            lost.crash()
            self._wait(
                f"n{lost.id} is not replaced",
                lambda: any(
                    one.is_leader and lost.id in one.raft.committed_membership.learners for one in self.members.values()
                ),
            )

    def _wait(self, failure: str, done: Callable[[], bool]) -> None:
        if not (done() or self.world.run_until(self.world.now_ns + _PATIENCE_MS * NS_PER_MS, done)):
            raise Violation(f"{failure} after {_PATIENCE_MS} ms without faults")

    def _site(self, node: NodeId) -> str | None:
        return self._placement[f"node{node}"].site

    def _majority(self, voters: Collection[NodeId]) -> list[str | None]:
        return [site for site, count in Counter(map(self._site, voters)).items() if count > len(voters) / 2]
