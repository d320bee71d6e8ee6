"""The receiver's end of the separate connection for a snapshot, which fetches the pieces of a file in order and
verifies their checksums.

A window of pieces is requested ahead. If any are lost, because the connection breaks or the sender's queue is full,
they are requested again from the first missing byte.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple, Self

from crc32c import crc32c

from vaultdb import limits
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import Fetch, Sender, encode
from vaultdb.consensus.snapshots.format import Piece, SnapshotGone, bulk_route, decode_answer
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.wire import sockets
from vaultdb.wire.sockets import CurveKeys

_POLL_MS = 500
_RETRY_AFTER_NS = 10 * NS_PER_S
"""Pieces are requested again after this long, because replies can get lost without the connection breaking."""
SILENCE_NS = 60 * NS_PER_S
"""The transfer fails after this long without a piece."""


class FetchStopped(Exception):
    """Raised in the fetching thread when the event loop has cancelled the transfer."""


class BulkFailed(Exception):
    """Raised when a snapshot cannot be fetched. The message gives the reason."""


class SnapshotSource(NamedTuple):
    """The snapshot to fetch, the peer that has it, and the identity with which this node requests it."""

    peer: NodeId
    address: PeerAddress
    """The peer's numeric address."""
    me: Sender
    snapshot: str
    manifest: Manifest
    curve: CurveKeys | None = None


class BulkConnection:
    """A connection for fetching one snapshot. It must be created, used and closed by the same thread."""

    def __init__(self, context: sockets.Context, source: SnapshotSource, stop_fd: int) -> None:
        """Connect to the peer in `source`. Once the descriptor `stop_fd` becomes readable, every method that waits
        raises FetchStopped.
        """
        self._source = source
        self._stop_fd = stop_fd
        self._was_connected = False
        route = bulk_route(source.me)
        self._dealer = sockets.connect_dealer(
            context, source.address.endpoint, route, monitor_events=sockets.CONNECTED, curve=source.curve
        )
        self._monitor = self._dealer.get_monitor_socket(sockets.CONNECTED)
        self._waiter = sockets.SocketPoller(receiving=[self._dealer, self._monitor], descriptors=[stop_fd])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._dealer.disable_monitor()
        self._monitor.close(linger=0)
        self._dealer.close(linger=0)

    def pieces(self, file: int, start: int, end: int) -> Iterator[Piece]:
        """Yield the bytes [start, end) of a file as pieces, in order.

        Raises FetchStopped, or BulkFailed if the sender is silent for too long, no longer has the snapshot, or sends a
        malformed or damaged piece.
        """
        position = requested = start
        received_ns = requested_ns = monotonic_ns()
        while position < end:
            ahead = position + limits.SNAPSHOT_WINDOW_PIECES * limits.SNAPSHOT_PIECE_BYTES
            requested = self._request(file, requested, min(end, ahead), end)
            is_new = self._wait()
            for frames in self._waiter.drain(self._dealer):
                piece = self._decode(frames)
                if piece is None or (piece.file, piece.offset) != (file, position):
                    continue  # a duplicate, after a retry
                if not 0 < len(piece.data) <= end - position or crc32c(piece.data) != piece.crc:
                    raise BulkFailed(
                        f"a part of the snapshot file {self._source.manifest.files[file].name} was damaged in transit"
                    )
                position += len(piece.data)
                received_ns = requested_ns = monotonic_ns()
                yield piece
            now_ns = monotonic_ns()
            if now_ns - received_ns > SILENCE_NS:
                raise BulkFailed(
                    f"the snapshot transfer timed out: node {self._source.peer} has sent nothing for"
                    f" {SILENCE_NS // NS_PER_S} s"
                )
            if is_new or now_ns - requested_ns > _RETRY_AFTER_NS:
                requested, requested_ns = position, now_ns

    def _request(self, file: int, requested: int, ahead: int, end: int) -> int:
        """Request the pieces of `file` that begin at offsets in [requested, ahead), without going past `end`.

        Return the offset of the first byte that has not been requested yet.
        """
        while requested < ahead and self._was_connected:
            fetch = Fetch(self._source.snapshot, file, requested, min(limits.SNAPSHOT_PIECE_BYTES, end - requested))
            if not self._waiter.send(self._dealer, encode(self._source.me, self._source.peer, [fetch])):
                break  # not connected at the moment
            requested += fetch.length
        return requested

    def _wait(self) -> bool:
        """Wait briefly for input. Return whether the socket has reconnected, in which case all requests in flight are
        lost.
        """
        ready = self._waiter.wait(_POLL_MS)
        if self._stop_fd in ready:
            raise FetchStopped
        is_new = self._monitor in ready and sockets.drain_monitor(self._monitor)
        self._was_connected |= is_new
        return is_new

    def _decode(self, frames: list[bytes]) -> Piece | None:
        """Decode a piece, or return None if it belongs to another snapshot. Raises BulkFailed."""
        try:
            answer = decode_answer(frames)
        except BadRequest as error:
            raise BulkFailed(f"the snapshot transfer from node {self._source.peer} failed: {error}") from error
        if answer.snapshot != self._source.snapshot:
            return None
        if isinstance(answer, SnapshotGone):
            raise BulkFailed(f"the snapshot transfer failed: node {self._source.peer} no longer has the snapshot")
        return answer
