"""Fake nodes that only serve /status over HTTP, and builders for such statuses."""

from __future__ import annotations

import copy
import json
import threading
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from bench.harness.ports import free_ports
from vaultdb.config import Config, MonitorSettings, NodeAddress
from vaultdb.runtime.histograms import Histogram


def times(**milliseconds: Sequence[float]) -> dict[str, Any]:
    """Return the `times` field of a process that has measured these durations."""
    histograms = {name: Histogram() for name in milliseconds}
    for name, several in milliseconds.items():
        for ms in several:
            histograms[name].observe(int(ms * 1_000_000))
    return {name: histogram.snapshot() for name, histogram in histograms.items()}


def process(name: str, pid: int | None, **changes: Any) -> dict[str, Any]:
    """Return one entry of `processes`."""
    return {
        "name": name,
        "pid": pid,
        "create_time": None if pid is None else 1_700_000_000.0 + pid,
        "state": "running",
        "uptime_s": 61.0,
        "restarts": 0,
        "last_exit": None,
        "rss_bytes": 41_000_000,
        "pss_bytes": 6_200_000,
        "cpu_percent": 0.4,
    } | changes


def link(peer: int, **changes: Any) -> dict[str, Any]:
    """Return one entry of `peers`, for a healthy connection."""
    return {"id": peer, "connected": True, "round_trip_ms": 0.4, "lost_percent": 0.0, "bad_ms": None} | changes


def status(node_id: int, *, leader_id: int | None = 0, term: int = 3, nodes: int = 5, **changes: Any) -> dict[str, Any]:
    """Return the /status of a healthy member. `changes` replace top-level fields."""
    leads = leader_id == node_id
    pid = 4000 + 10 * node_id
    return {
        "node": f"node{node_id}",
        "id": node_id,
        "cluster": "local",
        "version": "0.1.0",
        "role": "leader" if leads else "follower",
        "term": term,
        "commit_index": 1200,
        "applied_index": 1200,
        "revision": 1100,
        "leader_id": leader_id,
        "degraded": [],
        "consensus": {
            "role": "leader" if leads else "follower",
            "term": term,
            "commit_index": 1200,
            "last_index": 1200,
            "stable_index": 1200,
            "peers": [link(peer) for peer in range(nodes) if peer != node_id],
            "uptime_s": 60.0,
            "sync": {"typical_ms": 1.4, "since_ms": None},
            "disk_free_bytes": 61_000_000_000,
            "times": times(write_queued=[], write_synced=[], write_replicated=[]),
        },
        "storage": {
            "applied_index": 1200,
            "flushed_index": 1100,
            "revision": 1100,
            "keys_estimate": 40,
            "rocksdb": {"sst_bytes": 7_000_000, "memtable_bytes": 500_000},
            "cache": {"bytes": 5000, "capacity": 64_000_000, "entries": 40, "hits": 975, "misses": 25},
            "times": times(write_applied=[]),
        },
        "api": {
            "incarnation": 7000 + node_id,
            "writes_total": 5000,
            "reads_total": 9000,
            "connections": 3,
            "uptime_s": 60.0,
            "requests_total": {"done": 14_000, "rejected": 0, "unknown": 0, "failed": 0, "refused": 0},
            "unserved_total": 0,
            "times": times(write_answered=[], read_linearizable=[], read_stale=[]),
            "machine": {
                "disk_full_in_s": None,
                "certificate": None,
            },
        },
        "starts": {"last_hour": 1, "last_end": None},
        "processes": [
            process("consensus", pid + 1),
            process("storage", pid + 2),
            process("api", pid + 3),
            process("supervisor", pid),
        ],
    } | changes


def member(node_id: int, *, role: str = "voter", port: int | None = None) -> dict[str, Any]:
    """Return one row of a membership. The default ports are those of the collector's tests."""
    ports = {"http_port": port or 21_001 + node_id, "peer_port": 1 + 2 * node_id, "native_port": 2 + 2 * node_id}
    return {"id": node_id, "name": f"node{node_id}", "host": "127.0.0.1", **ports, "role": role}


def with_members(answer: dict[str, Any], *members: dict[str, Any], index: int = 1) -> dict[str, Any]:
    """Return the status `answer` with a membership that was created by the log entry at `index`."""
    membership = {"index": index, "term": 1, "members": list(members)}
    return answer | {"consensus": answer["consensus"] | {"membership": membership}}


