"""Tracks which format versions each member supports, and what prevents an upgrade (vaultdb/versions.py).

Every process announces its versions first on each connection (VERSIONS in peers/format.py). One that does not is
assumed to support the first versions only. Newer versions are enabled by a membership entry whose roster names them,
and are in use once that entry is committed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, NamedTuple

from vaultdb import __version__, versions
from vaultdb.consensus.peers.format import Sender, VersionAnnouncement
from vaultdb.consensus.peers.roster import Roster
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NodeId
from vaultdb.versions import FIRST, Versions


class PeerProgram(NamedTuple):
    """The release and the newest format versions of one process of a node."""

    instance_id: int
    release: str = ""
    """The release, or "" if the process has not announced it."""
    newest: Versions = FIRST


class PeerVersions:
    """Holds the latest version announcement of each node."""

    def __init__(self, me: Sender) -> None:
        self._all = {me.src: PeerProgram(me.instance_id, __version__, versions.NEWEST)}

    def program_of(self, sender: Sender) -> PeerProgram:
        """Return the release and format versions that the process `sender` has announced, or the first versions if it
        has announced nothing. Announcements by earlier processes of the same node do not count.
        """
        program = self._all.get(sender.src)
        if program is None or program.instance_id != sender.instance_id:
            program = self._all[sender.src] = PeerProgram(sender.instance_id)
        return program

    def on_announcement(self, sender: Sender, announcement: VersionAnnouncement) -> None:
        understood = versions.understood({name: newest for name, newest, _ in announcement.formats})
        self._all[sender.src] = PeerProgram(sender.instance_id, announcement.release, understood)

    def get(self, node: NodeId) -> PeerProgram | None:
        """Return the release and format versions of `node`, or None if no message has come from it."""
        return self._all.get(node)

    def retain(self, nodes: Iterable[NodeId]) -> None:
        """Forget all nodes other than `nodes`."""
        self._all = {node: self._all[node] for node in nodes if node in self._all}


def version_announcement(in_use: Versions) -> VersionAnnouncement:
    """Return the message that tells a peer this program's release and the format versions that it supports.

    `in_use` holds the versions that this node knows the cluster to use.
    """
    newer = versions.to_dict(in_use)
    return VersionAnnouncement(
        __version__, [(name, newest, newer.get(name, 0)) for name, newest in versions.NEWEST._asdict().items()]
    )


def check_announcement(announcement: VersionAnnouncement) -> None:
    """Raise WrongRelease if the announcement shows that the cluster uses versions that this program does not
    support.
    """
    versions.in_use({name: in_use for name, _, in_use in announcement.formats if in_use})


class UpgradeStatus(NamedTuple):
    """The format versions that the cluster uses and the reasons why it cannot upgrade them, as one node sees them."""

    in_use: Versions
    newest: Versions
    """The newest versions that any member supports, which an upgrade would enable."""
    obstacles: list[str]
    members: list[dict[str, Any]]

    def document(self) -> dict[str, Any]:
        return self._asdict() | {"in_use": self.in_use._asdict(), "newest": self.newest._asdict()}


def upgrade_status(
    in_use: Versions, membership: Membership, roster: Roster, peer_versions: PeerVersions, reached: Collection[NodeId]
) -> UpgradeStatus:
    """Return the upgrade status as this node sees it. `reached` holds the connected nodes and this one."""
    programs = {node: program for node in membership.nodes if node in reached and (program := peer_versions.get(node))}
    newest = versions.newest_of([in_use, *(program.newest for program in programs.values())])
    obstacles, members = [], []
    for node in membership.nodes:
        program, member = programs.get(node), roster.members.get(node)
        name = member.name if member else f"node {node}"
        members.append(
            {
                "id": node,
                "name": member.name if member else None,
                "release": program.release or None if program else None,
                "newest": program.newest._asdict() if program else None,
            }
        )
        if newest == in_use:
            continue
        if program is None:
            obstacles.append(f"{name} is not responding")
        elif lacking := versions.describe_unsupported(program.newest, newest):
            obstacles.append(f"{name} runs a release that does not support {lacking}")
    return UpgradeStatus(in_use, newest, obstacles, members)
