"""Bursts of asynchronous (`ack=queued`) writes, and the checks of what a leader promises by acknowledging one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.simulation.checkers import Violation
from tests.simulation.storage import swap
from vaultdb.consensus.peers.format import TAKEN_QUEUED, ForwardAnswer, PeerItem
from vaultdb.consensus.requests.replies import ApiChannel
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import Member

Proposal = tuple[NodeId, int, int]
"""The origin, the instance id of its api, and the batch number."""


def send_bursts(cluster: Cluster) -> None:
    """Write to random nodes until the faults end. The key is not one of the clients', so their history stays short."""
    if cluster.nemesis.is_over:
        return
    world, numbers = cluster.world, cluster.numbers
    member = world.rng.choice(cluster.servers())
    if member.is_up:
        payload = swap(numbers.session(), 1, cluster.plan.keys, numbers.value())
        member.api.write(payload, queued=True, timeout_ms=world.rng.choice((2.0, 1500.0)), done=lambda *_: None)
    world.after(world.around_ms(100 if world.chance(0.05) else 3), send_bursts, cluster)


class QueuedWriteChecker:
    """Checks one run of a consensus process: unless it is deposed, it appends the writes that it has acknowledged in
    that order, ahead of later writes, in time, and before it gives up the leadership.

    It is also the driver's channel to the api, so that it sees the acknowledgements.
    """

    def __init__(self, member: Member, api: ApiChannel) -> None:
        self._member = member
        self._api = api
        self._owed: dict[Proposal, int] = {}
        """The writes that are acknowledged but not appended, with the time of their acknowledgement."""
        self._acknowledged: list[Proposal] = []
        self._term = self._last_index = 0

    def send(self, message: bytes) -> bool:
        match ipc.decode(message):
            case ipc.Queued(instance_id, batch, True):
                self._acknowledged.append((self._member.id, instance_id, batch))
        return self._api.send(message)

    def on_sent(self, peer: NodeId, item: PeerItem) -> None:
        if isinstance(item, ForwardAnswer):
            self._acknowledged += [(peer, *verdict[:2]) for verdict in item.verdicts if verdict[2] == TAKEN_QUEUED]

    def before_run(self) -> None:
        """Call this before `Driver.run_once`. Until then, the node has only passed on other nodes' acknowledgements."""
        raft = self._member.raft
        self._acknowledged.clear()
        term = raft.term if raft.role is Role.LEADER else 0
        if term != self._term:
            self._owed.clear()
        self._term, self._last_index = term, raft.last_index

    def after_run(self, now_ns: int) -> None:
        member, raft, earlier = self._member, self._member.raft, set(self._owed)
        self._owed |= dict.fromkeys(self._acknowledged, now_ns)
        for index in range(self._last_index + 1, raft.last_index + 1):
            for origin, instance_id, batch, _ in member.cluster.checks.matching.proposals(self._term, index):
                proposal, first = (origin, instance_id, batch), next(iter(self._owed), None)
                if proposal == first:
                    del self._owed[proposal]
                    member.cluster.writes_collected += proposal in earlier
                elif proposal in self._owed or first in earlier:
                    raise Violation(f"n{member.id} appended {proposal} at {index}, ahead of the acknowledged {first}")
        if not self._owed:
            return
        if raft.transferring != NOBODY or member.id not in raft.membership.voters:
            raise Violation(f"n{member.id} is giving up the leadership without having appended {list(self._owed)}")
        collect_ns = member.node.config.raft.queued_collect_ms * NS_PER_MS
        due_ns, wakes_at_ns = min(self._owed.values()) + collect_ns, member.driver.wakes_at_ns
        if max(now_ns, wakes_at_ns) > due_ns:
            raise Violation(f"n{member.id} does not append {list(self._owed)} in time")
