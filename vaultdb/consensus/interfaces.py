"""The interfaces through which the driver reaches the outside world. The real process and the simulator implement
them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from typing import Any, Protocol

from vaultdb.consensus.log.writer import Completion, LogWrite
from vaultdb.consensus.peers.addresses import PeerAddress, PeerAddresses
from vaultdb.consensus.peers.format import Fetch, Offer, PeerItem, Sender
from vaultdb.consensus.peers.keys import PeerKeys
from vaultdb.consensus.requests.replies import ApiChannel
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.raft.messages import InstallSnapshot, NodeId
from vaultdb.wire.lease import SharedLease
from vaultdb.wire.sockets import PacketCounts

WriteSet = Callable[[object], tuple[list[bytes], list[bytes]] | None]
"""Returns the keys and the bounds of the ranges that a decoded proposal may change, or None if they are unknown."""


class Peers(Protocol):
    """The connections to the other nodes."""

    @property
    def connected(self) -> Set[NodeId]: ...

    def set_members(self, addresses: Mapping[NodeId, PeerAddresses], sender: Sender) -> None:
        """Connect to exactly these nodes, and use `sender` as this node's identity from now on."""
        ...

    def reached_at(self, peer: NodeId) -> PeerAddresses:
        """Return the addresses at which `peer` is verified to listen. The result is empty while that is unknown."""
        ...

    def packets(self, peer: NodeId) -> PacketCounts | None:
        """Return the packet counters of the connection to `peer`, or None if they are unavailable."""
        ...

    def send(self, peer: NodeId, item: PeerItem) -> None: ...

    def flush(self) -> Mapping[NodeId, list[PeerItem]]:
        """Send all queued messages. Return, for each peer, the messages that were dropped and certainly not sent."""
        ...


class DurableWriter(Protocol):
    """Makes writes durable, in order."""

    def submit(self, write: LogWrite) -> None: ...

    def write_pending(self) -> list[Completion]:
        """Start writing what was submitted since the last call. Return the writes that are already durable."""
        ...

    def busy_ms(self, now_ns: int) -> float:
        """Return how long the current write has been in flight, or 0 if there is none."""
        ...


class Disk(Protocol):
    """The disk that holds the log and the database."""

    def free_bytes(self) -> int: ...


class SnapshotSending(Protocol):
    """Sends snapshots to peers that need entries which the log no longer has."""

    @property
    def needed_index(self) -> int | None:
        """The index above which the log must be kept for peers that are getting a snapshot, or None if no peer is
        getting a snapshot.
        """
        ...

    def serve(self, sender: Sender, fetch: Fetch) -> None:
        """Serve a member's request for a piece of a snapshot."""
        ...

    def on_checkpoint(self, instance_id: int, batch: int, succeeded: bool, name: str, index: int) -> None:
        """Handle `ipc.CheckpointReply`, with which storage reports a new checkpoint or a failure."""
        ...

    def storage_subscribed(self) -> None:
        """Handle a reconnect of the storage process. A request for a checkpoint, or its reply, may have been lost."""
        ...

    def transfers(self) -> list[dict[str, Any]]:
        """Return role, peer, index, bytes_done, bytes_total and since_ms of each transfer, for /status."""
        ...

    def counters(self) -> dict[str, int]: ...

    def prepare(self, peer: NodeId) -> bool:
        """Start preparing a snapshot for `peer`. Return False if that is impossible now.

        The result is reported to `Dispatcher.snapshot_created` or `Dispatcher.snapshot_failed`.
        """
        ...

    def send(self, message: InstallSnapshot) -> bool:
        """Deliver the snapshot, and then `message`, to `message.dst`. Return False if that is impossible now."""
        ...


class SnapshotReceiving(Protocol):
    """Fetches the snapshots that leaders offer, and has storage install them."""

    @property
    def failure(self) -> str | None:
        """The reason why the last transfer failed, or None."""
        ...

    def transfers(self) -> list[dict[str, Any]]: ...

    def counters(self) -> dict[str, int]: ...

    def on_offer(self, offer: Offer, sender: Sender, address: PeerAddress, me: Sender) -> None:
        """Fetch the snapshot that the leader `sender` offers from `address`, identifying this node as `me`.

        `Dispatcher.snapshot_received` is called when the snapshot is complete and durable.
        """
        ...

    def install(self, first: int, last: int) -> bool:
        """Ask storage to install a received snapshot with an index in [first, last]. Return False if there is none.

        Storage then asks for the log entries after the snapshot's index.
        """
        ...

    def prune(self, above: int, last_index: int) -> None:
        """Delete the received snapshots whose index is at most `above`, the index that storage has applied.
        `last_index` is the last index of the log.
        """
        ...


@dataclass(frozen=True, slots=True)
class DriverInterfaces:
    """The dependencies of one driver."""

    writer: DurableWriter
    peers: Peers
    api: ApiChannel
    storage: StorageStream
    snapshots: SnapshotSending
    snapshot_receiver: SnapshotReceiving
    disk: Disk
    scrub: Callable[[], dict[str, int]] = dict
    """Returns the statistics of the background verification of the log's checksums, for /status."""
    connection_fault: Callable[[NodeId], str | None] = lambda _: None
    """Returns the reason why there is no connection to a peer, for /status and the log."""
    has_recent_reads: Callable[[], bool] = lambda: True
    """Returns whether clients have read from this node recently."""
    recent_starts: Callable[[], int] = int
    """Returns how often the node was started, or one of its processes restarted, in the last hour."""
    clock: Callable[[], int] = int
    """Returns monotonic nanoseconds, for measuring latencies. Safety does not depend on it."""
    keys: PeerKeys | None = None
    """The keys for encrypted peer connections, or None without encryption."""
    lease: SharedLease | None = None
    """The shared memory in which the node's lease is published, so that the api can answer reads by itself."""
    write_set: WriteSet = lambda _: None
    check_process: Callable[[int], None] = lambda _: None
    """Runs the process's own periodic checks. Housekeeping calls it with the monotonic time."""
