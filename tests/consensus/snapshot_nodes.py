"""A snapshot sender and a snapshot receiver that use real sockets, threads and files.

The test runs their event loops, and simulates the Raft core and storage.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import zmq
from msgspec.structs import astuple

from bench.harness.ports import free_ports
from vaultdb import limits
from vaultdb.config import Config, NodeAddress
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.bus import PeerBus
from vaultdb.consensus.peers.format import Fetch, Offer, PeerItem, Sender
from vaultdb.consensus.peers.keys import load_peer_keys
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.consensus.snapshots.receiver import SnapshotReceiver
from vaultdb.consensus.snapshots.sender import SnapshotSender
from vaultdb.raft.messages import InstallSnapshot, NodeId
from vaultdb.raft.state import Role
from vaultdb.runtime import checkpoint
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns, ms_until
from vaultdb.wire import ipc
from vaultdb.wire.sockets import Context, SocketPoller

SENDER, RECEIVER = 0, 1
PATIENCE_MS = 120_000
TERM = 3
PEER_HOST = "peer.internal"
"""A host name that only the injected resolver knows. It must never be passed to ZeroMQ."""


def introduction(node: NodeId, instance_id: int) -> Sender:
    return Sender("local", "", node, node + 1, instance_id, 0, 0)


def two_nodes(data_dir: Path) -> Config:
    base = free_ports(6)
    names = ("http_port", "peer_port", "native_port")
    members = tuple(
        NodeAddress(id=n, name=f"node{n}", host="127.0.0.1", **{name: base + 2 * p + n for p, name in enumerate(names)})
        for n in (SENDER, RECEIVER)
    )
    return Config(nodes=members, data_dir=str(data_dir))


class Node:
    """The base class of the sender and the receiver."""

    def __init__(self, config: Config, me: NodeId) -> None:
        self.config = config
        self.node = config.node(me)
        self.context: Context = zmq.Context()
        self.waiter = SocketPoller()
        self.peer_names = PeerResolver(lambda _host: ["127.0.0.1"])
        self.keys = load_peer_keys(self.node)
        self.bus = PeerBus(self.context, self.node, self.waiter, self.peer_names, self.keys)
        self.sender = introduction(me, random.getrandbits(60))
        self.to_storage: list[ipc.Message] = []
        peer = self.node.peers[0]
        self.bus.set_members({peer.id: (PeerAddress(PEER_HOST, peer.peer_port),)}, self.sender)

    def send_to_storage(self, message: bytes) -> bool:
        self.to_storage.append(ipc.decode(message))
        return True

    def turn(self) -> None:
        for monitor in list(self.bus.monitors):
            self.bus.connection_changes(monitor)
        for frame in self.bus.receive():
            for item in frame.items:
                self.take(frame.sender, item)
        self.bus.flush()

    def take(self, sender: Sender, item: PeerItem) -> None:
        raise NotImplementedError

    def close(self) -> None:
        self.context.destroy(linger=0)


class SendingNode(Node):
    """The leader. The test controls `raft.progress`."""

    def __init__(self, config: Config, *, bytes_per_s: int = limits.GIB) -> None:
        super().__init__(config, SENDER)
        self.raft = SimpleNamespace(role=Role.LEADER, progress={RECEIVER: SimpleNamespace(match_index=0)})
        self.log = SimpleNamespace(base_index=0)
        self.storage = SimpleNamespace(applied_index=0, is_subscribed=True)
        self.now_ns = monotonic_ns()
        self.created: list[tuple[NodeId, int]] = []
        self.failed: list[NodeId] = []
        self.fetches: list[Fetch] = []
        self.before_piece: Callable[[Fetch], bool] = lambda _fetch: True
        """Called for each FETCH. If it returns False, the request is dropped."""
        self.snapshots = SnapshotSender(
            self.node.checkpoints_dir,
            bytes_per_s,
            cast(Any, self.raft),
            cast(Any, self.log),
            cast(Any, self.storage),
            self.bus,
            self.send_to_storage,
            self.sender.instance_id,
            now=lambda: self.now_ns,
        )
        self.snapshots.set_listener(self)

    def snapshot_created(self, peer: NodeId, index: int) -> None:
        self.created.append((peer, index))

    def snapshot_failed(self, peer: NodeId) -> None:
        self.failed.append(peer)

    def take(self, sender: Sender, item: PeerItem) -> None:
        if isinstance(item, Fetch):
            self.fetches.append(item)
            if self.before_piece(item):
                self.snapshots.serve(sender, item)

    def turn(self) -> None:
        super().turn()
        self.snapshots.send_pieces()

    def answer_checkpoint(self, index: int, files: dict[str, bytes]) -> Path:
        """Simulate storage by creating the most recently requested checkpoint."""
        instance_id, batch, name = astuple(
            next(order for order in reversed(self.to_storage) if type(order) is ipc.Checkpoint)
        )
        path: Path = self.node.checkpoints_dir / name
        path.mkdir(parents=True)
        for file, data in files.items():
            (path / file).write_bytes(data)
        checkpoint.seal(path, Manifest(cluster="local", node=SENDER, index=index, revision=index, clock_ms=1))
        self.snapshots.on_checkpoint(instance_id, batch, True, name, index)
        return path

    def offer(self, *, term: int = TERM) -> None:
        """Offer the most recent snapshot to the receiver."""
        peer, index = self.created[-1]
        assert self.snapshots.send(InstallSnapshot(SENDER, peer, term, index, 1, b"{}"))

    def close(self) -> None:
        self.snapshots.close()
        super().close()


class ReceivingNode(Node):
    def __init__(self, config: Config, *, reserve_bytes: int = 64 * limits.KIB) -> None:
        super().__init__(config, RECEIVER)
        self.messages: list[InstallSnapshot] = []
        self.received = SnapshotReceiver(
            self.node.received_dir,
            "local",
            self.context,
            reserve_bytes,
            self.send_to_storage,
            self.peer_names,
            self.keys,
        )
        self.received.set_listener(self)

    def snapshot_received(self, sender: Sender, message: InstallSnapshot) -> None:
        assert sender.src == SENDER
        self.messages.append(message)

    def take(self, sender: Sender, item: PeerItem) -> None:
        if isinstance(item, Offer):
            peer = self.node.peers[0]
            self.received.on_offer(item, sender, PeerAddress(PEER_HOST, peer.peer_port), self.sender)

    def turn(self) -> None:
        super().turn()
        self.received.collect_results()

    @property
    def fetching(self) -> bool:
        return bool(self.received.transfers())

    def names(self) -> list[str]:
        """Return the names in `received/`, except for those that are being deleted."""
        return sorted(path.name for path in self.node.received_dir.iterdir() if not path.name.endswith(".gone"))

    def close(self) -> None:
        self.received.close()
        super().close()


def until(condition: Callable[[], object], *nodes: Node) -> None:
    """Run the nodes' event loops until `condition` is true."""
    deadline_ns = deadline_after_ms(PATIENCE_MS)
    while not condition():
        for node in nodes:
            node.turn()
            node.bus.authenticate(node.waiter.wait(2))
        assert ms_until(deadline_ns) > 0, f"it did not come true within {PATIENCE_MS} ms"
