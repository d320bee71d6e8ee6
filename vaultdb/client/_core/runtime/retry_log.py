"""Logs a warning with the reason when calls keep being retried. Without it, a program that waits for the cluster would
seem to hang. Also logs the likely mistakes of a program.
"""

from __future__ import annotations

import sys
from types import FrameType

from vaultdb.runtime.clock import NS_PER_S

LOGGER = "vaultdb.client"
"""The name of the logger. Python writes its warnings to standard error unless the program configures `logging`."""
QUIET_S = 2.0
"""Shorter waits are not logged, because an ordinary leader election takes less time than this."""
_INTERVAL_S = 10.0


class RetryLog:
    """Rate-limits the retry warnings of one client, so that many waiting calls cause a single warning."""

    def __init__(self) -> None:
        self._next_ns = 0
        self._warned: set[tuple[str, int, str]] = set()

    def warn_once(self, message: str) -> None:
        """Log a likely mistake, once for each line of the program that makes it."""
        frame = sys._getframe()
        while frame.f_back is not None and is_library(frame):
            frame = frame.f_back
        if (warning := (frame.f_code.co_filename, frame.f_lineno, message)) not in self._warned:
            self._warned.add(warning)
            warn("%s:%s: %s", *warning)

    def report(self, reason: object, started_ns: int, now_ns: int, deadline_ns: int) -> None:
        """Log why a call is being retried, unless it started recently, its deadline has passed, or a warning was just
        logged.
        """
        if now_ns - started_ns < QUIET_S * NS_PER_S or now_ns < self._next_ns or deadline_ns <= now_ns:
            return
        self._next_ns = now_ns + int(_INTERVAL_S * NS_PER_S)
        left_s = (deadline_ns - now_ns) / NS_PER_S
        warn("%s; trying again for up to %.0f s", reason, max(left_s, 1))


def is_library(frame: FrameType) -> bool:
    """Return whether a frame belongs to the client, and not to the program that uses it."""
    return str(frame.f_globals.get("__name__")).startswith(("vaultdb.client.", "contextlib"))


def warn(message: str, *arguments: object) -> None:
    if sys.is_finalizing():  # Nothing can be imported any more.
        sys.stderr.write(message % arguments + "\n")
        return
    from logging import getLogger  # imported late, because few programs get here

    getLogger(LOGGER).warning(message, *arguments)
