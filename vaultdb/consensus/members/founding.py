"""Decides whether a node without a log founds a cluster, or waits for one that is there.

Two clusters of one name would answer the same clients differently. So a node whose log holds nothing asks the nodes of
its configuration first. Every frame between nodes names the cluster that its sender belongs to, if any:

    a cluster is named                          it is not founded again: the node waits until its leader sends the log
    all answer, none names one                  they found it now
    a majority answers, the others are silent   it founds after `timeout_ns`, or once one of the others has founded
    one does not know this node's key           it may have a cluster, so the node waits as if one were named

After a restart a node names its cluster only when it knows again that the id was committed. But every frame also tells
whether its sender began with entries, and only clusters have those.

A leader sends the log to members only. So a node that is no member of the cluster that it hears of waits to be added.
"""

from __future__ import annotations

from collections.abc import Collection

from vaultdb.consensus.members.admission import RECOVERY_HINT
from vaultdb.consensus.members.upgrade import check_announcement
from vaultdb.consensus.peers.format import Offer, PeerFrame, VersionAnnouncement
from vaultdb.consensus.peers.roster import UNFORMED
from vaultdb.raft.membership import NOBODY_YET, Membership
from vaultdb.raft.messages import KINDS, NodeId
from vaultdb.raft.quorum import majority

_RAFT_ITEMS = frozenset({*KINDS, Offer})
"""Nodes say these to members of their group only."""
UNKNOWN = "unknown"
"""Stands for a cluster's id while a node that has entries does not name it."""


class FoundingDecision:
    """Pure: the caller passes it the others' frames and the time."""

    def __init__(self, me: NodeId, names: dict[NodeId, str], now_ns: int, timeout_ns: int) -> None:
        """`names`: of the nodes that the configuration lists, this one included."""
        self._me = me
        self._names = names
        self._timeout_ns = timeout_ns
        self._last_change_ns = now_ns
        self._cluster_ids: dict[NodeId, str] = {}
        """The cluster that each node named last; empty: none."""
        self._is_founded = False
        """One of the listed nodes has founded, and counts this one among the members."""
        self._is_member = False
        """A cluster that is there counts this node among its members."""
        self.rejected_by: Collection[NodeId] = ()
        """The nodes that are running but do not know the key of this one."""

    def on_frame(self, frame: PeerFrame, now_ns: int) -> None:
        """Raises WrongRelease when a cluster is there that uses what this program does not know: it would understand
        nothing else of what that says.
        """
        src, cluster_id = frame.sender.src, frame.sender.cluster_id
        if cluster_id == UNFORMED.cluster_id and frame.sender.start_index > 0:
            cluster_id = UNKNOWN
        if cluster_id == UNFORMED.cluster_id and src not in self._names:
            return  # as empty as this one, and not of this configuration
        if self._cluster_ids.get(src) != cluster_id:
            self._cluster_ids[src], self._last_change_ns = cluster_id, now_ns
        for item in frame.items:
            if isinstance(item, VersionAnnouncement):
                check_announcement(item)
        if any(type(item) in _RAFT_ITEMS for item in frame.items):
            self._is_member |= cluster_id != ""
            self._is_founded |= cluster_id == ""

    @property
    def cluster_id(self) -> str | None:
        """The id of the cluster that is there, or UNKNOWN; None while none was heard of."""
        return next(
            (cluster_id for cluster_id in self._cluster_ids.values() if cluster_id),
            UNKNOWN if self.rejected_by else None,
        )

    @property
    def silent(self) -> list[str]:
        """The names of those who have not answered."""
        return [name for node, name in self._names.items() if node != self._me and node not in self._cluster_ids]

    def decide(self, now_ns: int) -> Membership | None:
        """The membership with which the log begins: a founder's, or NOBODY_YET, to be told. None: not known yet."""
        if self._is_member:
            return NOBODY_YET
        if self.cluster_id is not None:
            return None
        is_due = self._is_founded or now_ns - self._last_change_ns >= self._timeout_ns
        if not self.silent or (is_due and self._is_majority):
            return Membership(tuple(sorted(self._names)))
        return None

    @property
    def _is_majority(self) -> bool:
        """This node and those that have answered are a majority of the listed nodes."""
        return len(self._names) - len(self.silent) >= majority(len(self._names))

    @property
    def _recovery_hint(self) -> str:
        """Without a majority that has data the cluster takes in nobody, unless it had fewer members."""
        empty = {self._me, *(node for node, cluster_id in self._cluster_ids.items() if not cluster_id)}
        if len(self._names) - len(empty.intersection(self._names)) >= majority(len(self._names)):
            return ""
        return f"; if a majority of its members has lost its data, {RECOVERY_HINT}"

    @property
    def description(self) -> str:
        """The state of things, for the operator."""
        cluster_id = self.cluster_id
        name = self._names[self._me]
        if self.rejected_by and not any(self._cluster_ids.values()):
            others = ", ".join(self._names[node] for node in sorted(self.rejected_by))
            return (
                f"{name} has no data, and is no member of a cluster: its key is unknown to {others};"
                f" `vaultdb add {name}` makes it one. To found a cluster, copy the same `peers` file to all hosts"
            )
        if cluster_id is not None:
            return (
                f"{name} has no data, and is no member of the cluster that is there (id {cluster_id});"
                f" `vaultdb add {name}` makes it one{self._recovery_hint}"
            )
        missing = ", ".join(self.silent)
        if self._is_majority:
            return f"{name} has no data, and waits a while for {missing} before a cluster is founded"
        return f"{name} has no data, and no cluster is founded before a majority answers; silent: {missing}"
