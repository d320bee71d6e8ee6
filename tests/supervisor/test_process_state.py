"""Tests of how the supervisor asks the kernel what an unresponsive process is waiting for."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes import wait_until
from vaultdb.supervisor import process_state

_READ = "open(sys.argv[1], 'r+b', buffering=0).read(1)"
"""Code that reads from a named pipe that is never written to, and so blocks as it would on a hung disk."""


@pytest.mark.parametrize(
    ("program", "activity"),
    [
        (f"import sys; {_READ}", "waiting for read of {path}"),
        (
            f"import sys, threading; t = threading.Thread(target=lambda: {_READ}); t.start(); t.join()",
            "waiting for read of {path}",
        ),
        ("input()", "waiting"),
        ("while True: pass", "busy"),
        ("import os, signal; os.kill(os.getpid(), signal.SIGSTOP)", "stopped by a signal"),
    ],
    ids=["disk", "thread", "pipe", "loop", "stop"],
)
def test_the_current_activity_of_a_process_is_reported(tmp_path: Path, program: str, activity: str) -> None:
    """Promise: the system call and the file are reported for a process that is blocked on a disk, even if its main
    thread is only waiting for the blocked thread.
    """
    path = tmp_path / "pipe"
    os.mkfifo(path)
    expected = activity.format(path=path)
    process = subprocess.Popen([sys.executable, "-c", program, str(path)], stdin=subprocess.PIPE)
    try:
        wait_until(lambda: process_state.activity(process.pid) == expected, expected)
    finally:
        process.send_signal(signal.SIGKILL)
        process.communicate()
    assert process_state.activity(process.pid) == ""
