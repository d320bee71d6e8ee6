"""A simulated administrator, who adds, removes, promotes and demotes members, and transfers the leadership."""

from __future__ import annotations

from typing import Any

from tests.simulation.api import ADMIN
from tests.simulation.nemesis import NemesisTarget
from tests.simulation.node import Member
from vaultdb.errors import Busy, ChangeRefused, NotLeader
from vaultdb.raft.membership import Change, ChangeKind, Membership
from vaultdb.raft.messages import NOBODY, NodeId

VOTERS_MAX = 5
TIMEOUT_MS = 2_000.0
_PARTITION_CHANCE = 0.4
_EARLY_CHANGE_CHANCE = 0.3

ChangeSpec = tuple[str, NodeId]
"""One item of the ipc.Admin operation "change", without a new member's address."""

_KINDS = {"promote": ChangeKind.VOTER, "demote": ChangeKind.LEARNER, "remove": ChangeKind.REMOVE}


class Administrator:
    """Requests a series of random changes, some of which are expected to be refused.

    Most requests go through the api of a random node. Some go directly to the core of a node that considers itself the
    leader, to cover changes that the api cannot express.
    """

    def __init__(self, target: NemesisTarget) -> None:
        self._target = target
        self._world = target.world
        self.is_over = False
        self.counts: dict[str, int] = {}

    def begin(self) -> None:
        self._world.after(self._world.around_ms(self._target.plan.change_ms), self._act)

    def _act(self) -> None:
        if self.is_over:
            return
        alive = [member for member in self._target.servers() if member.is_up]
        leaders = [member for member in alive if member.is_leader]
        if alive and leaders:
            membership = self._world.rng.choice(leaders).raft.membership
            origin = self._world.rng.choice(alive)
            if self._world.chance(0.3):
                self.submit(origin, "transfer", self._world.rng.choice([NOBODY, *membership.nodes]))
            elif (changes := self._random_changes(membership, leaders[0].id)) and self._world.chance(0.6):
                self.submit(origin, "change", [self._fields(change) for change in changes])
                if self._world.chance(_PARTITION_CHANCE):
                    self._partition_leader(leaders[0])
            elif changes and all(what in _KINDS for what, _ in changes):
                leader = leaders[0]
                leader.before_turn(
                    lambda: self._propose(leader, [Change(_KINDS[what], node) for what, node in changes])
                )
        self.begin()

    def led_by(self, leader: Member) -> None:
        """Sometimes request a change from a newly elected `leader` before it has committed anything."""
        if not self.is_over and self._world.chance(_EARLY_CHANGE_CHANCE):
            changes = [one for one in self._random_changes(leader.raft.membership, leader.id) if one[0] in _KINDS]
            if changes:
                wanted = [Change(_KINDS[what], node) for what, node in changes]
                leader.before_turn(lambda: self._propose(leader, wanted))

    def _partition_leader(self, leader: Member) -> None:
        """Partition the leader during a change, either alone or with the non-voters and a few voters."""
        side = {leader.id}
        if self._world.chance(0.7):
            side |= {node for node in self._target.members if node not in leader.raft.membership.voters}
            side |= {node for node in leader.raft.membership.voters if self._world.chance(0.2)}
        delay_ns = self._world.between_ms(0.0, 40.0)
        self._world.after(delay_ns, self._target.nemesis.part, side)

    def submit(self, member: Member, operation: str, argument: Any) -> None:
        self._world.note(f"n{member.id} is asked for a {operation}: {argument}")

        def done(outcome: str, answer: Any) -> None:
            self._count(f"{operation}s_{'done' if outcome == ADMIN else 'refused'}")
            self._world.note(f"n{member.id} answers the {operation}: {outcome} {answer if outcome != ADMIN else ''}")

        member.api.administer(operation, argument, timeout_ms=TIMEOUT_MS, done=done)

    def _propose(self, leader: Member, changes: list[Change]) -> None:
        """Propose the changes either as one entry or separately in quick succession."""
        if self._world.chance(0.5):
            taken = [self._propose_once(leader, changes, self._world.rng.choice((None, True, False)))]
        else:
            taken = [self._propose_once(leader, [change], False) for change in changes]
        if any(taken) and self._world.chance(_PARTITION_CHANCE):
            self._partition_leader(leader)

    def _propose_once(self, leader: Member, changes: list[Change], joint: bool | None) -> bool:
        """Propose `changes`, and return whether the core accepted them.

        Changes to nodes that are no longer members are skipped. A removed id must never return, and the core does not
        enforce that.
        """
        if not all(change.node in leader.raft.membership.nodes for change in changes):
            return False
        try:
            _, index = leader.raft.propose_membership(changes, joint=joint)
        except (ChangeRefused, Busy, NotLeader) as error:
            self._count("changes_refused")
            self._world.note(f"the core of n{leader.id} refuses {_text(changes)}: {error}")
            return False
        self._count("changes_of_the_core")
        self._world.note(f"the core of n{leader.id} takes {_text(changes)}: index {index}")
        return True

    def remove_the_lost(self) -> None:
        """Keep removing the members that have lost their disks, as an operator is advised to do."""
        leaders = [member for member in self._target.members.values() if member.is_leader]
        for leader in leaders:
            for node in leader.raft.membership.nodes:
                if self._target.members[node].is_lost:
                    self.submit(leader, "change", [self._fields(("remove", node))])
                    break
        self._world.after(self._world.around_ms(300), self.remove_the_lost)

    def _random_changes(self, now: Membership, leader: NodeId) -> list[ChangeSpec]:
        """Return a random list of changes that is valid, or nearly valid."""
        rng = self._world.rng
        strangers = self._target.unstarted_nodes()
        voters, learners = list(now.voters), list(now.learners)
        options: list[list[ChangeSpec]] = []
        if strangers and len(now.nodes) <= VOTERS_MAX:
            options += 3 * [[("add", rng.choice(strangers))]]
        if learners and not self._target.plan.loses_disks:
            learner = rng.choice(learners)
            options.append([("remove", learner)])
            if len(voters) < VOTERS_MAX:
                options += 3 * [[("promote", learner)]]
            options += 2 * [[("promote", learner), ("remove", rng.choice(voters))]]
            options.append([("promote", learner), ("demote", rng.choice(voters))])
            gone = rng.sample(voters, min(len(voters), len(learners)))
            options += 2 * [[*(("promote", node) for node in learners), *(("remove", node) for node in gone)]]
        if self._target.plan.loses_disks:
            return options[0] if options else []
        if len(voters) > 2:
            options.append([("demote", rng.choice(voters))])
            options.append([("remove", rng.choice(voters))])
            options.append([("remove", leader)])
        return rng.choice(options) if options else []

    def _fields(self, change: ChangeSpec) -> dict[str, Any]:
        what, node = change
        if what != "add":
            return {"change": what, "id": node}
        self._target.restart(self._target.members[node])
        me = self._target.members[node].node.me
        return {
            "change": what,
            "id": node,
            "name": me.name,
            "host": me.host,
            "http_port": me.http_port,
            "peer_port": me.peer_port,
            "native_port": me.native_port,
        }

    def _count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1


def _text(changes: list[Change]) -> str:
    return ", ".join(f"n{change.node} {change.kind.value}" for change in changes)
