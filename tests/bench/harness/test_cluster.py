"""Tests of how bench/harness/cluster.py kills the processes of a node."""

from __future__ import annotations

import subprocess
import sys

from bench.harness.cluster import kill_now


def test_a_process_that_died_with_its_supervisor_is_no_failure() -> None:
    """Regression: campaigns occasionally failed with ProcessLookupError. In this test, the child has always exited
    before it is killed.
    """
    with subprocess.Popen([sys.executable, "-c", "pass"]) as child:
        child.wait()
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as supervisor:
        kill_now({"api": child.pid, "supervisor": supervisor.pid})
        assert supervisor.wait() == -9
