"""Brings a received state into storage: from when the core takes it until storage runs on it.

The log begins after the state first, durably; then storage is told to put it in place of its own (INSTALL), and
subscribes from there. After a crash in between, storage subscribes below the log: the received state that fits the log
is installed then. An order may be lost with a full queue, so it is repeated until storage subscribes.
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
    def __init__(self, raft: RaftNode, log: WriteAheadLog, receiver: SnapshotReceiving) -> None:
        self._raft = raft
        self._log = log
        self._receiver = receiver
        self._number = 0
        """The Ready whose write begins the log anew; 0: none is under way."""
        self._is_requested = False
        """Storage was told, and has not subscribed since."""
        self._repeat_at_ns = 0

    def begin(self, number: int) -> None:
        """The Ready `number` carries a snapshot. Of several, the newest counts."""
        self._number = number

    def durable(self, number: int) -> None:
        """All Readys up to `number` are durable, and the log knows."""
        if not 0 < self._number <= number:
            return
        self._number = 0
        reach("snapshot.log.begun")
        if not self._request_install():
            raise BrokenInvariant(f"the log begins after {self._log.base_index}, of which no state was received")

    def retry(self, now_ns: int) -> None:
        """Now and then."""
        if not self._is_requested:
            self._repeat_at_ns = now_ns + _REPEAT_NS
        elif now_ns >= self._repeat_at_ns:
            self._repeat_at_ns = now_ns + _REPEAT_NS
            self._request_install()

    def subscribed(self, applied_index: int) -> bool:
        """Storage holds `applied_index`. Returns whether it may be sent later entries; if not, it subscribes again.

        Raises CorruptData when storage and log do not meet.
        """
        base, last = self._log.base_index, self._raft.last_index
        if self._number:
            return False  # once the log begins anew, storage is told
        self._is_requested = False
        if base <= applied_index <= last:
            return True
        if applied_index > last or not self._request_install():
            raise CorruptData(
                f"storage has applied index {applied_index}, but the log holds ({base}, {last}]: one of them was lost"
                " or replaced"
            )
        return False

    def _request_install(self) -> bool:
        self._is_requested = self._receiver.install(self._log.base_index, self._raft.last_index)
        return self._is_requested
