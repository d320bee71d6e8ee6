"""Tests of a real supervisor process with fake children: crashes, hangs, refused starts, shutdown and cleanup."""

from __future__ import annotations

import json
import os
import resource
import signal
import stat
import subprocess
import termios

import psutil
import pytest

from tests.processes import PATIENCE_S, wait_until
from tests.supervisor.conftest import NodeFactory, RunningNode
from vaultdb.errors import ExitCode
from vaultdb.runtime.clock import sleep_ms
from vaultdb.supervisor.open_files import OPEN_FILES_MAX
from vaultdb.supervisor.starts import FILE_NAME
from vaultdb.supervisor.supervisor import STOP_ORDER

pytestmark = [pytest.mark.system, pytest.mark.long]

LONG_MS = 600_000
"""A duration longer than any test."""
SILENCE_MS = 4_000
"""A healthy process sends a heartbeat every 20 ms, and stays within this timeout even on a busy machine."""


def restarts_to(node: RunningNode, name: str, count: int) -> None:
    wait_until(lambda: len(node.starts(name)) == count, f"{name} started {count} times; log:\n{node.log}")


def stop(node: RunningNode) -> int:
    node.supervisor.send_signal(signal.SIGTERM)
    return node.wait_for_exit()


def test_processes_have_names_and_start_in_order(start_node: NodeFactory) -> None:
    """`ps` shows each process's role. The api, which accepts requests, is forked last, but any child may run first."""
    names = ("consensus", "storage", "api")
    node = start_node()
    node.wait_until_running()
    wait_until(lambda: all(node.starts(name) for name in names), "all three have begun")
    titles = [" ".join(psutil.Process(entry["pid"]).cmdline()).strip() for entry in node.status["processes"]]
    assert titles == [f"vaultdb node0 {name}" for name in ("supervisor", *names)]
    pids = [node.starts(name)[0][0] for name in names]
    assert pids == sorted(pids, key=lambda pid: (pid - node.supervisor.pid) % 2**32)  # pids wrap around


@pytest.mark.parametrize("name", STOP_ORDER)
def test_a_killed_process_is_restarted_at_once(start_node: NodeFactory, name: str) -> None:
    """The first restart has no backoff, and the other processes are not affected."""
    node = start_node(backoff_min_ms=LONG_MS, backoff_max_ms=LONG_MS)
    node.wait_until_running()
    others = [node.process(other)["pid"] for other in STOP_ORDER if other != name]
    os.kill(node.process(name)["pid"], signal.SIGKILL)
    restarts_to(node, name, 2)
    wait_until(lambda: node.process(name)["restarts"] == 1, f"the status tells the restart: {node.status}")
    assert node.process(name)["last_exit"] == -signal.SIGKILL
    assert [node.process(other)["pid"] for other in STOP_ORDER if other != name] == others


def test_a_silent_process_is_killed_and_restarted(start_node: NodeFactory) -> None:
    """A hung process, simulated with SIGSTOP, sends no heartbeats, and only SIGKILL can end it."""
    node = start_node(silence_timeout_ms=SILENCE_MS)
    node.wait_until_running()
    os.kill(node.process("storage")["pid"], signal.SIGSTOP)
    restarts_to(node, "storage", 2)
    assert "storage is not responding; killing it" in node.log
    assert len(node.starts("consensus")) == len(node.starts("api")) == 1


def test_the_system_call_that_a_process_hung_in_is_reported(start_node: NodeFactory) -> None:
    """Promise: the log and the status name the system call and the file.

    Planted bug: no cause is reported, as for any other kill -9.
    """
    node = start_node({"consensus": "hangs"}, silence_timeout_ms=SILENCE_MS)
    restarts_to(node, "consensus", 2)
    wait_until(lambda: node.process("consensus").get("state") == "running", "it runs again")
    pipe = f"waiting for read of {node.directory}/consensus.pipe"
    assert f"s while it was {pipe}" in node.process("consensus")["last_words"]
    results = [json.loads(line) for line in node.log.splitlines()]
    assert [line["activity"] for line in results if line["event"] == "consensus is not responding; killing it"] == [
        pipe
    ]


