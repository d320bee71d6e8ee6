"""Simulates exchanged addresses, late names and single broken links, in a cluster with spares and leader priorities."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from itertools import combinations

from tests.simulation.checkers import Violation
from tests.simulation.liveness import Liveness
from tests.simulation.node import Member
from tests.simulation.plan import Plan
from tests.simulation.standby import StandbyCluster
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.runtime.clock import NS_PER_MS

_ROUNDS = 6
_REPORT_MS = 400
"""The time in which followers report a broken link."""
_DECISION_MS = 3_000
"""The time in which a request is answered, a voter is replaced, and a pause of the priorities ends."""


class LinkCluster(StandbyCluster):
    """Checks Raft's safety during these faults. Afterwards it breaks links between followers in an otherwise healthy
    cluster, and checks every decision that moves votes or leadership.
    """

    def _adjusted(self, plan: Plan) -> Plan:
        # Without pre-votes, a voter that cannot reach the leader deposes it again and again.
        return replace(plan, reports_links=True, pre_vote=True, safety_ms=10_000)

    def _disturb(self) -> None:
        if self.nemesis.is_over:
            return
        fault = self.world.rng.choice((self._exchange_addresses, self._resolve_late, self._break_link))
        self._counts[f"fault{fault.__name__}"] += 1
        fault(*self.world.rng.sample([*self.members], 2))
        if self.world.chance(0.4):
            super()._disturb()
        else:
            self.world.after(self.world.around_ms(1_000), self._disturb)

    def _exchange_addresses(self, one: NodeId, other: NodeId) -> None:
        """Restart two nodes at each other's address. Each node's DNS cache follows at a different time."""
        for moved, stranger in ((one, other), (other, one)):
            self.nemesis.bounce(self.members[moved])
            for node in sorted(self.members.keys() - {moved}):
                self.network.misresolve((node, moved), stranger, self.world.around_ms(2_000))

    def _resolve_late(self, restarted: NodeId, _: NodeId) -> None:
        """Restart a node that either cannot be resolved at first, or cannot resolve the others."""
        self.nemesis.bounce(self.members[restarted])
        is_outgoing = self.world.chance(0.3)
        for node in sorted(self.members.keys() - {restarted}):
            link = (restarted, node) if is_outgoing else (node, restarted)
            self.network.misresolve(link, None, self.world.around_ms(2_000))

    def _break_link(self, one: NodeId, other: NodeId) -> None:
        self.world.after(self.world.around_ms(5_000), self.network.unblock, self._cut(one, other))

    def _cut(self, one: NodeId, other: NodeId) -> list[tuple[NodeId, NodeId]]:
        self.world.note(f"the link between n{one} and n{other} breaks")
        self.network.block(ways := [(one, other), (other, one)], is_reported=False)
        for way in ways:
            self.network.break_connection(way)
        return ways

    def _check_final_replacement(self) -> None:
        for _ in range(_ROUNDS):
            self._check_decision()
        super()._check_final_replacement()

    def _check_decision(self) -> None:
        rng = self.world.rng
        self._wait("the cluster has not settled", lambda: bool(Liveness(self).settled()))
        leader = self._leader()
        nodes, before = leader.raft.membership.nodes, leader.raft.membership.voters
        pairs = [*combinations([node for node in nodes if node != leader.id], 2)]
        for pair in rng.sample(pairs, rng.randint(min(1, len(pairs)), min(4, len(pairs)))):
            self._cut(*pair)
        self._run_for(_REPORT_MS)
        if self._leader() is leader and leader.raft.transferring == NOBODY:  # No handover has preceded the reports.
            self._provoke_decision(leader)
            self._run_for(_DECISION_MS)
            self._check_result(before, leader)
        self.network.heal_links()
        for member in self.members.values():
            self.restart(member)

    def _provoke_decision(self, leader: Member) -> None:
        rng, membership = self.world.rng, leader.raft.membership
        followers = [node for node in membership.voters if node != leader.id]
        match rng.choice(("transfer", "change", "lose" if len(followers) > 1 else "change")):
            case "transfer":
                self.administrator.submit(leader, "transfer", rng.choice([NOBODY, *membership.voters]))
            case "change":
                voters = rng.sample(membership.nodes, min(rng.choice((2, 3, 3, 5)), len(membership.nodes)))
                changed = sorted({*voters} ^ {*membership.voters})
                changes = [{"change": "promote" if node in voters else "demote", "id": node} for node in changed]
                self.administrator.submit(leader, "change", changes)
            case _:
                self.members[rng.choice(followers)].crash()

    def _check_result(self, before: Collection[NodeId], old_leader: Member) -> None:
        self._wait("no node leads", lambda: any(one.is_leader for one in self.members.values()))
        leader, broken = self._leader(), self.network.blocked
        after = leader.raft.membership.voters
        if self._tolerance(after, broken) < min(self._tolerance(before, broken), self._tolerance(after, ())):
            raise Violation(
                f"the voters {after} have replaced {before}, although the links {sorted(broken)} are broken"
            )
        lost = [node for node in after if self.members[node].is_up and (leader.id, node) in broken]
        if lost and after == before:
            raise Violation(f"leadership went from n{old_leader.id} to n{leader.id}, which cannot reach {lost}")
        self._counts["moves_despite_broken_links"] += after != before or leader is not old_leader

    def _tolerance(self, voters: Collection[NodeId], broken: Collection[tuple[NodeId, NodeId]]) -> int:
        """Return the fewest further failures after which none of `voters` reaches a majority."""
        running = [node for node in voters if self.members[node].is_up]
        return min(
            len(running) - size
            for size in range(len(running) + 1)
            for rest in combinations(running, size)
            if all(2 * sum((node, other) not in broken for other in rest) <= len(voters) for node in rest)
        )

    def _leader(self) -> Member:
        return max(self.members.values(), key=lambda member: (member.is_leader, member.raft.term))

    def _run_for(self, ms: int) -> None:
        self.world.run_until(self.world.now_ns + ms * NS_PER_MS)
