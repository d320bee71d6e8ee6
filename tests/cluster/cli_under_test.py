"""Runs the real command line with stub processes: `python -m tests.cluster.cli_under_test DIRECTORY ARGUMENTS...`.

DIRECTORY contains config.toml. An optional behaviours.json there assigns behaviours from
tests/supervisor/processes_under_test.py to processes, as in {"node1 storage": "corrupt"}. The stub api serves /status,
in which node0 is the leader and the others are followers. A node with an assigned behaviour has no role.
"""

from __future__ import annotations

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from tests.processes import PATIENCE_S
from tests.supervisor.processes_under_test import BEHAVIOURS, note, work
from vaultdb.cli import Setting, cli
from vaultdb.cluster import view
from vaultdb.cluster.launcher import control, node_control, runner
from vaultdb.cluster.launcher.children import EntryPoints
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import AddressTaken, ExitCode
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.supervisor.slot import ProcessMain
from vaultdb.supervisor.supervisor import START_ORDER


def serve_status(node: NodeConfig, supervision: SupervisorLink, healthy: bool) -> int:
    role = ("leader" if node.id == 0 else "follower") if healthy else None

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            fields = {"role": role, "leader": {"id": "node0"}}
            body = json.dumps({**fields, "term": 3, "commit_index": 17, "applied_index": 16}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Suppress the request log."""

    try:
        server = HTTPServer((node.me.host, node.me.http_port), Handler)
    except OSError as error:
        raise AddressTaken(f"{node.me.http_address} is taken: {error.strerror}") from error
    server.timeout = 0.02
    with server:
        while not supervision.stopping:
            supervision.heartbeat()
            server.handle_request()
    return ExitCode.CLEAN


def parts(directory: Path) -> EntryPoints:
    def main_of(name: str) -> ProcessMain:
        def main(node: NodeConfig, supervision: SupervisorLink) -> int:
            path = directory / "behaviours.json"
            behaviours = json.loads(path.read_text()) if path.exists() else {}
            # after this, the test may change the file
            note(directory, node.name, name, "started", os.getpid(), os.getppid())
            behaviour = behaviours.get(f"{node.name} {name}")
            if behaviour is not None:
                return BEHAVIOURS[behaviour](directory, name, node, supervision)
            if name == "api":
                healthy = not any(who.startswith(f"{node.name} ") for who in behaviours)
                return serve_status(node, supervision, healthy)
            work(supervision)
            return ExitCode.CLEAN

        return main

    def monitor(_config: Config, supervision: SupervisorLink) -> int:
        note(directory, "monitor", "monitor", "started", os.getpid(), os.getppid())
        work(supervision)
        return ExitCode.CLEAN

    return EntryPoints({name: main_of(name) for name in START_ORDER}, monitor)


if __name__ == "__main__":
    # No test waits for these timeouts, but a busy machine may exceed their real values.
    view.PARALLEL_TIMEOUT_S = control._CLIENT_TIMEOUT_S = PATIENCE_S
    runner.START_DEADLINE_MS = node_control.START_DEADLINE_MS = int(PATIENCE_S * 1000)  # type: ignore[attr-defined]
    node_control.KILL_DEADLINE_MS = node_control.CONTROL_TIMEOUT_MS = int(PATIENCE_S * 1000)
    here = Path(sys.argv[1])
    cli(sys.argv[2:], obj=Setting(here / "config.toml", lambda: parts(here)), prog_name="launcher.py")