def test_pausing_the_supervisor_does_not_kill_any_process(start_node: NodeFactory) -> None:
    """Heartbeats missed while the machine was suspended or the supervisor was stopped do not mean that a child hangs.

    Planted bug: the supervisor ignores its own pause when it checks for missed heartbeats.
    """
    node = start_node(silence_timeout_ms=SILENCE_MS)
    node.wait_until_running()
    for child in STOP_ORDER:
        os.kill(node.process(child)["pid"], signal.SIGSTOP)
    node.supervisor.send_signal(signal.SIGSTOP)
    wait_until(lambda: psutil.Process(node.supervisor.pid).status() == psutil.STATUS_STOPPED, "the supervisor stopped")
    sleep_ms(SILENCE_MS + 200)
    written = node.node.supervisor_status_path.stat().st_mtime_ns
    node.supervisor.send_signal(signal.SIGCONT)
    wait_until(lambda: node.node.supervisor_status_path.stat().st_mtime_ns > written, "the supervisor turns again")
    for child in STOP_ORDER:
        os.kill(node.process(child)["pid"], signal.SIGCONT)
    seen = node.node.supervisor_status_path.stat().st_mtime_ns
    wait_until(lambda: node.node.supervisor_status_path.stat().st_mtime_ns > seen, "it turns once more")
    assert [len(node.starts(name)) for name in STOP_ORDER] == [1, 1, 1], node.log


def test_a_crash_loop_ends_the_node_loudly(start_node: NodeFactory) -> None:
    """A process that always fails is not restarted forever. The node exits with its code, and logs the reason last."""
    node = start_node({"storage": "fails_orphaned"}, crash_loop_restarts=3, backoff_min_ms=1)
    assert node.wait_for_exit() == ExitCode.ORPHANED
    last = json.loads(node.log.splitlines()[-1])
    assert last["event"] == "node failed"
    assert "the storage process crashed 4 times" in last["error"]
    assert len(node.starts("storage")) == 4
    assert not node.live_processes()


@pytest.mark.parametrize(
    ("behaviour", "reason"), [("disk_full", "No space left"), ("disk_fails", "Input/output error")]
)
def test_a_full_or_failing_disk_does_not_end_the_node(start_node: NodeFactory, behaviour: str, reason: str) -> None:
    """Restarts continue past the crash-loop limit, the other processes keep running, and the status shows the reason.

    Caught by `make chaos`: a failed directory sync during storage startup was treated as a bug.
    """
    node = start_node({"storage": behaviour}, crash_loop_restarts=2, backoff_min_ms=1, backoff_max_ms=20)
    wait_until(lambda: len(node.starts("storage")) > 10, f"storage is tried again and again; log:\n{node.log}")
    wait_until(lambda: reason in str(node.process("storage").get("last_words")), "the status has the reason")
    wait_until(lambda: node.starts("consensus") and node.starts("api"), "the others have begun")
    assert len(node.starts("consensus")) == len(node.starts("api")) == 1
    assert stop(node) == 0


def test_an_unwritable_log_does_not_stop_any_process(start_node: NodeFactory) -> None:
    """Every log write fails with ENOSPC, but the supervisor and its children keep running, and restarts still work.

    Planted bug: a log sink that raises.
    """
    node = start_node()
    node.wait_until_running()
    assert stop(node) == 0
    with open("/dev/full", "w") as full:
        node.supervisor = node.spawn(stdout=full, stderr=full)
    node.wait_until_running()
    os.kill(node.process("storage")["pid"], signal.SIGKILL)
    restarts_to(node, "storage", 3)
    assert stop(node) == 0
    assert not node.live_processes()


def test_a_paused_terminal_does_not_stop_any_process(start_node: NodeFactory) -> None:
    node = start_node()
    node.wait_until_running()
    assert stop(node) == 0
    screen, fd = os.openpty()
    with open(screen, "rb"), open(fd, "w") as terminal:
        termios.tcflow(terminal, termios.TCOOFF)
        node.supervisor = node.spawn(stdout=terminal, stderr=terminal)
        node.wait_until_running()
        os.kill(node.process("storage")["pid"], signal.SIGKILL)
        restarts_to(node, "storage", 3)
        assert stop(node) == 0


def test_a_loop_of_clean_exits_is_a_failure_too(start_node: NodeFactory) -> None:
    node = start_node({"api": "fails_clean"}, crash_loop_restarts=2, backoff_min_ms=1)
    assert node.wait_for_exit() == ExitCode.BROKEN_INVARIANT
    assert not node.live_processes()


