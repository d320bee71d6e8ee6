"""Describes nodes and clusters as seen from outside: who votes, who leads, and which nodes are connected."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from vaultdb.config import NodeAddress
from vaultdb.health.node_status import NodeStatus
from vaultdb.health.status_model import ProcessStatus
from vaultdb.net import hosts
from vaultdb.runtime import command_line
from vaultdb.runtime.service import Service, is_packaged


class LeaderTerm(NamedTuple):
    """A leader and the term in which it leads."""

    term: int
    node_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeObservation:
    """The state of one node as seen from outside: its status, or the reason why it did not report one.

    The commands, the monitor and the api all describe nodes with this class.
    """

    address: NodeAddress
    status: NodeStatus | None = None
    """The node's parsed /status, or None if it did not report one."""
    error: str = ""
    """The reason why there is no status, or empty."""
    is_down: bool = False
    """True if the node is certainly not running, because nothing listens at its address."""
    refuses_status: bool = False
    """True if the node answered the request for /status with an error."""
    rejects_token: bool = False
    """True if the node refused /status because of the caller's token."""
    is_over_limit: bool = False
    """True if that token is valid, but has exceeded one of its limits."""
    is_intercepted: bool = False
    """True if a hook of one of the node's extensions refused /status."""
    certificate_error: str = ""
    """The reason why a TLS certificate was rejected, or empty if none was."""
    is_client_certificate: bool = False
    """True if `certificate_error` concerns the caller's own certificate, and not the node's."""
    is_pending: bool = False
    """True if the node has not answered yet and may still be starting."""
    processes: tuple[ProcessStatus, ...] = ()
    """The node's processes, if they are known from a source other than `status`, such as its supervisor's status
    file.
    """
    clock_ahead_ms: int = 0
    """A lower bound on how far the node's wall clock is ahead of the clock of the program that polled the node. The
    value is negative if the node's clock is behind.
    """
    service: Service | None = None
    """How the node is run (by systemd, in a container or by the launcher), if that is known from a source other than
    `status`.
    """
    data_path: str | None = None
    """The data directory in which a command has found the node's data: empty for its own, and None if it found none."""
    has_run_alone: bool = False
    """True if no launcher has used that directory, and the command has found no supervisor to ask."""
    has_lost_data: bool = False
    """True if the node has stopped, or refuses /status, because its data is damaged or lost."""
    awaits_cluster: bool = False
    """True if the node refuses /status because it has no data and is not a member yet."""

    @property
    def name(self) -> str:
        return self.address.name

    @property
    def serves(self) -> bool:
        """Whether the node reports that it is ready, that is, able to answer linearizable reads."""
        return self.status is not None and self.status.not_ready_reason is None

    @property
    def host(self) -> str:
        """The node's host name, or empty for a loopback address."""
        return "" if hosts.is_loopback(self.address.host) else self.address.host


def clock_ahead_ms(remote_ms: int | None, sent_ms: int, received_ms: int) -> int:
    """Return a lower bound on how far a remote clock is ahead of the local one, or a negative number if it is behind.

    The remote clock showed `remote_ms` at some moment between the local times `sent_ms` and `received_ms`.
    """
    return 0 if remote_ms is None else max(0, remote_ms - received_ms) - max(0, sent_ms - remote_ms)


@dataclass(frozen=True)
class Observer:
    """The program that checks the nodes: a command, the monitor or a node. Reports of problems refer to it by name, and
    build their suggested commands from its program and options.
    """

    name: str = "this command"
    program: str = "vaultdb"
    options: tuple[str, ...] = ()
    """The command-line options that select this cluster."""
    token_file: str = ""
    """The file from which the observer reads its token."""
    is_command: bool = True
    """True for a command that a user has run. False for a monitor or a node, whose reports are read in another shell or
    on another machine.
    """
    is_packaged: bool = False
    """True if the observer was installed from the Debian package. The nodes are then assumed to be, too."""

    @classmethod
    def for_this_process(cls, name: str, token_file: str = "") -> Observer:
        """Describe this long-running process. Suggested commands will use the program and options that it was started
        with.
        """
        program = shlex.join(command_line.absolute_program())
        return cls(name, program, command_line.options(), token_file, is_command=False, is_packaged=is_packaged())

    def command(self, *words: str) -> str:
        """Return a shell command line that runs VaultDB on this cluster with the given arguments."""
        return f"{self.program} {shlex.join([*words, *self.options])}"


