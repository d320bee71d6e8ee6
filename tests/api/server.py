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
import threading
from collections import deque
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from pathlib import Path

import zmq

from bench.harness.ports import free_ports
from tests.api.backends import Backends
from tests.api.conversation import Reply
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
from vaultdb.wire import ipc, sockets

START_TIMEOUT_MS = 60_000
LONG_MS = 600_000
"""A timeout that never expires during a test."""
_TIMEOUTS = dict.fromkeys(("request_timeout_ms", "leader_wait_ms", "body_timeout_ms"), LONG_MS)


class SiblingsThread:
    """Serves the backends on the sockets of consensus and storage, in a thread, so that a test can inspect them."""

    def __init__(
        self,
        consensus_endpoint: str,
        storage_endpoint: str,
        checkpoints: Path | None = None,
        backends: Backends | None = None,
    ) -> None:
        """Pass the `backends` of a stopped instance to keep its data."""
        self.backends = backends = backends or Backends()
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        consensus = sockets.bind_router(self._context, consensus_endpoint)
        storage = sockets.bind_router(self._context, storage_endpoint)
        self._handlers = {consensus: backends.on_consensus_message, storage: backends.on_storage_message}
        self._unsent: deque[tuple[zmq.Socket[bytes], bytes]] = deque()
        """Replies that are held until the api connects to their socket, as the real storage process holds them."""
        backends.checkpoints_dir = checkpoints
        backends.send_from_consensus = partial(self._send, consensus)
        backends.send_from_storage = partial(self._send, storage)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Close the sockets, but keep the data."""
        self._stop.set()
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive()

    def close(self) -> None:
        self.stop()
        self.backends.close()

    def _serve(self) -> None:
        poller = zmq.Poller()
        for router in self._handlers:
            poller.register(router, zmq.POLLIN)
        while not self._stop.is_set():
            while self._unsent and sockets.try_send(self._unsent[0][0], ipc.API, self._unsent[0][1]):
                self._unsent.popleft()
            for router, _ in poller.poll(100):
                for _, frame in sockets.drain(router):
                    self._handlers[router](ipc.decode(frame))
        self._context.destroy(linger=0)

    def _send(self, router: zmq.Socket[bytes], frame: bytes) -> None:
        if self._unsent or not sockets.try_send(router, ipc.API, frame):
            self._unsent.append((router, frame))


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
        **settings: int | str,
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

    @property
    def backends(self) -> Backends:
        assert self.siblings is not None
        return self.siblings.backends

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


def exchange(server: ApiServer, data: bytes, *, then_close: bool = True) -> bytes:
    """Send `data`, half-close if `then_close` is set, and return all that arrives until the server closes."""
    with closing(server.connect()) as client:
        client.sendall(data)
        if then_close:
            client.shutdown(socket.SHUT_WR)
        return rest_of(client)


def rest_of(client: socket.socket) -> bytes:
    received = b""
    while chunk := client.recv(65536):
        received += chunk
    return received


def put(key: str, headers: str, body: bytes) -> bytes:
    return f"PUT /key/{key} HTTP/1.1\r\nHost: x\r\n{headers}\r\n".encode() + body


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
