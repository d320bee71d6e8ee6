"""Has storage make checkpoints, offers them to peers as snapshots, and serves their pieces.

    prepare  sends Checkpoint to storage, unless a checkpoint that connects to the log exists or is being made
    send     sends an OFFER with the manifest over the ordinary connection
    serve    answers a FETCH on a bulk connection: the reader thread reads the piece, and the loop sends it

One checkpoint serves all peers that need one at the same time. It is deleted once each of them has it, has been offered
another, or has not requested a piece for a while. A transfer may continue after a change of leader.

A peer that does not fetch, because its disk is full or the offer was lost, is offered the same checkpoint again with
exponential backoff: a new one would cost a flush and a read of the whole database. So a leader keeps the checkpoint for
a while, as long as it connects to the log, but does not retain the log for it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import accumulate, count
from pathlib import Path
from typing import Any, Protocol

from msgspec import structs

from vaultdb import limits
from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.mailbox import Mailbox
from vaultdb.consensus.peers.format import Fetch, Offer, Sender
from vaultdb.consensus.snapshots.format import CHECKPOINT_PREFIX, bulk_route, gone, piece_header, snapshot_name
from vaultdb.consensus.snapshots.reader import PieceReader, PieceRequest, PieceResult
from vaultdb.consensus.snapshots.store import clean, dispose
from vaultdb.consensus.snapshots.verifier import CheckpointVerifier
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.errors import CorruptData
from vaultdb.raft.messages import InstallSnapshot, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.runtime import checkpoint
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, wall_ms
from vaultdb.runtime.failpoints import reach
from vaultdb.runtime.logs import logger
from vaultdb.wire import ipc

IDLE_NS = 60 * NS_PER_S
"""A transfer counts as abandoned when the peer has not requested a piece for this long."""
_CLEANUP_INTERVAL_NS = NS_PER_S
_BACKOFF_NS = 5 * NS_PER_S
"""The pause after storage failed to make a checkpoint, and the first pause after a peer did not fetch a snapshot."""
_BACKOFF_MAX_NS = 300 * NS_PER_S
KEEP_NS = 2 * _BACKOFF_MAX_NS
"""How long a checkpoint is kept for a peer that did not fetch it. This outlasts the longest backoff."""
CHECKPOINT_TIMEOUT_NS = 600 * NS_PER_S
"""Storage's reply to Checkpoint counts as lost after this long. Flushing and hashing 100 GiB at 200 MiB/s takes
less.
"""


class SenderListener(Protocol):
    """The callbacks with which the driver is notified of the results of `prepare` and `send`."""

    def snapshot_created(self, peer: NodeId, index: int) -> None: ...

    def snapshot_failed(self, peer: NodeId) -> None: ...


class BulkPeers(Peers, Protocol):
    def reply(self, route: bytes, *frames: bytes) -> bool:
        """Send `frames` on the snapshot connection with the routing id `route`. Return whether that succeeded."""
        ...


@dataclass(slots=True)
class _Receiver:
    """The progress of a peer that is fetching a checkpoint, or has been offered it."""

    since_ms: int
    last_request_ns: int
    done_bytes: int = 0
    has_begun: bool = False
    has_whole_file: bool = False
    """Whether the peer's last request was for the final piece of a file."""


@dataclass(slots=True)
class _PendingCheckpoint:
    """A checkpoint that the storage process is still making. Its log index will be at least `above`."""

    name: str
    batch: int
    above: int
    peers: set[NodeId]
    since_ns: int


@dataclass(slots=True)
class _Checkpoint:
    """A checkpoint that is available as a snapshot, and the peers that are getting it."""

    name: str
    """The snapshot's name."""
    path: Path
    manifest: Manifest
    starts: list[int]
    """For each file, the total size of the files before it."""
    receivers: dict[NodeId, _Receiver] = field(default_factory=dict)
    kept_until_ns: int = 0
    """A leader keeps the checkpoint until this time, even if no peer is fetching it."""
    verifier: CheckpointVerifier | None = None
    """The background check of this checkpoint's checksums, or None if no check was needed.

    It starts when a peer stops fetching right after the end of a file, because the peer may have found that file
    damaged.
    """


