"""Runs a monitor in a separate process, as the launcher does."""

from __future__ import annotations

import http.client
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from types import TracebackType
from typing import Any

from monitor.server import run
from tests.monitor.fakes import configuration
from tests.monitor.patient_cli import wait_for_slow_nodes
from tests.monitor.waiting import eventually
from tests.processes import PATIENCE_S
from vaultdb.errors import Fatal
from vaultdb.runtime import logs
from vaultdb.runtime.supervisor_link import SupervisorLink

ROOT = Path(__file__).resolve().parents[2]


class MonitorProcess:
    """A context manager that starts a monitor, waits until it responds, and kills it on exit."""

    def __init__(
        self,
        http_ports: list[int],
        port: int,
        *,
        poll_ms: int = 1000,
        history_dir: Path | None = None,
        polls_time_out: bool = False,
    ) -> None:
        """`history_dir` defaults to a new temporary directory. Set `polls_time_out` to keep the normal poll timeout,
        for tests with nodes that hang.
        """
        self._own_dir = tempfile.TemporaryDirectory()
        self.port = port
        self.url = f"http://127.0.0.1:{port}"
        self._beats, beats_of_child = os.pipe()
        os.set_blocking(beats_of_child, False)
        os.set_blocking(self._beats, False)
        directory = str(history_dir or self._own_dir.name)
        arguments = [directory, *map(str, (int(polls_time_out), beats_of_child, port, poll_ms, *http_ports))]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "tests.monitor.process", *arguments],
            cwd=ROOT,
            pass_fds=[beats_of_child],
            stderr=subprocess.PIPE,
            text=True,
        )
        os.close(beats_of_child)

    def __enter__(self) -> MonitorProcess:
        eventually("the monitor answers", self._answers)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.process.kill()
        self.process.communicate()
        os.close(self._beats)
        self._own_dir.cleanup()

    def stop(self) -> int:
        """Send SIGTERM and return the exit code."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(PATIENCE_S)

    def beats(self) -> int:
        """Return the number of heartbeats sent to the supervisor since the last call."""
        try:
            return len(os.read(self._beats, 65536))
        except BlockingIOError:
            return 0

    def get(self, path: str, **headers: str) -> tuple[int, dict[str, str], bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
        try:
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            return answer.status, {name.lower(): value for name, value in answer.getheaders()}, answer.read()
        finally:
            connection.close()

    def state(self) -> dict[str, Any]:
        state: dict[str, Any] = json.loads(self.get("/api/state")[2])
        return state

    def _answers(self) -> bool:
        if self.process.poll() is not None:
            raise AssertionError(f"the monitor ended with {self.process.returncode}: {self.process.communicate()[1]}")
        try:
            return self.get("/health/live")[0] == 200
        except OSError:
            return False


def main() -> int:
    polls_time_out, beats, port, poll_ms, *http_ports = map(int, sys.argv[2:])
    if not polls_time_out:
        wait_for_slow_nodes()
    config = configuration(http_ports, monitor_port=port, poll_ms=poll_ms, history_dir=sys.argv[1])
    supervision = SupervisorLink(beats, os.getppid())
    supervision.install_signal_handlers()
    logs.configure(config.logging, process="monitor")
    try:
        return run(config, supervision)
    except Fatal as error:
        print(error, file=sys.stderr)
        return error.exit_code


if __name__ == "__main__":
    sys.exit(main())
