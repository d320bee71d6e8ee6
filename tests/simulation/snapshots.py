"""Simulates snapshot transfers. The state is sent with its InstallSnapshot, slowly and apart from other messages."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from tests.consensus.cluster import NoSnapshots
from tests.simulation.storage import State, Storage
from tests.simulation.world import World
from vaultdb.consensus.peers.format import PeerFrame, Sender
from vaultdb.raft.messages import InstallSnapshot, NodeId

_CREATION_MS = (1.0, 60.0)
_SENDING_MS = (5.0, 500.0)
_CALM_SENDING_MS = (1.0, 20.0)
_FAILURE = 0.1
_DUPLICATION = 0.1


class Reports(Protocol):
    """The driver's callbacks for the outcome of a snapshot."""

    def snapshot_created(self, peer: NodeId, index: int) -> None: ...

    def snapshot_failed(self, peer: NodeId) -> None: ...


class TransferEndpoint(Protocol):
    """A node, as the transfers see it."""

    id: NodeId
    incarnation: int
    sender: Sender
    storage: Storage

    @property
    def driver(self) -> Reports: ...

    @property
    def is_up(self) -> bool: ...

    def before_turn(self, action: Callable[[], None]) -> None: ...

    def install_received(self, first: int, last: int) -> bool: ...

    def snapshot_arrived(self, frame: PeerFrame, message: InstallSnapshot, state: State) -> None: ...


class Transfers:
    """All snapshot transfers in progress. `is_passable` returns whether a link is open."""

    def __init__(
        self, world: World, endpoints: Mapping[NodeId, TransferEndpoint], is_passable: Callable[[NodeId, NodeId], bool]
    ) -> None:
        self._world = world
        self._endpoints = endpoints
        self._is_passable = is_passable
        self.is_hostile = True

    def prepare(
        self,
        endpoint: TransferEndpoint,
        peer: NodeId,
        created: Callable[[NodeId], None],
        failed: Callable[[NodeId], None],
    ) -> None:
        action = failed if self._fails() else created
        self._world.after(
            self._world.between_ms(*_CREATION_MS), self._if_alive, endpoint, endpoint.incarnation, action, peer
        )

    def send(
        self, endpoint: TransferEndpoint, message: InstallSnapshot, state: State, failed: Callable[[NodeId], None]
    ) -> None:
        delay_ns = self._world.between_ms(*(_SENDING_MS if self.is_hostile else _CALM_SENDING_MS))
        self._world.note(("bulk", (message.src, message.dst), message))
        self._world.after(
            delay_ns, self._arrive, endpoint, endpoint.incarnation, endpoint.sender, message, state, failed
        )
        if self.is_hostile and self._world.chance(_DUPLICATION):
            late_ns = delay_ns + self._world.around_ms(500)
            self._world.after(
                late_ns, self._arrive, endpoint, endpoint.incarnation, endpoint.sender, message, state, failed
            )

    def _fails(self) -> bool:
        return self.is_hostile and self._world.chance(_FAILURE)

    def _arrive(
        self,
        endpoint: TransferEndpoint,
        incarnation: int,
        sender: Sender,
        message: InstallSnapshot,
        state: State,
        failed: Callable[[NodeId], None],
    ) -> None:
        receiver = self._endpoints[message.dst]
        if receiver.is_up and self._is_passable(message.src, message.dst) and not self._fails():
            receiver.snapshot_arrived(PeerFrame(sender, message.dst, [message]), message, state)
        else:
            self._if_alive(endpoint, incarnation, failed, message.dst)

    def _if_alive(
        self, endpoint: TransferEndpoint, incarnation: int, action: Callable[[NodeId], None], peer: NodeId
    ) -> None:
        if endpoint.is_up and endpoint.incarnation == incarnation:
            action(peer)


class Snapshots(NoSnapshots):
    """Implements the driver's `Snapshots` and `SnapshotReceiving` interfaces until the node's next crash."""

    def __init__(self, transfers: Transfers, endpoint: TransferEndpoint) -> None:
        self._transfers = transfers
        self._endpoint = endpoint
        self._offered: dict[NodeId, State] = {}
        """The state last offered to each peer. A peer may get two offers in one loop iteration."""

    def install(self, first: int, last: int) -> bool:
        return self._endpoint.install_received(first, last)

    def prepare(self, peer: NodeId) -> bool:
        self._transfers.prepare(self._endpoint, peer, self._created, self._failed)
        return True

    def send(self, message: InstallSnapshot) -> bool:
        self._transfers.send(self._endpoint, message, self._offered[message.dst], self._failed)
        return True

    def _created(self, peer: NodeId) -> None:
        """Offer the flushed state. It is chosen in the next loop iteration, so the log cannot be compacted past it
        first.
        """
        self._endpoint.before_turn(lambda: self._offer(peer))

    def _offer(self, peer: NodeId) -> None:
        state = self._offered[peer] = self._endpoint.storage.flushed
        self._endpoint.driver.dispatcher.snapshot_created(peer, state.index)

    def _failed(self, peer: NodeId) -> None:
        self._endpoint.before_turn(lambda: self._endpoint.driver.dispatcher.snapshot_failed(peer))
