"""Hands over leadership when this node is stopping, when its disk is slow, stalled or full, when it is unfit
(fitness.py), or when another voter has a higher priority.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection

from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.disk_speed import SLOW_MS, DiskSpeedMonitor
from vaultdb.consensus.fitness import LeaderFitness
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.members.connectivity import Connectivity
from vaultdb.consensus.peers.append_latency import AppendLatencies
from vaultdb.errors import ChangeRefused
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.progress import ProgressState
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.runtime.logs import logger

STOP_DEADLINE_MS = 1_000
"""The longest time that a stopping leader waits for a successor."""
_RETRY_NS = 100 * NS_PER_MS
_FULL_RETRY_NS = 1_000 * NS_PER_MS
"""The pause between two attempts to hand over leadership because the disk is full.

Proposals wait during an attempt, and are refused during the pause.
"""
SPEEDUP_MIN = 3
"""A successor's disk must be faster by this factor, so that leadership does not move if all disks are slow."""
PAUSE_NS = 30 * NS_PER_S
HOURLY_MAX = 6
"""The most handovers per hour that a working leader makes because of priorities, a slow disk, packet loss or restarts.
Such handovers are also at least PAUSE_NS apart.
"""
_HOUR_NS = 3_600 * NS_PER_S


class HandoverPolicy:
    """Decides when this leader hands over, and to which voter."""

    def __init__(
        self,
        raft: RaftNode,
        peers: Peers,
        append_latencies: AppendLatencies,
        disk_speed: DiskSpeedMonitor,
        disk_space: DiskSpaceMonitor,
        fitness: LeaderFitness,
        connectivity: Connectivity,
        *,
        self_healing: bool,
        before_transfer: Callable[[], None],
    ) -> None:
        """With `self_healing`, a working leader also hands over if it has a slow disk, lossy links or frequent
        restarts. `before_transfer` is called before each attempt, while entries can still be appended.
        """
        self._before_transfer = before_transfer
        self._raft = raft
        self._peers = peers
        self._append_latencies = append_latencies
        self._disk_speed = disk_speed
        self._disk_space = disk_space
        self._fitness = fitness
        self._connectivity = connectivity
        self._self_healing = self_healing
        self._voluntary_ns: deque[int] = deque(maxlen=HOURLY_MAX)
        """The times of the latest handovers for a slow disk, lossy links or frequent restarts, which are
        rate-limited.
        """
        self._next_ns = self._next_full_ns = 0
        self._stop_by_ns: int | None = None
        self._refusal = ""
        self.priorities: dict[NodeId, int] = {}
        """The members' leader priorities, unless they are suspended."""
        self._logger = logger("consensus")

    def update(self, now_ns: int) -> None:
        """Hand over leadership if this node has a slow or stalled disk, lossy links or frequent restarts.

        Nothing happens unless another voter does better in that respect.
        """
        disk, unfitness = self._disk_speed, self._fitness.unfitness
        is_slow = disk.is_slow and disk.typical_ms >= SLOW_MS  # not while the disk is already recovering
        if self._raft.role is not Role.LEADER or not (is_slow or unfitness):
            return
        if disk.is_stalled:
            self._transfer_to_better(
                now_ns, disk.description, lambda peer: self._is_faster(peer, now_ns, if_unknown=True)
            )
        elif self._may_transfer_voluntarily(now_ns):
            if is_slow:
                has_successor = self._transfer_to_better(
                    now_ns,
                    disk.description,
                    lambda peer: self._is_faster(peer, now_ns) and not self._fitness.is_unfit(peer, now_ns),
                )
                if has_successor:
                    return
            if unfitness is not None:
                self._transfer_to_better(now_ns, unfitness.reason, lambda peer: self._fitness.is_fitter(peer, now_ns))

    def yield_to_priority(self, now_ns: int, healthy: Collection[NodeId]) -> None:
        """Hand over leadership if one of the `healthy` peers is a voter with a higher priority than this node."""
        own = self.priorities.get(self._raft.id, 0)
        preferred = [peer for peer in healthy if self.priorities.get(peer, 0) > own]
        if preferred and self._may_transfer_voluntarily(now_ns):
            self._transfer_to_better(now_ns, "another voter has a higher priority", preferred.__contains__)

    def disk_full(self, now_ns: int) -> None:
        """Hand over leadership to an up-to-date voter that has disk space, if there is one.

        Call this in every iteration of the event loop while the disk is full.
        """
        if self._raft.transferring != NOBODY:
            self._next_full_ns = now_ns + _FULL_RETRY_NS
        if now_ns < self._next_full_ns:
            return
        successor = self._successor(now_ns)
        if successor != NOBODY:
            self._try_transfer(now_ns, "the disk of this node is full", successor)

    def may_stop(self, now_ns: int) -> bool:
        """Return whether the node may exit now. If it is the leader, start handing over leadership first.

        Call this repeatedly once the node has been asked to stop. A former leader waits until it hears from its
        successor, because the election may need its vote.
        """
        raft = self._raft
        leads = raft.role is Role.LEADER
        if self._stop_by_ns is None:
            if not leads:
                return True
            self._stop_by_ns = now_ns + STOP_DEADLINE_MS * NS_PER_MS
        if now_ns >= self._stop_by_ns or self._peers.connected.isdisjoint(raft.membership.voters):
            return True
        if leads:
            self._try_transfer(now_ns, "this node is stopping", self._successor(now_ns))
            return False
        return raft.leader != NOBODY

    def _may_transfer_voluntarily(self, now_ns: int) -> bool:
        """Return whether the configuration and the rate limits allow a handover that is optional, such as for a slow
        disk.
        """
        times_ns = self._voluntary_ns
        if not self._self_healing or (times_ns and now_ns - times_ns[-1] < PAUSE_NS):
            return False
        return len(times_ns) < HOURLY_MAX or now_ns - times_ns[0] >= _HOUR_NS

    def _transfer_to_better(self, now_ns: int, why: str, is_better: Callable[[NodeId], bool]) -> bool:
        """Try to hand over to a voter for which `is_better` holds. Return False if there is none.

        A leader that can still write does not hand over if that would cut off a running voter.
        """
        successor = self._successor(now_ns, is_better)
        if self._connectivity.unreached_voters(successor) and not self._disk_speed.is_stalled:
            return False
        if successor != NOBODY and self._try_transfer(now_ns, why, successor):
            self._voluntary_ns.append(now_ns)
        return successor != NOBODY

    def _is_faster(self, peer: NodeId, now_ns: int, *, if_unknown: bool = False) -> bool:
        """Return whether the peer makes entries durable clearly faster than this node."""
        latency_ms = self._append_latencies.typical_ms(peer, now_ns)
        return if_unknown if latency_ms is None else latency_ms <= self._disk_speed.typical_ms / SPEEDUP_MIN

    def _successor(self, now_ns: int, is_suitable: Callable[[NodeId], bool] = lambda _: True) -> NodeId:
        """Choose the next leader among the connected voters that have disk space, reach a quorum and satisfy
        `is_suitable`. Return NOBODY if there is none.

        Voters that reach all other voters are preferred, then those with a fast disk, the fewest broken links, the
        highest priority, and the longest log.
        """
        eligible = (self._peers.connected & set(self._raft.membership.voters)) - self._disk_space.full
        candidates = []
        for peer, progress in self._raft.progress.items():
            if (
                peer in eligible
                and progress.is_alive
                and progress.state is ProgressState.REPLICATE
                and self._connectivity.reaches_quorum(peer)
                and is_suitable(peer)
            ):
                latency_ms = self._append_latencies.typical_ms(peer, now_ns)
                is_fast = latency_ms is None or latency_ms < SLOW_MS
                reaches_voters, rank = not self._connectivity.unreached_voters(peer), self._connectivity.rank(peer)
                candidates.append(
                    (reaches_voters, is_fast, -rank, self.priorities.get(peer, 0), progress.match_index, -peer)
                )
        return -max(candidates)[-1] if candidates else NOBODY

    def _try_transfer(self, now_ns: int, why: str, target: NodeId) -> bool:
        """Start a handover to `target`, or to any voter if it is NOBODY. Return whether this call started one.

        Attempts are separated by a pause, in which waiting proposals can be refused instead of being held forever.
        """
        in_progress = self._raft.transferring != NOBODY
        if not in_progress and now_ns < self._next_ns:
            return False
        self._next_ns = now_ns + _RETRY_NS
        if in_progress:
            return False
        self._before_transfer()
        try:
            self._raft.transfer_leadership(target)
        except ChangeRefused as error:
            if str(error) != self._refusal:
                self._refusal = str(error)
                self._logger.info("leadership cannot be handed over now", why=why, reason=self._refusal)
            return False
        log = self._logger.warning if self._stop_by_ns is None else self._logger.info
        log("handing over leadership", why=why, target=self._raft.transferring)
        return True
