"""Tests of the launcher with real processes: starting, inspecting and stopping a cluster, errors, and cleanup."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner, Result

from tests.cluster.conftest import PROJECT, ClusterFactory, LaunchedCluster
from tests.processes import PATIENCE_S, set_the_clock, wait_until
from vaultdb import config
from vaultdb.cli import Setting, cli
from vaultdb.cluster import view
from vaultdb.cluster.launcher import node_control
from vaultdb.cluster.launcher.children import LaunchedNode
from vaultdb.errors import ExitCode
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.supervisor.identity import ProcessIdentity
from vaultdb.supervisor.ownership import DataLock

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_foreground_cluster_starts_and_stops(cluster: LaunchedCluster, number: signal.Signals) -> None:
    """`start` announces a serving cluster. After Ctrl-C, SIGTERM or a closed terminal, it exits with status 0 and
    leaves no processes or runtime files.
    """
    launcher = cluster.start()
    wait_until(lambda: len(cluster.live_processes()) == 3 * 4 + 2, "the nodes, the launcher and the monitor run")
    code, output = cluster.finish(launcher, number)
    assert code == 0, output
    assert "Traceback" not in output
    assert not cluster.live_processes()
    assert not cluster.runtime_files


def test_start_is_the_default_command(cluster: LaunchedCluster) -> None:
    launcher = cluster.announced(cluster.launch())
    assert cluster.finish(launcher, signal.SIGINT)[0] == 0


def test_every_process_has_a_name(cluster: LaunchedCluster) -> None:
    """`ps` shows titles for the launcher, the monitor, and the four processes of each node."""
    cluster.start()
    titles = sorted(" ".join(process.cmdline()).strip() for process in cluster.live_processes())
    expected = [f"vaultdb node{i} {name}" for i in range(3) for name in ("api", "consensus", "storage", "supervisor")]
    assert titles == ["vaultdb launcher", "vaultdb monitor", *expected]


def test_other_commands_respect_a_reduced_node_count(cluster: LaunchedCluster) -> None:
    """After --nodes 2, `status` and `stop` act on the running nodes, not on all nodes in the configuration file."""
    launcher = cluster.start("--nodes", "2")
    record = cluster.status()
    assert [node["node"] for node in record["nodes"]] == ["node0", "node1"]
    assert record["serves"]
    assert record["leader"] == "node0"
    stopped = cluster.command("stop")
    assert (stopped.returncode, stopped.stdout) == (0, "The cluster is stopped.\n")
    assert cluster.finish(launcher)[0] == 0
    assert not cluster.live_processes()
    assert not cluster.runtime_files


def test_status_lists_nodes_and_processes(cluster: LaunchedCluster) -> None:
    """The tables show role, term, commit index, applied index, pid, uptime, restarts and memory. The exit status shows
    whether the cluster serves.
    """
    cluster.start()
    result = cluster.command("status")
    assert result.returncode == 0, result.stdout
    for words in (
        "node2",
        "follower",
        "leader",
        "17",
        "16",
        "supervisor",
        "uptime",
        "restarts",
        "MiB",
        "The cluster is available",
    ):
        assert words in result.stdout
    assert str(cluster.supervisor_of("node1")) in result.stdout


def test_detached_start_returns_when_the_cluster_serves(cluster: LaunchedCluster) -> None:
    """The command returns, and the cluster keeps running without a terminal until `stop`."""
    started = cluster.command("start", "--detach")
    assert started.returncode == 0, started.stderr
    assert re.search(r"To stop it: python3 \S+\.py stop", started.stdout)
    cluster.wait_until_started()
    assert cluster.command("status").returncode == 0
    launcher = psutil.Process(cluster.supervisor_of("node0")).ppid()
    assert psutil.Process(launcher).terminal() is None
    identity = ProcessIdentity.of(launcher)
    assert cluster.command("stop").returncode == 0
    assert not identity.is_alive()
    assert not cluster.live_processes()
    assert not cluster.runtime_files


def test_forked_processes_keep_nothing_of_the_launcher(cluster: LaunchedCluster) -> None:
    """A supervisor holds only its signal pipe and three heartbeat pipes, and the monitor only its own heartbeat pipe.
    Neither holds a socket.

    Planted bugs: a child keeps the control socket, the monitor's pipe, or the pipe of the detached start.
    """
    assert cluster.command("start", "--detach").returncode == 0
    cluster.wait_until_started()
    os.kill(cluster.starts("monitor", "monitor")[0], signal.SIGKILL)
    wait_until(lambda: len(cluster.starts("monitor", "monitor")) == 2, "the monitor runs again")
    cluster.restart("node1")
    monitor = cluster.starts("monitor", "monitor")[1]
    expected = {monitor: {"pipe": 1}, **{cluster.supervisor_of(f"node{i}"): {"pipe": 5} for i in range(3)}}
    assert {pid: pipes_and_sockets(pid) for pid in expected} == expected


def pipes_and_sockets(pid: int) -> Counter[str]:
    kinds = []
    for fd in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):  # closed meanwhile
            kinds.append(os.readlink(f"/proc/{pid}/fd/{fd}").partition(":")[0])
    return Counter(kind for kind in kinds if kind in ("pipe", "socket"))


def test_detached_start_reports_why_it_failed(cluster: LaunchedCluster) -> None:
    cluster.behave({"node1 consensus": "corrupt", "node2 consensus": "corrupt"})
    started = cluster.command("start", "--detach")
    assert started.returncode == 1
    assert "record 17 of node" in started.stderr
    assert not cluster.live_processes()
    assert not cluster.runtime_files


def test_a_second_start_is_refused(cluster: LaunchedCluster) -> None:
    """A second launcher on the same data fails with the owner's pid in its message, and the first cluster is
    unaffected.
    """
    launcher = cluster.start()
    second = cluster.command("start")
    assert second.returncode == 1
    *_, advice = second.stderr.partition(f"Error: {cluster.data.resolve()} is in use by pid {launcher.pid}: ")
    assert (
        advice == "the cluster is already running; use `vaultdb status` to inspect it, or `vaultdb stop` to stop it\n"
    )
    assert cluster.status()["serves"]
    assert cluster.finish(launcher, signal.SIGINT)[0] == 0


def test_a_single_node_and_a_cluster_do_not_share_data(cluster: LaunchedCluster) -> None:
    """`node` and `start` respect each other's lock."""
    single = cluster.launch("node", "--id", "1")
    wait_until(lambda: len(cluster.starts("node1", "api")) == 1, "the node runs")
    started = cluster.command("start")
    assert started.returncode == 1
    assert f"node1 is in use by pid {single.pid}" in started.stderr
    again = cluster.command("node", "--id", "1")
    assert again.returncode == ExitCode.ALREADY_OWNED
    assert cluster.finish(single, signal.SIGTERM)[0] == 0
    assert not cluster.live_processes()
    assert not cluster.runtime_files


