"""The addresses at which the other nodes listen for peers.

Of a member there are up to three statements: this node's own configuration file, what the member says itself in the
HELLO that begins every connection, and the roster; a node that joined also remembers what the cluster told it then.
They are the same, unless a file is wrong, a node moves, or a file names a way that only its own node has: a tunnel.
Where they differ, the bus finds out at which the member answers (address_probe.py), and keeps to the first that it
does. Only a member in good standing, by id and log id, is believed where it listens: a disk that was wiped or copied
speaks under its id, too.

Two kinds of nodes are not, or not yet, in the roster of this node's own log, and must be answered all the same: a
leader or candidate that became a member after the point to which this log reaches, and a node that was removed and
should be told so. They are known by their HELLO alone, which every candidate and leader repeats; a leader's address is
not forgotten when the connection to it breaks, for its own may hold. A node that has just been removed stays connected
as long as it lives.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from vaultdb.config import NodeAddress, NodeConfig
from vaultdb.consensus.peers.roster import UNFORMED, Roster
from vaultdb.net import hosts
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NodeId

NON_MEMBERS_MAX = 8
"""Connections to nodes that are no members here; the one that came first goes first."""


class PeerAddress(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return hosts.with_port(self.host, self.port)

    @property
    def endpoint(self) -> str:
        return f"tcp://{self}"


PeerAddresses = tuple[PeerAddress, ...]
"""The addresses of one node, as different statements have them; the best first."""


class AddressBook:
    """`all` is whom this node should be connected to."""

    def __init__(self, node: NodeConfig) -> None:
        self._id = node.id
        self._name = node.name
        self._names = {listed.id: listed.name for listed in node.config.nodes}
        self._configured = {
            listed.id: PeerAddress(listed.host, listed.peer_port) for listed in configured_members(node)
        }
        self._from_join = {peer.id: PeerAddress(peer.host, peer.peer_port) for peer in node.peers}
        self._advertised: dict[NodeId, PeerAddress] = {}
        """The addresses that members name as their own."""
        self._roster = UNFORMED
        self._members: dict[NodeId, PeerAddresses] = {}
        self._non_members: dict[NodeId, PeerAddress] = {}
        self.is_changed = True
        """The driver resets it when it connects."""

    @property
    def all(self) -> dict[NodeId, PeerAddresses]:
        return {node: (address,) for node, address in self._non_members.items()} | self._members

    @property
    def members(self) -> Mapping[NodeId, PeerAddresses]:
        """The members among them."""
        return self._members

    @property
    def ambiguous(self) -> list[NodeId]:
        """The members of which there are different addresses."""
        return [node for node, addresses in self._members.items() if len(addresses) > 1]

    def membership_changed(self, membership: Membership, roster: Roster, connected: Collection[NodeId]) -> None:
        """`connected`: to whom there is a connection now. A node that is no member itself, and so may not know them
        all, keeps to those that its configuration lists.
        """
        known, self.is_changed, self._roster = self.all, True, roster
        nodes = {*membership.nodes} if self._id in membership.nodes else {*membership.nodes, *self._from_join}
        self._advertised = {node: address for node, address in self._advertised.items() if node in nodes}
        self._members = {}
        for node in sorted(nodes - {self._id}):
            found = self._addresses_of(node) or known.get(node)
            if found:
                self._members[node] = found
        for node, addresses in known.items():
            if node not in self._members and node in connected:
                self._add_non_member(node, addresses[0])
        self._non_members = {node: address for node, address in self._non_members.items() if node not in self._members}

    def _addresses_of(self, node: NodeId) -> PeerAddresses:
        """All addresses that are stated of a member."""
        listed = self._roster.members.get(node)
        in_roster = PeerAddress(listed.host, listed.peer_port) if listed else None
        candidates = (self._configured.get(node), self._advertised.get(node), in_roster, self._from_join.get(node))
        return tuple(dict.fromkeys(address for address in candidates if address is not None))

    def published(self, node: NodeId, reached: Collection[PeerAddress]) -> PeerAddress | None:
        """The address at which other nodes should look for a member that this one reaches at `reached`: the one that
        the member names, if that is true; this node's own file may have one that only this node can use.
        """
        return next((address for address in (self._advertised.get(node), *reached) if address in reached), None)

    def on_hello(self, node: NodeId, address: PeerAddress, *, is_member: bool = True) -> None:
        """`is_member`: in good standing; of others that have a member's id nothing is believed. What is no address is
        passed over.
        """
        if not hosts.is_canonical(address.host) or not 0 < address.port < 1 << 16 or node == self._id:
            return
        if node not in self._members:
            if self._non_members.get(node) != address:
                self._add_non_member(node, address)
                self.is_changed = True
        elif is_member and self._advertised.get(node) != address:
            self._advertised[node] = address
            self.is_changed |= self._members[node] != (found := self._addresses_of(node))
            self._members[node] = found

    def disconnected(self, node: NodeId) -> None:
        """A stranger, other than the leader, whose connection broke is not waited for."""
        self.is_changed |= self._non_members.pop(node, None) is not None

    def faults(self, reached: Mapping[NodeId, Collection[PeerAddress]]) -> dict[NodeId, str]:
        """A sentence for each member that is not where a configuration file has it. `reached`: at which addresses the
        members answer of which there are different ones.
        """
        found = {}
        for node, addresses in reached.items():
            if not addresses:
                continue
            name, configured, advertised = self._name_of(node), self._configured.get(node), self._advertised.get(node)
            reached_at = next(iter(addresses))
            if configured is not None and configured not in addresses:
                found[node] = (
                    f"the configuration file of {self._name} has {name} at {configured}; it is reached at {reached_at}"
                )
            elif advertised is not None and advertised not in addresses:
                problem = f"the configuration file of {name} has itself at {advertised}"
                found[node] = f"{problem}; {self._name} reaches it at {reached_at}"
        return found

    def _name_of(self, node: NodeId) -> str:
        listed = self._roster.members.get(node)
        return listed.name if listed else self._names.get(node, f"node {node}")

    def _add_non_member(self, node: NodeId, address: PeerAddress) -> None:
        while len(self._non_members) >= NON_MEMBERS_MAX and node not in self._non_members:
            del self._non_members[next(iter(self._non_members))]
        self._non_members[node] = address


def configured_members(node: NodeConfig) -> tuple[NodeAddress, ...]:
    """The members that this node's configuration file lists. A node that joined was told of the others, at one time."""
    return node.config.nodes if node.has_file else (node.me,)