def test_an_incurable_exit_code_ends_the_node_at_once(start_node: NodeFactory) -> None:
    """A process that finds corrupt data is not restarted. Its error is logged, and the node exits with its code."""
    node = start_node({"consensus": "corrupt"})
    assert node.wait_for_exit() == ExitCode.CORRUPT_DATA
    lines = [json.loads(line) for line in node.log.splitlines()]
    assert any("record 17 of node0 is damaged" in line.get("error", "") for line in lines)
    assert "CORRUPT_DATA" in lines[-1]["error"]
    assert len(node.starts("consensus")) == 1
    assert node.status["state"] == "failed"
    assert "record 17 of node0 is damaged" in node.status["reason"]
    assert [path.name for path in node.node.runtime_dir.iterdir()] == ["supervisor.json"]
    assert not node.live_processes()


def test_an_unexpected_exception_is_logged_with_its_traceback(start_node: NodeFactory) -> None:
    node = start_node({"api": "bug"}, crash_loop_restarts=1)
    assert node.wait_for_exit() == ExitCode.BROKEN_INVARIANT
    assert "ZeroDivisionError: a planted bug" in node.log
    assert "Traceback" in node.log


def test_a_second_owner_is_refused(start_node: NodeFactory) -> None:
    """Two supervisors on one data directory would let one node vote twice. The first supervisor is not affected."""
    node = start_node()
    node.wait_until_running()
    second = node.spawn(stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    _, errors = second.communicate(timeout=PATIENCE_S)
    assert second.returncode == ExitCode.ALREADY_OWNED
    assert f"is in use by pid {node.supervisor.pid}" in errors
    assert len(node.starts("api")) == 1
    assert node.node.supervisor_status_path.exists()
    assert stat.S_IMODE(node.node.lock_path.stat().st_mode) == 0o600


def test_children_keep_the_lock_of_a_dead_supervisor(start_node: NodeFactory) -> None:
    """The children inherit the lock's descriptor, so a new supervisor is refused while any of them is alive."""
    node = start_node()
    node.wait_until_running()
    holders = [
        entry["pid"]
        for entry in node.status["processes"]
        if any(file.path == str(node.node.lock_path) for file in psutil.Process(entry["pid"]).open_files())
    ]
    assert len(holders) == 4


def test_a_child_holds_only_its_own_pipe(start_node: NodeFactory) -> None:
    """If a sibling keeps a pipe open, the death of the pipe's owner goes unnoticed.

    Planted bug: `_release_in_child` closes nothing.
    """
    node = start_node()
    node.wait_until_running()
    os.kill(node.process("consensus")["pid"], signal.SIGKILL)
    restarts_to(node, "consensus", 2)
    wait_until(lambda: [line[1] for line in node.events].count("pipes") == 4, "every start counted its pipes")
    assert [line[2] for line in node.events if line[1] == "pipes"] == ["1"] * 4, node.events


@pytest.mark.parametrize("behaviour", ["steady", "silent"])
def test_a_killed_supervisor_leaves_no_children(start_node: NodeFactory, behaviour: str) -> None:
    """kill -9 of the supervisor ends its children, even hung ones, and a new supervisor can start immediately."""
    node = start_node(dict.fromkeys(STOP_ORDER, behaviour))
    wait_until(lambda: len(node.live_processes()) == 3, "three children run")
    node.supervisor.send_signal(signal.SIGKILL)
    node.supervisor.wait()
    wait_until(lambda: not node.live_processes(), "the children are gone")
    node.behaviours = {}
    node.start()
    node.wait_until_running()
    assert stop(node) == 0


def test_a_clean_stop_has_an_order_and_leaves_nothing(start_node: NodeFactory) -> None:
    """The api stops first, then consensus, then storage, and the exit code is 0.

    No process, socket file or runtime directory remains, and the lock is released.
    """
    node = start_node()
    node.wait_until_running()
    assert stop(node) == 0
    assert tuple(line[0] for line in node.events if line[1] == "stopping") == STOP_ORDER
    assert not node.live_processes()
    assert not node.node.runtime_dir.exists()
    assert not node.node.config.runtime_dir.exists()
    node.start()
    node.wait_until_running()


def test_a_stop_while_starting_works(start_node: NodeFactory) -> None:
    """SIGTERM during startup results in a clean stop."""
    node = start_node()
    wait_until(lambda: node.node.runtime_dir.exists(), "the supervisor takes signals soon")
    wait_until(lambda: node.starts("consensus") or node.supervisor.poll() is not None, "the first child runs")
    assert stop(node) == 0
    assert not node.live_processes()
    assert not node.node.runtime_dir.exists()


def test_a_late_process_is_killed(start_node: NodeFactory) -> None:
    """A process that ignores SIGTERM cannot hold up the stop, and the others still stop in order."""
    node = start_node({"api": "stubborn"}, stop_deadline_ms=len(STOP_ORDER) * SILENCE_MS)
    wait_until(lambda: len(node.starts("storage")) == 1 and ["api", "stubborn"] in node.events, "all run")
    assert stop(node) == 0
    assert "api did not stop in time" in node.log
    assert [line[0] for line in node.events if line[1] == "stopping"] == ["consensus", "storage"]
    assert not node.live_processes()


def test_status_file_is_private_and_whole(start_node: NodeFactory) -> None:
    """The status lists each process's identity, uptime, restarts, memory and CPU use for `status` and the monitor.

    Other users cannot read it.
    """
    node = start_node()
    node.wait_until_running()
    wait_until(lambda: all(entry["pss_bytes"] > 0 for entry in node.status["processes"]), "memory was sampled")
    record = node.status
    assert (record["node"], record["id"], record["state"]) == ("node0", 0, "running")
    assert record["pid"] == node.supervisor.pid
    assert record["create_time"] == psutil.Process(node.supervisor.pid).create_time()
    for entry in record["processes"]:
        assert entry["rss_bytes"] >= entry["pss_bytes"] > 0
        assert entry["uptime_s"] >= 0
        assert entry["last_exit"] is None
    assert stat.S_IMODE(node.node.runtime_dir.stat().st_mode) == 0o700
    assert stat.S_IMODE(node.node.supervisor_status_path.stat().st_mode) == 0o600


@pytest.mark.usefixtures("cold_start")  # a fork would inherit the limit of the fork server
def test_every_process_gets_the_maximum_open_file_limit(start_node: NodeFactory) -> None:
    """Otherwise, the database and the log would be restricted to the login's soft limit, which is often 1,024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
    try:
        node = start_node()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    node.wait_until_running()
    limits = {psutil.Process(entry["pid"]).rlimit(psutil.RLIMIT_NOFILE) for entry in node.status["processes"]}
    wanted = OPEN_FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES_MAX)
    assert limits == {(wanted, hard)}


def test_an_open_runtime_directory_is_refused(start_node: NodeFactory) -> None:
    """A directory that another user owns or can access could contain fake sockets, so the node refuses to start."""
    node = start_node()
    node.wait_until_running()
    assert stop(node) == 0
    base = node.directory / f"vaultdb-{os.getuid()}"
    base.mkdir(exist_ok=True)
    base.chmod(0o755)
    node.start()
    assert node.wait_for_exit() == ExitCode.CONFIG
    assert "its mode is 0755, but must be 0700" in node.log
    base.rmdir()
    base.symlink_to(node.directory)
    node.start()
    assert node.wait_for_exit() == ExitCode.CONFIG
    assert "is not a directory" in node.log


def test_the_status_reports_how_often_a_killed_node_was_started(start_node: NodeFactory) -> None:
    """Planted bug: the count is kept only in memory, so it is reset whenever the node is killed."""
    node = start_node()
    node.wait_until_running()
    wait_until((node.node.data_dir / FILE_NAME).exists, "the start is recorded")
    node.supervisor.kill()
    node.wait_for_exit()
    wait_until(lambda: not node.live_processes(), "the children are gone")
    node.start()
    node.wait_until_running()
    wait_until(lambda: node.status.get("starts") == {"last_hour": 2, "last_end": "SIGKILL"}, f"{node.status}")
    os.kill(node.process("api")["pid"], signal.SIGTERM)
    wait_until(lambda: node.status["starts"] == {"last_hour": 3, "last_end": "exit code 0 (CLEAN)"}, f"{node.status}")
