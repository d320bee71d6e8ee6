"""Lets a follower without clients apply entries in larger batches, because each batch has a fixed cost.

Consensus says which entries no client is waiting for (consensus/apply_pacer.py). Clients must not notice that they are
deferred:

- Meanwhile the cache is hidden from the api, so that even a stale read comes to this process.
- Any request makes this process apply the deferred entries first. It then defers nothing until consensus can have
  learned that this node has readers.
- The request waits for that batch, so its size is limited by the speed at which the previous batch was applied.
- Entries that the api acts on without being asked, such as holds and changes of the tokens, are never deferred.
"""

from __future__ import annotations

from typing import Final

from vaultdb import limits
from vaultdb.kv.commands import ASSEMBLE
from vaultdb.kv.waiting.turns import may_bring_news
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.apply.entries import is_in_use
from vaultdb.storage.db.cache import ValueCache

DELAY_NS: Final = 80 * NS_PER_MS
"""The longest deferral. Consensus has already delayed the entries by up to 20 ms."""
WORK_NS_MAX: Final = 8 * NS_PER_MS
"""The longest time that applying the deferred entries is expected to take."""
BYTES_MAX: Final = 256 * limits.KIB
"""The most bytes that are deferred, in case the previous batch had unusually cheap commands."""
PAUSE_NS: Final = 300 * NS_PER_MS
"""Nothing is deferred for this long after a sign of a client. The api reports readers to consensus within this time."""
_PACKED_ASSEMBLE: Final = bytes((0x93, ASSEMBLE, 0xC4))
"""The beginning of an ASSEMBLE in msgpack. The command is tiny, but executes a whole large transaction."""


class ApplyDeferral:
    """Decides until when the received entries may wait."""

    def __init__(self, cache: ValueCache) -> None:
        self._cache = cache
        self.until_ns = 0
        """The time before which no entries need to be applied."""
        self._paused_until_ns = 0
        self._bytes = self._bytes_max = 0

    def on_entries(self, payloads: list[bytes], size_bytes: int, now_ns: int, *, is_first: bool) -> None:
        """Begin, continue or end a deferral, because deferrable entries have arrived. `is_first` says that no others
        are waiting to be applied.
        """
        self._bytes = size_bytes if is_first else self._bytes + size_bytes
        if self._bytes > self._bytes_max or now_ns < self._paused_until_ns or any(map(_is_urgent, payloads)):
            self.until_ns = 0
        elif is_first:
            self.until_ns = now_ns + DELAY_NS
            self._cache.hide()

    def on_applied(self, size_bytes: int, took_ns: int) -> None:
        """Record how long a batch took, including its write."""
        self._bytes_max = min(size_bytes * WORK_NS_MAX // (took_ns + 1), BYTES_MAX)

    def interrupt(self, now_ns: int) -> None:
        """End any deferral, and begin none for a while, because a client may be waiting."""
        self._paused_until_ns = now_ns + PAUSE_NS
        self.until_ns = 0


def _is_urgent(payload: bytes) -> bool:
    """Return whether an entry may change internal keys, format versions, holds or blocked pops, or is long."""
    return limits.KEYS_END in payload or is_in_use(payload) or may_bring_news(payload) or _PACKED_ASSEMBLE in payload
