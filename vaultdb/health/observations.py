"""Combines the answers of several nodes: who has a vote, who leads, and who reaches whom."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from vaultdb.config import NodeAddress
from vaultdb.health.node_status import NodeStatus, ProcessInfo
from vaultdb.net import hosts
from vaultdb.runtime import command_line
from vaultdb.runtime.service import Service, is_packaged


class LeaderTerm(NamedTuple):
    term: int
    node_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeObservation:
    """One node, as an observer sees it."""

    address: NodeAddress
    status: NodeStatus | None = None
    """None: it did not answer."""
    error: str = ""
    """Why it did not."""
    is_down: bool = False
    """It is certain that it does not run: nobody listens at its address."""
    refuses_status: bool = False
    """It answers, but does not say how it is."""
    rejects_token: bool = False
    """That is because it does not accept the observer's token."""
    certificate_error: str = ""
    """Why the observer does not accept its certificate; empty: that is not the reason for its silence."""
    is_pending: bool = False
    """It has not answered yet, and may be starting."""
    processes: tuple[ProcessInfo, ...] = ()
    """Its processes, where the observer sees more of them than the node tells."""
    clock_ahead_ms: int = 0
    """By how much its wall clock was ahead of the observer's when it answered, at least; negative: behind."""
    service: Service | None = None
    """How it is run, if the observer knows that although the node does not answer."""
    has_lost_data: bool = False
    """It has stopped, or refuses to report its state, because its data is damaged or lost."""
    awaits_cluster: bool = False
    """It refuses to report its state, because it has no data and is not a member yet."""

    @property
    def name(self) -> str:
        return self.address.name

    @property
    def serves(self) -> bool:
        """It says that it answers linearizable reads."""
        return self.status is not None and self.status.not_ready_reason is None

    @property
    def host(self) -> str:
        """Its machine; empty: it can only be this one."""
        return "" if hosts.is_loopback(self.address.host) else self.address.host


def clock_ahead_ms(remote_ms: int | None, sent_ms: int, received_ms: int) -> int:
    """By how much a clock is ahead that said `remote_ms` at some time between the two, at least."""
    return 0 if remote_ms is None else max(0, remote_ms - received_ms) - max(0, sent_ms - remote_ms)


@dataclass(frozen=True)
class Observer:
    """The program that looks at the nodes, for sentences about itself and for commands to type."""

    name: str = "this command"
    program: str = "vaultdb"
    options: tuple[str, ...] = ()
    """With which the program finds this cluster."""
    token_file: str = ""
    """Where it looks for its token."""
    is_command: bool = True
    """False for a monitor or a node, whose findings are read in another shell or on another machine."""
    is_packaged: bool = False
    """Its machine has the Debian package, so the machines of the nodes probably have it too."""

    @classmethod
    def for_this_process(cls, name: str, token_file: str = "") -> Observer:
        """A process that runs for long. Its commands are those of the program that started it."""
        program = shlex.join(command_line.absolute_program())
        return cls(name, program, command_line.options(), token_file, is_command=False, is_packaged=is_packaged())

    def command(self, *named_leaders: str) -> str:
        """A command of VaultDB, as it can be typed."""
        return f"{self.program} {shlex.join([*named_leaders, *self.options])}"


