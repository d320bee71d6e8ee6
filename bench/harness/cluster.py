"""Runs a cluster of real nodes on loopback, started by the launcher as a user would start it."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Self

import psutil

from bench.harness import builds
from bench.harness.ports import free_ports
from vaultdb import config
from vaultdb.client.http import Connection
from vaultdb.cluster.provisioning import credentials, template
from vaultdb.errors import Unavailable, Unknown
from vaultdb.net import tls, tokens
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

ROOT = builds.ROOT
_POLL_MS = 20
TIMEOUT_MS = 120_000
"""The timeout for operations that usually take a moment. It is generous because the machine may be busy."""
_COMMAND_TIMEOUT_S = 300
"""The timeout for launcher commands. Only a command that hangs exceeds it."""
DEFAULT_PORTS = {"http": 11000, "peer": 12000, "native": 13000}
"""The ports of a node that has a host to itself."""
QUICK_RESTARTS = {"supervisor.backoff_max_ms": "100", "supervisor.crash_loop_restarts": "1000"}
"""Settings for campaigns that kill the same process repeatedly. By default, the supervisor would delay each restart
more than the last, and finally give up.
"""


class HttpReply(NamedTuple):
    """A complete HTTP response from a node."""

    status: int
    headers: dict[str, str]
    """The response headers, with names in lower case."""
    body: bytes

    @property
    def json(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.body)
        return found


def kill_now(pids: Mapping[str, int], process: str | None = None) -> None:
    """Kill the processes of one node, or only `process`, with SIGKILL.

    `pids` is a result of `LocalCluster.pids`. The supervisor is killed first. Its children die with it, so some may
    already be gone.
    """
    for name, pid in sorted(pids.items(), reverse=True):
        if process in (None, name):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def is_alive(pid: int | None) -> bool:
    """Return whether a process with this pid exists and is not a zombie."""
    if pid is not None:
        with contextlib.suppress(psutil.NoSuchProcess):
            return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


def is_still_starting(error: Unavailable) -> bool:
    """Return whether `error`, from the launcher's `start` or `restart` command, only means that the command timed out
    while the nodes were running but not serving yet.
    """
    texts = ("is running in the background", "is still not serving", "still does not serve")  # the last is 0.3.0's
    return any(text in str(error) for text in texts)


def wait_until(
    condition: Callable[[], object], what: str, within_ms: float = TIMEOUT_MS, poll_ms: float = _POLL_MS
) -> None:
    """Poll until `condition` is true, ignoring Unavailable and Unknown. Raises TimeoutError that names `what`."""
    deadline_ns = deadline_after_ms(within_ms)
    while True:
        with contextlib.suppress(Unavailable, Unknown):
            if condition():
                return
        if ms_until(deadline_ns) < 0:
            raise TimeoutError(f"not within {within_ms:.0f} ms: {what}")
        sleep_ms(poll_ms)


class Cluster(ABC):
    """The base class for clusters of VaultDB and of etcd. A `with` block starts the cluster and closes it on exit."""

    nodes: int

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def status(self, node: int) -> dict[str, Any]:
        """Return the status that the node reports. Its `leader_id` is None or -1 if the node knows no leader."""

    @abstractmethod
    def pids(self, node: int) -> dict[str, int]:
        """Return the pids of a node's processes, by name."""

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.close()
        except KeyboardInterrupt:  # Ctrl-C during the cleanup must not leave nodes running.
            self.close()
            raise

    def leader(
        self, *, but: int | None = None, among: Sequence[int] | None = None, within_ms: float = TIMEOUT_MS
    ) -> int:
        """Wait until a majority of `among` (default: all nodes) agree on a leader other than `but`, and return it."""
        queried = range(self.nodes) if among is None else among
        found: list[int] = []

        def is_named() -> bool:
            named: list[int] = []
            for node in queried:
                with contextlib.suppress(Unavailable, Unknown):
                    named.append(self.status(node)["leader_id"])
            found[:] = [one for one in {*named} - {None, -1, but} if named.count(one) > len(queried) // 2]
            return bool(found)

        wait_until(is_named, f"a leader other than {but}", within_ms)
        return found[0]

    def leader_of_all(self) -> int:
        """Wait until all nodes are up and follow the same leader, and return it.

        Call this before injecting a fault: if other nodes were still down, the fault could cost the quorum.
        """
        found: set[int | None] = set()

        def is_followed() -> bool:
            found.clear()
            found.update(self.status(node)["leader_id"] for node in range(self.nodes))
            return len(found) == 1 and None not in found

        wait_until(is_followed, "all nodes follow one leader", poll_ms=10)
        return int(found.pop() or 0)

    def pause(self, node: int) -> list[int]:
        """Pause all processes of a node with SIGSTOP. Returns their pids for `resume`."""
        pids = [pid for _, pid in sorted(self.pids(node).items(), reverse=True)]  # the supervisor first
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        return pids

    def resume(self, pids: list[int]) -> None:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)

    @contextlib.contextmanager
    def paused(self, *nodes: int) -> Iterator[None]:
        """Pause all processes of these nodes during the block."""
        pids = [pid for node in nodes for pid in self.pause(node)]
        try:
            yield
        finally:
            self.resume(pids)


