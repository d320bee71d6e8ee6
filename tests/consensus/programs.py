"""Runs nodes of different releases in one scripted cluster, including a simulated next release with newer formats."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.consensus.cluster import Cluster, Member
from vaultdb import versions
from vaultdb.consensus.peers.format import Notice, PeerItem, VersionAnnouncement, decode
from vaultdb.errors import BadRequest, Fatal
from vaultdb.raft.messages import NodeId
from vaultdb.versions import FIRST, Versions
from vaultdb.wire.codec import unpack

NEWER = Versions(peers=7, log=3, database=3, commands=12)


class Program(NamedTuple):
    newest: Versions
    announces_version: bool = True


RELEASED = Program(FIRST, announces_version=False)
"""Behaves like the first release. It does not announce its versions, drops any frame that has an unknown item, and
treats every notice as one about its disk.
"""
SAME = Program(FIRST)
NEXT = Program(NEWER)


@dataclass
class Node(Member):
    program: Program = RELEASED
    sent: list[int] = field(default_factory=list)
    """The version of each frame sent, except for notices and version announcements, which every release can read."""
    ended: Fatal | None = None

    @contextmanager
    def runs(self) -> Iterator[None]:
        """Use this node's format versions for the duration of the block."""
        before, versions.NEWEST = versions.NEWEST, self.program.newest
        try:
            yield
        finally:
            versions.NEWEST = before

    def start(self) -> None:
        """Start the node. Raise Fatal if it cannot start."""
        self.ended = None
        with self.runs():
            super().start()

    def turn(self) -> None:
        with self.runs():
            try:
                super().turn()
            except Fatal as error:
                self._end(error)

    def sync(self) -> None:
        with self.runs():
            super().sync()

    def send(self, peer: NodeId, item: PeerItem) -> None:
        if type(item) is VersionAnnouncement and not self.program.announces_version:
            return
        before = len(self.cluster.network)
        super().send(peer, item)
        if type(item) not in (VersionAnnouncement, Notice):
            self.sent += [unpack(frame)[0] for _, _, frame in self.cluster.network[before:]]

    def receive(self, frame: bytes) -> None:
        with self.runs():
            try:
                decoded = decode(frame)
                if self.program.announces_version:
                    self.driver.dispatcher.on_frame(decoded, self.cluster.now_ns)
                elif type(decoded.items[0]) is Notice:
                    self.driver.parts.members.admission.on_notice(decoded.items[0])
                elif type(decoded.items[0]) is not VersionAnnouncement:
                    self.driver.dispatcher.on_frame(decoded, self.cluster.now_ns)
            except BadRequest:
                pass
            except Fatal as error:
                self._end(error)

    def restart_as(self, program: Program) -> None:
        """Restart the node as `program`, and wait until there is a leader and the node has caught up."""
        if self.is_up:
            self.kill()
        self.program = program
        self.start()
        self.cluster.elect()
        self.cluster.until(lambda: self.raft.commit_index == self.cluster.elect().raft.commit_index)

    def _end(self, error: Fatal) -> None:
        self.ended = error
        self.kill()


@dataclass
class SameNode(Node):
    program: Program = SAME


@dataclass
class NextNode(Node):
    program: Program = NEXT


def in_use(cluster: Cluster) -> list[Versions]:
    """Return the format versions in use according to each running node."""
    return [member.driver.parts.members.admission.in_use for member in cluster.members if member.is_up]
