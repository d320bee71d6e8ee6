"""Decides whether a node without a log founds a cluster, or waits for an existing one.

Two clusters with the same name would give the same clients different answers. So a node with an empty log first asks
the nodes in its configuration. Every frame carries the id of its sender's cluster, if it has one:

    a node reports a cluster                  wait until that cluster's leader sends the log
    all answer, and none has a cluster        found it now
    a majority answers, the rest is silent    found it after `timeout_ns`, or once another node has founded it
    a node does not know this node's key      wait, because that node may have a cluster
    a silent node accepts connections         wait, likewise: it runs, but may be frozen or unable to reach this node
    its launcher has seen it with a log       wait, because its data was moved or deleted
    most nodes with data nearby are silent    wait for them or for a leader, because the others may be outdated

A configured learner never founds a cluster, and counts towards no majority. The others still ask it, because after a
switchover or a recovery it may be a voter.

After a restart, a node reports its cluster id only once it knows again that the id is committed. But every frame also
shows whether its sender started with entries, which implies that a cluster exists.

A leader sends the log to members only, so a node that is not a member of the existing cluster waits to be added.
"""

from __future__ import annotations

from collections.abc import Collection

from vaultdb.consensus.members.admission import RECOVERY_HINT
from vaultdb.consensus.members.upgrade import check_announcement
from vaultdb.consensus.peers.format import Offer, PeerFrame, VersionAnnouncement
from vaultdb.consensus.peers.roster import UNFORMED
from vaultdb.raft.membership import NOBODY_YET, Membership
from vaultdb.raft.messages import KINDS, NodeId, VoteRequest
from vaultdb.raft.quorum import has_quorum

_RAFT_ITEMS = frozenset({*KINDS, Offer})
"""The types of messages that a node sends only to members of its own Raft group."""
UNKNOWN = "unknown"
"""The placeholder for the cluster id of a node that has entries but does not report an id."""


def founding_membership(nodes: Collection[NodeId], learners: Collection[NodeId]) -> Membership:
    return Membership(tuple(sorted({*nodes} - {*learners})), learners=tuple(sorted(learners)))