class LocalCluster(Cluster):
    """A VaultDB cluster on loopback, run by the launcher. It owns a temporary data directory, which `close` deletes."""

    digest_poll_ms = _POLL_MS

    def __init__(
        self,
        nodes: int = 5,
        *,
        settings: dict[str, str] | None = None,
        directory: Path | None = None,
        program: Path = builds.PROGRAM,
        host: str = "127.0.0.1",
        is_secure: bool = False,
    ) -> None:
        """Write the configuration file, without starting any node.

        `settings` overrides fields by their `section.field` names, and `program` is the checkout to run. With
        `is_secure`, the cluster uses encryption and tokens, as after `config init --secure`.
        """
        self.nodes = nodes
        self.host = host
        self._program = builds.prepared(program)
        self.directory = directory or Path(tempfile.mkdtemp(prefix="vdb"))
        self.base_port = free_ports(3 * 100 + nodes)
        self.monitor_port = self.base_port + 50
        self.config_path = self.directory / "cluster.toml"
        self._settings = [part for name, value in (settings or {}).items() for part in ("--set", f"{name}={value}")]
        self.directory.mkdir(exist_ok=True)
        self.keys = self.directory / "keys"
        """The directory with the certificates and the root token, if the cluster has any."""
        self.token = ""
        """The token that is sent with each request, or an empty string."""
        self.trust: tls.Trust | None = None
        """The CA with which clients verify the nodes, or None if the nodes do not use TLS."""
        self._root_sha256 = tokens.ensure_root_token(self.keys / "token") if is_secure else ""
        self.config_path.write_text(self.config_text(range(nodes)), encoding="utf-8")
        if is_secure:
            credentials.generate(config.load(self.config_path, environment={}))
            self._use_credentials(self.keys)

    @property
    def cacert(self) -> str:
        """The path of the CA certificate of a secure cluster."""
        return str(self.keys / "ca.crt")

    def _use_credentials(self, keys: Path) -> None:
        """Send all requests over TLS and with the root token, using the files in the directory `keys`."""
        self.keys = keys
        self.token = (keys / "token").read_text(encoding="ascii").strip()
        self.trust = tls.Trust(self.cacert)

    def use_root_token(self, token: str) -> None:
        """Require tokens, without encryption, and send this root token with all requests. Call it before `start`."""
        self.token, file = token, self.directory / "root.token"
        with tokens.new_file(file) as kept:
            kept.write(token)
        settings = {"tokens": "true", "root_token_sha256": tokens.digest_of(token), "token_file": file}
        self._settings += [part for name, value in settings.items() for part in ("--set", f"security.{name}={value}")]

    # Starting and stopping.

    def start(self) -> None:
        """Start the cluster, and return once it serves."""
        # Killed nodes must stay down. Earlier releases never restart them, and reject this setting.
        stays_down = ("--set", "cluster.self_healing=false") if self._program in (builds.PROGRAM, ROOT) else ()
        self._launch_and_wait(range(self.nodes), "start", "--detach", *stays_down)

    def wait_for_monitor(self) -> None:
        """Wait until the monitor accepts connections. `start` waits only for the nodes."""

        def is_listening() -> bool:
            with contextlib.suppress(OSError), socket.create_connection((self.host, self.monitor_port), 1.0):
                return True
            return False

        wait_until(is_listening, "the monitor listens")

    def stop(self) -> None:
        """Stop the cluster, and return once all its processes have exited."""
        self.launch("stop")

    def kill(self, node: int, process: str | None = None) -> None:
        """Kill a node, or one of its processes, with SIGKILL."""
        self.launch("kill", f"node{node}", *([process] if process else []))

    def restart(self, node: int) -> None:
        """Restart the node, and return once it serves."""
        self._launch_and_wait([node], "restart", f"node{node}")

    def kill_leader(self, process: str | None = None) -> None:
        """Kill one process of the leader, or else the whole node, which is restarted once it has a successor."""
        leader = self.leader()
        kill_now(self.pids(leader), process)
        self.leader(but=None if process else leader, among=[node for node in range(self.nodes) if node != leader])
        if process is None:
            self.restart(leader)

    def _launch_and_wait(self, nodes: Sequence[int], *arguments: str) -> None:
        """Run a launcher command that starts `nodes`, and wait until they serve.

        The command itself waits for only 15 s, and on a busy machine a node may need longer to catch up. If the command
        times out while the nodes are running, this method keeps waiting.
        """
        try:
            self.launch(*arguments)
        except Unavailable as error:
            if not is_still_starting(error):
                raise
            try:
                wait_until(lambda: all(self.request(node, "GET", "/health/ready").status == 200 for node in nodes), "")
            except TimeoutError:
                raise error from None

    def launch(
        self, *arguments: str, is_checked: bool = True, timeout_s: float = _COMMAND_TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        """Run a launcher command on this cluster. Raises Unavailable with its output if it fails."""
        environment = {**os.environ, "XDG_CACHE_HOME": str(self.directory / "cache")}
        done = subprocess.run(
            self.command(*arguments), capture_output=True, text=True, timeout=timeout_s, env=environment
        )
        if is_checked and done.returncode != 0:
            raise Unavailable(f"{' '.join(arguments)}: exit {done.returncode}: {done.stdout}{done.stderr}")
        return done

    def command(self, *arguments: str) -> list[str]:
        """Return the launcher's command line for this cluster."""
        options = ["--config", str(self.config_path), *self._settings]
        return [sys.executable, str(self._program / "launcher.py"), *arguments, *options]

    def close(self) -> None:
        """Stop everything, cleanly if possible, and delete the data."""
        self.launch("stop", is_checked=False)
        for process in self.processes():
            with contextlib.suppress(psutil.Error):
                process.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    # Inspection.

    def processes(self) -> list[psutil.Process]:
        """Return all processes that have a file open in the cluster's directory.

        This finds every process of the cluster, because each keeps its log open.
        """
        found = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                if any(Path(file.path).is_relative_to(self.directory) for file in process.open_files()):
                    found.append(process)
        return found

    def pids(self, node: int) -> dict[str, int]:
        """Return the pids of a node's processes by name, from the node's own /status. If a process is restarting, wait
        until /status shows its new pid.
        """
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while True:
            found = {entry["name"]: entry["pid"] for entry in self.status(node)["processes"]}
            if found and all(map(is_alive, found.values())):
                return found
            if ms_until(deadline_ns) < 0:
                raise TimeoutError(f"not all processes of node{node} ran within {TIMEOUT_MS} ms: {found}")
            sleep_ms(_POLL_MS)

    def status(self, node: int) -> dict[str, Any]:
        return self.request(node, "GET", "/status").json

    def full_status(self, node: int) -> dict[str, Any]:
        """Return the node's status, retrying until it includes the sections of consensus and storage."""
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while True:
            found = self.status(node)
            if (found["consensus"] and found["storage"]) or ms_until(deadline_ns) <= 0:
                return found
            sleep_ms(_POLL_MS)

    def digests(self, *, among: Sequence[int] | None = None, within_ms: float = TIMEOUT_MS) -> dict[str, Any]:
        """Wait until `among` (default: all nodes) have the same digest at the same applied index, and return it."""
        queried = range(self.nodes) if among is None else among
        deadline_ns = deadline_after_ms(within_ms)
        found: list[dict[str, Any]] = []
        while ms_until(deadline_ns) > 0:
            with contextlib.suppress(Unavailable, Unknown, KeyError):
                found = [self.request(node, "GET", "/digest").json for node in queried]
                if len({(one["applied_index"], one["digest"]) for one in found}) == 1:
                    return found[0]
            sleep_ms(self.digest_poll_ms)
        raise TimeoutError(f"the nodes' digests differ after {within_ms} ms: {found}")

    def differing_states(self, *, among: Sequence[int] | None = None, within_ms: float = TIMEOUT_MS) -> list[str]:
        """Check that the nodes in `among` (default: all nodes) reach the same state. Return an empty list if they do,
        and otherwise a list with an error message.
        """
        try:
            self.digests(among=among, within_ms=within_ms)
        except TimeoutError as error:
            return [str(error)]
        return []

    # Requests.

    def request(
        self,
        node: int,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
        *,
        timeout_s: float = 10.0,
    ) -> HttpReply:
        """Send one request on a new connection. Raises Unavailable if it was not sent, and Unknown if no reply came."""
        try:
            connection = self._connect(node, timeout_s)
        except OSError as error:
            raise Unavailable(f"node{node} cannot be reached: {error}") from error
        try:
            connection.request(method, path, body, {**self.login(), **(headers or {})})
            response = connection.getresponse()
            names = {name.lower(): value for name, value in response.getheaders()}
            return HttpReply(response.status, names, response.read())
        except (OSError, http.client.HTTPException) as error:
            raise Unknown(f"node{node} did not answer: {error}") from error
        finally:
            connection.close()

    def login(self) -> dict[str, str]:
        """Return the headers that authenticate a request. They are empty if the cluster needs no token."""
        return tokens.headers(self.token)

    def _connect(self, node: int, timeout_s: float) -> http.client.HTTPConnection:
        connection = tls.connection(self.host, self.base_port + node, self.trust, timeout_s)
        connection.connect()
        return connection

    def connection(self, node: int, timeout_s: float) -> Connection:
        """Return a keep-alive connection to the node, for use in an event loop."""
        return Connection(self.host, self.base_port + node, timeout_s=timeout_s, trust=self.trust, token=self.token)

    def put(self, node: int, key: str, value: str) -> HttpReply:
        return self.request(node, "PUT", f"/key/{key}", value.encode())

    def get(self, node: int, key: str, consistency: str = "linearizable") -> str | None:
        """Return the value, or None if the key does not exist. Raises Unavailable on any other answer."""
        reply = self.request(node, "GET", f"/key/{key}?consistency={consistency}")
        if reply.status == 404:
            return None
        if reply.status != 200:
            raise Unavailable(f"node{node} answered {reply.status}: {reply.body.decode()}")
        value: str = reply.json[key]
        return value

    def config_text(self, nodes: Iterable[int], peer_ports: Mapping[int, int] | None = None) -> str:
        """Return a configuration that lists `nodes`. `peer_ports` replaces the peer ports of some of them."""
        lines = [f'data_dir = "{self.directory}"', "[monitor]", f'host = "{self.host}"', f"port = {self.monitor_port}"]
        for node in nodes:
            ports = self.ports(node)
            ports["peer"] = (peer_ports or {}).get(node, ports["peer"])
            lines += ["[[node]]", f"id = {node}", f'name = "node{node}"', f'host = "{self.host_of(node)}"']
            lines += [f"{kind}_port = {port}" for kind, port in ports.items()]
            lines += self.placement_of(node)
        if self._root_sha256:
            lines.append(template.SECURITY.replace("TOKEN", self._root_sha256))
        return "\n".join([*lines, ""])

    def placement_of(self, _node: int) -> list[str]:
        """Return further lines for the node's table in the configuration, such as "spare = true"."""
        return []

    def host_of(self, _node: int) -> str:
        """Return the host name or address that the configuration lists for a node."""
        return self.host

    def ports(self, node: int) -> dict[str, int]:
        """Return the node's ports under the names "http", "peer" and "native"."""
        return {kind: self.base_port + 100 * n + node for n, kind in enumerate(("http", "peer", "native"))}
