"""Finds out at which of several addresses a peer listens.

A successful connection proves nothing, because another node may listen there. So the probe requests a piece of a
snapshot that does not exist. Only the node to which the frame is addressed replies, and only to a member. All releases
behave this way.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from vaultdb.consensus.members.upgrade import version_announcement
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import Fetch, Sender, encode
from vaultdb.consensus.snapshots.format import bulk_route
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.versions import FIRST
from vaultdb.wire import sockets
from vaultdb.wire.sockets import CurveKeys

_NO_SNAPSHOT = Fetch("", 0, 0, 1)
_TIMEOUT_NS = 3 * NS_PER_S
"""How long the probe waits for a connection to each address, and then again for the reply."""


class AddressProbe:
    """Finds out at which of several addresses a peer answers, by trying each in turn over a new connection.

    The addresses are not tried in parallel because two may lead to the same node, which replies on the newest
    connection only. For the same reason a probe can make a snapshot transfer lose pieces, which are then requested
    again.
    """

    def __init__(
        self,
        context: sockets.Context,
        me: Sender,
        peer: NodeId,
        addresses: Iterable[PeerAddress],
        curves: Sequence[CurveKeys] = (),
    ) -> None:
        """Start probing the first of `addresses`, which must hold at least one numeric address.

        `curves` holds the encryption keys to try at each address, and is empty without encryption.
        """
        self.answered: set[PeerAddress] = set()
        """The addresses at which the peer has replied."""
        self._context = context
        self._route = bulk_route(me)
        self._frames = [encode(me, peer, [item]) for item in (version_announcement(FIRST), _NO_SNAPSHOT)]
        """The messages to send: a version announcement, and then the request.

        Without the announcement, a cluster that uses newer formats would not reply.
        """
        self._waiting = [(address, curve) for address in addresses for curve in curves or (None,)]
        self._silent: list[tuple[PeerAddress, CurveKeys | None]] = []
        """The addresses that accepted the request but did not reply, as happens while a node starts.

        They are probed once more after another address has replied, which shows that the peer is running.
        """
        self._is_sent = False
        self._try_next()

    def poll(self) -> bool:
        """Send the request once connected, and check for a reply. Return True when all addresses have been probed."""
        if not self._is_sent and all(sockets.try_send(self._dealer, frame) for frame in self._frames):
            self._is_sent = True
            self._since_ns = monotonic_ns()  # restart the timeout, since this process may have been paused
        if any(sockets.drain(self._dealer)):
            self.answered.add(self._address)
            self._waiting += self._silent
            self._silent = []
        elif monotonic_ns() - self._since_ns < _TIMEOUT_NS:
            return False
        elif self._is_sent and not self.answered:
            self._silent.append((self._address, self._curve))
        self.close()
        if self._waiting:
            self._try_next()
            return False
        return True

    def close(self) -> None:
        self._dealer.close(linger=0)

    def _try_next(self) -> None:
        self._address, self._curve = self._waiting.pop(0)
        self._dealer = sockets.connect_dealer(self._context, self._address.endpoint, self._route, curve=self._curve)
        self._since_ns = monotonic_ns()
        self._is_sent = False
