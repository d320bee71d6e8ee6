"""Tests of how the supervisor and the launcher wait for signals."""

from __future__ import annotations

import subprocess
import sys

from vaultdb.supervisor.signals import SignalInbox

NEVER_MS = 600_000


def test_the_death_of_a_child_ends_the_wait() -> None:
    """This lets a killed process restart immediately, not at the next tick. Planted bug: no handler for SIGCHLD."""
    inbox = SignalInbox()
    try:
        child = subprocess.Popen([sys.executable, "-c", ""])
        inbox.wait(NEVER_MS)
        while child.poll() is None:  # a child of an earlier test may have ended the wait
            inbox.wait(NEVER_MS)
        assert child.returncode == 0
        assert inbox.stop_requests == 0
    finally:
        inbox.close()
