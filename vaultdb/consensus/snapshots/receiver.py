"""Fetches the snapshot that a leader offers, verifies it, and hands it to storage.

One snapshot is fetched at a time. The Raft core gets the InstallSnapshot message only when the snapshot is complete on
this disk, and storage gets the snapshot only when the log has been durably reset to it (`install`). An offer of a
different snapshot cancels the current transfer; a repeated offer of the same one lets it continue.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from vaultdb.consensus.mailbox import Mailbox
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import Offer, Sender
from vaultdb.consensus.peers.keys import PeerKeys
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.consensus.snapshots.bulk import SnapshotSource
from vaultdb.consensus.snapshots.fetcher import FetchResult, SnapshotFetcher
from vaultdb.consensus.snapshots.format import is_snapshot_name
from vaultdb.consensus.snapshots.store import ReceivedSnapshots
from vaultdb.errors import CorruptData
from vaultdb.raft.messages import InstallSnapshot
from vaultdb.runtime import checkpoint
from vaultdb.runtime.clock import wall_ms
from vaultdb.runtime.failpoints import reach
from vaultdb.runtime.logs import logger
from vaultdb.wire import ipc
from vaultdb.wire.sockets import Context


class ReceiverListener(Protocol):
    """The callback with which the driver is notified of a complete snapshot."""

    def snapshot_received(self, sender: Sender, message: InstallSnapshot) -> None: ...


class _CurrentOffer(NamedTuple):
    """The latest snapshot that a leader has offered, and the time at which this node began to fetch it."""

    sender: Sender
    message: InstallSnapshot
    source: SnapshotSource
    since_ms: int


class SnapshotReceiver:
    """Fetches offered snapshots into `received/`, one at a time, and has storage install them."""

    def __init__(
        self,
        directory: Path,
        cluster: str,
        context: Context,
        reserve_bytes: int,
        send: Callable[[bytes], bool],
        resolver: PeerResolver,
        keys: PeerKeys | None = None,
    ) -> None:
        """Open the directory of received snapshots. Raises IoFailed.

        `send` sends a message to storage without blocking, and returns False if it cannot. `keys` is None without
        encryption.
        """
        self._keys = keys
        self._cluster = cluster
        self._context = context
        self._reserve_bytes = reserve_bytes
        self._send = send
        self._resolver = resolver
        self._states = ReceivedSnapshots(directory)
        self._offered: _CurrentOffer | None = None
        self._fetcher: SnapshotFetcher | None = None
        self._last_index = 0
        self._results: Mailbox[FetchResult] = Mailbox()
        self._logger = logger("consensus")
        self.failure: str | None = None
        """The reason why the last transfer failed. It is None after a success, and is reset when a new transfer
        starts.
        """
        self.received_total = self.failures_total = 0

    @property
    def fd(self) -> int:
        """A descriptor that is readable when `collect_results` has work to do."""
        return self._results.fd

    def set_listener(self, listener: ReceiverListener) -> None:
        """Set the driver that is notified of snapshots. Call this once, before any other method."""
        self._listener = listener

    def close(self) -> None:
        """Stop the thread. The received part is kept, so that a transfer of the same snapshot can resume."""
        if self._fetcher is not None:
            self._fetcher.stop()
            self._fetcher.close()
            self._fetcher = None

    # Requests of the driver.

    def on_offer(self, offer: Offer, sender: Sender, address: PeerAddress, me: Sender) -> None:
        """Fetch the offered snapshot from `address`. Malformed offers are ignored."""
        try:
            manifest = checkpoint.parse(offer.manifest)
        except CorruptData as error:
            self._logger.error("a malformed snapshot was offered", peer=sender.src, reason=str(error))
            return
        if (manifest.cluster, manifest.index) != (self._cluster, offer.index) or not is_snapshot_name(offer.snapshot):
            self._logger.error("an invalid snapshot was offered", peer=sender.src)
            return
        resolved = self._resolver.addresses(address.host)
        if not resolved:
            return  # it will be offered again
        curve = None if self._keys is None else next(iter(self._keys.curves_for(sender.src)), None)
        source = SnapshotSource(sender.src, address._replace(host=resolved[0]), me, offer.snapshot, manifest, curve)
        is_same = self._offered is not None and self._offered.source.snapshot == offer.snapshot
        since_ms = self._offered.since_ms if self._offered is not None and is_same else wall_ms()
        self._offered = _CurrentOffer(sender, offer.message, source, since_ms)
        if offer.snapshot in self._states.sealed:
            self._listener.snapshot_received(sender, offer.message)
        elif self._fetcher is None:
            self._begin()
        elif self._fetcher.source.snapshot != offer.snapshot:
            self._fetcher.stop()  # `collect_results` starts the new transfer

    def install(self, first: int, last: int) -> bool:
        """Ask storage to install the newest complete snapshot with an index in [first, last]. Return False if there is
        none.

        If the message cannot be sent, it is sent again when storage next subscribes.
        """
        found = self._states.best(first, last)
        if found is None:
            return False
        name, index = found
        is_sent = self._send(ipc.encode(ipc.Install(name, index)))
        self._logger.info("asking storage to install a received snapshot", snapshot=name, index=index, is_sent=is_sent)
        reach("snapshot.install.sent")
        return True

    def prune(self, above: int, last_index: int) -> None:
        """Delete or stop fetching the snapshots up to `above`, the index that storage has applied.

        Snapshots beyond `last_index`, the end of the log, are deleted when the next transfer starts.
        """
        self._last_index = last_index
        fetcher = self._fetcher
        if fetcher is not None and self._offered is not None and fetcher.source.manifest.index <= above:
            self._offered = None
            fetcher.stop()
        self._states.prune(above, fetching=None if fetcher is None else fetcher.source.snapshot)

    # The end of a transfer.

    def collect_results(self) -> None:
        """Handle the result of the fetching thread: report the snapshot, start the next transfer, or record the
        failure.
        """
        for result in self._results.take():
            assert self._fetcher is not None
            self._fetcher.close()
            self._fetcher = None
            offered = self._offered
            if result.failure is None:
                self._states.completed(result.snapshot)
            if offered is None:
                continue
            if offered.source.snapshot in self._states.sealed:
                if offered.source.snapshot == result.snapshot:
                    self._complete(offered)
            elif offered.source.snapshot != result.snapshot or result.failure is None or result.was_stopped:
                self._begin()
            else:
                self._failed(result, result.failure)

    def _complete(self, offered: _CurrentOffer) -> None:
        self.received_total += 1
        self._logger.info("a snapshot is complete", snapshot=offered.source.snapshot, index=offered.message.index)
        self._listener.snapshot_received(offered.sender, offered.message)

    def _begin(self) -> None:
        assert self._offered is not None
        source = self._offered.source
        self._logger.info(
            "fetching a snapshot",
            snapshot=source.snapshot,
            peer=source.peer,
            index=source.manifest.index,
            size_bytes=source.manifest.total_bytes,
        )
        self.failure = None
        try:
            path = self._states.begin(source.snapshot, source.manifest, last_index=self._last_index)
        except OSError as error:
            self._failed(
                FetchResult(source.snapshot, is_unusable=True), f"the snapshot cannot be written: {error.strerror}"
            )
        else:
            self._fetcher = SnapshotFetcher(
                self._context, source, path, self._states, self._reserve_bytes, self._results
            )

    def _failed(self, result: FetchResult, failure: str) -> None:
        """Record a failed transfer. The sender will notice that the requests have stopped, and offer a snapshot
        again.
        """
        self._offered = None
        self.failures_total += 1
        self.failure = failure
        self._logger.error("a snapshot could not be fetched", snapshot=result.snapshot, reason=failure)
        if result.is_unusable:
            self._states.drop_partial(result.snapshot)  # the log may need the space

    # Status.

    def transfers(self) -> list[dict[str, Any]]:
        if self._fetcher is None or self._offered is None:
            return []
        source = self._fetcher.source
        return [
            {
                "role": "receiving",
                "peer": source.peer,
                "index": source.manifest.index,
                "bytes_done": self._fetcher.bytes_done,
                "bytes_total": source.manifest.total_bytes,
                "since_ms": self._offered.since_ms,
            }
        ]

    def counters(self) -> dict[str, int]:
        return {
            "snapshots_received_total": self.received_total,
            "snapshots_not_received_total": self.failures_total,
        }
