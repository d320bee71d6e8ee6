"""Installs a received snapshot in storage, after the Raft core has accepted it.

First the log is durably reset to begin after the snapshot. Then storage is asked to replace its state (Install), and
subscribes from the snapshot's index. After a crash in between, storage subscribes below the start of the log, and the
received snapshot that fits the log is installed then. Install can be lost if the queue is full, so it is repeated until
storage subscribes.
"""

from __future__ import annotations

from vaultdb.consensus.interfaces import SnapshotReceiving
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.errors import BrokenInvariant, CorruptData
from vaultdb.raft.node import RaftNode
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.failpoints import reach

_REPEAT_NS = 1_000 * NS_PER_MS


class SnapshotInstaller:
    """Asks the storage process to install a received snapshot, once the log has been reset to that snapshot.

    The request (Install) is repeated until storage asks for the entries that follow the snapshot.
    """

    def __init__(self, raft: RaftNode, log: WriteAheadLog, receiver: SnapshotReceiving) -> None:
        self._raft = raft
        self._log = log
        self._receiver = receiver
        self._number = 0
        """The number of the Raft core's Ready whose write resets the log to a snapshot, or 0 if no such write is in
        flight.
        """
        self._is_requested = False
        """Whether storage was asked to install a snapshot, and has not yet answered by subscribing to the log."""
        self._repeat_at_ns = 0

    def begin(self, number: int) -> None:
        """Record that the Raft core's Ready `number` resets the log to a snapshot, which supersedes any earlier
        snapshot.
        """
        self._number = number

    def durable(self, number: int) -> None:
        """Ask storage to install the snapshot once the write that resets the log to it is durable.

        `number` is the last Ready whose write is durable and has been added to the log's index.
        """
        if not 0 < self._number <= number:
            return
        self._number = 0
        reach("snapshot.log.begun")
        if not self._request_install():
            raise BrokenInvariant(
                f"internal error: the log begins after index {self._log.base_index}, but no snapshot was received for"
                " that index"
            )

    def retry(self, now_ns: int) -> None:
        """Repeat an unanswered Install once a second. Call this periodically."""
        if not self._is_requested:
            self._repeat_at_ns = now_ns + _REPEAT_NS
        elif now_ns >= self._repeat_at_ns:
            self._repeat_at_ns = now_ns + _REPEAT_NS
            self._request_install()

    def subscribed(self, applied_index: int) -> bool:
        """Handle storage's request for the entries after `applied_index`, and return whether they can be sent.

        If not, storage will install a snapshot and ask again. Raises CorruptData if the log does not continue from that
        index and no received snapshot closes the gap.
        """
        base, last = self._log.base_index, self._raft.last_index
        if self._number:
            return False  # Install follows once the reset of the log is durable
        self._is_requested = False
        if base <= applied_index <= last:
            return True
        if applied_index > last or not self._request_install():
            raise CorruptData(
                f"the database is at log index {applied_index}, but the log holds entries {base + 1} to {last}: either"
                " the database or the log was lost or replaced"
            )
        return False

    def _request_install(self) -> bool:
        self._is_requested = self._receiver.install(self._log.base_index, self._raft.last_index)
        return self._is_requested