@dataclass(frozen=True)
class ClusterObservation:
    nodes: tuple[NodeObservation, ...]
    now_ms: int
    """Wall clock of the observer."""
    observer: Observer = Observer()

    @cached_property
    def statuses(self) -> Mapping[int, NodeStatus]:
        """By the id of the node."""
        return {node.address.id: node.status for node in self.nodes if node.status is not None}

    @cached_property
    def leader(self) -> LeaderTerm | None:
        """As the nodes have it, in the highest term: a deposed leader may not know yet, and a follower forgets a leader
        from which it hears nothing. So the leader itself need not have answered.
        """
        named_leaders = [
            LeaderTerm(status.term or 0, status.leader_id)
            for status in self.statuses.values()
            if status.leader_id is not None and self._may_lead(status.leader_id, status)
        ]
        claims = [LeaderTerm(status.term or 0, node_id) for node_id, status in self.statuses.items() if status.leads]
        return max(claims + named_leaders, default=None, key=lambda one: (one.term, one in claims))

    def _may_lead(self, leader_id: int, reporter: NodeStatus) -> bool:
        """Not if it answers and denies it, nor if the teller has lost it and has only not noticed what that means."""
        if leader_id in self.statuses:
            return self.statuses[leader_id].leads
        return not reporter.peers or leader_id in reporter.peers_connected

    @property
    def leader_status(self) -> NodeStatus | None:
        return None if self.leader is None else self.statuses.get(self.leader.node_id)

    @cached_property
    def voters(self) -> frozenset[int]:
        """As the newest membership that is told has them, else all nodes."""
        reported = [(status.membership_index, status.voters) for status in self.statuses.values() if status.voters]
        newest = max(reported, key=lambda one: one[0], default=None)
        return frozenset([node.address.id for node in self.nodes] if newest is None else newest[1])

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    @cached_property
    def reachable_voters(self) -> frozenset[int]:
        """The voters that the leader reaches, with itself; without its answer, the most that any node reaches. If no
        node says whom it reaches, those that answer.
        """
        leader_status = self.leader_status
        reporters = (
            self.statuses if leader_status is None or self.leader is None else {self.leader.node_id: leader_status}
        )
        if not any(status.peers for status in reporters.values()):
            return self.voters & self.statuses.keys()
        found = [
            self.voters & {node_id, *status.peers_connected}
            for node_id, status in reporters.items()
            if status.consensus_serves
        ]
        return max(found, key=len, default=frozenset())

    @property
    def serves(self) -> bool:
        """A leader and a quorum of the voters do. Of a voter that does not answer, the word of the others counts."""
        if self.leader is None or len(self.clusters) > 1:
            return False
        unready = {node_id for node_id, status in self.statuses.items() if status.not_ready_reason is not None}
        return len(self.reachable_voters - unready) >= self.quorum

    @property
    def accepts_writes(self) -> bool | None:
        """None: nobody has told the observer yet, or nobody may."""
        if self.is_starting or self.rejects_token:
            return None
        full = {node_id for node_id, status in self.statuses.items() if status.disk_full}
        return self.serves and len(self.voters - full) >= self.quorum

    @cached_property
    def clusters(self) -> Mapping[str, list[str]]:
        """The names of each cluster's nodes, by its id. Nodes of different clusters do not share their data."""
        found: dict[str, set[str]] = {}
        for node_id, status in self.statuses.items():
            if status.cluster_id:
                found.setdefault(status.cluster_id, set()).add(self.name_of(node_id))
            for other, cluster_id in status.foreign:
                found.setdefault(cluster_id, set()).add(self.name_of(other))
        return {cluster_id: sorted(members) for cluster_id, members in sorted(found.items())}

    @property
    def rejects_token(self) -> bool:
        """Nodes answer, and none tells this observer how it is."""
        return not self.statuses and any(node.rejects_token for node in self.nodes)

    @property
    def is_starting(self) -> bool:
        """Nothing is known yet."""
        return not self.statuses and any(node.is_pending for node in self.nodes)

    @property
    def unresponsive(self) -> set[str]:
        """The names of the nodes that do not report their state, or report it without their consensus process."""
        return {node.name for node in self.nodes if node.status is None or not node.status.consensus_serves}

    def name_of(self, node_id: int) -> str:
        for node in self.nodes:
            if node.address.id == node_id:
                return node.name
        return f"node {node_id}"

    def names_of(self, node_ids: Iterable[int]) -> str:
        return " and ".join(self.name_of(node_id) for node_id in sorted(node_ids))

    def disconnected_since_ms(self, node_id: int) -> int | None:
        """Since when the others have no connection to a node: as the leader says, else whoever lost it first."""
        reported = [
            (self.leader is not None and reporter == self.leader.node_id, peer.disconnected_ms)
            for reporter, status in self.statuses.items()
            for peer in status.peers
            if peer.id == node_id and peer.disconnected_ms is not None
        ]
        return self.now_ms - max(reported)[1] if reported else None

    def is_reachable(self, node_id: int) -> bool:
        """Whether the leader is connected to it or, without its answer, most of the nodes that answer are."""
        leader_status = self.leader_status
        reporters = [*self.statuses.values()] if leader_status is None else [leader_status]
        return 2 * sum(node_id in status.peers_connected for status in reporters) > len(reporters)
