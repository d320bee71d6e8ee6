"""The leader's lease in shared memory. While it lasts, the api serves linearizable reads without asking consensus.

    until   no other node can lead before this time, in µs of `boot_ns`; 0 if this node has no lease
    index   every acknowledged write is at or below this index

Consensus raises the index before it sends anything that reveals a commit, and withdraws the lease before it sends
anything that lets another node take over. The api reads `until` first. If the lease held at that moment, the index that
it reads next covers every write acknowledged before the read arrived, and later events do not matter to that read.

A process that dies leaves its last lease behind, and that lease stays valid: the nodes that granted it keep their
promise, and this node honours it after a restart (`ElectionTimer`).

Both words are written atomically, and rely on the order of stores just as applied_table.py does.
"""

from __future__ import annotations

import mmap
from typing import Self

from vaultdb.wire.applied_table import LEASE_WORD, is_supported

_UNTIL, _INDEX = LEASE_WORD, LEASE_WORD + 1


class SharedLeaderLease:
    """The Raft leader's lease in shared memory. The consensus process writes it, and the api process reads it."""

    def __init__(self, memory: mmap.mmap | bytearray) -> None:
        self._words = memoryview(memory).cast("Q")
        self._until_us = -1
        """The end of the lease that `publish` wrote last, which is remembered to skip needless writes."""
        self._published_index = -1

    @classmethod
    def of(cls, memory: mmap.mmap | None) -> Self | None:
        """Return the lease in `memory`, or None if there is no shared memory or the architecture is not supported."""
        return cls(memory) if memory is not None and is_supported() else None

    def publish(self, until_us: int, index: int) -> None:
        """Write the lease. Only consensus may call this. An `until_us` of 0 withdraws the lease."""
        words = self._words
        if until_us and index != self._published_index:
            words[_INDEX] = self._published_index = index
        if until_us != self._until_us:
            words[_UNTIL] = self._until_us = until_us

    def index(self, now_us: int) -> int | None:
        """Return the read index for a linearizable read that arrived before `now_us`, or None if the lease has
        expired.
        """
        words = self._words
        return words[_INDEX] if now_us < words[_UNTIL] else None
