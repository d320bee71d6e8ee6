"""The leader's record of the replication to one peer.

    PROBE ── accepted ──► REPLICATE ── refused, lost, unreachable ──► PROBE
    PROBE ── it needs what was cut off the log ──► SNAPSHOT ── accepted at or above the cut ──► REPLICATE
    SNAPSHOT ── failed ──► PROBE

A missing response is ambiguous: the append may be lost, or be waiting for the peer's disk. So before much is resent, an
empty append checks whether the peer's log matches up to `next_index`. The peer refuses immediately, or accepts once its
disk has caught up.

>>> peer = Progress(next_index=8)
>>> peer.acknowledged(7, base_index=0), peer.state.value
(True, 'replicate')
>>> peer.sent(last_index=9, size_bytes=100)
>>> peer.match_index, peer.next_index, peer.inflight_appends, peer.inflight_bytes
(7, 10, 1, 100)
>>> peer.is_stale_refusal(7), peer.is_stale_refusal(9)
(True, False)
>>> peer.become_probe()
>>> peer.next_index
8
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import Final


class ProgressState(Enum):
    """The mode in which entries are sent to a peer."""

    PROBE = "probe"
    """The peer's log is not known to match, so one append is sent at a time until one is accepted."""
    REPLICATE = "replicate"
    """The peer's log matches, so appends are pipelined within the window."""
    SNAPSHOT = "snapshot"
    """The peer needs entries that the log no longer has, so none are sent until it has installed a snapshot."""


PROBE: Final = ProgressState.PROBE
REPLICATE: Final = ProgressState.REPLICATE
SNAPSHOT: Final = ProgressState.SNAPSHOT


class Progress:
    """The leader's record of one peer. Invariant: match < next. Appends are counted as in flight only in REPLICATE.

    match_index       durable at the peer, and equal to the leader's log up to it; never decreases within a term
    next_index        the next entry to send; runs ahead of match in REPLICATE
    inflight_bytes    payload sent and not acknowledged
    commit_sent       the commit index that the peer will know once all sent messages have arrived
    commit_awaited    a client at the peer waits for the commit of entries up to this index
    active            the peer was heard since the last quorum check
    is_alive          the peer was heard since the last quorum check but one
    lease_until_us    the end of its lease promise, on the leader's clock
    must_probe        the next append checks whether the logs match, without a large payload (PROBE, REPLICATE)
    pending_snapshot  the index of the snapshot that was sent to it, or 0 if there is none yet (SNAPSHOT)
    """

    __slots__ = (
        "_inflight",
        "_was_active",
        "active",
        "commit_awaited",
        "commit_sent",
        "inflight_bytes",
        "lease_until_us",
        "match_index",
        "must_probe",
        "next_index",
        "pending_snapshot",
        "probe_sent",
        "quiet_heartbeats",
        "state",
    )

    def __init__(self, next_index: int) -> None:
        self.state = PROBE
        self.match_index = 0
        self.next_index = next_index
        self.inflight_bytes = 0
        self.commit_sent = self.commit_awaited = 0
        self.active = self._was_active = False
        self.lease_until_us = 0
        self.must_probe = False
        self.pending_snapshot = 0
        self.probe_sent = False
        self.quiet_heartbeats = 0
        """Heartbeats sent since the last acknowledgement, while appends are in flight."""
        self._inflight: deque[tuple[int, int]] = deque()
        """(last index, payload bytes) of every append in flight, in order."""

    @property
    def inflight_appends(self) -> int:
        return len(self._inflight)

    @property
    def is_alive(self) -> bool:
        return self.active or self._was_active

    def checked(self) -> None:
        """Start a new CheckQuorum interval, in which the peer is not `active` until it is heard again."""
        self._was_active, self.active = self.active, False

    def become_probe(self) -> None:
        """Switch to PROBE and resend from the entry after the match index, because the appends in flight may be
        lost.
        """
        self.state = PROBE
        self.next_index = self.match_index + 1
        self.probe_sent = self.must_probe = False
        self.pending_snapshot = 0
        self._inflight.clear()
        self.inflight_bytes = self.quiet_heartbeats = 0

    def become_replicate(self) -> None:
        self.become_probe()
        self.state = REPLICATE

    def become_snapshot(self) -> None:
        self.become_probe()
        self.state = SNAPSHOT

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Record that an append which ends at `last_index` was sent in REPLICATE."""
        self.next_index = last_index + 1
        self._inflight.append((last_index, size_bytes))
        self.inflight_bytes += size_bytes

    def acknowledged(self, index: int, base_index: int) -> bool:
        """Record that the peer has everything up to `index`, and return whether the match index advanced.

        `base_index` is the base of the leader's log. Late acknowledgements change nothing.
        """
        self.quiet_heartbeats = 0
        moved = index > self.match_index
        if moved:
            self.match_index = index
            if index >= self.next_index:
                self.next_index = index + 1
        if self.state is not REPLICATE:
            matches = index == self.match_index if self.state is PROBE else self.match_index >= base_index
            if matches:
                self.become_replicate()
        while self._inflight and self._inflight[0][0] <= index:
            self.inflight_bytes -= self._inflight.popleft()[1]
        return moved

    def is_stale_refusal(self, index: int) -> bool:
        """Return whether the peer's refusal of the append after `index` is outdated, and should be ignored."""
        if self.state is SNAPSHOT:
            return True
        if self.state is REPLICATE:
            return index <= self.match_index
        return index != self.next_index - 1
