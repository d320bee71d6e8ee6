"""Lets a client leave a silent node sooner while replies are quick. This module does no I/O."""

from __future__ import annotations

from vaultdb.runtime.clock import NS_PER_MS

_SLOW_NS = 200 * NS_PER_MS
"""The average latency from which attempts get their full timeout. Below it, the timeout shrinks in proportion."""
_SHARE_MIN = 0.2
_WEIGHT = 1 / 16
"""The weight of the latest reply in the average latency."""
RETRIES_MAX = 20
_RETRIES_PER_REPLY = 0.01
"""Early retries have a budget that only replies refill, so that an overloaded cluster gets hardly more work."""


class AdaptiveTimeout:
    """Follows the latency of one kind of request. Threads share it without a lock, because it is only an estimate."""

    def __init__(self) -> None:
        self.share = 1.0
        """The part of its usual timeout that an attempt gets."""
        self._latency_ns = float(_SLOW_NS)
        self.retries = float(RETRIES_MAX)
        """How many more attempts may time out early."""

    def answered(self, latency_ns: int) -> None:
        self._latency_ns += (latency_ns - self._latency_ns) * _WEIGHT
        if self.retries < RETRIES_MAX:
            self.retries += _RETRIES_PER_REPLY
        share = self._latency_ns / _SLOW_NS
        self.share = 1.0 if share > 1.0 else share if share > _SHARE_MIN else _SHARE_MIN
