"""Checks that the cluster recovers within a time limit after the faults stop."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from tests.raft.rendering import membership_text
from tests.simulation.checkers import Checks, Violation
from tests.simulation.clients import Client
from tests.simulation.history import Operation
from tests.simulation.node import Member
from tests.simulation.world import World
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.runtime.clock import NS_PER_MS

CONVERGENCE_MS = 9_000
"""Fifteen times the maximum election timeout, since diverged terms and split votes may need several elections."""


class HealedCluster(Protocol):
    world: World
    checks: Checks
    members: dict[NodeId, Member]

    def client(self, number: int) -> Client: ...


class Liveness:
    def __init__(self, cluster: HealedCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world

    def check(self) -> None:
        """Wait for a leader that all members follow, in a non-joint membership. Then write and read through every
        member, and check that all reach the same state.
        """
        deadline_ns = self._world.now_ns + CONVERGENCE_MS * NS_PER_MS
        self.wait("leader whom all members follow", deadline_ns, lambda: bool(self.settled()))
        members = self.settled()
        for number, member in enumerate(members, start=1000):
            for is_read in (False, True):
                client = self._cluster.client(number)
                client.is_stopped = True
                operation = client.start_operation(0, is_read=is_read, of=member.id)
                what = f"{'read' if is_read else 'write'} through n{member.id}"
                self.wait(what, deadline_ns, partial(self._is_settled_for, member, operation))
        self.wait("equal states", deadline_ns, self._is_even)

    def wait(self, what: str, deadline_ns: int, done: Callable[[], bool]) -> None:
        if done() or self._world.run_until(deadline_ns, done):
            return
        nodes = [_state_of(member) for member in self._cluster.members.values() if member.is_up]
        raise Violation(f"no {what} within {CONVERGENCE_MS} ms after healing: {'; '.join(nodes)}")

    def settled(self) -> list[Member]:
        """Return the members if all follow one leader and no change or transfer is in progress, or else an empty
        list.
        """
        all_members = self._cluster.members
        leaders = [member for member in all_members.values() if member.is_leader]
        if not leaders:
            return []
        leader = max(leaders, key=lambda member: member.raft.term)
        raft = leader.raft
        if raft.membership.is_joint or not raft.is_membership_committed or raft.transferring != NOBODY:
            return []
        members = [all_members[node] for node in raft.membership.nodes]
        is_followed = all(
            member.incarnation and (member.raft.leader, member.raft.term) == (leader.id, raft.term)
            for member in members
        )
        return members if is_followed else []

    def _is_settled_for(self, member: Member, operation: Operation) -> bool:
        """Return whether the operation has completed, or an earlier membership change has removed the member."""
        if operation.returned_ns is not None:
            return True
        members = self.settled()
        return bool(members) and member not in members

    def _is_even(self) -> bool:
        members = self.settled()
        last = self._cluster.checks.commits.commit_index
        if not members or any(member.storage.state.index < last for member in members):
            return False
        first = members[0].storage.state
        for member in members:
            if member.storage.state != first:
                raise Violation(f"n{member.id} and n{members[0].id} applied {last} entries and hold different states")
        return True


def _state_of(member: Member) -> str:
    raft = member.raft
    admitted = ", not admitted" if member.driver.parts.members.admission.is_silenced else ""
    return (
        f"n{member.id} {raft.role.value} term {raft.term} leader {raft.leader} log {raft.last_index} commit"
        f" {raft.commit_index} applied {member.storage.state.index} {membership_text(raft.membership)}{admitted}"
    )
