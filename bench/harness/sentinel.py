"""Runs Redis with Sentinel on separate hosts (network namespaces), with an interface like HostCluster's.

Each host has a server that syncs every write, and a sentinel that suspects the master after 2 s instead of 30 s.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.harness.cluster import Cluster, wait_until
from bench.harness.network import Network
from vaultdb.errors import Unavailable

MASTER_NAME = "local"
SERVER_PORT, SENTINEL_PORT = 6379, 26379
CLIENT_OPTIONS: dict[str, Any] = {
    "socket_timeout": 2,
    "socket_connect_timeout": 2,
    "retry": Retry(NoBackoff(), 0),
    "protocol": 2,
}


class SentinelCluster(Cluster):
    def __init__(self, nodes: int, *settings: str) -> None:
        """`settings` are further lines for the servers' configuration. The network's last host is for clients."""
        self.nodes = nodes
        self.network = Network(nodes + 1)
        self._hosts = [self.network.address(node) for node in range(nodes)]
        self._settings = ("appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0", *settings)
        self._directory = Path(tempfile.mkdtemp(prefix="vdb"))
        self._processes: dict[int, dict[str, subprocess.Popen[bytes]]] = defaultdict(dict)

    def start(self) -> None:
        """Return once every sentinel knows all replicas and all other sentinels."""
        master = f"{self._hosts[0]} {SERVER_PORT}"
        for node in range(self.nodes):
            self._run(node, "server", [*self._settings, f"replicaof {master}" if node else ""])
        self.leader_of_all()
        lines = [
            f"sentinel monitor {MASTER_NAME} {master} {self.nodes // 2 + 1}",
            f"sentinel down-after-milliseconds {MASTER_NAME} 2000",
            f"sentinel failover-timeout {MASTER_NAME} 6000",
        ]
        for node in range(self.nodes):
            self._run(node, "sentinel", lines, "--sentinel")

        def knows_all(node: int) -> bool:
            found = self._info(node, SENTINEL_PORT)["master0"]
            return bool(found["slaves"] + 1 == found["sentinels"] == self.nodes)

        wait_until(lambda: all(map(knows_all, range(self.nodes))), "the sentinels know each other")

    def _run(self, node: int, name: str, lines: list[str], *options: str) -> None:
        path = self._directory / f"{name}{node}" / "redis.conf"
        path.parent.mkdir()
        path.write_text("\n".join([f"bind {self._hosts[node]}", "protected-mode no", *lines, ""]), encoding="ascii")
        command = ["setpriv", "--pdeathsig", "KILL", "redis-server", str(path), *options]
        with self.network.inside(node):
            self._processes[node][name] = subprocess.Popen(command, cwd=path.parent, stdout=subprocess.DEVNULL)

    def close(self) -> None:
        for processes in self._processes.values():
            for process in processes.values():
                process.kill()
                process.wait()
        shutil.rmtree(self._directory, ignore_errors=True)
        self.network.close()

    def pids(self, node: int) -> dict[str, int]:
        return {name: process.pid for name, process in self._processes[node].items()}

    def status(self, node: int) -> dict[str, Any]:
        """A master names itself as `leader_id`, and a replica names its master once it has that master's data."""
        found = self._info(node, SERVER_PORT)
        if found["role"] == "master":
            return {"leader_id": node}
        return {"leader_id": self._hosts.index(found["master_host"]) if found["master_link_status"] == "up" else None}

    def _info(self, node: int, port: int) -> Any:
        try:
            with self.network.inside(node), redis.Redis(self._hosts[node], port, **CLIENT_OPTIONS) as client:
                return client.info()
        except redis.RedisError as error:
            raise Unavailable(f"host {node} does not answer: {error}") from error
