"""Limits the rate of failed logins per address, so that one client cannot fill the log with them."""

from __future__ import annotations

from ipaddress import ip_address

from vaultdb.runtime.clock import NS_PER_S

BURST = 20
"""The number of failed logins allowed in a burst. After that, one more is allowed every INTERVAL_NS."""
INTERVAL_NS = NS_PER_S
_SLOTS = 4_096
_NETWORK_BYTES = 8
"""The number of leading bytes that identify an IPv6 client. Failed logins are counted per /64 network, because a client
usually controls all addresses in it.
"""


class LoginThrottle:
    """A fixed number of leaky buckets. Addresses that hash to the same bucket are counted together."""

    def __init__(self) -> None:
        self._drained_ns = [0] * _SLOTS
        """For each leaky bucket, the monotonic time at which it will be empty, so that its failed logins no longer
        count.
        """

    def record_failure(self, address: str, now_ns: int) -> bool:
        """Count a failed login and return True. If the address is over its limit, count nothing and return False."""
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
