"""Tracks the addresses at which the other nodes listen for peers.

A member's address has up to four sources: this node's configuration file, the HELLO with which the member begins every
connection, the roster, and the member list that this node received when it joined. They agree unless a file is wrong, a
node has moved, or a file names a tunnel that only its own node can use. If they differ, the bus probes them
(address_probe.py), and uses the first at which the member answers. A HELLO is believed only from a member in good
standing, because a wiped or copied disk uses the same node id.

Two kinds of nodes are missing from this node's roster, but must still be answered: a leader or candidate that was added
after the end of this node's log, and a removed node that should be notified. They are known only by their HELLO, which
every candidate and leader repeats. A leader's address is kept when the connection to it breaks, because its connection
to this node may still work. A node that has just been removed stays connected for as long as it runs.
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
"""The most connections to nodes that are not members in this node's log. The oldest is dropped first."""


class PeerAddress(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return hosts.with_port(self.host, self.port)

    @property
    def endpoint(self) -> str:
        return f"tcp://{self}"


PeerAddresses = tuple[PeerAddress, ...]
"""The addresses at which one node may be listening, in the order in which to try them."""


class AddressBook:
    """Determines which nodes this node should be connected to, and at which addresses."""

    def __init__(self, node: NodeConfig) -> None:
        self._id = node.id
        self._name = node.name
        self._names = {listed.id: listed.name for listed in node.config.nodes}
        self._configured = {
            listed.id: PeerAddress(listed.host, listed.peer_port) for listed in configured_members(node)
        }
        self._from_join = {peer.id: PeerAddress(peer.host, peer.peer_port) for peer in node.peers}
        self._advertised: dict[NodeId, PeerAddress] = {}
        """The address that each member advertised in its HELLO."""
        self._roster = UNFORMED
        self._members: dict[NodeId, PeerAddresses] = {}
        self._non_members: dict[NodeId, PeerAddress] = {}
        self.is_changed = True
        """Whether the addresses that the property `all` returns have changed. The driver resets this flag when it
        updates the connections.
        """

    @property
    def all(self) -> dict[NodeId, PeerAddresses]:
        return {node: (address,) for node, address in self._non_members.items()} | self._members

    @property
    def members(self) -> Mapping[NodeId, PeerAddresses]:
        """The addresses of the other members, without those of non-members."""
        return self._members

    @property
    def ambiguous(self) -> list[NodeId]:
        """The members that have more than one candidate address."""
        return [node for node, addresses in self._members.items() if len(addresses) > 1]

    def membership_changed(self, membership: Membership, roster: Roster, connected: Collection[NodeId]) -> None:
        """Recompute the addresses for a new membership. `connected` holds the peers that are connected now.

        A node that is not a member itself may not know all members, so it also keeps those in its configuration.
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
        """Return the addresses at which a member may be listening, in order of preference.

        They come from the configuration file, the member's own HELLO message, the replicated member list, and the list
        that this node received when it joined.
        """
        listed = self._roster.members.get(node)
        in_roster = PeerAddress(listed.host, listed.peer_port) if listed else None
        candidates = (self._configured.get(node), self._advertised.get(node), in_roster, self._from_join.get(node))
        return tuple(dict.fromkeys(address for address in candidates if address is not None))

    def published(self, node: NodeId, reached: Collection[PeerAddress]) -> PeerAddress | None:
        """Return the address of `node` to publish in the member list, or None if none of its addresses works.

        `reached` holds the addresses at which the member has answered. The address that the member advertises is
        preferred, because the address in the local configuration may be usable from this node only.
        """
        return next((address for address in (self._advertised.get(node), *reached) if address in reached), None)

    def on_hello(self, node: NodeId, address: PeerAddress, *, is_member: bool = True) -> None:
        """Record the address that `node` has advertised in its HELLO message, unless the address is invalid.

        A member's address is updated only if the sender is fully trusted to be that member (`is_member`).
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
        """Forget the address of `node` after its connection broke, unless it is a member. Do not call this for the
        leader.
        """
        self.is_changed |= self._non_members.pop(node, None) is not None

    def faults(self, reached: Mapping[NodeId, Collection[PeerAddress]]) -> dict[NodeId, str]:
        """Return a message for each member whose address is wrong in a configuration file.

        `reached` holds the verified addresses of the members that have several candidates.
        """
        found = {}
        for node, addresses in reached.items():
            if not addresses:
                continue
            name, configured, advertised = self._name_of(node), self._configured.get(node), self._advertised.get(node)
            reached_at = next(iter(addresses))
            if configured is not None and configured not in addresses:
                found[node] = (
                    f"the configuration file of {self._name} lists {name} at {configured}, but its actual address is"
                    f" {reached_at}"
                )
            elif advertised is not None and advertised not in addresses:
                problem = f"the configuration file of {name} gives its own address as {advertised}"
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
    """Return the members in this node's configuration file, or only this node if it joined without a file."""
    return node.config.nodes if node.has_file else (node.me,)
