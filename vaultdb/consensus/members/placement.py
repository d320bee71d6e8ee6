"""Brings each member's site, spare mark and leader priority from its configuration into the roster.

A member's own file decides, so that leaders with different files do not undo each other's updates. The member reports
to the leader for as long as the roster differs. Until a member has first connected, the leader's file is used.
"""

from __future__ import annotations

import contextlib
from typing import Any

from vaultdb.config import NodeConfig
from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.peers.format import Admin
from vaultdb.consensus.peers.roster import Placement, Roster, parse_placement, with_placement
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.versions import COMMANDS_WITH_PLACEMENT

PLACEMENT = "placement"
"""The `operation` of the ADMIN message in which a member reports its placement."""


class PlacementReports:
    """Sends this node's placement to the leader, and collects those of the others while it leads."""

    def __init__(self, node: NodeConfig, raft: RaftNode, peers: Peers) -> None:
        self._raft = raft
        self._peers = peers
        self._configured = {
            name: Placement(one.site or "", one.leader_priority, one.spare)
            for name, one in node.config.placement.items()
        }
        self._own = self._configured.get(node.name, Placement())
        self.pending: dict[NodeId, Placement] = {}
        self._inactive = LoggedCondition(
            "site, spare and leader_priority have no effect until you run `vaultdb cluster upgrade`",
            "site, spare and leader_priority are now in effect",
        )

    def report(self, now_ns: int, roster: Roster) -> None:
        raft, me = self._raft, roster.members.get(self._raft.id)
        if raft.leader != raft.id:
            self.pending.clear()
        is_outdated = me is not None and me.placement != self._own
        is_active = roster.versions.commands >= COMMANDS_WITH_PLACEMENT
        self._inactive.report(is_outdated and not is_active, now_ns)
        if is_outdated and is_active and raft.leader not in (NOBODY, raft.id):
            self._peers.send(raft.leader, Admin(0, PLACEMENT, [*self._own], False))

    def on_report(self, peer: NodeId, fields: Any) -> None:
        with contextlib.suppress(ValueError):
            self.pending[peer] = parse_placement(fields)

    def apply(self, current: Roster, wanted: Roster) -> Roster:
        """Move the pending reports into `wanted`, the roster that is to follow `current`."""
        reports, self.pending = self.pending | {self._raft.id: self._own}, {}
        if wanted.versions.commands >= COMMANDS_WITH_PLACEMENT:
            for node, member in wanted.members.items():
                if node in reports:
                    wanted = with_placement(wanted, node, reports[node])
                elif member.name in self._configured and not (node in current.members and current.members[node].log_id):
                    wanted = with_placement(wanted, node, self._configured[member.name])
        return wanted
