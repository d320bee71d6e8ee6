"""Counts refusals by address. An address that is refused too often is told to wait, and does not fill the log."""

from __future__ import annotations

from ipaddress import ip_address

from vaultdb.runtime.clock import NS_PER_S

BURST = 20
"""The number of refusals allowed at once. After that, one more is allowed every INTERVAL_NS."""
INTERVAL_NS = NS_PER_S
_SLOTS = 4_096
_NETWORK_BYTES = 8
"""The bytes of an IPv6 address that count: the owner of one address has its whole network."""


class LoginThrottle:
    """A fixed number of counters. Addresses that share a counter are counted together."""

    def __init__(self) -> None:
        self._drained_ns = [0] * _SLOTS
        """The time at which each counter is back at 0."""

    def record_failure(self, address: str, now_ns: int) -> bool:
        """Count one more refusal. False if there were too many already; then this one is not counted."""
        slot = hash(_source(address)) % _SLOTS
        drained_ns = max(self._drained_ns[slot], now_ns) + INTERVAL_NS
        if drained_ns - now_ns > BURST * INTERVAL_NS:
            return False
        self._drained_ns[slot] = drained_ns
        return True


def _source(address: str) -> bytes:
    try:
        parsed = ip_address(address.partition("%")[0])
    except ValueError:
        return address.encode(errors="replace")
    return parsed.packed if parsed.version == 4 else parsed.packed[:_NETWORK_BYTES]
