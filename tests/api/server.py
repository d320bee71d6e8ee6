"""A real api process for tests.

`python -m tests.api.server CONFIG` runs the process. `ApiServer` starts one, and sends it requests.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

from bench.harness.ports import free_ports
from tests.api.frontends import Reply
from tests.api.siblings import SiblingsThread
from tests.processes import PATIENCE_S
from vaultdb import config
from vaultdb.api import process
from vaultdb.api.gateway import reads
from vaultdb.api.gateway.readiness import Readiness
from vaultdb.api.http.server import connection as http_connection
from vaultdb.config import NodeConfig
from vaultdb.errors import ConfigInvalid, ExitCode, Fatal
from vaultdb.net import tls_listener
from vaultdb.net.tls import connection, trust_of
from vaultdb.runtime import logs
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms
from vaultdb.runtime.supervisor_link import SupervisorLink

START_TIMEOUT_MS = 60_000
LONG_MS = 600_000
"""A timeout that never expires during a test."""
_TIMEOUTS = dict.fromkeys(("request_timeout_ms", "leader_wait_ms", "body_timeout_ms"), LONG_MS)


class ApiServer:
    """The api process of a one-node cluster, with in-memory consensus and storage.

    No request times out unless the test sets a timeout, because either process may stall on a busy machine.
    """

    def __init__(
        self,
        *,
        siblings: bool = True,
        port: int | None = None,
        native_port: int | None = None,
        security: Mapping[str, str] | None = None,
        **settings: int,
    ) -> None:
        """`security` has the settings for the [security] section, and `settings` those for [api]."""
        self.directory = Path(tempfile.mkdtemp(prefix="vdb", dir="/tmp"))
        self.port = free_ports(1) if port is None else port
        self.native_port = free_ports(1) if native_port is None else native_port
        file = self.directory / "c.toml"
        lines = [
            f'data_dir = "{self.directory / "data"}"',
            "[api]",
            *(f"{name} = {value}" for name, value in (_TIMEOUTS | settings).items()),
            "[security]",
            *(f'{name} = "{value}"' for name, value in (security or {}).items()),
            "[[node]]",
            'id = 0\nname = "node0"\nhost = "127.0.0.1"',
            f"http_port = {self.port}\npeer_port = {free_ports(1)}\nnative_port = {self.native_port}",
        ]
        file.write_text("\n".join(lines))
        self.log_path = self.directory / "log"
        environment = {**os.environ, "TMPDIR": str(self.directory)}
        self.node = self._node(file)
        self.node.runtime_dir.mkdir(parents=True)
        places = (self.node.consensus_endpoint, self.node.storage_endpoint, self.node.checkpoints_dir)
        self.trust = trust_of(self.node.config.security)
        self.siblings = SiblingsThread(*places) if siblings else None
        with self.log_path.open("wb") as log:
            self.child = subprocess.Popen(
                [sys.executable, "-m", "tests.api.server", str(file)], env=environment, stderr=log, stdout=log
            )

    def _node(self, file: Path) -> NodeConfig:
        before, tempfile.tempdir = tempfile.tempdir, str(self.directory)
        try:
            return config.load(file, environment={}).node(0)
        finally:
            tempfile.tempdir = before

    def wait_until_up(self, path: str = "/health/ready") -> ApiServer:
        deadline_ns = deadline_after_ms(START_TIMEOUT_MS)
        while ms_until(deadline_ns) > 0:
            assert self.child.poll() is None, f"the api process ended: {self.log()}"
            try:
                if self.request("GET", path).status == 200:
                    return self
            except OSError:
                pass
            sleep_ms(50)  # On a busy machine, polling without a pause would starve the starting process.
        raise AssertionError(f"the api process did not come up: {self.log()}")

    def request(self, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b"") -> Reply:
        connected = connection("127.0.0.1", self.port, self.trust, PATIENCE_S)
        try:
            connected.request(method, target, body or None, dict(headers or {}))
            response = connected.getresponse()
            fields = {name.lower(): value for name, value in response.getheaders()}
            return Reply(response.status, fields, response.read())
        finally:
            connected.close()

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port), timeout=PATIENCE_S)

    def log(self) -> str:
        return self.log_path.read_text(errors="replace")

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        self.child.send_signal(signal.SIGTERM)
        return self.child.wait(PATIENCE_S)

    def close(self) -> None:
        if self.child.poll() is None:
            self.child.kill()
            self.child.wait(PATIENCE_S)
        if self.siblings is not None:
            self.siblings.close()
        shutil.rmtree(self.directory)


def main(path: str) -> int:
    loaded = config.load(path, environment={})
    logs.configure(loaded.logging)
    reader, heartbeat = os.pipe()
    os.set_blocking(reader, False)
    os.set_blocking(heartbeat, False)
    supervision = SupervisorLink(heartbeat, os.getppid())
    supervision.install_signal_handlers()
    Readiness.sweep = lambda _self, _now_ns: None  # type: ignore[method-assign, assignment]  # tests count reads
    reads.READY_TIMEOUT_MS = loaded.api.request_timeout_ms
    http_connection.LINGER_MS = LONG_MS
    tls_listener._LINGER_S = tls_listener._HANDSHAKE_TIMEOUT_S = LONG_MS // 1_000
    try:
        return process.run(loaded.node(0), supervision)
    except Fatal as error:
        print(error, file=sys.stderr)
        return error.exit_code
    except ConfigInvalid as error:
        print(error, file=sys.stderr)
        return ExitCode.CONFIG


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
