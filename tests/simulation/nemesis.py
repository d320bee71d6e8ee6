"""Injects random faults at the rate that the plan sets. Each fault ends after a while, or when the cluster is
healed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Protocol

from tests.simulation.ambushes import Ambushes
from tests.simulation.disk import Disk
from tests.simulation.network import Link, Network
from tests.simulation.node import Member
from tests.simulation.plan import Plan
from tests.simulation.storage import State
from tests.simulation.world import World
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.peers.roster import log_id_text, parse
from vaultdb.raft.messages import NodeId


class NemesisTarget(Protocol):
    """The parts of the cluster that the nemesis uses."""

    world: World
    plan: Plan
    network: Network
    members: dict[NodeId, Member]
    nemesis: Nemesis

    def restart(self, member: Member) -> None: ...

    def servers(self) -> Sequence[Member]: ...

    def unstarted_nodes(self) -> list[NodeId]:
        """Return the nodes that have never been started.

        Each id is added only once, because a second request to add it could be executed after the node has been
        removed.
        """
        ...


_REPEATED = 14
"""The extra weight of the favoured ambush. Half of all seeds have one."""


class Nemesis:
    """Injects faults until `is_over` is set. `counts` records how often each fault was injected."""

    def __init__(self, target: NemesisTarget) -> None:
        self._target = target
        self._world, self._network = target.world, target.network
        self.is_over = False
        self.counts: dict[str, int] = {}
        self._copies: dict[NodeId, tuple[Disk, State]] = {}
        ambushes = self.ambushes = Ambushes(target, self)
        repeated = self._world.rng.choice((None, None, None, None, "freeze", "desert", "shake", "pass"))
        self._faults: Sequence[tuple[int, Callable[[Member], None]]] = (
            (4, self.crash),
            (3, self.bounce),
            (1, self.crash_all),
            (1, self.crash_leader),
            (3, self.pause),
            (2, self.pause_leader),
            (2, self.split),
            (2, self.cut_one_way),
            (1, self.bridge),
            (2, self.isolate),
            (2, self.isolate_leader),
            (2 + _REPEATED * (repeated == "freeze"), ambushes.freeze_leader),
            (2 + _REPEATED * (repeated == "desert"), ambushes.partition_leader),
            (2 + _REPEATED * (repeated == "shake"), ambushes.restart_promised_voter),
            (2 + _REPEATED * (repeated == "pass"), ambushes.pass_leadership_on),
            (2, self.heal_links),
            (2, self.disconnect),
            (2, self.slow_disk),
            (2, self.stuck_disk),
            (1, self.restart_storage),
            (1, self.stall_storage),
            (2 * target.plan.loses_disks, self.wipe),
            (4 * target.plan.loses_disks, self.put_back_an_old_copy),
        )

    def begin(self) -> None:
        self._world.after(self._world.around_ms(self._target.plan.fault_ms), self._inject_fault)

    def _inject_fault(self) -> None:
        if self.is_over:
            return
        weights = [weight for weight, _ in self._faults]
        [(_, fault)] = self._world.rng.choices(self._faults, weights)
        self.counts[fault.__name__] = self.counts.get(fault.__name__, 0) + 1
        fault(self._random_member())
        self.begin()

    def _random_member(self) -> Member:
        members = [*self._target.members.values()]
        return self._world.rng.choice([member for member in members if member.incarnation] or members)

    def leader(self, otherwise: Member) -> Member:
        leaders = [member for member in self._target.members.values() if member.is_leader]
        return self._world.rng.choice(leaders) if leaders else otherwise

    # Machines and processes.

    def crash(self, member: Member) -> None:
        if member.is_up:
            member.crash()
            self._world.after(self._world.around_ms(400), self._target.restart, member)

    def bounce(self, member: Member) -> None:
        """Crash the node, and restart it before any timeout expires."""
        if member.is_up:
            member.crash()
            self._world.after(self._world.between_ms(0.5, 60.0), self._target.restart, member)

    def crash_leader(self, member: Member) -> None:
        self.crash(self.leader(member))

    def crash_all(self, _: Member) -> None:
        for member in self._target.members.values():
            self.crash(member)

    def pause(self, member: Member) -> None:
        if member.is_up:
            member.pause(self._world.around_ms(500))

    def pause_leader(self, member: Member) -> None:
        self.pause(self.leader(member))

    def restart_storage(self, member: Member) -> None:
        if member.is_up:
            member.storage.start()

    def stall_storage(self, member: Member) -> None:
        member.storage.stalled_until_ns = self._world.now_ns + self._world.around_ms(600)

    # Disks that are wiped or rolled back.

    def wipe(self, member: Member) -> None:
        """Make some followers lag, then wipe the node's disks and restart it with the same id.

        The node and the lagging followers then form a majority that lacks committed entries.
        """
        others = self._other_members(member)
        if others:
            behind = self._world.rng.sample([other for other in others if not other.is_leader], len(others) // 2)
            self.part({other.id for other in behind})
            self._world.after(self._world.around_ms(250), self._wipe_now, member, behind)

    def _wipe_now(self, member: Member, behind: Sequence[Member]) -> None:
        """Wipe the node only if that is detectable, which requires all other members to have its log id on disk."""
        others = self._other_members(member)
        known = log_id_text(member.disk.log_id)
        if self.is_over or not others or any(log_id_on(other, member.id) != known for other in others):
            return
        self._world.note(f"the disks of n{member.id} are wiped")
        self._lose(member)
        member.new_disk()
        if self._world.chance(0.7):
            for other in others:
                if other.is_up and other not in behind:
                    other.crash()
                    self._world.after(self._world.between_ms(500.0, 2_000.0), self._target.restart, other)
            self._network.heal_links()

    def put_back_an_old_copy(self, member: Member) -> None:
        """Copy the node's disks, or restore the copy made earlier.

        The copy is restored only if that is detectable: all other members must have recorded on disk that the node's
        log was further ahead.
        """
        copy = self._copies.pop(member.id, None)
        others = self._other_members(member)
        if copy is None:
            self._copies[member.id] = (member.disk.copy(), member.storage.flushed)
        elif others and all(knows_later_position(other, copy[0]) for other in others):
            self._world.note(f"old copies of the disks of n{member.id} are put back")
            self._lose(member)
            member.disk, member.storage.flushed = copy

    def _lose(self, member: Member) -> None:
        if member.is_up:
            member.crash()
        member.is_lost = True
        self._world.after(self._world.around_ms(100), self._target.restart, member)

    def _other_members(self, member: Member) -> list[Member]:
        """Return the other members, provided that they form a quorum without this one and none has lost its disks."""
        around = self._target.members
        leaders = [other for other in around.values() if other.is_leader]
        if len(leaders) != 1 or member.is_lost or leaders[0].raft.membership.is_joint:
            return []
        held = leaders[0].raft.membership
        others = [around[node] for node in held.nodes if node != member.id]
        is_fit = member.id in held.nodes and leaders[0].raft.is_membership_committed and len(held.voters) > 2
        return others if is_fit and not any(other.is_lost for other in others) else []

    # Links.

    def _ids(self) -> list[NodeId]:
        return list(self._target.members)

    def split(self, _: Member) -> None:
        self.part({node for node in self._ids() if self._world.chance(0.5)})

    def part(self, side: Collection[NodeId]) -> None:
        self._world.note(f"the network splits: {sorted(side)} alone")
        self.block((a, b) for a in self._ids() for b in self._ids() if (a in side) != (b in side))

    def bridge(self, member: Member) -> None:
        """Split the network into two sides, so that only `member` can reach both."""
        side = {node for node in self._ids() if self._world.chance(0.5)}
        others = [node for node in self._ids() if node != member.id]
        self._world.note(f"n{member.id} is the only bridge between {sorted(side)} and the others")
        self.block((a, b) for a in others for b in others if (a in side) != (b in side))

    def cut_one_way(self, member: Member) -> None:
        """Block one link in one direction, all of the node's outgoing links, or all of its incoming links."""
        others = [node for node in self._ids() if node != member.id]
        match self._world.rng.randrange(3):
            case 0:
                links = [(member.id, self._world.rng.choice(others))]
            case 1:
                links = [(member.id, other) for other in others]
            case _:
                links = [(other, member.id) for other in others]
        self._world.note(f"links cut: {links}")
        self.block(links)

    def isolate(self, member: Member) -> None:
        self._world.note(f"n{member.id} is isolated")
        others = [node for node in self._ids() if node != member.id]
        self.block([(member.id, o) for o in others] + [(o, member.id) for o in others])

    def isolate_leader(self, member: Member) -> None:
        self.isolate(self.leader(member))

    def block(self, links: Iterable[Link], *, is_reported: bool = True) -> None:
        """Block `links` for a random time. Do nothing if the faults have already ended."""
        if self.is_over:
            return
        links = list(links)
        self._network.block(links, is_reported=is_reported)
        self._world.after(self._world.around_ms(self._target.plan.partition_ms), self._network.unblock, links)

    def heal_links(self, _: Member) -> None:
        self._world.note("all links are mended")
        self._network.heal_links()

    def disconnect(self, member: Member) -> None:
        """Break one of the node's connections, without blocking the link."""
        other = self._world.rng.choice([node for node in self._ids() if node != member.id])
        self._network.break_connection((member.id, other))

    # Disks.

    def slow_disk(self, member: Member) -> None:
        member.pace.slowness = self._world.rng.choice((1.0, 5.0, 20.0))
        self._world.note(f"the disk of n{member.id} is {member.pace.slowness} times as slow")

    def stuck_disk(self, member: Member) -> None:
        if member.is_up:
            self._world.note(f"the disk of n{member.id} is stuck")
            member.writer.is_stuck = True
            self._world.after(self._world.around_ms(800), member.writer.release)


def log_id_on(member: Member, node: NodeId) -> str:
    """Return the log id that `member` has on disk for `node`, or an empty string."""
    known = parse(member.disk.image.memberships.newest.context).members.get(node)
    return known.log_id if known is not None else ""


def knows_later_position(member: Member, copy: Disk) -> bool:
    """Return whether `member` has recorded on disk that the copied log had reached a later position than `copy` has."""
    reached = (copy.hard_state.term, copy.image.last_index)
    rows = PositionTable(member.disk.notes).rows()
    return any(log_id == copy.log_id and reached < (term, index) for log_id, _, term, index in rows)