def test_a_stale_record_whose_pid_belongs_to_another_process(cluster: LaunchedCluster) -> None:
    """After a crash, the recorded pids may have been reused by other processes. `stop` and `kill` do not signal
    those.
    """
    launcher = cluster.start()
    wait_until(lambda: sum(path.suffix == ".json" for path in cluster.runtime_files) == 4, "every status file")
    files = {path: path.read_text() for path in cluster.runtime_files if path.suffix == ".json"}
    cluster.finish(launcher, signal.SIGTERM)
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as stranger:
        for path, text in files.items():
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            record = json.loads(text)
            for entry in [record, *record.get("processes", [])]:
                entry.update(pid=stranger.pid, create_time=psutil.Process(stranger.pid).create_time() - 100)
            path.write_text(json.dumps(record))
        assert cluster.command("stop").stdout == "Nothing is running here.\n"
        assert "node0 is not running" in cluster.command("kill", "node0").stderr
        assert cluster.command("status").returncode == 1
        assert stranger.poll() is None
        again = cluster.start()
        assert stranger.poll() is None
        stranger.communicate()
    assert cluster.finish(again, signal.SIGTERM)[0] == 0
    assert not cluster.runtime_files


@pytest.mark.parametrize("how", [[], ["--detach"]])
def test_ports_in_use_are_all_reported_and_nothing_starts(cluster: LaunchedCluster, how: list[str]) -> None:
    """One message gives the operating system's error for each port, and no directory, lock or log is left behind."""
    with socket.create_server(("127.0.0.1", cluster.ports[0])), socket.create_server(("127.0.0.1", cluster.ports[7])):
        started = cluster.command("start", *how)
    assert started.returncode == 1
    taken = [f"127.0.0.1:{cluster.ports[0]} (node0 http)", f"127.0.0.1:{cluster.ports[7]} (node2 peer)"]
    me = f"{psutil.Process().name()} (pid {os.getpid()})"
    message = f"{', '.join(taken)}: Address already in use by {me}"
    assert started.stderr == f"Error: cannot listen on {message}\n"
    assert not cluster.data.exists()
    assert not cluster.events
    assert not cluster.runtime_files