def configuration(
    http_ports: list[int], *, monitor_port: int = 11100, poll_ms: int = 1000, history_dir: str = ""
) -> Config:
    """Return a configuration of nodes on loopback. Only their HTTP ports are used."""
    nodes = tuple(
        NodeAddress(id=i, name=f"node{i}", host="127.0.0.1", http_port=port, peer_port=1 + 2 * i, native_port=2 + 2 * i)
        for i, port in enumerate(http_ports)
    )
    return Config(nodes=nodes, monitor=MonitorSettings(port=monitor_port, poll_ms=poll_ms, history_dir=history_dir))


class FakeNode:
    """Serves `self.status` on its own port until `stop`. `start` serves again on the same port.

    If `raw` is set, it is sent instead of the status. `hang` withholds responses until it is cleared. If `token` is
    set, requests without it get 401.
    """

    def __init__(self, status: dict[str, Any]) -> None:
        self.raw: tuple[int, bytes] | None = None
        self.token = ""
        self.requests = 0
        self.connections: set[Any] = set()
        self._status = status
        self._answering = threading.Event()
        self._answering.set()
        self._server: ThreadingHTTPServer | None = None
        self.port = free_ports(1)  # the system might give an ephemeral port to another test while the node is stopped
        self.start()

    @property
    def is_running(self) -> bool:
        return self._server is not None

    @property
    def status(self) -> dict[str, Any]:
        return copy.deepcopy(self._status)

    @status.setter
    def status(self, value: dict[str, Any]) -> None:
        self._status = value

    def update(self, **changes: Any) -> None:
        self.status = self.status | changes

    def hang(self, hanging: bool) -> None:
        (self._answering.clear if hanging else self._answering.set)()

    def start(self) -> None:
        node = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True
            timeout = 30

            def setup(self) -> None:
                super().setup()
                node.connections.add(self.connection)

            def finish(self) -> None:
                node.connections.discard(self.connection)
                super().finish()

            def do_GET(self) -> None:
                if not node.is_running:  # `stop` has missed a connection that was just being accepted
                    self.close_connection = True
                    return
                node.requests += 1
                node._answering.wait(30)
                code, body = node.raw or (200, json.dumps(node._status).encode())
                if node.token and self.headers["Authorization"] != f"Bearer {node.token}":
                    code, body = 401, b"{}"
                self.send_response(code)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: Any) -> None:
                pass

        ThreadingHTTPServer.allow_reuse_address = True
        self._server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self._server.daemon_threads = True
        self._server.handle_error = lambda *_: None  # type: ignore[method-assign]
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()

    def stop(self) -> None:
        """Simulate a killed process: stop listening and close all connections."""
        if self._server is None:
            return
        self._server.shutdown()
        self._server.server_close()
        self._server = None
        self.hang(False)
        for connection in list(self.connections):
            try:
                connection.shutdown(2)
            except OSError:
                continue  # the client has already closed it


class FakeCluster:
    """Fake nodes that agree on a leader."""

    def __init__(self, nodes: int = 5) -> None:
        self.nodes = [FakeNode(status(i, nodes=nodes)) for i in range(nodes)]

    @property
    def http_ports(self) -> list[int]:
        return [node.port for node in self.nodes]

    def elect(self, leader_id: int | None, term: int) -> None:
        for i, node in enumerate(self.nodes):
            node.update(role="leader" if i == leader_id else "follower", leader_id=leader_id, term=term)

    def lose(self, *gone: int) -> None:
        """Stop these nodes, and mark them as disconnected in the statuses of the others."""
        for i in gone:
            self.nodes[i].stop()
        self._connect({i for i, node in enumerate(self.nodes) if node.is_running})

    def regain(self, node_id: int) -> None:
        self.nodes[node_id].start()
        self._connect({i for i, node in enumerate(self.nodes) if node.is_running})

    def _connect(self, running: set[int]) -> None:
        for node in self.nodes:
            now = node.status
            for peer in now["consensus"]["peers"]:
                peer["connected"] = peer["id"] in running
            node.status = now

    def serve(self, *, writes: int, reads: int) -> None:
        """Add this many writes, of 12 ms each, and reads to the counters of every node.

        The log indexes stay the same, because a poll between the updates of two nodes would see a lag.
        """
        grown = times(write_answered=[12.0] * writes)["write_answered"]["counts"]
        for node in self.nodes:
            now = node.status
            now["api"]["writes_total"] += writes
            now["api"]["reads_total"] += reads
            histogram = now["api"]["times"]["write_answered"]
            histogram["counts"] = [before + more for before, more in zip(histogram["counts"], grown, strict=True)]
            node.status = now

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()
