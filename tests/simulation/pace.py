"""Controls the speed of a node's disk and storage, and when the node flushes its state and compacts its log."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulation.node import Member

_CALM_MS = (0.1, 1.0)


class Pace:
    """`slowness` multiplies the duration of syncs."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._world, self._plan = member.world, member.plan
        self.slowness = 1.0

    def begin(self) -> None:
        """Schedule the flushes and compactions for a node that has just started."""
        incarnation = self._member.incarnation
        self._world.after(self._world.around_ms(self._plan.flush_ms), self._flush, incarnation)
        self._world.after(self._world.around_ms(self._plan.cut_ms), self._cut, incarnation)

    def sync_ns(self) -> int:
        return int(self._world.between_ms(*(self._plan.sync_ms if self._is_hostile else _CALM_MS)) * self.slowness)

    def apply_ns(self) -> int:
        return self._world.between_ms(*(self._plan.apply_ms if self._is_hostile else _CALM_MS))

    @property
    def _is_hostile(self) -> bool:
        return self._member.cluster.network.is_hostile

    def _is_over(self, incarnation: int) -> bool:
        return incarnation != self._member.incarnation or not self._member.is_up

    def _flush(self, incarnation: int) -> None:
        if not self._is_over(incarnation):
            self._member.storage.flush()
            self._world.after(self._world.around_ms(self._plan.flush_ms), self._flush, incarnation)

    def _cut(self, incarnation: int) -> None:
        """Compact the log even if other nodes still need the entries, so that they have to be sent a snapshot."""
        if self._is_over(incarnation):
            return
        self._world.after(self._world.around_ms(self._plan.cut_ms), self._cut, incarnation)
        member = self._member
        index = min(member.storage.flushed.index, member.raft.applied_index, member.raft.stable_index)
        if index > member.log.base_index:
            member.before_turn(lambda: self._compact(index))

    def _compact(self, index: int) -> None:
        member = self._member
        if member.log.base_index < index <= member.raft.stable_index:
            member.raft.compact(member.log.cut(index))
