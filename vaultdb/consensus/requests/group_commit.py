"""Decides whether the leader waits for more proposals before it puts them into an entry. This module does no I/O.

Each entry has a fixed cost on every node, however little it holds. While many clients write through several nodes at
once, the leader therefore waits until all these nodes have sent new proposals. Their clients then get their replies
together, and tend to send their next writes together too.

The wait is limited to a multiple of what an entry costs the leader. With few clients there is no wait, because the fast
ones would only be held up by the slow ones.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from vaultdb import limits
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire.codec import array_length

WAIT_NS_MAX = 25 * NS_PER_MS
_WAIT_NS_MIN = NS_PER_MS
"""The shortest wait for more proposals. A shorter wait is skipped, because the process cannot sleep for less."""
_WAIT_FACTOR = 10
"""The leader waits for more proposals for at most this multiple of the time that it spends on one entry.

The wait must last until the clients of the previous entry have their replies, which takes several times as long as the
leader's own work. Otherwise the clients split into groups that each need a separate entry.
"""
_SMOOTHING = 8
_ORIGINS_MIN = 3
_COMMANDS_MIN = 6
"""The leader delays proposals to batch them only if at least this many commands are waiting or uncommitted, or if
CPU time is short.

The commands must also come from at least _ORIGINS_MIN nodes.
"""
_ENOUGH_BYTES = 64 * limits.KIB
"""Once the waiting proposals have this total size, the leader appends them at once. A larger entry would save
little.
"""


class ProposalGroup(NamedTuple):
    """A summary of the proposals that are waiting, or that are in one entry."""

    origins: set[NodeId]
    commands: int
    size_bytes: int
    has_queued: bool
    """Whether there is an asynchronous write. Those never wait here, but have their own timer (queued_writes.py)."""


def group_of(proposals: Sequence[tuple[NodeId, bool, bytes]]) -> ProposalGroup:
    """Summarize proposals, each given as (id of the proposing node, whether it is asynchronous, payload)."""
    origins, commands, size_bytes, has_queued = set(), 0, 0, False
    for origin, queued, payload in proposals:
        origins.add(origin)
        commands += array_length(payload)
        size_bytes += len(payload)
        has_queued = has_queued or queued
    return ProposalGroup(origins, commands, size_bytes, has_queued)


class GroupCommit:
    """Tracks which nodes are writing, and how long the leader waits for their next proposals."""

    def __init__(self) -> None:
        self._entry_ns = 0
        """The average duration of those iterations of the event loop in which the leader appends an entry."""
        self._uncommitted: deque[tuple[int, ProposalGroup]] = deque(maxlen=16)
        """The log index and a summary of the proposals of each recent entry that is not committed yet."""
        self.is_contended = False
        """Whether CPU time is short. Even a single write from each of several nodes is then worth a delay."""
        self.expected = 0
        """The number of nodes whose proposals the leader waits for."""
        self._expected_until_ns = 0
        self._waits_until_ns = 0
        self.wakes_at_ns: int | None = None
        """The time at which the leader stops waiting for more proposals, or None if it is not waiting."""

    def waits(self, proposals: Sequence[tuple[NodeId, bool, bytes]], commit_index: int, now_ns: int) -> bool:
        """Return whether the leader should wait for more proposals before it appends these.

        Each is given as (id of the proposing node, whether it is asynchronous, payload). Call this in every iteration
        of the event loop while proposals are waiting or `expected` is not 0.
        """
        is_all_committed = not self._uncommitted or self._uncommitted[-1][0] <= commit_index
        if not self.expected and (not proposals or (is_all_committed and len(proposals) < _ORIGINS_MIN)):
            self.wakes_at_ns = None
            return False
        group, wait_ns = group_of(proposals), min(_WAIT_FACTOR * self._entry_ns, WAIT_NS_MAX)
        origins = self._active_origins(group, commit_index)
        if origins >= self.expected or now_ns >= self._expected_until_ns:
            self.expected, self._expected_until_ns = origins, now_ns + 2 * wait_ns
        was_waiting, self.wakes_at_ns = self.wakes_at_ns is not None, None
        if not 0 < len(group.origins) < self.expected or group.has_queued or group.size_bytes >= _ENOUGH_BYTES:
            return False
        if not was_waiting:
            self._waits_until_ns = now_ns + wait_ns
        until_ns = min(self._waits_until_ns, self._expected_until_ns)
        if wait_ns >= _WAIT_NS_MIN and now_ns < until_ns:
            self.wakes_at_ns = until_ns
        return self.wakes_at_ns is not None

    def proposed(self, group: ProposalGroup, index: int) -> None:
        self._uncommitted.append((index, group))

    def record_duration(self, turn_ns: int) -> None:
        """Record how long the event loop took to append an entry, including the sync if the loop did that itself."""
        self._entry_ns += (min(max(turn_ns, 0), WAIT_NS_MAX) - self._entry_ns) // _SMOOTHING

    def leadership_changed(self) -> None:
        self._uncommitted.clear()
        self.expected, self.wakes_at_ns = 0, None

    def _active_origins(self, waiting: ProposalGroup, commit_index: int) -> int:
        """Return the number of nodes with waiting or uncommitted proposals.

        Return 0 if there are too few nodes or commands for batching to be worth a delay.
        """
        while self._uncommitted and self._uncommitted[0][0] <= commit_index:
            self._uncommitted.popleft()
        origins, commands = waiting.origins, waiting.commands
        for _, group in self._uncommitted:
            origins, commands = origins | group.origins, commands + group.commands
        return len(origins) if len(origins) >= _ORIGINS_MIN and (self.is_contended or commands >= _COMMANDS_MIN) else 0
