"""The driver's interfaces to everything around it, small ones, which the process and the simulator provide."""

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
from vaultdb.wire.lease import SharedLeaderLease
from vaultdb.wire.sockets import PacketCounts


class Peers(Protocol):
    """The other nodes."""

    @property
    def connected(self) -> Set[NodeId]: ...

    def set_members(self, addresses: Mapping[NodeId, PeerAddresses], sender: Sender) -> None:
        """Be connected to exactly these, and introduce this node as `sender` from now on."""
        ...

    def reached_at(self, peer: NodeId) -> PeerAddresses:
        """The addresses of `peer` at which it was reached, and not somebody else; none while that is not known."""
        ...

    def packets(self, peer: NodeId) -> PacketCounts | None:
        """Those of the connection to `peer`, as far as they are counted."""
        ...

    def send(self, peer: NodeId, item: PeerItem) -> None: ...

    def flush(self) -> Mapping[NodeId, list[PeerItem]]:
        """Returns what of it was dropped: items that certainly did not leave."""
        ...


class DurableWriter(Protocol):
    """Makes writes durable, in order."""

    def submit(self, write: LogWrite) -> None: ...

    def finish_turn(self) -> list[Completion]:
        """Nothing more is submitted in this turn. Returns the writes that are durable already."""
        ...

    def busy_ms(self, now_ns: int) -> float:
        """How long the write under way has taken so far."""
        ...


class Disk(Protocol):
    """The disk of log and database."""

    def free_bytes(self) -> int: ...


class SnapshotSending(Protocol):
    """Brings states of the state machine to peers that need entries which the log no longer has."""

    @property
    def needed_index(self) -> int | None:
        """Peers that are being brought a state will need the log above this. None: there are none."""
        ...

    def serve(self, sender: Sender, fetch: Fetch) -> None:
        """A member asks for a piece of a state."""
        ...

    def on_checkpoint(self, instance_id: int, batch: int, made: bool, name: str, index: int) -> None:
        """CHECKPOINT_REPLY of wire/ipc.py: storage has made a state, or tells why not."""
        ...

    def storage_subscribed(self) -> None:
        """Its connection is a new one: requests to it and its answers may be lost."""
        ...

    def transfers(self) -> list[dict[str, Any]]:
        """For /status: role, peer, index, bytes_done, bytes_total, since_ms of each."""
        ...

    def counters(self) -> dict[str, int]: ...

    def prepare(self, peer: NodeId) -> bool:
        """Begin to prepare a state for `peer`; `Driver.snapshot_made` or `snapshot_failed` tells the end. False: it
        cannot be done.
        """
        ...

    def send(self, message: InstallSnapshot) -> bool:
        """Bring the state, and then this message, to `message.dst`. False: it cannot be done."""
        ...


class SnapshotReceiving(Protocol):
    """Takes the states that other nodes bring, and gives them to storage."""

    @property
    def failure(self) -> str | None:
        """Why the last one did not come."""
        ...

    def transfers(self) -> list[dict[str, Any]]: ...

    def counters(self) -> dict[str, int]: ...

    def on_offer(self, offer: Offer, sender: Sender, address: PeerAddress, me: Sender) -> None:
        """`sender`, at `address`, leads and offers a state that this node needs; `me` introduces this node there.
        `Driver.snapshot_received` tells when it is here, complete and durable.
        """
        ...

    def install(self, first: int, last: int) -> bool:
        """Have storage take a state of an index in [first, last]; it subscribes from there. False: there is none."""
        ...

    def prune(self, above: int, last_index: int) -> None:
        """Where storage and the log end: states that are older than storage can be needed no more."""
        ...


@dataclass(frozen=True, slots=True)
class DriverInterfaces:
    """Everything that one driver is connected to."""

    writer: DurableWriter
    peers: Peers
    api: ApiChannel
    storage: StorageStream
    snapshots: SnapshotSending
    snapshot_receiver: SnapshotReceiving
    disk: Disk
    scrub: Callable[[], dict[str, int]] = dict
    """Figures about the reading of old log segments, for the status."""
    has_recent_reads: Callable[[], bool] = lambda: True
    """Whether clients have read at this node lately."""
    recent_starts: Callable[[], int] = int
    """How often the node was started in the last hour, and its processes again."""
    clock: Callable[[], int] = int
    """Monotonic nanoseconds, to measure how long things take. Nothing that matters to safety is decided by them."""
    keys: PeerKeys | None = None
    """Where nodes have some."""
    lease: SharedLeaderLease | None = None
    """By which the api answers reads alone, where it can."""
