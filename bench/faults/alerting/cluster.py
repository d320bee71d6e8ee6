"""Runs five secured nodes on separate hosts, and on the clients' host a monitor, its webhook and a steady load."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness.cluster import ROOT, TIMEOUT_MS
from bench.harness.machines import RELEASED, MachineCluster
from vaultdb.client import Client
from vaultdb.errors import Unavailable, VaultError
from vaultdb.limits import MIB
from vaultdb.net import tokens
from vaultdb.net.tls import connection
from vaultdb.runtime.clock import NS_PER_S, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

DISK_BYTES = 1_024 * MIB
_LOOPBACK = "127.0.0.1"
_MONITOR_PORT = 11100
_ANSWER_TIMEOUT_S = 10.0
_POLL_MS = 50
_WRITE_EVERY_S = 0.05
_KEYS = 10_000
_WRITE_TIMEOUT_S = 2.0


class ReceivedAlert(NamedTuple):
    """One health problem whose start or end the monitor has reported to the webhook."""

    at_ns: int
    """The time of arrival, by the monotonic clock."""
    event: str
    message: str
    subject: tuple[str, str, str]


class AlertCollector:
    """An HTTP server that records the monitor's alerts. It must be created on the monitor's host."""

    def __init__(self) -> None:
        self.alerts: list[ReceivedAlert] = []
        alerts = self.alerts

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                for one in message["findings"]:
                    subject = (one["code"], one["node"] or "", one["part"] or "")
                    alerts.append(ReceivedAlert(monotonic_ns(), message["event"], one["sentence"], subject))
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        self._server = ThreadingHTTPServer((_LOOPBACK, 0), Handler)
        self.url = f"http://{_LOOPBACK}:{self._server.server_port}/"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def current(self) -> list[str]:
        """Return the messages of all problems that the monitor has reported as begun and not yet as ended."""
        found: dict[tuple[str, str, str], str] = {}
        for alert in list(self.alerts):
            if alert.event == "begun":
                found[alert.subject] = alert.message
            else:
                found.pop(alert.subject, None)
        return [*found.values()]

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


class MonitoredCluster(MachineCluster):
    """A secured cluster with a monitor. The hosts share one directory of keys, from which each node reads its own."""

    def __init__(self, *, quiet_s: float, is_released: bool) -> None:
        """`quiet_s` is the duration of the fault-free scenario, during which any alert is a false alarm. With
        `is_released`, the nodes start with an earlier release.
        """
        super().__init__(spares=0, disk_bytes=DISK_BYTES, is_secure=True)
        self.quiet_s = quiet_s
        if is_released:
            self.install_release(RELEASED, range(self.nodes))
        self.monitor_token = self.directory / "monitor-token"
        self._services, self._filling = contextlib.ExitStack(), contextlib.ExitStack()
        self.filling_since_ns = 0

    def start(self) -> None:
        super().start()
        self.give_token()
        with self.on_client_host():
            self.receiver = AlertCollector()
            self._services.callback(self.receiver.close)
            self._services.enter_context(self._monitor())
        self._cookie = self._log_in()
        self._services.enter_context(self._writer())

    def close(self) -> None:
        self._filling.close()
        self._services.close()
        super().close()

    # The monitor.

    def give_token(self) -> None:
        """Create a token for the monitor, and put it where the monitor looks for it."""
        self.monitor_token.unlink(missing_ok=True)
        self._run_until_success("token", "create", "monitor", "--may", "metrics", "--file", str(self.monitor_token))

    def revoke_token(self) -> None:
        self._run_until_success("token", "revoke", "monitor")

    def _run_until_success(self, *arguments: str) -> None:
        """Retry a `vaultdb` command until it succeeds. On a busy machine, an election may interrupt it."""
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while self.cli(0, *arguments, is_checked=ms_until(deadline_ns) < 0).returncode != 0:
            sleep_ms(_POLL_MS)

    def monitor_state(self) -> dict[str, Any]:
        """Return the JSON of the monitor's page."""
        return dict(json.loads(self._request_monitor("GET", "/api/state", {"Cookie": self._cookie})[1]))

    @contextlib.contextmanager
    def _monitor(self) -> Iterator[None]:
        file, log = self.directory / "monitor.toml", self.directory / "monitor.err"
        text = self.config_path.read_text(encoding="utf-8")
        file.write_text(f'{text}\n[[monitor.webhook]]\nurl = "{self.receiver.url}"\n', encoding="utf-8")
        command = ["setpriv", "--pdeathsig", "KILL", sys.executable, str(ROOT / "launcher.py"), "monitor"]
        environment = {**os.environ, tokens.FILE_VARIABLE: str(self.monitor_token), "no_proxy": _LOOPBACK}
        with log.open("wb") as output:
            process = subprocess.Popen([*command, "--config", str(file)], env=environment, stdout=output, stderr=output)
        try:
            yield
        finally:
            process.terminate()
            process.wait()

    def _log_in(self) -> str:
        """Log in to the monitor with the root token, and return the session cookie."""
        kind = {"Content-Type": "application/json"}
        return self._request_monitor("POST", "/api/login", kind, json.dumps({"token": self.token}))[0]

    def _request_monitor(self, method: str, path: str, headers: dict[str, str], body: str = "") -> tuple[str, bytes]:
        """Send a request to the monitor, and return the cookie and body of the reply.

        Retries until it succeeds, and raises Unavailable after TIMEOUT_MS.
        """
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while True:
            client = connection(_LOOPBACK, _MONITOR_PORT, self.trust, _ANSWER_TIMEOUT_S)
            try:
                with self.on_client_host():
                    client.request(method, path, body, headers)
                response = client.getresponse()
                answer = response.read()
                if response.status in (200, 204):
                    return response.getheader("Set-Cookie", "").partition(";")[0], answer
                fault = f"{response.status} {answer.decode()}"
            except (OSError, http.client.HTTPException) as error:
                fault = str(error)
            finally:
                client.close()
            if ms_until(deadline_ns) < 0:
                log = (self.directory / "monitor.err").read_text(encoding="utf-8")
                raise Unavailable(f"the monitor does not answer: {fault}\n{log[-2_000:]}")
            sleep_ms(_POLL_MS)

    # Filling a disk.

    def fill(self, node: int, full_in_s: float) -> None:
        """Fill the disk of the node from now on, evenly and slowly, until `stop_filling`."""
        self.filling_since_ns = monotonic_ns()
        self._filling.enter_context(self._filler(self.disk_of(node) / "filler", full_in_s))

    def stop_filling(self) -> None:
        self._filling.close()

    @contextlib.contextmanager
    def _filler(self, path: Path, full_in_s: float) -> Iterator[None]:
        disk = os.statvfs(path.parent)
        bytes_per_s = disk.f_bavail * disk.f_frsize / full_in_s

        def grow() -> None:
            filled_s = (monotonic_ns() - self.filling_since_ns) / NS_PER_S
            os.posix_fallocate(file.fileno(), 0, 1 + int(bytes_per_s * filled_s))

        with path.open("wb") as file, _repeated(1.0, grow):
            yield
        path.unlink()

    # The background load.

    @contextlib.contextmanager
    def _writer(self) -> Iterator[None]:
        """Write and read through all nodes during the block. Slow disks and lossy links are only detected under
        load.
        """
        nodes = [f"{address.host}:{address.http}" for address in self.addresses().values()]
        keys = cycle(f"night/{number}" for number in range(_KEYS))

        def write() -> None:
            key = next(keys)
            with self.on_client_host(), contextlib.suppress(VaultError):
                client.put(key, b"1")
                client.get(key)

        client = Client(nodes, cacert=self.cacert, token=self.token, timeout_s=_WRITE_TIMEOUT_S)
        with client, _repeated(_WRITE_EVERY_S, write):
            yield


@contextlib.contextmanager
def _repeated(every_s: float, action: Callable[[], None]) -> Iterator[None]:
    """Call `action` every `every_s` seconds in a separate thread during the block."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(every_s):
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
