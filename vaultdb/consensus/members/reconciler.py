"""Keeps the replicated member list (the roster) up to date while this node leads.

The leader assigns the cluster id, records the id of each member's log, copies addresses from its configuration, and
adds the members' public keys. Its configuration may be wrong about a member, so if the sources disagree, only an
address at which the leader reaches the member enters the roster.

Each update is a membership entry that changes neither voters nor learners. It is proposed only while no other change is
in progress.
"""

from __future__ import annotations

from vaultdb import versions
from vaultdb.config import NodeConfig
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.members.placement import PlacementReports
from vaultdb.consensus.peers.addresses import configured_members
from vaultdb.consensus.peers.reachability import Reachability
from vaultdb.consensus.peers.roster import Roster, reconciled, render
from vaultdb.errors import Busy, ChangeRefused
from vaultdb.raft.messages import NOBODY
from vaultdb.raft.node import RaftNode
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.logs import logger
from vaultdb.versions import Versions

_INTERVAL_NS = 50 * NS_PER_MS
"""The shortest time between two updates."""
_BACKOFF_NS = 1_000 * NS_PER_MS


class RosterReconciler:
    """Proposes updates of the members' addresses, log ids, public keys and placements while this node leads."""

    def __init__(
        self,
        node: NodeConfig,
        raft: RaftNode,
        admission: Admission,
        reachability: Reachability,
        keys: KeyExchange,
        placements: PlacementReports,
        new_cluster_id: str,
    ) -> None:
        """`new_cluster_id` is used if the cluster has no id yet. It consists of 32 random hex digits."""
        self._reachability = reachability
        self._keys = keys
        self._placements = placements
        self._configured_members = configured_members(node)
        self._raft = raft
        self._admission = admission
        self._new_cluster_id = new_cluster_id
        self._next_ns = 0
        self._up_to_date: object = None
        """The inputs for which the roster was last found to need no update."""
        self._logger = logger("consensus")

    def update(self, now_ns: int, roster: Roster) -> None:
        """Propose an update if `roster`, the member list of the newest membership, is out of date.

        Call this only on a leader that has committed an entry of its term.
        """
        raft = self._raft
        if now_ns < self._next_ns or not raft.is_membership_committed or raft.membership.is_joint:
            return
        if raft.transferring != NOBODY or self._admission.lagging_founders(raft.progress):
            return
        log_ids, new_versions = (
            self._admission.log_ids,
            versions.FIRST if roster.cluster_id else self._common_versions(),
        )
        disputed, keys = self._reachability.published, self._keys.announced
        inputs = roster, raft.membership, dict(log_ids), disputed, keys
        if inputs == self._up_to_date and not self._placements.pending:
            return
        wanted = reconciled(
            roster,
            raft.membership,
            self._configured_members,
            log_ids,
            self._new_cluster_id,
            new_versions,
            disputed,
            keys,
        )
        wanted = self._placements.apply(roster, wanted)
        if wanted == roster:
            self._up_to_date = inputs
            return
        self._next_ns = now_ns + _INTERVAL_NS
        try:
            _, index = raft.propose_membership([], context=render(wanted))
        except (ChangeRefused, Busy) as error:
            self._next_ns = now_ns + _BACKOFF_NS
            self._logger.info("cannot update the member list now", reason=str(error))
        else:
            self._logger.info("member list updated", index=index, cluster_id=wanted.cluster_id)

    def _common_versions(self) -> Versions:
        """Return the newest format versions that are supported by every member that has contacted this node. A new
        cluster starts with these versions.
        """
        programs = map(self._admission.peer_versions.get, self._raft.membership.nodes)
        return versions.oldest_of([program.newest for program in programs if program is not None])
