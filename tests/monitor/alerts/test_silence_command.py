"""Tests of `vaultdb silence` and `vaultdb health` against a monitor that runs in a separate process."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.monitor.alerts.receivers import WebReceiver
from tests.monitor.alerts.test_monitor import command
from tests.monitor.fakes import FakeCluster
from tests.monitor.waiting import eventually

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def monitor(cluster: FakeCluster, free_port: int, receiver: WebReceiver, tmp_path: Path) -> list[str]:
    text = f'[[monitor.webhook]]\nurl = "{receiver.url}"'
    return command(tmp_path, text, nodes=cluster.http_ports, port=free_port)


@pytest.fixture
def run(monitor: list[str]) -> Run:
    """Return a function that runs another `vaultdb` command with the monitor's configuration."""
    start, config = monitor[:3], monitor[-2:]

    def call(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*start, *arguments, *config], capture_output=True, text=True, check=False)

    return call


@pytest.mark.long
@pytest.mark.system
def test_no_alert_is_sent_for_a_node_in_maintenance(
    monitor: list[str], run: Run, cluster: FakeCluster, receiver: WebReceiver
) -> None:
    refused = run("silence", "node1", "2h")
    assert (refused.returncode, "cannot be reached" in refused.stderr) == (1, True)
    with subprocess.Popen(monitor, stderr=subprocess.DEVNULL) as process:
        eventually("it answers", lambda: run("silence").stdout == "No alerts are silenced.\n")
        output = run("silence", "node1", "2h", "--reason", "new disk")
        confirmation = r"No alerts about node1 are sent until .* UTC \(for (1h59m|2h00m)\): new disk\n"
        assert re.fullmatch(confirmation, output.stdout)
        assert "there is no node 'node7'" in run("silence", "node7", "2h").stderr
        process.kill()
    with subprocess.Popen(monitor, stderr=subprocess.PIPE, text=True) as process:
        eventually("it knows that again", lambda: "node1" in run("silence").stdout)
        assert "No alerts about node1 are sent until" in run("health", "--all").stdout
        cluster.lose(1, 2)
        eventually("it tells of the other node", lambda: receiver.requests)
        result = {finding["node"] for body in receiver.bodies for finding in body["findings"]}
        assert "node2" in result
        assert "node1" not in result
        assert run("silence", "node1", "--end").stdout == "No alerts are silenced.\n"
        eventually("it tells of what still holds", lambda: '"node1"' in str(receiver.bodies).replace("'", '"'))
        process.terminate()
        assert "Alerts about node1 are no longer silenced" in process.communicate()[1]


@pytest.mark.parametrize(
    "arguments", [["node1"], ["--all"], ["node1", "2h", "3h"], ["--end"], ["node1", "2h", "--end"]]
)
def test_incomplete_commands_show_their_usage(run: Run, arguments: list[str]) -> None:
    refused = run("silence", *arguments)
    assert refused.returncode == 2
    assert "Specify NODE DURATION, --all DURATION" in refused.stderr
