"""Faults at the worst moment: what a lease, a promise, a vote and a handing over of leadership must outlive.

Each is a sequence of plain faults of the nemesis, aimed at whoever leads, who is asked for reads meanwhile.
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
    def __init__(self, surroundings: NemesisTarget, nemesis: Nemesis) -> None:
        self._around = surroundings
        self._nemesis = nemesis
        self._world, self._network = surroundings.world, surroundings.network

    def freeze_leader(self, member: Member) -> None:
        """It stands still, what was in progress to it arrives, and it is alone when it wakes."""
        leader = self._nemesis.leader(member)
        if leader.is_up:
            leader.pause(self._world.between_ms(200.0, 1_200.0))
            self._world.after(self._world.between_ms(0.0, 15.0), self._nemesis.isolate, leader)

    def desert_leader(self, member: Member) -> None:
        """While it is asked for reads, the others learn at once that it is gone; it does not."""
        leader = self._nemesis.leader(member)
        self._press(leader, 200)
        deceit = self._waylay if self._around.plan.stall and self._world.chance(0.5) else self._desert
        self._world.after(self._world.between_ms(50.0, 100.0), deceit, leader)

    def _waylay(self, leader: Member) -> None:
        """Before, the others stand still: what the leader says waits, and is answered just before it is deserted."""
        if self._nemesis.is_over:
            return
        self._press(leader, 200)
        hold_ns = self._world.between_ms(50.0, 95.0)
        for other in self._around.members.values():
            if other is not leader:
                other.hold(self._world.now_ns + hold_ns)
        self._world.after(hold_ns + self._world.between_ms(0.5, 6.0), self._desert, leader)

    def _desert(self, leader: Member) -> None:
        if self._nemesis.is_over:
            return
        self._nemesis.isolate(leader)
        for other in self._around.members.values():
            if other.is_up and leader.id in other.connected:
                self._world.after(
                    self._world.between_ms(0.0, 5.0), self._network.break_connection, (other.id, leader.id)
                )

    def _press(self, leader: Member, duration_ms: int) -> None:
        """Ask it for reads, so many that some come at the worst moment."""
        for instant_ms in range(0, duration_ms, _READ_EVERY_MS):
            self._world.after(instant_ms * NS_PER_MS, self._ask_for_a_read, leader)

    def _ask_for_a_read(self, leader: Member) -> None:
        if leader.is_up and not self._nemesis.is_over:
            leader.api.read(0, timeout_ms=100.0, done=lambda *_: None)

    def shake_loyalty(self, member: Member) -> None:
        """As many as the leader can do without have not heard it for as long as promises last. Now one more restarts,
        and the former lose the leader: so there is a majority that could elect another one.
        """
        self._network.mend()
        self._world.after(self._world.around_ms(150), self._hide, member)

    def _hide(self, member: Member) -> None:
        """From the leader, those whose logs are as long as its own: others could not win anyway."""
        leader = self._nemesis.leader(member)
        if self._nemesis.is_over or not leader.is_leader:
            return
        others = [self._around.members[node] for node in leader.raft.membership.voters if node != leader.id]
        self._world.rng.shuffle(others)
        others.sort(key=lambda other: other.raft.last_index if other.is_up else 0)
        voters, deserters = others[: (len(others) + 1) // 2], others[(len(others) + 1) // 2 :]
        if deserters:
            self._press(leader, 300)
            self._cut_off(leader, deserters, is_told=False)
            self._world.after(self._world.between_ms(95.0, 130.0), self._shake, leader, deserters, voters[0])

    def _shake(self, leader: Member, deserters: Sequence[Member], voter: Member) -> None:
        if self._nemesis.is_over or not voter.is_up:
            return
        voter.crash()
        self._cut_off(leader, [voter])
        self._world.after(self._world.between_ms(0.5, 5.0), self._around.restart, voter)
        for deserter in deserters:
            link = (deserter.id, leader.id)
            self._world.after(self._world.between_ms(0.0, 15.0), self._network.break_connection, link)

    def pass_leadership_on(self, member: Member) -> None:
        """And on again: an order to stand that is late then finds a follower of another leader."""
        for delay_ms in (0.0, 150.0, 300.0):
            delay_ns = self._world.between_ms(delay_ms, delay_ms + 100.0)
            self._world.after(delay_ns, self._pass_on, member)

    def _pass_on(self, member: Member) -> None:
        leader = self._nemesis.leader(member)
        if leader.is_leader and not self._nemesis.is_over:
            self._press(leader, 200)
            heir = self._world.rng.choice(leader.raft.membership.voters)
            leader.api.administer("transfer", heir, timeout_ms=500.0, done=lambda *_: None)

    def _cut_off(self, member: Member, others: Iterable[Member], *, is_told: bool = True) -> None:
        ways = [(member.id, other.id) for other in others]
        self._nemesis.block([*ways, *((b, a) for a, b in ways)], is_told=is_told)

    def on_sent(self, member: Member, item: object) -> None:
        """Strike at the worst moment: when a vote or an order to stand has just left."""
        if self._nemesis.is_over:
            return
        if isinstance(item, TimeoutNow) and self._world.chance(0.4):
            self._world.after(0, self._deafen, member)
        elif isinstance(item, VoteResponse) and item.granted and not item.pre and self._world.chance(0.05):
            self._world.after(self._world.between_ms(0.0, 2.0), self._nemesis.bounce, member)

    def on_late_order(self) -> None:
        """An order to stand is about to arrive, long after it was given."""
        if not self._nemesis.is_over and self._world.chance(0.5):
            for leader in [member for member in self._around.members.values() if member.is_leader]:
                self._deafen(leader)

    def _deafen(self, member: Member) -> None:
        """It does not hear what comes of it, and is asked for reads."""
        if not self._nemesis.is_over:
            self._press(member, 60)
            self._nemesis.block([(other, member.id) for other in self._around.members if other != member.id])
