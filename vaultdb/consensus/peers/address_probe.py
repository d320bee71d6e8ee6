"""Finds out at which of several addresses a peer listens.

That a connection is made proves nothing: another node may listen there. So the inquiry asks for a piece of a snapshot
that does not exist. Only the node that the question names answers it, and only if a member asks; every release does.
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
"""The inquiry waits for so long for a connection at each place, and as long for the answer there."""


class AddressProbe:
    """Asks at one place after the other, over connections of its own: two may lead to the same node, and its answers go
    to the last connection that this node has made there. (So pieces of a snapshot may get lost; they are asked for
    again.)
    """

    def __init__(
        self,
        context: sockets.Context,
        me: Sender,
        peer: NodeId,
        addresses: Iterable[PeerAddress],
        curves: Sequence[CurveKeys] = (),
    ) -> None:
        """`addresses`: in numbers, at least one. `curves`: with which the peer may be spoken to."""
        self.answered: set[PeerAddress] = set()
        """The places at which `peer` listens."""
        self._context = context
        self._route = bulk_route(me)
        self._frames = [encode(me, peer, [item]) for item in (version_announcement(FIRST), _NO_SNAPSHOT)]
        """Where newer formats are in use, a node answers only a sender that has said which ones it understands."""
        self._waiting = [(address, curve) for address in addresses for curve in curves or (None,)]
        self._silent: list[tuple[PeerAddress, CurveKeys | None]] = []
        """Places that took the question and gave no answer, as a node does that is just starting. They are asked once
        more when another place has answered, for then `peer` is there.
        """
        self._is_sent = False
        self._try_next()

    def poll(self) -> bool:
        """Ask once there is a connection, and hear whether there is an answer. True: that was the last place."""
        if not self._is_sent and all(sockets.try_send(self._dealer, frame) for frame in self._frames):
            self._is_sent = True
            self._since_ns = monotonic_ns()  # this process may have stood still until now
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
