"""WallClock shifts the wall clock of one process, and leaves its other clocks alone."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness.wall_clock import WallClock, library
from vaultdb.runtime.clock import wall_ms

DAY_S = 86_400.0
PRINT_CLOCKS = """
import datetime, sys, threading, time
for _ in sys.stdin:
    begun = time.monotonic()
    time.sleep(0.01)
    with (condition := threading.Condition()):
        condition.wait(0.01)
    times = time.time(), time.clock_gettime(time.CLOCK_REALTIME), datetime.datetime.now().timestamp()
    print(*times, time.monotonic() - begun, flush=True)
"""


@pytest.mark.long
def test_it_jumps_while_the_process_runs(tmp_path: Path) -> None:
    if shutil.which("cc") is None:
        pytest.skip("NOT TESTED: cc not found")
    clock = WallClock(tmp_path / "clock", library(tmp_path))
    environment = {**os.environ, **clock.environment}
    with subprocess.Popen(
        [sys.executable, "-c", PRINT_CLOCKS], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for ahead_s in (0.0, DAY_S, -DAY_S + 0.25, 0.0):
            clock.set_ahead(ahead_s)
            process.stdin.write("go\n")
            process.stdin.flush()
            *times, waited_s = map(float, process.stdout.readline().split())
            for found in times:
                assert abs(found - wall_ms() / 1000 - ahead_s) < 3_600
            assert 0.02 <= waited_s < DAY_S / 2
        process.stdin.close()
