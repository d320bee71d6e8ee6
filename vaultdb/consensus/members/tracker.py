"""Follows the membership in the log, and passes its changes to the components that depend on it."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.members.upgrade import UpgradeStatus, upgrade_status, version_announcement
from vaultdb.consensus.peers import roster as rosters
from vaultdb.consensus.peers.addresses import AddressBook
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import RaftConfig, Role
from vaultdb.runtime.logs import logger

_PROMOTION_LAG_MAX = RaftConfig(NOBODY).promotion_lag_max
"""The most entries that a learner may lack to be promoted. This is the Raft core's default, and is not configurable."""


class MembershipTracker:
    """Holds the newest membership and its roster, and keeps trust, addresses and keys in step with them."""

    def __init__(
        self, raft: RaftNode, peers: Peers, admission: Admission, addresses: AddressBook, keys: KeyExchange
    ) -> None:
        self._raft = raft
        self._peers = peers
        self._admission = admission
        self._addresses = addresses
        self._keys = keys
        self._logger = logger("consensus")
        self._apply_membership()
        self.connect()

    def follow(self) -> bool:
        """Adopt the Raft core's membership if it has changed or has been committed, and return whether it has."""
        if self._raft.membership is self._membership and (
            self.is_committed or self._raft.committed_membership is self._committed_membership
        ):
            return False
        self._apply_membership()
        return True

    def connect(self) -> None:
        self._addresses.is_changed = False
        self._peers.set_members(self._addresses.all, self._admission.me)

    def document(self, full_disks: Collection[NodeId]) -> dict[str, Any]:
        """Return the response for /cluster/members, as this node sees the members."""
        raft = self._raft
        leads = raft.role is Role.LEADER
        return rosters.members_document(
            self.roster,
            raft.membership,
            index=raft.membership_index,
            is_committed=raft.is_membership_committed,
            leader=None if raft.leader == NOBODY else raft.leader,
            term=raft.term,
            progress=raft.progress,
            me=raft.id,
            my_match_index=raft.stable_index if leads else None,
            connected=self._peers.connected,
            caught_up_from=raft.last_index - _PROMOTION_LAG_MAX,
            full_disks=full_disks,
        )

    def upgrade_status(self) -> UpgradeStatus:
        reached = {*self._peers.connected, self._raft.id}
        return upgrade_status(
            self._admission.in_use, self._membership, self.roster, self._admission.peer_versions, reached
        )

    def _apply_membership(self) -> None:
        """Notify all components that the newest membership has changed or has been committed."""
        self._membership, self._committed_membership = self._raft.membership, self._raft.committed_membership
        self.is_committed: bool = self._membership is self._committed_membership
        if self.is_committed:
            self._logger.info(
                "members",
                index=self._raft.membership_index,
                **{name: value for name, value in self._membership._asdict().items() if value and name != "context"},
            )
        self.roster = rosters.parse(self._membership.context)
        committed_roster = None if self.is_committed else rosters.parse(self._committed_membership.context)
        in_use = self._admission.in_use
        self._admission.membership_changed(self._membership, self._raft.membership_index, self.roster, committed_roster)
        self._raft.allow_campaigns(self._admission.counts(self._raft.id))
        if in_use != self._admission.in_use:
            self._versions_changed()
        self._addresses.membership_changed(self._membership, self.roster, self._peers.connected)
        self._keys.membership_changed(self._raft.membership_index, self.roster, committed_roster)

    def _versions_changed(self) -> None:
        """Tell all peers that the cluster now uses newer format versions.

        The announcement itself is in the first version of the format, which every release can read.
        """
        in_use = self._admission.in_use
        self._logger.info("active format versions", **in_use._asdict())
        for peer in self._peers.connected:
            self._peers.send(peer, version_announcement(in_use))