class FoundingDecision:
    """Decides whether a node without a log founds a new cluster or waits for an existing one.

    It does no I/O: the caller passes in the peers' messages and the time.
    """

    def __init__(
        self, me: NodeId, names: dict[NodeId, str], now_ns: int, timeout_ns: int, learners: Collection[NodeId] = ()
    ) -> None:
        """`names` holds the names of all nodes in the configuration, including this one and the `learners`."""
        self._me = me
        self._names = names
        self._first = founding_membership(names, learners)
        self._timeout_ns = timeout_ns
        self._last_change_ns = now_ns
        self._cluster_ids: dict[NodeId, str] = {}
        """The cluster id that each node last reported, or "" if it has no cluster."""
        self._log_ids: dict[NodeId, int] = {}
        self._is_founded = False
        """Whether a configured node has just founded the cluster, with this node as a member."""
        self._is_member = False
        """Whether an existing cluster has this node as a member."""
        self.rejected_by: Collection[NodeId] = ()
        """The nodes that are running, but reject this node's connections because they do not know its public key."""
        self.may_found = True
        self.with_data: dict[NodeId, str] = {}
        """The nodes that are known to have data, and their data directories."""
        self._has_leader = False
        self.alive: Collection[NodeId] = ()
        """The nodes that have recently accepted a connection from this node."""

    def on_frame(self, frame: PeerFrame, now_ns: int) -> None:
        """Record what `frame` shows about its sender's cluster.

        Raises WrongRelease if that cluster uses formats that this program does not support.
        """
        src, cluster_id = frame.sender.src, frame.sender.cluster_id
        if cluster_id == UNFORMED.cluster_id and frame.sender.start_index > 0:
            cluster_id = UNKNOWN
        if cluster_id == UNFORMED.cluster_id and src not in self._names:
            return  # the sender has no data either, and is not in this configuration
        if self._log_ids.get(src, frame.sender.log_id) != frame.sender.log_id:
            # The sender was wiped, and may have founded a cluster before with the nodes that have since fallen silent.
            self._cluster_ids = {node: one for node, one in self._cluster_ids.items() if one or node in self.alive}
        self._log_ids[src] = frame.sender.log_id
        if self._cluster_ids.get(src) != cluster_id:
            self._cluster_ids[src], self._last_change_ns = cluster_id, now_ns
        for item in frame.items:
            if isinstance(item, VersionAnnouncement):
                check_announcement(item)
        if any(type(item) in _RAFT_ITEMS for item in frame.items):
            self._is_member |= cluster_id != ""
            self._is_founded |= cluster_id == ""
            self._has_leader |= any(type(item) in _RAFT_ITEMS - {VoteRequest} for item in frame.items)

    @property
    def cluster_id(self) -> str | None:
        """The id of the existing cluster. It is UNKNOWN if a cluster may exist but its id is not known, and None if
        nothing suggests that a cluster exists.
        """
        return next(
            (cluster_id for cluster_id in self._cluster_ids.values() if cluster_id),
            UNKNOWN if self.rejected_by else None,
        )

    @property
    def silent(self) -> list[str]:
        """The names of the configured nodes that have not answered."""
        return [name for node, name in self._names.items() if node != self._me and node not in self._cluster_ids]

    @property
    def _silent_but_alive(self) -> list[str]:
        return [name for node, name in self._names.items() if node in self.alive and node not in self._cluster_ids]

    @property
    def _awaited(self) -> list[NodeId]:
        """The nodes with data that have not reported a cluster, if this node has to wait for some of them."""
        unheard = [node for node in self.with_data if not self._cluster_ids.get(node)]
        return [] if self._has_leader or self._is_founded or 2 * len(unheard) <= len(self.with_data) else unheard

    def decide(self, now_ns: int) -> Membership | None:
        """Return the membership with which this node's log begins, or None if it is too early to decide.

        If this node founds the cluster, the membership consists of all configured nodes. If the node belongs to an
        existing cluster, the membership is empty (NOBODY_YET), and the leader will send the actual members.
        """
        if self._awaited:
            return None
        if self._is_member:
            return NOBODY_YET
        if self.cluster_id is not None or self._me in self._first.learners:
            return None
        if self._has_leader and self._is_majority:
            return self._first  # The others have founded the cluster, and may be waiting for this node.
        if not self.may_found:
            return None
        is_due = self._is_founded or now_ns - self._last_change_ns >= self._timeout_ns
        if not self.silent or (is_due and self._is_majority and not self._silent_but_alive):
            return self._first
        return None

    def founders(self, log_id: int) -> dict[NodeId, int]:
        """Return the log ids to record in the new log: this node's own `log_id` and, if it founds the cluster, those of
        the voters that have answered.
        """
        answered = () if self._is_member else self._cluster_ids
        return {node: self._log_ids[node] for node in self._first.voters if node in answered} | {self._me: log_id}

    @property
    def _is_majority(self) -> bool:
        """Whether this node and those that have answered are a majority of the configured voters."""
        return has_quorum(self._first.voter_sets, {self._me, *self._cluster_ids})

    @property
    def _recovery_hint(self) -> str:
        """Advice on how to recover a cluster in which fewer than a majority of the configured voters have data.

        Such a cluster cannot add nodes, unless it had fewer members than are configured. The text is empty if a
        majority may still have data.
        """
        empty = {self._me, *(node for node, cluster_id in self._cluster_ids.items() if not cluster_id)}
        if has_quorum(self._first.voter_sets, self._names.keys() - empty):
            return ""
        return f"; if a majority of its members has lost its data, {RECOVERY_HINT}"

    @property
    def description(self) -> str:
        """A message for the operator that explains what this node is waiting for."""
        cluster_id = self.cluster_id
        name = self._names[self._me]
        if self.rejected_by and not any(self._cluster_ids.values()):
            others = ", ".join(self._names[node] for node in sorted(self.rejected_by))
            return (
                f"{name} has no data and is not a member of a cluster: its key is unknown to {others}; add it with"
                f" `vaultdb add {name}`. To create a new cluster, copy the same `peers` file to all hosts"
            )
        if awaited := ", ".join(f"{self._names[node]} in {self.with_data[node]}" for node in self._awaited):
            return (
                f"{name} has no data, and is waiting for the nodes that have: {awaited}; start them or, if that data is"
                f" obsolete, move it away and restart {name}"
            )
        if cluster_id is not None:
            return (
                f"{name} has no data and is not a member of the existing cluster (id {cluster_id}); add it with"
                f" `vaultdb add {name}`{self._recovery_hint}"
            )
        if self._me in self._first.learners:
            return f"{name} is a learner without data, and is waiting for the voters"
        if not self.may_found:
            return (
                f"{name} has lost its data, and will not create an empty cluster; start the nodes that have data, or"
                " stop the cluster and put the data back"
            )
        if alive := ", ".join(self._silent_but_alive):
            return (
                f"{name} has no data, and will not create a cluster until it hears from {alive}, where connections are"
                f" accepted and a cluster may exist; check that {alive} can resolve and reach {name}, and that the peer"
                " keys match"
            )
        missing = ", ".join(self.silent)
        if self._is_majority:
            return f"{name} has no data, and is waiting briefly for {missing} before it creates a new cluster"
        return (
            f"{name} has no data, and cannot create a cluster until a majority of the"
            f" {'voters' if self._first.learners else 'nodes'} responds; waiting for {missing}"
        )
