"""The leader's lease, told by shared memory: while it lasts, the api process answers linearizable reads without a
question to consensus.

    until   before that nobody else can lead, in µs of the clock that `boot_ns` reads; 0: this node has no lease
    index   every write that anybody was told of lies at or below it

Consensus raises the index, and withdraws the lease, before anything leaves by which others hear of a commit, or may
take over. The api looks at `until` first. If the lease held then, the index that it sees next covers whatever was
acknowledged before the read came in; what happens later does not matter to that read. A process that dies leaves its
last lease behind, which stays true: those who gave it keep their promise, and the node itself is bound by it when it
starts again (`ElectionTimer`).

Both words are written whole, and rely on the order of writes as the table does that stands behind them
(applied_table.py).
"""

from __future__ import annotations

import mmap
from typing import Self

from vaultdb.wire.applied_table import LEASE_WORD, is_supported

_UNTIL, _INDEX = LEASE_WORD, LEASE_WORD + 1


class SharedLeaderLease:
    """Consensus writes it, the api reads it."""

    def __init__(self, memory: mmap.mmap | bytearray) -> None:
        self._words = memoryview(memory).cast("Q")
        self._until_us = -1
        """The value that `publish` wrote last, so that it only writes changes."""
        self._published_index = -1

    @classmethod
    def of(cls, memory: mmap.mmap | None) -> Self | None:
        """The lease in this memory, or None if there is no shared memory or it cannot be used for this."""
        return cls(memory) if memory is not None and is_supported() else None

    def publish(self, until_us: int, index: int) -> None:
        """Write the lease. Only consensus may call this. An `until_us` of 0 withdraws the lease."""
        words = self._words
        if until_us and index != self._published_index:
            words[_INDEX] = self._published_index = index
        if until_us != self._until_us:
            words[_UNTIL] = self._until_us = until_us

    def index(self, now_us: int) -> int | None:
        """The index of a state that includes everything which a linearizable read must see, if the read came in before
        `now_us`. None if consensus must be asked. This is for the api.
        """
        words = self._words
        return words[_INDEX] if now_us < words[_UNTIL] else None
