"""Tracks which members this node can reach, and at which addresses, for logging, /status and the member list."""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.peers.addresses import AddressBook, PeerAddress, PeerAddresses
from vaultdb.raft.messages import NodeId

UNREACHABLE_MS = 3_000
"""A member is logged as unreachable after this long. A restart takes less."""


class Reachability:
    """Logs unreachable members and wrong addresses, and provides verified addresses for the member list."""

    def __init__(self, addresses: AddressBook, peers: Peers, fault: Callable[[NodeId], str | None]) -> None:
        """`fault` returns the reason why there is no connection to a peer."""
        self._fault = fault
        self._addresses = addresses
        self._peers = peers
        self._unreachable_condition = LoggedCondition(
            "a member cannot be reached", "a member is reachable again or was removed", grace_ms=UNREACHABLE_MS
        )
        self._wrong_address_condition = LoggedCondition(
            "a member's address is misconfigured", "a member's address is no longer misconfigured"
        )
        self.faults: list[str] = []
        """Messages about wrong addresses in configuration files."""

    @property
    def _ambiguous(self) -> dict[NodeId, PeerAddresses]:
        """For each member that has several possible addresses, the addresses at which it has answered."""
        return {node: self._peers.reached_at(node) for node in self._addresses.ambiguous}

    @property
    def published(self) -> dict[NodeId, PeerAddress | None]:
        """For each member that has several possible addresses, the address to publish in the member list.

        The value is None until the member has answered at one of its addresses.
        """
        return {node: self._addresses.published(node, reached) for node, reached in self._ambiguous.items()}

    def lasting_fault(self, node: NodeId) -> str | None:
        """Return why there is no connection to `node`, once there has been none for UNREACHABLE_MS."""
        return self._fault(node) if self._unreachable_condition.is_logged(node) else None

    def update(self, now_ns: int) -> None:
        """Log the members that are unreachable or misconfigured. Call this once a second."""
        members = self._addresses.members
        for node, addresses in members.items():
            is_absent = node not in self._peers.connected
            fields = {"addresses": [*map(str, addresses)], "why": self._fault(node)} if is_absent else {}
            self._unreachable_condition.report(is_absent, now_ns, node, peer=node, **fields)
        self._unreachable_condition.retain({*members}, now_ns)
        ambiguous = self._ambiguous
        faults = self._addresses.faults(ambiguous)
        for node, message in faults.items():
            self._wrong_address_condition.report(True, now_ns, node, peer=node, sentence=message)
        # Keep the condition while a member is disconnected or being probed, because there is no newer information.
        self._wrong_address_condition.retain(
            {*faults, *(node for node, reached in ambiguous.items() if not reached)}, now_ns
        )
        self.faults = [*faults.values()]
