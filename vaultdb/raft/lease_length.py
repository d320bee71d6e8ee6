"""Chooses the length of the leases that a leader asks for.

A short lease lets the cluster replace a dead leader or lease holder soon. On a busy machine, however, it ends before
its renewal arrives, and the reads that then ask the leader make the machine busier still. So the length rises quickly
while renewals are late, and falls slowly while they are punctual. The leader's lease begins when its heartbeat is sent,
so the length also covers the round trip to a quorum.

Safety does not depend on this choice. Each follower limits its own promise and reports it, and the leader relies only
on those reports. A shorter length affects neither the promises nor the read leases that already exist.
"""

from __future__ import annotations

from typing import Final

from vaultdb.raft.state import RaftConfig

_DELAYS_PER_LEASE: Final = 16
"""A lease grows up to this many times the delay of its renewals."""
_GROWTH: Final = 8
"""Each heartbeat lengthens the lease by at most one part in this many, rounded up to a tick. A single stall on a calm
machine therefore hardly delays a failover.
"""
_DECAY: Final = 32
"""Each heartbeat shortens the lease by one part in this many."""


class LeaseLength:
    """The length of leases during one term of a leader."""

    def __init__(self, config: RaftConfig) -> None:
        self._config = config
        self.lease_us = config.lease_us
        """The length for which the latest heartbeats asked."""
        self.longest_us = config.lease_us
        """The greatest length so far, which no read lease of this term exceeds."""
        self.heartbeat_ticks = config.heartbeat_ticks
        """The interval between heartbeats. While leases are in use, three are sent during each promise."""
        self.is_renewed = False
        """Whether a quorum has extended the leader's lease since the latest heartbeats were sent."""
        self._wanted_us = self._asked_us = self._renewed_us = self._promised_us = 0

    def choose(self, now_us: int, *, is_leasing: bool, may_vary: bool) -> None:
        """Set the length and the interval for the heartbeats that are about to be sent."""
        config = self._config
        if not (is_leasing and may_vary):
            self._wanted_us = self._renewed_us = 0
        _, self.lease_us = config.promise_for(self._wanted_us)
        self.longest_us = max(self.longest_us, self.lease_us)
        self.heartbeat_ticks = self._interval_for(self.lease_us) if is_leasing else config.heartbeat_ticks
        self._asked_us, self.is_renewed = now_us, False
        self._wanted_us = min(self._wanted_us, self.lease_us) * (_DECAY - 1) // _DECAY

    def record_delay(self, delay_us: int) -> None:
        grown_us = min(_DELAYS_PER_LEASE * delay_us, self.lease_us + self.lease_us // _GROWTH)
        self._wanted_us = max(self._wanted_us, grown_us)

    def record_promise(self, promised_us: int, now_us: int) -> None:
        """Record the end of the leader's own lease. A renewal is late if it comes more than half a lease after the
        previous one, which distance alone never causes.
        """
        if promised_us > self._promised_us:
            if self._renewed_us:
                self.record_delay(now_us - self._renewed_us - self.lease_us // 2)
                # The round trip uses up the start of each lease. A third of the rest must be left at the next renewal.
                if 3 * (self._promised_us - now_us) < promised_us - now_us:
                    self.record_delay(self.lease_us)
            self._promised_us, self._renewed_us, self.is_renewed = promised_us, now_us, True
            # The followers' own settings may allow less than was asked for.
            self.heartbeat_ticks = self._interval_for(min(self.lease_us, promised_us - self._asked_us))

    def _interval_for(self, lease_us: int) -> int:
        promise_ticks, _ = self._config.promise_for(lease_us)
        return min(self._config.heartbeat_ticks, max(1, promise_ticks // 3))
