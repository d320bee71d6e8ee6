"""Serves Read: it returns the values of a list of keys, all as of the same log index.

A read of many keys runs in steps. The writes between these steps also update the values that it has collected, so its
reply shows the state at its last step.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from itertools import accumulate

from vaultdb import limits
from vaultdb.kv.store import Versioned, stored_bytes
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cached_store import FRAMING_BYTES, CachedStore
from vaultdb.wire import ipc

_VALUES_BYTES_MAX = limits.MESSAGE_BYTES_MAX - limits.MIB
_SMALL_KEYS_MAX = 500
"""A read of up to this many keys is answered at once, because it is usually a batch of many clients' small reads."""
_QUEUED_MAX = 64
"""The most reads that wait for their turn. Further ones are answered at once."""


class ValueReader:
    """Answers reads. Call it only when all applied entries have been written to RocksDB."""

    def __init__(self, store: CachedStore, counters: StorageCounters, reply: ipc.Send) -> None:
        self._store = store
        self._counters = counters
        self._reply = reply
        self._queue: deque[ipc.Read] = deque()
        self._read_keys = self._read_bytes = 0
        """The progress of the first read in the queue. Only that read holds values in memory."""

    @property
    def busy(self) -> bool:
        return bool(self._queue)

    def begin(self, read: ipc.Read) -> None:
        """Start a read whose `min_index` and `min_revision` have been applied."""
        if len(read.keys) > _SMALL_KEYS_MAX and len(self._queue) < _QUEUED_MAX:
            self._queue.append(read)
        else:
            self._answer(read, self._store.read_within(_VALUES_BYTES_MAX, read.keys))

    def advance(self, now_ns: int) -> None:
        """Do one step of the first read in the queue. A read whose deadline has passed is dropped."""
        read, found = self._queue[0], self._store.tracked
        if read.deadline_ns <= now_ns:
            self._counters.reads_expired_total += 1
        elif self._read_keys < len(read.keys) and self._read_bytes <= _VALUES_BYTES_MAX:
            keys = read.keys[self._read_keys : self._read_keys + limits.STEP_ROWS]
            values = self._store.read_within(_VALUES_BYTES_MAX - self._read_bytes, keys)
            found.update(zip(keys, values, strict=False))
            self._read_keys += len(values)
            self._read_bytes += sum(_sizes(values))
            return
        else:
            values = [found[key] for key in read.keys[: self._read_keys]]
            fitting = bisect_right([*accumulate(_sizes(values))], _VALUES_BYTES_MAX)
            if fitting == len(values) < len(read.keys):  # writes have made room for more
                self._read_bytes = sum(_sizes(values))
                return
            self._answer(read, values[: max(1, fitting)])
        self._queue.popleft()
        self._read_keys = self._read_bytes = 0
        found.clear()

    def _answer(self, read: ipc.Read, values: list[Versioned | None]) -> None:
        self._counters.reads_total += 1
        self._counters.read_keys_total += len(read.keys)
        applied_index, revision, _ = self._store.position()
        self._reply(ipc.Values(read.instance_id, read.batch, applied_index, revision, values))


def _sizes(values: list[Versioned | None]) -> list[int]:
    return [FRAMING_BYTES if found is None else FRAMING_BYTES + stored_bytes(found) for found in values]
