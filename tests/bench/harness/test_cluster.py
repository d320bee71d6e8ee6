"""Killing the processes of a node: bench/harness/cluster.py."""

from __future__ import annotations

import subprocess
import sys

from bench.harness.cluster import kill_now


def test_a_process_that_died_with_its_supervisor_is_no_failure() -> None:
    """Caught: ProcessLookupError in the middle of a campaign, now and then. Here the child is gone for certain."""
    with subprocess.Popen([sys.executable, "-c", "pass"]) as child:
        child.wait()
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as supervisor:
        kill_now({"api": child.pid, "supervisor": supervisor.pid})
        assert supervisor.wait() == -9
