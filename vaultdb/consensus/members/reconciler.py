"""The leader keeps the roster true: it forms the cluster, binds log ids, follows its configuration's addresses, and
takes in the public keys that the members have.

Its configuration file may be wrong about a member, which then says otherwise: only an address at which the leader
reaches that member gets into the roster.

Each is a membership entry that changes the context alone; one at a time, and only while no other change is under way.
"""

from __future__ import annotations

from vaultdb import versions
from vaultdb.config import NodeConfig
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.key_exchange import KeyExchange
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
_BACKOFF_NS = 1_000 * NS_PER_MS


class RosterReconciler:
    def __init__(
        self,
        node: NodeConfig,
        raft: RaftNode,
        admission: Admission,
        reachability: Reachability,
        keys: KeyExchange,
        new_cluster_id: str,
    ) -> None:
        """`new_cluster_id`: 32 random hex digits, for a cluster that has none yet."""
        self._reachability = reachability
        self._keys = keys
        self._configured_members = configured_members(node)
        self._raft = raft
        self._admission = admission
        self._new_cluster_id = new_cluster_id
        self._next_ns = 0
        self._logger = logger("consensus")

    def update(self, now_ns: int, roster: Roster) -> None:
        """This node leads, and has committed in its term. `roster`: of the newest membership."""
        raft = self._raft
        if now_ns < self._next_ns or not raft.is_membership_committed or raft.membership.is_joint:
            return
        self._next_ns = now_ns + _INTERVAL_NS
        if raft.transferring != NOBODY:
            return
        log_ids, new_versions = (
            self._admission.log_ids,
            versions.FIRST if roster.cluster_id else self._common_versions(),
        )
        disputed = self._reachability.published
        wanted = reconciled(
            roster,
            raft.membership,
            self._configured_members,
            log_ids,
            self._new_cluster_id,
            new_versions,
            disputed,
            self._keys.announced,
        )
        if wanted == roster:
            return
        try:
            _, index = raft.propose_membership([], context=render(wanted))
        except (ChangeRefused, Busy) as error:
            self._next_ns = now_ns + _BACKOFF_NS
            self._logger.info("the roster cannot be brought up to date now", reason=str(error))
        else:
            self._logger.info("roster brought up to date", index=index, cluster_id=wanted.cluster_id)

    def _common_versions(self) -> Versions:
        """The newest versions that all members understand that were heard: a cluster begins with these."""
        programs = map(self._admission.peer_versions.get, self._raft.membership.nodes)
        return versions.oldest_of(program.newest for program in programs if program is not None)
