"""Runs a cluster of Debian's etcd with an interface like LocalCluster's, so that benchmarks can use either store.

    with EtcdCluster(5) as cluster:                      on loopback
    with EtcdCluster(5, network=Network(6)) as cluster:  each member on its own host, and clients on the last one

All settings are etcd's defaults: a heartbeat every 100 ms, an election timeout of 1000 ms, and a sync for each write.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from bench.harness.cluster import TIMEOUT_MS, Cluster, kill_now
from bench.harness.connections import TimedConnection
from bench.harness.network import Network
from bench.harness.ports import free_ports
from vaultdb.client.http import Response
from vaultdb.client.node_http import Headers
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

_POLL_MS = 20
_STATUS_TIMEOUT_S = 1.0
_STOP_TIMEOUT_S = 20.0
_CLIENT_PORT, _PEER_PORT = 2379, 2380


def missing_requirement() -> str | None:
    return None if shutil.which("etcd") else "etcd is not installed (apt install etcd-server)"


class EtcdCluster(Cluster):
    """A cluster of etcd processes. `close` kills them and deletes their data."""

    def __init__(self, nodes: int = 5, *, directory: Path | None = None, network: Network | None = None) -> None:
        """Prepare the cluster without starting it. `close` also closes `network`.

        Raises FileNotFoundError if etcd is not installed.
        """
        if reason := missing_requirement():
            raise FileNotFoundError(reason)
        self.nodes = nodes
        self.directory = directory or Path(tempfile.mkdtemp(prefix="vdb"))
        self.directory.mkdir(exist_ok=True)
        self._network = network
        self._base_port = 0 if network else free_ports(2 * nodes)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._numbers: dict[str, int] = {}
        """Maps etcd's member ids to node numbers."""

    @property
    def network(self) -> Network:
        assert self._network is not None, "these members are all on loopback"
        return self._network

    def http_address(self, node: int) -> tuple[str, int]:
        return self._address(node, _CLIENT_PORT)

    def _address(self, node: int, port: int) -> tuple[str, int]:
        if self._network is not None:
            return self._network.address(node), port
        return "127.0.0.1", self._base_port + node + (0 if port == _CLIENT_PORT else self.nodes)

    def _url(self, node: int, port: int) -> str:
        return "http://{}:{}".format(*self._address(node, port))

    def on_client_host(self) -> contextlib.AbstractContextManager[None]:
        """Return a context in which this thread is in the network namespace of the clients."""
        return contextlib.nullcontext() if self._network is None else self._network.inside(self.nodes)

    # Starting and stopping.

    def start(self) -> None:
        """Start the cluster, and return once it serves."""
        self.start_members()
        self.leader()

    def start_members(self) -> None:
        """Start all members without waiting for them."""
        for node in range(self.nodes):
            self.run(node)

    def run(self, node: int) -> None:
        """Start a member and return at once."""
        client, peer = self._url(node, _CLIENT_PORT), self._url(node, _PEER_PORT)
        members = ",".join(f"m{other}={self._url(other, _PEER_PORT)}" for other in range(self.nodes))
        command = ["etcd", "--name", f"m{node}", "--data-dir", str(self.directory / f"m{node}")]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        command += ["--initial-cluster", members, "--initial-cluster-state", "new", "--log-level", "error"]
        inside = contextlib.nullcontext() if self._network is None else self._network.inside(node)
        with open(self.directory / f"m{node}.err", "ab") as output, inside:
            self._processes[node] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=self.directory
            )

    def pids(self, node: int) -> dict[str, int]:
        return {"etcd": self._processes[node].pid}

    def kill(self, node: int) -> None:
        """Kill the member with SIGKILL."""
        kill_now(self.pids(node))
        self._processes.pop(node).wait(_STOP_TIMEOUT_S)

    def restart(self, node: int) -> None:
        """Restart the member, and return once it knows a leader. Raises Unavailable if it does not come up."""
        self.run(node)
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while True:
            with contextlib.suppress(Unavailable, Unknown):
                if self.status(node)["leader_id"] is not None:
                    return
            if self._processes[node].poll() is not None or ms_until(deadline_ns) < 0:
                raise Unavailable(f"member {node} did not come up: {self.last_output(node)}")
            sleep_ms(_POLL_MS)

    def has_exited(self, node: int) -> bool:
        return self._processes[node].poll() is not None

    def last_output(self, node: int) -> str:
        return (self.directory / f"m{node}.err").read_text(encoding="utf-8", errors="replace")[-2_000:]

    def close(self) -> None:
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait(_STOP_TIMEOUT_S)
        shutil.rmtree(self.directory, ignore_errors=True)
        if self._network is not None:
            self._network.close()

    # Inspection.

    def status(self, node: int) -> dict[str, Any]:
        """Return the status. As in VaultDB's /status, `leader_id` is the number of a node in this cluster, or None."""
        found = self._status(node)
        if len(self._numbers) < self.nodes:
            self._numbers = {self._status(n)["header"]["member_id"]: n for n in range(self.nodes)}
        return {**found, "leader_id": self._numbers.get(found.get("leader", ""))}

    def _status(self, node: int) -> dict[str, Any]:
        return self.post(node, "/v3/maintenance/status", {})

    def digests(self, *, within_ms: float = TIMEOUT_MS) -> dict[str, Any]:
        """Wait until all members have the same hash at the same revision, and return it."""
        deadline_ns = deadline_after_ms(within_ms)
        found: list[tuple[str, int]] = []
        while ms_until(deadline_ns) > 0:
            with contextlib.suppress(Unavailable, Unknown):
                answers = [self.post(node, "/v3/maintenance/hash", {}) for node in range(self.nodes)]
                found = [(answer["header"]["revision"], answer["hash"]) for answer in answers]
                if len(set(found)) == 1:
                    return {"revision": int(found[0][0]), "digest": found[0][1]}
            sleep_ms(_POLL_MS)
        raise TimeoutError(f"the members' hashes differ after {within_ms} ms: {found}")

    # Requests.

    def connection(self, node: int, timeout_s: float) -> EtcdConnection:
        return EtcdConnection(*self.http_address(node), timeout_s=timeout_s)

    def post(self, node: int, path: str, document: dict[str, Any]) -> dict[str, Any]:
        """Send a request and return the answer. Raises Unavailable if it was refused or not sent, and Unknown if no
        answer came.
        """
        connection = http.client.HTTPConnection(*self.http_address(node), timeout=_STATUS_TIMEOUT_S)
        inside = contextlib.nullcontext() if self._network is None else self._network.inside(node)
        try:
            with inside:
                connection.connect()
        except OSError as error:
            raise Unavailable(f"member {node} cannot be reached: {error}") from error
        with contextlib.closing(connection):
            try:
                connection.request("POST", path, json.dumps(document))
                response = connection.getresponse()
                answer: dict[str, Any] = json.loads(response.read())
            except (OSError, http.client.HTTPException, ValueError) as error:
                raise Unknown(f"member {node} did not answer: {error}") from error
        if response.status != 200:
            raise Unavailable(f"member {node} answered {response.status}: {answer}")
        return answer

    def put(self, node: int, key: str, value: str) -> None:
        self.post(node, "/v3/kv/put", {"key": _b64(key.encode()), "value": _b64(value.encode())})

    def get(self, node: int, key: str, consistency: str = "linearizable") -> str | None:
        """Return the value, or None if the key does not exist."""
        document = {"key": _b64(key.encode()), "serializable": consistency == "stale"}
        rows = self.post(node, "/v3/kv/range", document).get("kvs", [])
        return base64.b64decode(rows[0].get("value", "")).decode() if rows else None


