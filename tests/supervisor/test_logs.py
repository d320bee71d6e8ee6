"""Tests of logging when standard error cannot be written, and of changing the log level at run time."""

from __future__ import annotations

import contextlib
import json
import logging
import mmap
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

import pytest

from tests.processes import PATIENCE_S
from vaultdb.config import LoggingSettings
from vaultdb.runtime import line_sink, logs
from vaultdb.runtime.line_sink import LineSink
from vaultdb.runtime.supervisor_link import SHARED_BYTES, SupervisorLink, apply_log_level


@pytest.fixture(autouse=True)
def _patient_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(line_sink, "_FLUSH_S", PATIENCE_S)


@pytest.fixture(params=["pipe", "non-blocking pipe", "socket", "terminal"])
def output(request: pytest.FixtureRequest) -> Iterator[tuple[TextIO, int]]:
    """The reading end of an output, and the descriptor of its writing end."""
    if request.param == "socket":
        read_fd, fd = (end.detach() for end in socket.socketpair())
    else:
        read_fd, fd = os.openpty() if request.param == "terminal" else os.pipe()
    os.set_blocking(fd, request.param != "non-blocking pipe")
    with open(fd, "wb"), open(read_fd, encoding="utf-8") as reader:
        yield reader, fd


def test_a_blocked_output_drops_audit_events_last_and_counts_all_losses(
    output: tuple[TextIO, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, fd = output
    monkeypatch.setattr(logs, "_STDERR", fd)
    logs.configure(LoggingSettings(), node="node0")
    count, text = 1_000, "x" * 10_000
    for number in range(count):
        logs.logger("ordinary").info(text, number=number)
        logs.audit_logger().info(text, number=number)
    kept: dict[str, list[int]] = {"ordinary": [], "audit": []}
    lost = lost_audit = 0
    while sum(map(len, kept.values())) + lost < 2 * count:
        event = json.loads(reader.readline())
        assert event["node"] == "node0"
        if "lost" in event:
            lost, lost_audit = lost + event["lost"], lost_audit + event["lost_audit"]
        else:
            kept[event["component"]].append(event["number"])
    assert 50 <= len(kept["ordinary"]) == count - lost + lost_audit < 100
    assert 700 < len(kept["audit"]) == count - lost_audit < count
    assert kept["audit"][:700] == list(range(700))
    logging.Logger("a library").warning("its warnings take the same way")
    assert reader.readline() == "its warnings take the same way\n"


def test_an_output_that_is_read_loses_nothing(output: tuple[TextIO, int], monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the caller does not wait for the thread, and fills the buffer."""
    reader, fd = output
    monkeypatch.setattr(line_sink, "BUFFER_BYTES", 1)
    monkeypatch.setattr(line_sink, "_BLOCKED_S", PATIENCE_S)
    lines, received = [f"{number:1000}" for number in range(500)], list[str]()
    thread = threading.Thread(target=lambda: received.extend(reader.readline()[:-1] for _ in lines), daemon=True)
    thread.start()
    sink = LineSink(fd, "{} {}".format)
    for line in lines:
        sink.write(line)
    thread.join(PATIENCE_S)
    assert received == lines


_BUFFERING_PROGRAM = """
import os, sys, threading
from vaultdb.runtime import line_sink
sink = line_sink.LineSink(2, "{} {}".format)
if sys.argv[1] == "no threads":
    threading.stack_size(1 << 60)
if sys.argv[1] == "read":
    line_sink._FLUSH_S = 600
for number in range(500):
    sink.write(f"{number:1000}")
if os.fork():
    os.wait()
    print("buffered", flush=True)
"""


@pytest.mark.parametrize("case", ["read", "never read", "no threads"])
def test_buffered_lines_are_flushed_once_at_exit_with_a_deadline(case: str) -> None:
    command = [sys.executable, "-Wignore", "-c", _BUFFERING_PROGRAM, case]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline() == b"buffered\n"
        if case != "read":
            assert process.wait(PATIENCE_S) == 0
        numbers = [*map(int, process.stderr)]
    assert numbers == list(range(500 if case == "read" else max(1, len(numbers))))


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
        sink = LineSink(fd, lambda lost, _: f"{lost} lost")
        for line in ("one", "two", "three"):
            sink.write(line)
        sink.flush()
        assert sink.lost == 3
        file_fd = os.open(path, os.O_WRONLY | os.O_APPEND)
        os.dup2(file_fd, fd)
        os.close(file_fd)
        sink.write("four")
        sink.write("five")
        sink.flush()
        assert sink.lost == 0
    finally:
        os.close(fd)
    assert path.read_text().splitlines() == ["whole", "half a li", "3 lost", "four", "five"]


def test_logging_to_a_closed_descriptor_counts_the_line_as_lost() -> None:
    fd = os.open(os.devnull, os.O_WRONLY)
    os.close(fd)
    sink = LineSink(fd, "{} {}".format)
    sink.write("nobody reads this")
    sink.flush()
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


def test_an_exception_from_a_signal_handler_does_not_leave_the_sink_locked() -> None:
    """The api process interrupts an extension that blocks its loop, which may be logging at that moment."""
    previous = signal.signal(signal.SIGVTALRM, signal.default_int_handler)
    try:
        with open(os.devnull, "wb") as null:
            sink = LineSink(null.fileno(), "{} {}".format)
            for _ in range(100):
                with contextlib.suppress(KeyboardInterrupt):
                    signal.setitimer(signal.ITIMER_VIRTUAL, 0.001)
                    for _ in range(1_000_000):
                        sink.flush()
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)
    with pytest.raises(RuntimeError, match="un-acquired"):
        sink._changed.release()
