"""Streams committed entries to the storage process, with flow control.

Storage subscribes from its applied index, so live traffic and replay after a crash use the same path. At most
`window_bytes` are in flight, meaning sent but not yet reported as applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from vaultdb import limits, versions
from vaultdb.consensus.peers import roster as rosters
from vaultdb.raft import membership
from vaultdb.raft.messages import COMMAND, MEMBERSHIP, Entry
from vaultdb.raft.quorum import UNLIMITED
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

_ENTRY_OVERHEAD_BYTES = 64
"""The bytes that are counted for each entry besides its payload, so that flow control also limits empty entries."""


class StorageStream:
    """Sends committed entries to storage, and tracks how far it has applied and flushed them."""

    def __init__(self, send: Callable[[bytes], bool], window_bytes: int = limits.APPLY_WINDOW_BYTES) -> None:
        """`send` sends one message to storage without blocking, and returns False if storage is gone or its queue is
        full.
        """
        self._send = send
        self._window_bytes = window_bytes
        self._instance_id: int | None = None
        self.next_index = UNLIMITED
        """The first index that has not been sent to storage, or UNLIMITED if storage has not subscribed."""
        self._inflight: deque[tuple[int, int]] = deque()
        """A pair (last log index, size in bytes) for each batch of entries that storage was sent but has not yet
        applied.
        """
        self._inflight_bytes = 0
        self.applied_index = 0
        self.flushed_index = 0

    @property
    def is_subscribed(self) -> bool:
        return self._instance_id is not None

    def subscribed(self, instance_id: int, applied_index: int, flushed_index: int) -> None:
        self._instance_id = instance_id
        self.next_index = applied_index + 1
        self._inflight.clear()
        self._inflight_bytes = 0
        self.applied_index = applied_index
        self.flushed_index = flushed_index

    def reset(self) -> None:
        """Stop sending until storage subscribes again, because a snapshot is replacing its state."""
        self._instance_id, self.next_index = None, UNLIMITED
        self._inflight.clear()
        self._inflight_bytes = 0

    def applied(self, instance_id: int, applied_index: int, flushed_index: int) -> bool:
        """Record storage's progress. Return False if the report is not from the subscribed process."""
        if instance_id != self._instance_id:
            return False
        while self._inflight and self._inflight[0][0] <= applied_index:
            self._inflight_bytes -= self._inflight.popleft()[1]
        self.next_index = max(self.next_index, applied_index + 1)  # it may be ahead of its subscription
        self.applied_index = applied_index
        self.flushed_index = flushed_index
        return True

    def pump(
        self, commit_index: int, entries: Callable[[int, int], list[Entry]], *, is_deferrable: bool = False
    ) -> None:
        """Send committed entries to storage until `window_bytes` are sent but not yet applied.

        `entries(first, bytes_max)` reads the entries from the log. With `is_deferrable`, storage may apply them later.
        """
        if self._instance_id is None:
            return
        kind = ipc.DeferrableEntries if is_deferrable else ipc.Entries
        while self.next_index <= commit_index and self._inflight_bytes < self._window_bytes:
            batch = entries(self.next_index, min(limits.APPEND_BYTES_MAX, self._window_bytes - self._inflight_bytes))
            payloads = list(map(payload_of, batch))
            if not self._send(ipc.encode(kind(self._instance_id, self.next_index, payloads))):
                return
            size = sum(map(len, payloads)) + _ENTRY_OVERHEAD_BYTES * len(payloads)
            self.next_index += len(batch)
            self._inflight.append((self.next_index - 1, size))
            self._inflight_bytes += size


def payload_of(entry: Entry) -> bytes:
    """Return the payload that storage gets for `entry`.

    A command is passed on unchanged. A membership entry is reduced to the newer format versions that it enables, if
    any. All other entries give b"".
    """
    if entry.kind == COMMAND:
        return entry.payload
    if entry.kind != MEMBERSHIP:
        return b""
    newer = versions.to_dict(rosters.parse(membership.decode(entry.payload).context).versions)
    return pack([newer]) if newer else b""
