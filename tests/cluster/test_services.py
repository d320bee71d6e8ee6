"""Tests of nodes and the monitor as a service manager runs them: separately, in the foreground, without a launcher."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.cluster.conftest import LaunchedCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb.runtime.service import SystemdUnit, unit_of


@pytest.fixture
def service(cluster: LaunchedCluster) -> Iterator[subprocess.Popen[str]]:
    """Runs node1 alone with a private TMPDIR, as a systemd unit does. The commands do not know that directory."""
    temporary = cluster.directory / "run"  # the name is short, because socket paths have a length limit
    temporary.mkdir()
    process = cluster.launch("node", "--id", "1", temporary=temporary)
    wait_until(lambda: cluster.starts("node1", "api"), "the node runs")
    wait_until(lambda: any(one["processes"] for one in cluster.status()["nodes"]), "its supervisor tells of it")
    yield process
    cluster.finish(process, signal.SIGTERM)


def test_a_node_with_another_runtime_directory_is_found(
    cluster: LaunchedCluster, service: subprocess.Popen[str]
) -> None:
    """Promise: root and other users who do not know the unit's TMPDIR can see the node and kill its processes.

    Planted bug: the command looks for the status file only in its own runtime directory.
    """
    (seen,) = [node for node in cluster.status()["nodes"] if node["processes"]]
    assert (seen["node"], seen["processes"][0]["pid"]) == ("node1", service.pid)
    assert "consensus of node1" in cluster.command("kill", "node1", "consensus").stdout


def test_stop_reports_what_it_stopped(cluster: LaunchedCluster, service: subprocess.Popen[str]) -> None:
    """Promise: `stop` does not claim that the cluster is stopped when it has stopped only this machine's nodes."""
    stopped = cluster.command("stop")
    assert (stopped.returncode, stopped.stdout) == (0, "Stopped on this machine: node1.\n")
    assert service.wait(PATIENCE_S) == 0
    assert cluster.command("stop").stdout == "Nothing is running here.\n"


def test_the_location_of_external_logs_is_reported(cluster: LaunchedCluster, service: subprocess.Popen[str]) -> None:
    """Promise: if there is no log file, `logs` fails and explains why, instead of printing nothing with status 0."""
    assert service.poll() is None
    refused = cluster.command("logs", "node1")
    assert refused.returncode == 1
    assert refused.stderr.startswith("Error: node1 logs to standard error, not to ")
    refused = cluster.command("logs", "node0")
    assert refused.returncode == 1
    assert "node0 has no log file in" in refused.stderr
    assert "journalctl -u" in refused.stderr


@pytest.mark.long
def test_health_and_wait_follow_a_node(cluster: LaunchedCluster) -> None:
    """Promise: while one of three nodes is down, `status` succeeds, `health` fails, and `status --wait` keeps
    waiting.
    """
    launcher = cluster.start()
    assert cluster.command("status", "--wait", "30").returncode == 0
    assert cluster.command("health").returncode == 0
    cluster.command("kill", "node2")
    assert cluster.command("status").returncode == 0
    failed = cluster.command("health")
    assert failed.returncode == 1
    assert re.search(r"^node2 is down.*: connection refused; ", failed.stdout, re.MULTILINE)
    waiting = cluster.launch("status", "--wait")
    assert waiting.stderr is not None
    assert "node2 is down" in waiting.stderr.readline()
    assert cluster.command("restart", "node2").returncode == 0
    waiting.communicate(timeout=PATIENCE_S)
    assert waiting.returncode == 0
    assert cluster.finish(launcher, signal.SIGTERM)[0] == 0


def test_the_monitor_runs_in_the_foreground(cluster: LaunchedCluster) -> None:
    """Promise: `vaultdb monitor` serves until SIGTERM and then exits with status 0. If its port is taken, it exits with
    a specific status that a systemd unit can act on.
    """
    monitor = cluster.launch("monitor")

    def state() -> object:
        connection = HTTPConnection("127.0.0.1", cluster.ports[-1], timeout=PATIENCE_S)
        try:
            connection.request("GET", "/api/state")
            return json.loads(connection.getresponse().read())
        except ConnectionRefusedError:
            return None
        finally:
            connection.close()

    wait_until(state, "the monitor serves")
    second = cluster.command("monitor")
    assert second.returncode == 71
    assert "the monitor cannot listen on" in second.stderr
    assert cluster.finish(monitor, signal.SIGTERM)[0] == 0


@pytest.mark.parametrize(
    ("cgroup", "parent", "unit"),
    [
        ("0::/system.slice/vaultdb.service\n", "systemd", SystemdUnit("vaultdb.service")),
        ("1:name=systemd:/system.slice/v.service\n0::/\n", "systemd", SystemdUnit("v.service")),
        ("0::/user.slice/user-7.slice/user@7.service/app.slice/v.service\n", "systemd", SystemdUnit("v.service", True)),
        ("0::/user.slice/user-7.slice/session-3.scope\n", "bash", None),
        ("0::/system.slice/ssh.service\n", "bash", None),
        ("0::/\n", "systemd", None),
    ],
)
def test_the_unit_of_a_process(tmp_path: Path, cgroup: str, parent: str, unit: SystemdUnit | None) -> None:
    """Promise: a process belongs to a unit only if systemd started it directly."""
    for pid in ("1", "42"):
        (tmp_path / pid).mkdir()
    (tmp_path / "42" / "cgroup").write_text(cgroup)
    (tmp_path / "42" / "status").write_text("Name:\tvaultdb\nPPid:\t1\n")
    (tmp_path / "1" / "comm").write_text(f"{parent}\n")
    assert unit_of(42, tmp_path) == unit
    assert unit_of(43, tmp_path) is None


def test_commands_of_a_unit() -> None:
    assert SystemdUnit("v.service").systemctl("start") == "systemctl start v.service"
    assert SystemdUnit("v.service", is_users=True).journalctl == "journalctl --user -u v.service"
