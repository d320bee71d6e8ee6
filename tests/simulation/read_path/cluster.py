"""One seed of the read path: a series of short episodes, in which a follower with a lease and the leader serve reads.

Each episode has one kind of fault. After it, the writes stop, the cluster heals, and every read must end.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace

import pytest

from tests.simulation.checkers import Violation
from tests.simulation.cluster import LEADER_WAIT_MS, Cluster
from tests.simulation.liveness import CONVERGENCE_MS, Liveness
from tests.simulation.plan import undisturbed
from tests.simulation.read_path.load import PART_KEYS_MAX, Load
from tests.simulation.read_path.loop import use_clock
from tests.simulation.read_path.node import GatewayMember
from tests.simulation.read_path.states import CommittedStates
from tests.simulation.world import NodeClock
from vaultdb import versions
from vaultdb.api.gateway.reads import UNCOMMITTED_WAIT_NS
from vaultdb.api.model import node as key_access
from vaultdb.config import NodeConfig
from vaultdb.raft.messages import LeaseConfirmation, LeaseGrant, LeaseRequest, NodeId
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, NS_PER_US

_PLAN = replace(undisturbed(0.4), sync_ms=(0.1, 0.5), turn_ms=(0.02, 0.1), flush_ms=30.0, cut_ms=1e12)
_FAST_APPLY_MS = (0.1, 0.3)
_AFTER_COMMIT_NS = 3 * NS_PER_MS
"""Without faults, a read must finish this soon after the commit that it waits for. A delayed commit notification takes
5 ms.
"""
_RELEASED_EVERY = 8
"""In one of this many seeds, the cluster uses the formats of the first release."""


class ReadPathCluster(Cluster):
    """Five voters, whose clocks agree and whose logs are never cut. The other seeds cover drift and snapshots."""

    def __init__(self, seed: int, *, keep_all: bool = False) -> None:
        super().__init__(seed, keep_all=keep_all, plan=replace(_PLAN, nodes=0))  # `run` adds the members
        self.plan = _PLAN
        self._operator = None  # all nodes keep the default settings
        self.nemesis.is_over = self.administrator.is_over = True
        self.clock = NodeClock(self.world, 1_000, NS_PER_S)
        self.cache_bytes = self.world.rng.choice((3_000, 30_000))
        """The smaller cache holds about 30 records, so they are overwritten all the time."""
        self._is_released = seed % _RELEASED_EVERY == 0
        self.states = CommittedStates(self.world, self.checks.commits, self.members)
        self.load = Load(self)
        self.holder: GatewayMember | None = None
        self._heal()

    def _add(self, node: NodeConfig) -> None:
        self.members[node.id] = self.network.endpoints[node.id] = GatewayMember(node, self)

    def run(self) -> None:
        episodes = [self._calm, self._stall_disks, self._partition, self._restart_consensus, self._restart_storage]
        self.world.rng.shuffle(episodes)
        with pytest.MonkeyPatch.context() as patches, closing(self.load):
            use_clock(patches, self.clock)
            patches.setattr(key_access, "PART_KEYS_MAX", PART_KEYS_MAX)
            if self._is_released:
                patches.setattr(versions, "NEWEST", versions.FIRST)
            for node in range(self.plan.nodes):
                self._add(self._config(None).node(node))
            for member in self.members.values():
                member.start()
            self._converge()
            for episode in episodes:
                self._choose_readers()
                self.world.note(f"episode {episode.__name__}, with reads at n{self.holder.id} and n{self._leader.id}")
                episode()
                self._heal()
                self._converge()

    def figures(self) -> Counter[str]:
        return self.load.counts + Counter(
            events=self.world.events_total, simulated_ns=self.world.now_ns, entries=self.states.commit_index
        )

    def _sent(self, src: NodeId, item: object) -> None:
        super()._sent(src, item)
        if self._is_released and isinstance(item, LeaseRequest | LeaseGrant | LeaseConfirmation):
            raise Violation(f"n{src} sent a {type(item).__name__}, for which a released node drops the whole frame")

    # Episodes.

    def _calm(self) -> None:
        """Nothing fails, so a read waits for little more than the commit of the entries that its node has received."""
        self._run_load(150, write_ms=8)
        self._converge()
        for node, index, began_ns, ended_ns in self.load.timings:
            if index is not None and index <= self.states.commit_index:
                late_ns = ended_ns - max(began_ns, self.states.at[index].committed_ns)
                if late_ns > _AFTER_COMMIT_NS:
                    raise Violation(f"a read at n{node} ended {late_ns / NS_PER_MS:.1f} ms after the commit of {index}")

    def _stall_disks(self) -> None:
        """A majority stores nothing, as if its disks were full. Only the first reads may wait for the commit."""
        for member in self._others():
            member.writer.is_stuck = True
        self._run_load(300, read_ms=3, write_ms=20)
        self._run_for(200)
        slow = [read for read in self.load.timings if read.ended_ns - read.began_ns >= UNCOMMITTED_WAIT_NS]
        if slow and max(read.began_ns for read in slow) > slow[0].ended_ns:
            raise Violation(f"reads at n{slow[0].node} keep waiting for an entry that is not being committed")

    def _partition(self) -> None:
        """The holder receives entries from a leader that has lost its quorum, and the next leader discards them."""
        self._disturb()
        links = [(inside.id, other.id) for inside in (self._leader, self.holder) for other in self._others()]
        self._run_load(60)
        self.network.block([*links, *(link[::-1] for link in links)])
        self._run_load(60, writer=self._leader)
        self._wait("new leader", CONVERGENCE_MS, lambda: any(member.is_leader for member in self._others()))

    def _restart_consensus(self) -> None:
        self._disturb()
        self._run_load(120)
        member = self.world.rng.choice((self._leader, self.holder))
        member.crash()
        self.world.after(self.world.around_ms(20), member.start)
        self._run_load(60)

    def _restart_storage(self) -> None:
        """Storage restarts just after a reply, which may be between two parts of a read. Most writes are EXPIREs, so
        that states which differ often have the same revision.
        """
        self._disturb()
        self.restart_after_reply, self.expire_weight = 0.1, 60
        self._run_load(200)

    def _disturb(self) -> None:
        """Slow down storage and perhaps the holder's disk, and interrupt the processes that use shared memory."""
        self.is_disturbed = True
        self.apply_ms = (0.1, self.world.rng.choice((2.0, 10.0)))
        self.holder.pace.slowness = self.world.rng.choice((1.0, 10.0))

    def _heal(self) -> None:
        self.is_disturbed = False
        self.apply_ms = _FAST_APPLY_MS
        self.restart_after_reply = 0.0
        """The probability that storage restarts after it has answered a read."""
        self.expire_weight = 3
        """The weight of EXPIRE among the random commands. Those of the others add up to 22."""
        self.network.heal_links()
        for member in self.members.values():
            member.pace.slowness = 1.0
            member.writer.release()

    # The steps of an episode.

    def _choose_readers(self) -> None:
        """Choose a follower, and wait until it and the leader have their leases."""
        (self._leader,) = [member for member in self.members.values() if member.is_leader]
        self.holder = self.world.rng.choice([member for member in self.members.values() if not member.is_leader])

        def have_leases() -> bool:
            for member in (self._leader, self.holder):
                member.shown.record_read(self.clock.now_ns() // NS_PER_US)
            return self._leader.shown_index is not None and (self._is_released or self.holder.shown_index is not None)

        self._wait("lease", CONVERGENCE_MS, have_leases)
        self.load.timings.clear()

    def _others(self) -> list[GatewayMember]:
        return [member for member in self.members.values() if member not in (self._leader, self.holder)]

    def _run_load(
        self, duration_ms: int, *, read_ms: float = 0.7, write_ms: float = 4, writer: GatewayMember | None = None
    ) -> None:
        """Send reads and writes at these mean intervals. Writes go to `writer`, or by default to any node."""
        world, end_ns = self.world, self.world.now_ns + duration_ms * NS_PER_MS

        def repeat(action: Callable[[], None], mean_ms: float) -> None:
            if world.now_ns < end_ns:
                action()
                world.after(world.around_ms(mean_ms), repeat, action, mean_ms)

        def read() -> None:
            member = self._leader if world.chance(0.2) else self.holder
            self.load.read(member)
            member.loop.call_soon(self.load.read_with_pause, member)

        repeat(read, read_ms)
        repeat(lambda: self.load.write(writer or world.rng.choice([*self.members.values()])), write_ms)
        self._run_for(duration_ms)

    def _converge(self) -> None:
        """Wait until every node has applied the whole log. The remaining reads then have no reason to wait for long."""

        def is_applied() -> bool:
            members = Liveness(self).settled()
            return bool(members) and all(
                member.is_up and member.raft.last_index == member.storage.machine.applied_index == last_index
                for last_index in [self.states.commit_index]
                for member in members
            )

        self._wait("equal states", CONVERGENCE_MS, is_applied)
        self._wait("end of all reads", LEADER_WAIT_MS, lambda: not self.load.pending)

    def _wait(self, what: str, timeout_ms: int, is_done: Callable[[], bool]) -> None:
        for _ in range(timeout_ms // 10):
            if is_done():
                return
            self._run_for(10)
        raise Violation(f"no {what} within {timeout_ms} ms")

    def _run_for(self, duration_ms: int) -> None:
        self.world.run_until(self.world.now_ns + duration_ms * NS_PER_MS)