@dataclass(slots=True)
class _Backoff:
    """The pause before a snapshot is offered again to a peer that did not fetch the last one."""

    length_ns: int
    until_ns: int


class SnapshotSender:
    """Manages the checkpoints in `checkpoints/peer-*`, and sends them to peers as snapshots."""

    def __init__(
        self,
        directory: Path,
        bytes_per_s: int,
        raft: RaftNode,
        log: WriteAheadLog,
        storage: StorageStream,
        peers: BulkPeers,
        send: Callable[[bytes], bool],
        instance_id: int,
        *,
        now: Callable[[], int] = monotonic_ns,
    ) -> None:
        """`send` sends a message to storage without blocking, and returns False if it cannot."""
        self._directory = directory
        self._raft = raft
        self._log = log
        self._storage = storage
        self._peers = peers
        self._send_to_storage = send
        self._instance_id = instance_id
        self._now = now
        self._tickets = count(1)
        self._pending: _PendingCheckpoint | None = None
        self._checkpoints: dict[str, _Checkpoint] = {}
        self._not_before_ns = 0
        self._backoffs: dict[NodeId, _Backoff] = {}
        self._next_cleanup_ns = 0
        self._in_flight: set[PieceRequest] = set()
        self._read: Mailbox[PieceResult] = Mailbox()
        self._reader = PieceReader(bytes_per_s, lambda request: request in self._in_flight, self._read)
        self._logger = logger("consensus")
        self.checkpoints_total = self.offers_total = self.pieces_total = self.bytes_total = self.failures_total = 0
        clean(directory, CHECKPOINT_PREFIX)

    @property
    def fd(self) -> int:
        """A descriptor that is readable when `send_pieces` has work to do."""
        return self._read.fd

    def close(self) -> None:
        """End the thread. Checkpoints are deleted at the next start."""
        self._reader.close()

    # Requests of the driver.

    def prepare(self, peer: NodeId) -> bool:
        backoff = self._backoffs.get(peer)
        if backoff is not None and self._now() < backoff.until_ns:
            return False
        self._forget(peer)
        usable = self._usable()
        if usable is not None:
            self._assign(usable, peer)
        elif self._pending is not None:
            self._pending.peers.add(peer)
        elif not self._storage.is_subscribed or self._now() < self._not_before_ns or not self._request_checkpoint(peer):
            return False
        return True

    def send(self, message: InstallSnapshot) -> bool:
        for found in self._checkpoints.values():
            if found.manifest.index == message.index and message.dst in found.receivers:
                if message.dst not in self._peers.connected:
                    return False
                fields = (*structs.astuple(message), found.name, found.manifest.document())
                self._peers.send(message.dst, Offer(*fields))
                self.offers_total += 1
                self._logger.info(
                    "offering a snapshot",
                    peer=message.dst,
                    snapshot=found.name,
                    index=message.index,
                    size_bytes=found.manifest.total_bytes,
                )
                return True
        return False

    @property
    def needed_index(self) -> int | None:
        """The index above which the log must be kept for peers that are getting a snapshot, or None if no peer is
        getting a snapshot.
        """
        indexes = [found.manifest.index for found in self._checkpoints.values() if found.receivers]
        if self._pending is not None:
            indexes.append(self._pending.above)
        return min(indexes, default=None)

    # Checkpoints.

    def _usable(self) -> _Checkpoint | None:
        """Return the newest checkpoint, unless it is being verified or the log has been cut beyond it."""
        newest = max(self._checkpoints.values(), key=lambda found: found.manifest.index, default=None)
        if newest is None or newest.verifier is not None or newest.manifest.index < self._log.base_index:
            return None
        return newest

    def _request_checkpoint(self, peer: NodeId) -> bool:
        ticket = next(self._tickets)
        name = snapshot_name(self._instance_id, ticket)
        if not self._send_to_storage(ipc.encode(ipc.Checkpoint(self._instance_id, ticket, CHECKPOINT_PREFIX + name))):
            return False
        self._pending = _PendingCheckpoint(name, ticket, self._storage.applied_index, {peer}, self._now())
        self._logger.info("making a snapshot", snapshot=name, peer=peer)
        return True

    def on_checkpoint(self, instance_id: int, batch: int, succeeded: bool, name: str, index: int) -> None:
        """Handle storage's `ipc.CheckpointReply`. If `succeeded` is false, `name` is an error message."""
        pending = self._pending
        if instance_id != self._instance_id or pending is None or pending.batch != batch:
            if succeeded and name.startswith(CHECKPOINT_PREFIX):
                dispose(self._directory / name)
            return
        self._pending = None
        try:
            if not succeeded:
                raise CorruptData(name)
            found = self._open_checkpoint(pending.name, index)
        except (CorruptData, OSError) as error:
            self._checkpoint_failed(pending, str(error))
            return
        reach("snapshot.made")
        self.checkpoints_total += 1
        self._checkpoints[found.name] = found
        for peer in sorted(pending.peers):
            self._assign(found, peer)

    def _open_checkpoint(self, name: str, index: int) -> _Checkpoint:
        path = self._directory / (CHECKPOINT_PREFIX + name)
        manifest = checkpoint.load(path)
        if manifest.index != index:
            raise CorruptData(f"the snapshot {path} is at log index {manifest.index}, but index {index} was expected")
        *starts, _ = accumulate((file.bytes for file in manifest.files), initial=0)
        return _Checkpoint(name, path, manifest, starts)

    def _checkpoint_failed(self, pending: _PendingCheckpoint, why: str) -> None:
        """Report a checkpoint as failed, and delete it, since it may exist if only storage's reply was lost."""
        dispose(self._directory / (CHECKPOINT_PREFIX + pending.name))
        self.failures_total += 1
        self._logger.error("no snapshot could be made", snapshot=pending.name, reason=why)
        self._pending = None
        self._not_before_ns = self._now() + _BACKOFF_NS
        for peer in sorted(pending.peers):
            self._listener.snapshot_failed(peer)

    def storage_subscribed(self) -> None:
        if self._pending is not None:
            self._checkpoint_failed(self._pending, "the connection to the storage process was reset")

    def _assign(self, found: _Checkpoint, peer: NodeId) -> None:
        found.receivers[peer] = _Receiver(wall_ms(), self._now())
        self._listener.snapshot_created(peer, found.manifest.index)

    def _forget(self, peer: NodeId) -> None:
        """Remove `peer` from all checkpoints, because it is about to get a new offer."""
        if self._pending is not None:
            self._pending.peers.discard(peer)
        for found in self._checkpoints.values():
            found.receivers.pop(peer, None)

    def set_listener(self, listener: SenderListener) -> None:
        """Set the driver that is notified of results. Call this once, before any other method."""
        self._listener = listener

    def clean_up(self, now_ns: int) -> None:
        """Once a second, drop the peers that have finished or stopped fetching, and delete the unneeded checkpoints.

        Raises CorruptData if storage's files are damaged.
        """
        if now_ns < self._next_cleanup_ns:
            return
        self._next_cleanup_ns = now_ns + _CLEANUP_INTERVAL_NS
        if self._raft.role is not Role.LEADER:
            self._backoffs.clear()
        if self._pending is not None and now_ns - self._pending.since_ns > CHECKPOINT_TIMEOUT_NS:
            self._checkpoint_failed(
                self._pending, f"storage has not answered for {CHECKPOINT_TIMEOUT_NS // NS_PER_S} s"
            )
        for found in list(self._checkpoints.values()):
            for peer, receiver in list(found.receivers.items()):
                self._check_receiver(found, peer, receiver, now_ns)
            is_wanted = found.receivers or self._is_kept(found, now_ns)
            if not is_wanted and (found.verifier is None or found.verifier.is_done()):
                self._drop(found)

    def _is_kept(self, found: _Checkpoint, now_ns: int) -> bool:
        """Return whether a checkpoint that no peer is fetching must be kept, in order to offer it to a peer again."""
        return bool(self._backoffs) and now_ns < found.kept_until_ns and self._usable() is found

    def _check_receiver(self, found: _Checkpoint, peer: NodeId, receiver: _Receiver, now_ns: int) -> None:
        leads = self._raft.role is Role.LEADER
        progress = self._raft.progress.get(peer)
        if leads and (progress is None or progress.match_index >= found.manifest.index):
            del found.receivers[peer]
            self._backoffs.pop(peer, None)
        elif now_ns - receiver.last_request_ns > IDLE_NS:
            del found.receivers[peer]
            found.kept_until_ns = now_ns + KEEP_NS
            if receiver.has_whole_file and found.verifier is None:
                found.verifier = CheckpointVerifier(found.path, found.manifest)
            self.failures_total += 1
            self._logger.warning("the peer has stopped fetching the snapshot", peer=peer, snapshot=found.name)
            self._give_up(peer)

    def _give_up(self, peer: NodeId) -> None:
        """Report the transfer to `peer` as failed, and double the pause before its next offer."""
        before = self._backoffs.get(peer)
        length_ns = _BACKOFF_NS if before is None else min(2 * before.length_ns, _BACKOFF_MAX_NS)
        self._backoffs[peer] = _Backoff(length_ns, self._now() + length_ns)
        self._listener.snapshot_failed(peer)

    def _drop(self, found: _Checkpoint) -> None:
        del self._checkpoints[found.name]
        dispose(found.path)

    # Pieces.

    def serve(self, sender: Sender, fetch: Fetch) -> None:
        """Queue a member's request for a piece of a snapshot.

        Duplicates, and requests beyond SNAPSHOT_PIECES_MAX, are ignored. The peer repeats them.
        """
        route = bulk_route(sender)
        found = self._checkpoints.get(fetch.snapshot)
        if found is None or not 0 <= fetch.file < len(found.starts):
            self._peers.reply(route, gone(fetch.snapshot))
            return
        file = found.manifest.files[fetch.file]
        fits = fetch.offset >= 0 and 0 < fetch.length <= limits.SNAPSHOT_PIECE_BYTES
        if not fits or fetch.offset + fetch.length > file.bytes:
            return
        receiver = found.receivers.setdefault(sender.src, _Receiver(wall_ms(), 0))
        receiver.last_request_ns = self._now()
        receiver.done_bytes = found.starts[fetch.file] + fetch.offset
        receiver.has_whole_file = fetch.offset + fetch.length == file.bytes
        if not receiver.has_begun:
            receiver.has_begun = True
            # Cancel the peer's requests for its previous snapshot, which would delay this one for long on a slow link.
            self._in_flight = {other for other in self._in_flight if other.route != route}
        request = PieceRequest(route, found.name, found.path / file.name, fetch.file, fetch.offset, fetch.length)
        if request not in self._in_flight and len(self._in_flight) < limits.SNAPSHOT_PIECES_MAX:
            self._in_flight.add(request)
            self._reader.submit(request)

    def send_pieces(self) -> None:
        """Send the pieces that the reader thread has finished."""
        for request, data, crc, failure in self._read.take():
            self._in_flight.discard(request)
            if failure:
                self._unreadable(request, failure)
            elif self._peers.reply(
                request.route, piece_header(request.snapshot, request.file, request.offset, crc), data
            ):
                self.pieces_total += 1
                self.bytes_total += len(data)

    def _unreadable(self, request: PieceRequest, failure: str) -> None:
        self._peers.reply(request.route, gone(request.snapshot))
        found = self._checkpoints.get(request.snapshot)
        if found is not None:
            self.failures_total += 1
            self._logger.error("a snapshot cannot be read", snapshot=request.snapshot, reason=failure)
            self._drop(found)
            for peer in found.receivers:
                self._give_up(peer)

    # Status.

    def transfers(self) -> list[dict[str, Any]]:
        return [
            {
                "role": "sending",
                "peer": peer,
                "index": found.manifest.index,
                "bytes_done": receiver.done_bytes,
                "bytes_total": found.manifest.total_bytes,
                "since_ms": receiver.since_ms,
            }
            for found in self._checkpoints.values()
            for peer, receiver in found.receivers.items()
        ]

    def counters(self) -> dict[str, int]:
        return {
            "snapshots_made_total": self.checkpoints_total,
            "snapshots_offered_total": self.offers_total,
            "snapshot_pieces_sent_total": self.pieces_total,
            "snapshot_bytes_sent_total": self.bytes_total,
            "snapshots_not_sent_total": self.failures_total,
        }