def test_a_node_that_fails_at_once_stops_the_start(cluster: LaunchedCluster) -> None:
    """The launcher reports why the processes failed, stops the other nodes, and exits with a non-zero status."""
    cluster.behave({"node1 storage": "corrupt", "node2 storage": "corrupt"})
    started = cluster.command("start")
    assert started.returncode == 1
    assert "the cluster did not start: node" in started.stderr
    assert "ended with exit code 65 (CORRUPT_DATA)" in started.stderr
    assert " is damaged" in started.stderr
    assert not cluster.live_processes()
    assert not cluster.runtime_files


def test_a_node_with_damaged_data_does_not_keep_the_others_down(cluster: LaunchedCluster) -> None:
    """If one disk is damaged, for example by a power cut, the majority serves and the output says how to repair the
    node.

    Planted bug: the start is aborted as soon as any node exits.
    """
    cluster.behave({"node1 storage": "corrupt"})
    started = cluster.launch("start")
    assert started.stdout is not None
    messages = []
    for line in started.stdout:
        messages.append(line)
        if "Ctrl-C stops" in line:
            break
    assert "it stays down until you run `vaultdb rebuild node1`" in "".join(messages)
    output = cluster.command("status").stdout
    assert "record 17 of node1 is damaged" in output
    assert cluster.finish(started, signal.SIGTERM)[0] == 0


def test_the_reason_of_a_failed_start_needs_no_log(cluster: LaunchedCluster) -> None:
    """The reason is reported even if a full disk prevents logging. Planted bug: the reason is read from the log."""
    cluster.behave({"node1 storage": "corrupt", "node2 storage": "corrupt"})
    for node in ("node1", "node2"):
        log = cluster.data / node / f"{node}.log"
        log.parent.mkdir(parents=True)
        log.symlink_to("/dev/full")
    started = cluster.command("start")
    assert started.returncode == 1
    assert "ended with exit code 65 (CORRUPT_DATA): storage: record 17 of node" in started.stderr


def test_status_does_not_mistake_a_foreign_node_for_its_cluster(cluster: LaunchedCluster, tmp_path: Path) -> None:
    """For another data directory with the same ports, `status` reports nothing running, although nodes respond
    there.
    """
    cluster.start()
    assert cluster.status()["launcher"]["pid"] == psutil.Process(cluster.supervisor_of("node0")).ppid()
    other = cluster.command("status", "--data", str(tmp_path))
    assert other.returncode == 1
    assert f"Nothing is running on this machine with the data directory {tmp_path}." in other.stdout
    record = json.loads(cluster.command("status", "--data", str(tmp_path), "--json").stdout)
    assert (record["serves"], record["launcher"]) == (False, None)
    assert {node["role"] for node in record["nodes"]} == {"down"}


