"""A cluster under the real launcher, in its own directory and on free ports."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from bench.harness import ports
from tests.processes import PATIENCE_S, kill_all, wait_until
from tests.supervisor.conftest import PATIENT
from vaultdb.supervisor.supervisor import START_ORDER

PROJECT = Path(__file__).parents[2]
NODE = """
[[node]]
id = {id}
name = "node{id}"
host = "127.0.0.1"
http_port = {ports[0]}
peer_port = {ports[1]}
native_port = {ports[2]}
"""


def free_ports(count: int) -> list[int]:
    first = ports.free_ports(count)
    return list(range(first, first + count))


class LaunchedCluster:
    """Runs launcher commands with stub processes. `close` kills everything that they started."""

    def __init__(self, nodes: int, supervisor: dict[str, int]) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="vdb"))
        self.ports = free_ports(3 * nodes + 1)
        self.data = self.directory / "data"
        settings = "".join(f"{name} = {value}\n" for name, value in (PATIENT | supervisor).items())
        text = f'data_dir = "data"\n[supervisor]\n{settings}[monitor]\nport = {self.ports[-1]}\n'
        text += "".join(NODE.format(id=i, ports=self.ports[3 * i : 3 * i + 3]) for i in range(nodes))
        (self.directory / "config.toml").write_text(text)
        self._foreground: list[subprocess.Popen[str]] = []

    def behave(self, behaviours: dict[str, str]) -> None:
        (self.directory / "behaviours.json").write_text(json.dumps(behaviours))

    def launch(self, *arguments: str, temporary: Path | None = None) -> subprocess.Popen[str]:
        """Start a command with its output piped as text. `temporary` overrides the TMPDIR that all commands share."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("VAULTDB_")}
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.cluster.cli_under_test", self.directory, *arguments],
            cwd=PROJECT,
            env={
                **environment,
                "TMPDIR": str(temporary or self.directory),
                "XDG_CACHE_HOME": str(self.directory / "cache"),
                "COLUMNS": "200",
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self._foreground.append(process)
        return process

    def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command and wait for it to exit."""
        process = self.launch(*arguments)
        output, errors = process.communicate(timeout=4 * PATIENCE_S)
        assert "Traceback" not in errors
        return subprocess.CompletedProcess(arguments, process.returncode, output, errors)

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start the cluster in the foreground, and wait until the launcher has announced it and all processes run."""
        return self.announced(self.launch("start", *arguments))

    def announced(self, launcher: subprocess.Popen[str]) -> subprocess.Popen[str]:
        assert launcher.stdout is not None
        for line in launcher.stdout:
            if "Ctrl-C stops" in line:
                self.wait_until_started()
                return launcher
        pytest.fail(f"the launcher ended: {launcher.communicate()[1]}")

    def wait_until_started(self) -> None:
        """Wait until the monitor and all processes of the running nodes have recorded their start, and the supervisors
        have written their status files. `start` and `restart` wait only for the stub api, which may be ready sooner.
        """

        def is_started() -> bool:
            alive = {str(process.pid) for process in self.live_processes()}
            running = Counter(event[0] for event in self.events if event[2:3] == ["started"] and event[3] in alive)
            has_monitor = running.pop("monitor", 0) == 1
            written = {path.parent.name for path in self.directory.rglob("supervisor.json")}
            return has_monitor and set(running.values()) == {len(START_ORDER)} and running.keys() <= written

        wait_until(is_started, "all processes have started")

    def restart(self, node: str, *options: str) -> subprocess.CompletedProcess[str]:
        """Run `restart`, which must succeed, and wait until all processes of the node run."""
        restarted = self.command("restart", node, *options)
        assert restarted.returncode == 0, restarted.stderr
        self.wait_until_started()
        return restarted

    def finish(self, launcher: subprocess.Popen[str], *numbers: signal.Signals) -> tuple[int, str]:
        """Send signals to a foreground launcher, wait for it, and return its exit status and remaining output."""
        for number in numbers:
            launcher.send_signal(number)
        output, errors = launcher.communicate(timeout=4 * PATIENCE_S)
        return launcher.returncode, output + errors

    @property
    def events(self) -> list[list[str]]:
        path = self.directory / "events"
        return [line.split() for line in path.read_text().splitlines()] if path.exists() else []

    def starts(self, node: str, process: str) -> list[int]:
        return [int(event[3]) for event in self.events if event[:3] == [node, process, "started"]]

    def supervisor_of(self, node: str) -> int:
        """Return the pid of the parent of the node's most recent consensus process."""
        return next(int(event[4]) for event in reversed(self.events) if event[:2] == [node, "consensus"])

    def live_processes(self) -> list[psutil.Process]:
        """Return all processes of the cluster that are still running, including the launcher."""
        pids = {int(pid) for event in self.events if event[2:3] == ["started"] for pid in event[3:]}
        alive = []
        for pid in pids:
            try:
                process = psutil.Process(pid)
                if process.status() != psutil.STATUS_ZOMBIE and "vaultdb " in " ".join(process.cmdline()):
                    alive.append(process)
            except psutil.Error:
                continue
        return alive

    def wait_until_gone(self) -> None:
        wait_until(lambda: not self.live_processes(), f"all processes are gone, but there are {self.live_processes()}")

    @property
    def runtime_files(self) -> list[Path]:
        return [path for path in self.directory.glob("vaultdb-*/**/*") if not path.is_dir()]

    def status(self) -> dict[str, Any]:
        record: dict[str, Any] = json.loads(self.command("status", "--json").stdout)
        return record

    def close(self) -> None:
        for process in self._foreground:
            if process.poll() is None:
                process.kill()
            process.communicate()
        kill_all(self.live_processes())
        shutil.rmtree(self.directory, ignore_errors=True)


ClusterFactory = Callable[..., LaunchedCluster]


@pytest.fixture
def make_cluster() -> Iterator[ClusterFactory]:
    """A factory for clusters that are not started yet. Keywords other than `nodes` are supervisor settings, as in
    `make_cluster(nodes=3, stop_deadline_ms=500)`.
    """
    clusters: list[LaunchedCluster] = []

    def make(nodes: int = 3, **supervisor: int) -> LaunchedCluster:
        clusters.append(LaunchedCluster(nodes, supervisor))
        return clusters[-1]

    yield make
    for cluster in clusters:
        cluster.close()


@pytest.fixture
def cluster(make_cluster: ClusterFactory) -> LaunchedCluster:
    return make_cluster()
