"""Tests of logging when standard error cannot be written, and of changing the log level at run time."""

from __future__ import annotations

import mmap
import os
from pathlib import Path

import pytest

from vaultdb.config import LoggingSettings
from vaultdb.runtime import logs
from vaultdb.runtime.logs import LineSink
from vaultdb.runtime.supervisor_link import SHARED_BYTES, SupervisorLink, apply_log_level


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="this system has no /dev/full")
def test_lost_lines_are_counted_and_reported(tmp_path: Path) -> None:
    """Logging never raises. Once writes succeed again, the sink first reports the number of lost lines. That report
    starts on a new line, even if the full disk left a partial one.

    Planted bug: a sink that raises OSError.
    """
    path = tmp_path / "log"
    path.write_text("whole\nhalf a li")
    fd = os.open("/dev/full", os.O_WRONLY)
    try:
        sink = LineSink(fd, lambda lost: f"{lost} lost")
        for line in ("one", "two", "three"):
            sink.msg(line)
        assert sink.lost == 3
        file_fd = os.open(path, os.O_WRONLY | os.O_APPEND)
        os.dup2(file_fd, fd)
        os.close(file_fd)
        sink.info("four")
        sink.error("five")
        assert sink.lost == 0
    finally:
        os.close(fd)
    assert path.read_text().splitlines() == ["whole", "half a li", "3 lost", "four", "five"]


def test_logging_to_a_closed_descriptor_counts_the_line_as_lost() -> None:
    fd = os.open(os.devnull, os.O_WRONLY)
    os.close(fd)
    sink = LineSink(fd, str)
    sink.warning("nobody reads this")
    assert sink.lost == 1


@pytest.mark.usefixtures("_quiet_logs")
def test_a_log_level_change_applies_to_all_processes_until_the_node_restarts(capfd: pytest.CaptureFixture[str]) -> None:
    """Planted bugs: only the api process applies the new level; a restarted process reverts to the configured level."""
    log = logs.logger("test")
    heartbeats, heartbeat_fd = os.pipe()
    with mmap.mmap(-1, SHARED_BYTES) as shared, mmap.mmap(-1, SHARED_BYTES) as of_next_start:
        SupervisorLink(heartbeat_fd, os.getppid(), shared).set_log_level("debug")
        log.debug("by who was told")
        for apply_level in (
            SupervisorLink(heartbeat_fd, os.getppid(), shared).heartbeat,
            lambda: apply_log_level(shared),
        ):
            logs.configure(LoggingSettings())
            log.debug("before")
            apply_level()
            log.debug("after")
        logs.configure(LoggingSettings())
        apply_log_level(of_next_start)
        log.debug("next start")
    os.close(heartbeats)
    os.close(heartbeat_fd)
    written = capfd.readouterr().err
    assert [written.count(word) for word in ("by who was told", "before", "after", "next start")] == [1, 0, 2, 0]
