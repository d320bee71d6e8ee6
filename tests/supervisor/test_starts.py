"""Tests of a node's start history: which starts it counts, and how it explains an exit that was not recorded."""

from __future__ import annotations

import os
import signal
import threading
from pathlib import Path

import pytest

from tests.processes import PATIENCE_S
from vaultdb.errors import ExitCode
from vaultdb.supervisor import starts
from vaultdb.supervisor.starts import FILE_NAME, STARTS_MAX, StartHistory

MINUTE_MS = 60_000


class Clock:
    def __init__(self) -> None:
        self.now_ms = 1_800_000_000_000

    def __call__(self) -> int:
        return self.now_ms


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(starts, "wall_ms", clock)
    return clock


@pytest.fixture(autouse=True)
def _wait_for_a_busy_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(starts, "_WRITE_TIMEOUT_S", PATIENCE_S)


def start(directory: Path, boot: str | None = "monday") -> StartHistory:
    history = StartHistory(directory, boot)
    history.started()
    history.wait()
    return history


def test_repeated_kills_of_a_node_are_reported(tmp_path: Path, clock: Clock) -> None:
    assert start(tmp_path).stats() == {"last_hour": 1, "last_end": None}
    for _ in range(7):
        clock.now_ms += 20_000
        last = start(tmp_path)
    assert last.stats() == {"last_hour": 8, "last_end": "SIGKILL"}
    clock.now_ms += 59 * MINUTE_MS
    assert last.stats()["last_hour"] == 3
    clock.now_ms += MINUTE_MS
    assert last.stats() == {"last_hour": 0, "last_end": "SIGKILL"}


def test_a_reboot_is_reported_as_the_machine_going_down(tmp_path: Path) -> None:
    start(tmp_path)
    assert start(tmp_path, boot="tuesday").stats()["last_end"] == "the machine went down"


def test_a_node_that_exits_by_itself_records_the_reason(tmp_path: Path) -> None:
    start(tmp_path).node_ended(ExitCode.CLEAN)
    second = start(tmp_path)
    assert second.stats() == {"last_hour": 2, "last_end": "stopped"}
    second.node_ended(ExitCode.CORRUPT_DATA)
    assert start(tmp_path).stats()["last_end"] == "exit code 65 (CORRUPT_DATA)"


def test_processes_count_when_they_are_started_again(tmp_path: Path) -> None:
    node = start(tmp_path)
    for _ in range(2):
        node.process_ended(-signal.SIGSEGV)
        node.started()
    assert node.stats() == {"last_hour": 3, "last_end": "SIGSEGV"}


@pytest.mark.usefixtures("clock")
def test_the_record_is_bounded(tmp_path: Path) -> None:
    node = start(tmp_path)
    for _ in range(2 * STARTS_MAX):
        node.started()
    node.wait()
    assert node.stats()["last_hour"] == STARTS_MAX
    assert (tmp_path / FILE_NAME).stat().st_size < 20 * STARTS_MAX


@pytest.mark.parametrize("text", ["", "[]", '{"started_ms": 3, "last_end": 4}', '{"started_ms": ["x", null]}'])
def test_a_damaged_record_is_begun_anew(tmp_path: Path, text: str) -> None:
    (tmp_path / FILE_NAME).write_text(text)
    assert start(tmp_path).stats() == {"last_hour": 1, "last_end": None}


def test_a_hung_disk_does_not_block_the_caller(tmp_path: Path) -> None:
    """Planted bug: the supervisor waits for the disk, and restarts no process meanwhile."""
    node = start(tmp_path)
    hanging = (tmp_path / FILE_NAME).with_suffix(".new")
    os.mkfifo(hanging)  # it has no reader, so opening it for writing blocks
    for _ in range(3):
        node.process_ended(-signal.SIGKILL)
        node.started()
    assert node.stats() == {"last_hour": 4, "last_end": "SIGKILL"}
    os.close(os.open(hanging, os.O_RDONLY | os.O_NONBLOCK))


def test_failing_to_start_a_thread_loses_only_the_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the supervisor exits, and all the node's processes with it."""

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    node = start(tmp_path)
    with monkeypatch.context() as patches:
        patches.setattr(threading.Thread, "start", refuse)
        node.process_ended(-signal.SIGKILL)
    node.started()
    node.node_ended(ExitCode.CLEAN)
    assert start(tmp_path).stats() == {"last_hour": 3, "last_end": "stopped"}
