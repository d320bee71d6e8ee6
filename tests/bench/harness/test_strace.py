"""Tests of the disk fault injection in bench/harness/strace.py."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness.strace import SyscallFault, missing_requirement

SYNCS_UNTIL_IT_FAILS = """
import os, sys
with open(sys.argv[1], "w") as file:
    while True:
        try:
            os.fdatasync(file.fileno())
        except OSError:
            os._exit(74)
"""


@pytest.mark.long
def test_a_process_that_exits_at_once_counts_as_attached(tmp_path: Path) -> None:
    """Regression: `strace does not attach` was raised if the process exited before it was seen to be traced."""
    if reason := missing_requirement():
        pytest.skip(reason)
    with subprocess.Popen([sys.executable, "-c", SYNCS_UNTIL_IT_FAILS, str(tmp_path / "file")]) as process:
        while not (tmp_path / "file").exists():
            assert process.poll() is None
        with SyscallFault(process.pid, "fdatasync", "error=EIO:when=1") as injection:
            process.wait()
    assert injection.exit_code == 74


SYNCS_ON_REQUEST = """
import os, sys, time
with open(sys.argv[1], "w") as file:
    for _ in sys.stdin:
        begun = time.monotonic()
        os.fdatasync(file.fileno())
        print(time.monotonic() - begun, flush=True)
"""


@pytest.mark.long
def test_a_call_is_late_while_it_is_injected(tmp_path: Path) -> None:
    if reason := missing_requirement():
        pytest.skip(reason)
    command = [sys.executable, "-c", SYNCS_ON_REQUEST, str(tmp_path / "file")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        orders, times = process.stdin, process.stdout
        assert orders is not None
        assert times is not None

        def sync_s() -> float:
            orders.write("go\n")
            orders.flush()
            return float(times.readline())

        sync_s()
        with SyscallFault(process.pid, "fsync,fdatasync", "delay_enter=500000") as injection:
            assert sync_s() >= 0.5
        assert "DELAYED" in injection.trace
        orders.close()