@dataclass(frozen=True)
class ClusterObservation:
    """The observations of all nodes at one moment, and what follows from them about the cluster."""

    nodes: tuple[NodeObservation, ...]
    now_ms: int
    """The time of the observation, by the wall clock of the program that polled the nodes."""
    observer: Observer = Observer()

    @cached_property
    def statuses(self) -> Mapping[int, NodeStatus]:
        """The status of each node that reported one, by node id."""
        return {node.address.id: node.status for node in self.nodes if node.status is not None}

    @cached_property
    def leader(self) -> LeaderTerm | None:
        """The leader in the highest term that any node reports, or None.

        The highest term wins because a deposed leader may not know yet that it was deposed. A follower's report is
        enough, even if the leader did not answer, because a follower forgets a leader that stays silent.
        """
        named_leaders = [
            LeaderTerm(status.term or 0, status.leader_id)
            for status in self.statuses.values()
            if status.leader_id is not None and self._may_lead(status.leader_id, status)
        ]
        claims = [LeaderTerm(status.term or 0, node_id) for node_id, status in self.statuses.items() if status.leads]
        return max(claims + named_leaders, default=None, key=lambda one: (one.term, one in claims))

    def _may_lead(self, leader_id: int, reporter: NodeStatus) -> bool:
        """Return whether to believe a node's claim that the node `leader_id` is the leader. `reporter` is the status of
        the node that makes the claim.

        If the supposed leader answered, its own status decides. Otherwise the claim is believed unless the reporting
        node has lost its connection to the supposed leader.
        """
        if leader_id in self.statuses:
            return self.statuses[leader_id].leads
        return not reporter.peers or leader_id in reporter.peers_connected

    @property
    def leader_status(self) -> NodeStatus | None:
        """The leader's own status, or None if there is no leader or it did not answer."""
        return None if self.leader is None else self.statuses.get(self.leader.node_id)

    @cached_property
    def voters(self) -> frozenset[int]:
        """The ids of the voters in the newest reported membership, or of all nodes if none was reported."""
        reported = [(status.membership_index, status.voters) for status in self.statuses.values() if status.voters]
        newest = max(reported, key=lambda one: one[0], default=None)
        return frozenset([node.address.id for node in self.nodes] if newest is None else newest[1])

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    @cached_property
    def reachable_voters(self) -> frozenset[int]:
        """The ids of the leader and of the voters that it is connected to.

        If the leader's status is not available, the node that is connected to the most voters takes its place. If no
        node reports its connections, these are the voters that answered.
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
        """Whether there is a leader and a quorum of ready voters. A voter that did not answer counts if it is reachable
        by the other nodes.
        """
        if self.leader is None or len(self.clusters) > 1:
            return False
        unready = {node_id for node_id, status in self.statuses.items() if status.not_ready_reason is not None}
        return len(self.reachable_voters - unready) >= self.quorum

    @property
    def accepts_writes(self) -> bool | None:
        """Whether the cluster accepts writes. None means that this is unknown, because no node has answered yet or the
        nodes reject the caller's token.
        """
        if self.is_starting or self.rejects_token:
            return None
        full = {node_id for node_id, status in self.statuses.items() if status.disk_full}
        return self.serves and len(self.voters - full) >= self.quorum

    @cached_property
    def clusters(self) -> Mapping[str, list[str]]:
        """The node names of each cluster, by cluster id. More than one entry means that the nodes do not share their
        data.
        """
        found: dict[str, set[str]] = {}
        for node_id, status in self.statuses.items():
            if status.cluster_id:
                found.setdefault(status.cluster_id, set()).add(self.name_of(node_id))
            for other in status.foreign:
                found.setdefault(other.cluster_id, set()).add(self.name_of(other.id))
        return {cluster_id: sorted(members) for cluster_id, members in sorted(found.items())}

    @property
    def rejects_token(self) -> bool:
        """Whether no node reported a status and at least one refused the observer, for its token or in a hook."""
        return not self.statuses and any(node.rejects_token or node.is_intercepted for node in self.nodes)

    @property
    def is_starting(self) -> bool:
        """Whether no node has answered yet and at least one may still be starting."""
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
        """Return when the other nodes lost their connection to a node, or None if none reports that.

        The leader's report is preferred. Otherwise, the earliest time is used.
        """
        reported = [
            (self.leader is not None and reporter == self.leader.node_id, peer.disconnected_ms)
            for reporter, status in self.statuses.items()
            for peer in status.peers
            if peer.id == node_id and peer.disconnected_ms is not None
        ]
        return self.now_ms - max(reported)[1] if reported else None

    def is_reachable(self, node_id: int) -> bool:
        """Return whether the leader is connected to the node `node_id`. If the leader's status is not available, return
        whether most of the nodes that answered are connected to that node.
        """
        leader_status = self.leader_status
        reporters = [*self.statuses.values()] if leader_status is None else [leader_status]
        return 2 * sum(node_id in status.peers_connected for status in reporters) > len(reporters)
