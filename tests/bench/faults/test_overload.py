"""Tests of the memory measurement in bench/faults/overload.py."""

from __future__ import annotations

import os
import subprocess
from types import SimpleNamespace

from bench.faults.overload import MemorySampler
from tests.processes import wait_until


def test_a_process_that_exits_is_reported_and_the_others_are_still_measured() -> None:
    with subprocess.Popen(["true"]) as finished:
        pids = {"storage": finished.pid, "api": os.getpid()}
    with MemorySampler(SimpleNamespace(nodes=1, pids=lambda _node: pids)) as memory:
        wait_until(lambda: memory.samples["api 0"], "the running process is measured")
    assert memory.exited == {"storage 0"}
    assert memory.peak_mb[1] == "api 0"
