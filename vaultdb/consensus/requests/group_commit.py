"""Decides whether the leader waits for more proposals before it makes an entry of them. Pure.

Every node pays for every entry, however little it holds. While clients write through several nodes at once, the leader
therefore waits until as many nodes have sent proposals as had some under way a moment ago. Their clients then get
their answers together, and tend to send their next writes together too.

The wait is limited to a few times what an entry takes the leader. So a leader with a quick disk and a processor of its
own does not wait at all, and neither does a client that writes alone, through whichever nodes.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.clock import NS_PER_MS
from vaultdb.raft.messages import NodeId

WAIT_NS_MAX = 12 * NS_PER_MS
_WAIT_NS_MIN = NS_PER_MS
"""The process cannot sleep for less."""
_WAIT_FACTOR = 5
_SMOOTHING = 8
_ORIGINS_MIN = 3
"""Two writes often meet by chance, which says nothing about the next one."""
_ENOUGH_BYTES = 64 * limits.KIB
"""A larger entry saves little."""


class GroupCommit:
    def __init__(self) -> None:
        self._entry_ns = 0
        """The usual duration of a turn in which the leader makes an entry."""
        self._last_indexes: dict[NodeId, int] = {}
        """The last entry with proposals of each origin, until it is committed."""
        self._expected = 0
        """The number of origins to wait for."""
        self._expected_until_ns = 0
        self._waits_until_ns = 0
        self.wakes_at_ns: int | None = None
        """When the present wait ends."""

    def waits(self, origins: set[NodeId], size_bytes: int, commit_index: int, now_ns: int) -> bool:
        """Whether the proposals that are here, of these origins and this size, should wait. Call it in every turn."""
        if not origins and self._expected < _ORIGINS_MIN:
            return False
        wait_ns = min(_WAIT_FACTOR * self._entry_ns, WAIT_NS_MAX)
        self._last_indexes = {origin: index for origin, index in self._last_indexes.items() if index > commit_index}
        under_way = len(origins.union(self._last_indexes))
        if under_way >= self._expected or now_ns >= self._expected_until_ns:
            self._expected, self._expected_until_ns = under_way, now_ns + 2 * wait_ns
        if self.wakes_at_ns is None:
            self._waits_until_ns = now_ns + wait_ns
        until_ns = min(self._waits_until_ns, self._expected_until_ns)
        is_worth_it = self._expected >= _ORIGINS_MIN and wait_ns >= _WAIT_NS_MIN and size_bytes < _ENOUGH_BYTES
        waits = is_worth_it and 0 < len(origins) < self._expected and now_ns < until_ns
        self.wakes_at_ns = until_ns if waits else None
        return waits

    def proposed(self, origins: set[NodeId], index: int) -> None:
        self._last_indexes.update(dict.fromkeys(origins, index))

    def took(self, turn_ns: int) -> None:
        """The duration of a turn in which an entry was made, including its sync if that is not left to a thread."""
        self._entry_ns += (min(max(turn_ns, 0), WAIT_NS_MAX) - self._entry_ns) // _SMOOTHING

    def leadership_changed(self) -> None:
        self._last_indexes.clear()
        self._expected, self.wakes_at_ns = 0, None
