"""Warns programs that have to wait for the cluster, with the reason. Otherwise a program that is silent for half a
minute would seem to hang.
"""

from __future__ import annotations

from vaultdb.runtime.clock import NS_PER_S

LOGGER = "vaultdb.client"
"""The name of the logger. Python writes its warnings to standard error unless the program configures `logging`."""
_QUIET_S = 2.0
"""Shorter waits are not reported: a leader is replaced in less time."""
_INTERVAL_S = 10.0


class RetryLog:
    """The notices of one client. Many calls that wait for the same reason cause a single warning."""

    def __init__(self) -> None:
        self._next_ns = 0

    def report(self, reason: object, started_ns: int, now_ns: int, deadline_ns: int) -> None:
        """Report that a call which began at `started_ns` is still unanswered, for this reason, and will be tried until
        `deadline_ns`.
        """
        if now_ns - started_ns < _QUIET_S * NS_PER_S or now_ns < self._next_ns or deadline_ns <= now_ns:
            return
        self._next_ns = now_ns + int(_INTERVAL_S * NS_PER_S)
        left_s = (deadline_ns - now_ns) / NS_PER_S
        warn("%s; trying again for up to %.0f s", reason, max(left_s, 1))


def warn(message: str, *arguments: object) -> None:
    from logging import getLogger  # few programs ever need it

    getLogger(LOGGER).warning(message, *arguments)