class EtcdConnection(TimedConnection):
    """Translates VaultDB's requests for single keys into etcd's, and the answers back."""

    async def request(
        self, method: str, path: str, body: bytes = b"", headers: Headers = (), *, bytes_max: int | None = None
    ) -> Response:
        """Handle PUT and GET of /key/KEY. A write that etcd refuses with 5xx may still happen ("request timed out"),
        so it is answered with 504.
        """
        path, _, query = path.removeprefix("/key/").partition("?")
        document: dict[str, Any] = {"key": _b64(path.encode())}
        if method == "PUT":
            document["value"] = _b64(body)
            response = await super().request(
                "POST", "/v3/kv/put", json.dumps(document).encode(), headers, bytes_max=bytes_max
            )
            return response._replace(status=504) if response.status >= 500 else response
        document["serializable"] = "consistency=stale" in query
        response = await super().request(
            "POST", "/v3/kv/range", json.dumps(document).encode(), headers, bytes_max=bytes_max
        )
        if response.status != 200:
            return response
        rows = json.loads(response.body).get("kvs", [])
        if not rows:
            return response._replace(status=404, body=b"")
        return response._replace(body=base64.b64decode(rows[0].get("value", "")))


def _b64(given: bytes) -> str:
    return base64.b64encode(given).decode()