def test_kill_lists_every_process_of_the_node(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Children may die with their supervisor before they are signalled, but they still count as killed.

    Planted bug: only the processes that received the signal are listed.
    """
    cluster.start()
    monkeypatch.setattr(tempfile, "tempdir", str(cluster.directory))
    node = config.load(cluster.directory / "config.toml", environment={}).node(1)
    supervisor = psutil.Process(cluster.supervisor_of("node1"))
    running = {supervisor.pid, *(child.pid for child in supervisor.children())}
    signal_one = ProcessIdentity.signal

    def signal_and_wait(self: ProcessIdentity, number: signal.Signals) -> bool:
        taken = signal_one(self, number)
        wait_until(
            lambda: not [child for child in cluster.live_processes() if child.pid in running], "all of it is gone"
        )
        return taken

    monkeypatch.setattr(ProcessIdentity, "signal", signal_and_wait)
    assert {identity.pid for identity in node_control.kill(node)} == running
    assert len(running) == 4


def test_the_cluster_is_found_after_the_clock_was_set(
    cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: after a clock change, the commands print "Nothing is running here." although the cluster serves."""
    launcher = cluster.start()
    monkeypatch.setattr(tempfile, "tempdir", str(cluster.directory))
    monkeypatch.setattr(view, "PARALLEL_TIMEOUT_S", PATIENCE_S)
    set_the_clock(monkeypatch, seconds=-60)
    setting = Setting(cluster.directory / "config.toml")

    def call(*arguments: str) -> Result:
        return CliRunner().invoke(cli, arguments, obj=setting)

    known = json.loads(call("status", "--json").stdout)
    assert (known["serves"], known["launcher"]["pid"]) == (True, launcher.pid)
    assert call("kill", "node2").exit_code == 0
    assert call("stop").stdout == "The cluster is stopped.\n"
    assert cluster.finish(launcher)[0] == 0
    assert not cluster.live_processes()


@pytest.mark.parametrize("imported", ["vaultdb.errors", "vaultdb.cli", "rocksdict", "vaultdb.supervisor.entry_points"])
def test_ctrl_c_during_the_imports_leaves_no_traceback(cluster: LaunchedCluster, imported: str) -> None:
    """At any point during startup, the launcher exits with status 130, or stops cleanly if it is already starting
    nodes.
    """
    command = [sys.executable, "-X", "importtime", str(PROJECT / "launcher.py"), "start", "--config", "config.toml"]
    environment = {**os.environ, "TMPDIR": str(cluster.directory)}
    with (
        subprocess.Popen(
            command,
            cwd=cluster.directory,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            pipesize=4096,  # the launcher cannot get far ahead of this test
        ) as launcher,
        contextlib.ExitStack() as cleanup,
    ):
        cleanup.callback(launcher.kill)
        assert launcher.stderr is not None
        assert any(line.split()[-1] == imported for line in launcher.stderr if line.strip()), "it was not imported"
        launcher.send_signal(signal.SIGINT)
        _, errors = launcher.communicate(timeout=PATIENCE_S)
    assert launcher.returncode in ((0, 130) if imported == "vaultdb.supervisor.entry_points" else (130,)), errors[-500:]
    assert "Traceback" not in errors


def test_a_killed_node_stays_down_until_restarted(cluster: LaunchedCluster) -> None:
    """The launcher and `status` report a node that was killed with `kill`. `restart` starts it again and prints its
    role.
    """
    launcher = cluster.start()
    before = cluster.supervisor_of("node2")
    killed = cluster.command("kill", "2")
    assert killed.returncode == 0, killed.stderr
    assert "To start it again:" in killed.stdout
    assert not psutil.pid_exists(before) or psutil.Process(before).status() == psutil.STATUS_ZOMBIE
    assert {node["node"]: node["role"] for node in cluster.status()["nodes"]}["node2"] == "down"
    assert cluster.status()["serves"]
    result = cluster.command("status").stdout
    assert re.search(r"^node2 is down.* Run: python3 \S+ restart node2\b", result, re.MULTILINE)
    assert "node2 is not running" in cluster.command("kill", "node2").stderr
    assert "node2 is serving as follower." in cluster.restart("node2").stdout
    assert len(cluster.starts("node2", "consensus")) == 2
    code, output = cluster.finish(launcher, signal.SIGINT)
    assert code == 0
    assert "node2 was killed by SIGKILL; it stays down until you run `vaultdb restart node2`" in output
    assert "node2 was restarted" in output
    assert not cluster.live_processes()


def test_a_node_that_dies_is_started_again(cluster: LaunchedCluster) -> None:
    """Planted bug: the node stays down until an operator notices, so further failures cost the quorum."""
    launcher = cluster.start()
    before = cluster.supervisor_of("node2")
    os.kill(before, signal.SIGKILL)
    wait_until(lambda: len(cluster.starts("node2", "consensus")) == 2, "node2 was restarted")
    assert cluster.supervisor_of("node2") != before
    code, output = cluster.finish(launcher, signal.SIGINT)
    assert code == 0
    assert "node2 was killed by SIGKILL; restarting it" in output


def test_a_killed_node_whose_processes_die_slowly_is_tried_again(cluster: LaunchedCluster) -> None:
    """Planted bug: the restart fails because the old processes still lock the data, and the launcher treats that as
    final.
    """
    member = LaunchedNode(config.load(cluster.directory / "config.toml", environment={}).node(1), {})
    ends = []
    for exit_code in (-signal.SIGKILL, ExitCode.ALREADY_OWNED, ExitCode.CORRUPT_DATA):
        member.exit_code = exit_code
        ends.append((member.schedule_restart(monotonic_ns()), member.has_ended))
        member.restart_at_ns = None
    assert ends == [(True, False), (True, False), (False, True)]


def test_a_running_node_is_restarted_cleanly(cluster: LaunchedCluster) -> None:
    launcher = cluster.start()
    cluster.restart("node1")
    assert len(cluster.starts("node1", "consensus")) == 2
    assert '"node stopped"' in (cluster.data / "node1" / "node1.log").read_text()
    assert cluster.finish(launcher, signal.SIGINT)[0] == 0


def test_a_restart_reads_the_configuration_again(cluster: LaunchedCluster) -> None:
    """The options of `start` still apply, and those of `restart` take precedence."""
    cluster.start("--set", "logging.level=info")
    path, log = cluster.directory / "config.toml", cluster.data / "node1" / "node1.log"

    def logged_by_restart(*options: str) -> str:
        assert cluster.command("kill", "node1").returncode == 0
        log.write_text("")
        restarted = cluster.restart("node1", *options)
        assert "take effect when you stop the cluster and start it again: [monitor]." in restarted.stderr
        return log.read_text()

    path.write_text(path.read_text().replace("[monitor]", '[logging]\nformat = "console"\nlevel = "error"\n[monitor]'))
    path.write_text(path.read_text().replace("[monitor]", "[monitor]\npoll_ms = 77"))
    logged = logged_by_restart()
    assert ("consensus started" in logged, '"event"' in logged) == (True, False)
    assert "consensus started" not in logged_by_restart("--set", "logging.level=error")


def test_a_restart_that_cannot_apply_the_configuration_leaves_the_node_running(cluster: LaunchedCluster) -> None:
    cluster.start()
    path = cluster.directory / "config.toml"
    text = path.read_text()
    for old, new, cause in (
        (f"native_port = {cluster.ports[2]}", "native_port = 1", "have changed (the address of node0"),
        ("[monitor]", '[cluster]\nname = "other"\n[monitor]', "have changed (cluster.name"),
        ('name = "node1"', 'name = "other"', "no longer defines the node node1"),
        (
            'data_dir = "data"',
            'data_dir = "other"',
            f"is running with a different data directory; use --data {cluster.data}",
        ),
    ):
        path.write_text(text.replace(old, new))
        refused = cluster.command("restart", "node1")
        assert (refused.returncode, cause in refused.stderr) == (1, True), refused.stderr
    assert f"use --data {cluster.data}" in cluster.command("stop").stderr
    assert len(cluster.starts("node1", "consensus")) == 1
    assert psutil.pid_exists(cluster.supervisor_of("node1"))


def test_stop_includes_a_node_that_the_launcher_did_not_start(cluster: LaunchedCluster) -> None:
    launcher = cluster.start("--nodes", "2")
    single = cluster.launch("node", "--id", "2")
    wait_until(lambda: sum(path.name == "supervisor.json" for path in cluster.runtime_files) == 3, "node2 runs")
    assert cluster.command("stop").stdout == "The cluster is stopped.\n"
    assert not cluster.live_processes()
    assert (cluster.finish(single)[0], cluster.finish(launcher)[0]) == (0, 0)


def test_stop_fails_while_a_process_that_it_cannot_stop_has_the_data(cluster: LaunchedCluster) -> None:
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(DataLock.acquire(cluster.data / "unlisted" / "lock").release)
        refused = cluster.command("stop")
    assert (refused.returncode, refused.stdout) == (1, "")
    assert f"unlisted is still in use by pid {os.getpid()}" in refused.stderr


def test_a_launcher_with_another_runtime_directory_is_found(cluster: LaunchedCluster) -> None:
    (temporary := cluster.directory / "run").mkdir()
    launcher = cluster.announced(cluster.launch("start", temporary=temporary))
    cluster.restart("node1")
    assert cluster.command("stop").stdout == "The cluster is stopped.\n"
    assert not cluster.live_processes()
    assert cluster.finish(launcher)[0] == 0


def test_one_process_of_a_node_is_killed(cluster: LaunchedCluster) -> None:
    """The supervisor restarts that process, and the node's other processes keep running."""
    cluster.start()
    killed = cluster.command("kill", "node1", "storage")
    assert killed.returncode == 0
    assert "To start it again" not in killed.stdout
    wait_until(lambda: len(cluster.starts("node1", "storage")) == 2, "storage runs again")
    assert len(cluster.starts("node1", "consensus")) == 1


def test_a_killed_launcher_leaves_nothing_running(cluster: LaunchedCluster) -> None:
    """After kill -9 of the launcher, the nodes stop cleanly by themselves, and the next start works."""
    launcher = cluster.start()
    cluster.finish(launcher, signal.SIGKILL)
    cluster.wait_until_gone()
    for name in ("node0", "node1", "node2"):
        assert '"node stopped"' in (cluster.data / name / f"{name}.log").read_text()
    assert cluster.command("stop").stdout == "Nothing is running here.\n"
    assert cluster.finish(cluster.start(), signal.SIGINT)[0] == 0
    assert not cluster.runtime_files


def test_a_second_ctrl_c_kills_hard(make_cluster: ClusterFactory) -> None:
    """The user does not have to wait for a process that hangs during shutdown."""
    cluster = make_cluster(stop_deadline_ms=3_600_000)
    launcher = cluster.start()
    cluster.behave({"node1 storage": "stubborn"})
    os.kill(cluster.starts("node1", "storage")[0], signal.SIGKILL)
    wait_until(lambda: ["storage", "stubborn"] in cluster.events, "the stubborn process runs")
    launcher.send_signal(signal.SIGINT)
    wait_until(
        lambda: len(cluster.live_processes()) == 3, "only the stubborn one, its supervisor and the launcher are left"
    )
    code, _ = cluster.finish(launcher, signal.SIGINT)
    assert code == 0
    cluster.wait_until_gone()  # the launcher only waits for the supervisor
    assert not cluster.runtime_files


def test_the_monitor_is_restarted(cluster: LaunchedCluster) -> None:
    launcher = cluster.start()
    os.kill(cluster.starts("monitor", "monitor")[0], signal.SIGKILL)
    wait_until(lambda: len(cluster.starts("monitor", "monitor")) == 2, "the monitor runs again")
    code, output = cluster.finish(launcher, signal.SIGINT)
    assert code == 0
    assert "monitor was killed by SIGKILL; restarting it" in output


def test_the_launcher_ends_when_no_node_is_left(make_cluster: ClusterFactory) -> None:
    """When the only node gives up, the launcher exits. If it kept running, it would hide the failure."""
    cluster = make_cluster(nodes=1, crash_loop_restarts=2, backoff_min_ms=1)
    launcher = cluster.start()
    cluster.behave({"node0 storage": "fails_orphaned"})
    os.kill(cluster.starts("node0", "storage")[0], signal.SIGKILL)
    code, output = cluster.finish(launcher)
    assert code == 1
    assert "node0 ended with exit code 79 (ORPHANED): the storage process crashed 3 times" in output
    assert not cluster.live_processes()


def test_logs_follow_what_is_appended(cluster: LaunchedCluster) -> None:
    cluster.start()
    following = cluster.launch("logs", "node1", "-n", "1", "-f")
    assert following.stdout is not None
    assert following.stdout.readline()
    os.kill(cluster.starts("node1", "storage")[0], signal.SIGKILL)
    assert any("storage was killed by SIGKILL" in line for line in iter(following.stdout.readline, ""))
    following.send_signal(signal.SIGINT)
    assert following.wait(PATIENCE_S) == 0


def test_a_single_node_runs_in_the_foreground(cluster: LaunchedCluster) -> None:
    """As systemd expects, the command's process is the supervisor, logs go to standard error, and SIGTERM gives status
    0.
    """
    node = cluster.launch("node", "--id", "0")
    wait_until(lambda: cluster.starts("node0", "api") and cluster.starts("node0", "consensus"), "the node runs")
    assert cluster.supervisor_of("node0") == node.pid
    code, output = cluster.finish(node, signal.SIGTERM)
    assert code == 0
    assert '"node stopped"' in output
    assert not cluster.live_processes()
    assert not cluster.runtime_files
