"""Decides whether the leader waits for more proposals before it puts them into an entry. Pure.

Every node pays for every entry, however little it holds. While many clients write through several nodes at once, the
leader therefore waits until all these nodes have sent new proposals. Their clients then get their answers together,
and tend to send their next writes together too.

The wait is limited to a few times what an entry costs the leader. A few clients gain nothing from it: the quick ones
would only wait for the slow ones.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from vaultdb import limits
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire.codec import array_length

WAIT_NS_MAX = 12 * NS_PER_MS
_WAIT_NS_MIN = NS_PER_MS
"""The process cannot sleep for less."""
_WAIT_FACTOR = 5
_SMOOTHING = 8
_ORIGINS_MIN = 3
_COMMANDS_MIN = 10
"""Waiting begins once so many commands of so many origins are under way together."""
_ENOUGH_BYTES = 64 * limits.KIB
"""A larger entry saves little."""


class ProposalGroup(NamedTuple):
    """Proposals that wait, or that are in one entry."""

    origins: set[NodeId]
    commands: int
    is_urgent: bool
    """They are large enough, or one is `queued`: its client is answered as soon as the entry is made."""


def group_of(proposals: Sequence[tuple[NodeId, bool, bytes]]) -> ProposalGroup:
    """From the origin of each proposal, whether it is `queued`, and its payload."""
    origins, commands, size_bytes, has_queued = set(), 0, 0, False
    for origin, queued, payload in proposals:
        origins.add(origin)
        commands += array_length(payload)
        size_bytes += len(payload)
        has_queued = has_queued or queued
    return ProposalGroup(origins, commands, has_queued or size_bytes >= _ENOUGH_BYTES)


class GroupCommit:
    def __init__(self) -> None:
        self._entry_ns = 0
        """The usual duration of a turn in which the leader makes an entry."""
        self._uncommitted: deque[tuple[int, ProposalGroup]] = deque(maxlen=16)
        """The latest entries, with their indexes."""
        self._expected = 0
        """The number of origins to wait for."""
        self._expected_until_ns = 0
        self._waits_until_ns = 0
        self.wakes_at_ns: int | None = None
        """When the present wait ends."""

    def waits(self, proposals: Sequence[tuple[NodeId, bool, bytes]], commit_index: int, now_ns: int) -> bool:
        """Whether these proposals, as for `group_of`, should wait. Call it in every turn."""
        if not proposals and not self._expected:
            self.wakes_at_ns = None
            return False
        group, wait_ns = group_of(proposals), min(_WAIT_FACTOR * self._entry_ns, WAIT_NS_MAX)
        origins = self._active_origins(group, commit_index)
        if origins >= self._expected or now_ns >= self._expected_until_ns:
            self._expected, self._expected_until_ns = origins, now_ns + 2 * wait_ns
        if self.wakes_at_ns is None:
            self._waits_until_ns = now_ns + wait_ns
        until_ns = min(self._waits_until_ns, self._expected_until_ns)
        may_wait = wait_ns >= _WAIT_NS_MIN and not group.is_urgent and now_ns < until_ns
        waits = may_wait and 0 < len(group.origins) < self._expected
        self.wakes_at_ns = until_ns if waits else None
        return waits

    def proposed(self, proposals: Sequence[tuple[NodeId, bool, bytes]], index: int) -> None:
        self._uncommitted.append((index, group_of(proposals)))

    def record_duration(self, turn_ns: int) -> None:
        """The duration of a turn in which an entry was made, including its sync if that is not left to a thread."""
        self._entry_ns += (min(max(turn_ns, 0), WAIT_NS_MAX) - self._entry_ns) // _SMOOTHING

    def leadership_changed(self) -> None:
        self._uncommitted.clear()
        self._expected, self.wakes_at_ns = 0, None

    def _active_origins(self, waiting: ProposalGroup, commit_index: int) -> int:
        """Their number, or 0 if too little is under way."""
        while self._uncommitted and self._uncommitted[0][0] <= commit_index:
            self._uncommitted.popleft()
        origins, commands = waiting.origins, waiting.commands
        for _, group in self._uncommitted:
            origins, commands = origins | group.origins, commands + group.commands
        return len(origins) if len(origins) >= _ORIGINS_MIN and commands >= _COMMANDS_MIN else 0
