"""Sends garbage to every port of real nodes while clients use them, and checks that the clients notice nothing.

    python -m bench garbage [--seed S] [--megabytes 100] [--cases 5000] [--connections 2000]

Two clusters of three nodes run with a light load each, one without encryption and one with TLS and CURVE. The ports for
HTTP, Redis' protocol and peers receive random bytes, sequences of real messages with faults in them, and requests that
stop halfway and wait. At the end each port of each node gets a large number of simultaneous connections, half of them
in the middle of a request. Afterwards every process must still run, the term must be the same, all requests of the load
must have succeeded, no answer or log may show a bug, and memory must have been released.

Everything is sent to nodes that this program has started. No message names an address at which a node would look for
another node.
"""

from __future__ import annotations

import contextlib
import random
import re
import resource
import socket
import ssl
import threading
from collections import Counter, deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psutil
import zmq
from msgspec import structs

from bench.harness import results
from bench.harness.encrypted import CURVE, TLS, EncryptedCluster
from bench.harness.results import CampaignResult
from bench.load import messages
from bench.load.mutations import mutate
from bench.load.steady import Writer, running
from vaultdb.client._core.requests import Put
from vaultdb.client._transport import http_format, native_format
from vaultdb.consensus.peers import format as peers
from vaultdb.errors import BadRequest
from vaultdb.limits import MIB
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms
from vaultdb.wire import sockets

NODES = 3
PORTS = ("http", "native", "peer")
CLUSTERS = {"plain": {}, "encrypted": TLS | CURVE}
SETTINGS = {"raft.election_timeout_min_ms": "2000", "raft.election_timeout_max_ms": "4000"}
"""Long election timeouts, so that load from other programs on this machine does not cause an election."""
WRITES_PER_S = 20
_THREADS = 8
_ANSWER_S = 5.0
"""The time limit for a node to reply and close the connection after the client has sent everything."""
_TLS_ANSWER_S = 0.2
"""How long to wait for a reply over TLS, where the client cannot half-close the connection."""
_WAITING_MAX = 64
_HELD_MS = 3_000
_MEMORY_GROWTH_MAX = 1.25
"""The factor by which the nodes' memory may grow during the second half of the run."""
_SETTLED_WITHIN_MS = 60_000
_BUGS = {"http": re.compile(rb"HTTP/1\.1 5(?!01|03)\d\d"), "native": re.compile(rb"internal error"), "peer": None}
"""Patterns of replies that reveal a bug, by port. 501 (unknown method) and 503 (too many connections) are
legitimate.
"""
_TRACEBACK = re.compile(rb".*Traceback.*")


class GarbageSender:
    """Sends garbage to one cluster. Its methods may be called from several threads."""

    def __init__(self, cluster: EncryptedCluster, size_bytes: int) -> None:
        """`size_bytes` is the average length of a message of random bytes."""
        self._cluster = cluster
        self._noise_bytes_max = 2 * size_bytes
        value = random.Random(1).randbytes(size_bytes)
        self._messages = {
            "http": [*messages.http(), http_format.encode_request(Put("large", value), None, "x")],
            "native": [*messages.native(), native_format.encode_request(Put("large", value), None)],
            "peer": [b"\xff" + bytes(8) + b"\x7f\x03\x00NULL" + bytes(48) + b"\x04\x19\x05READY\x0bSocket-Type"],
        }
        self._waiting: deque[socket.socket] = deque()
        self._lock = threading.Lock()
        self.count: Counter[str] = Counter()
        self.bytes = 0
        """The number of bytes sent. A node may hang up before it has read all of them."""
        self.answers = 0
        self.faults: list[str] = []
        status = cluster.request(0, "GET", "/cluster/members").json
        sender = structs.replace(messages.SENDER, cluster="local", cluster_id=status["cluster_id"], src=99)
        self._frames = [
            peers.encode(sender, node, [item])
            for node in range(NODES)
            for item in messages.PEER_ITEMS
            if not isinstance(item, peers.Hello)
        ]

    def send_case(self, seed: int) -> None:
        """Send one piece of garbage. The seed determines its content, port and node."""
        rng = random.Random(seed)
        port, node = rng.choice(PORTS), rng.randrange(NODES)
        kind = rng.choice(("noise", "mutated", "mutated", "many", "half"))
        if port == "peer" and kind != "noise" and self._cluster.trust is None:
            self._send_frames(node, rng)
            return
        if kind == "noise":
            data = rng.randbytes(rng.randrange(1, self._noise_bytes_max))
        elif kind == "many":
            data = b"".join(mutate(rng, self._messages[port]) for _ in range(rng.randrange(2, 9)))
        else:
            data = mutate(rng, self._messages[port])
        if kind == "half":
            data = data[: rng.randrange(1, len(data) + 1)]
        with contextlib.suppress(OSError):  # the node may hang up at any time
            connection = self._connect(port, node, rng.random() < 0.8)
            if kind == "half":
                connection.sendall(data)
                self._hold_open(connection)
            else:
                self._check_reply(port, data, self._exchange(connection, data))
        self._count(f"{port}: {kind}", len(data))

    def _connect(self, port: str, node: int, is_encrypted: bool) -> socket.socket:
        connection = socket.create_connection((self._cluster.host, self._cluster.ports(node)[port]), _ANSWER_S)
        if self._cluster.trust is None or port == "peer" or not is_encrypted:
            return connection
        return self._cluster.trust.context().wrap_socket(connection, server_hostname=self._cluster.host)

    def _exchange(self, connection: socket.socket, data: bytes) -> bytes:
        """Send the data, and return the answer up to the end of the connection."""
        received = b""
        with connection, contextlib.suppress(OSError):
            connection.sendall(data)
            if isinstance(connection, ssl.SSLSocket):
                connection.settimeout(_TLS_ANSWER_S)
            else:
                connection.shutdown(socket.SHUT_WR)
            while piece := connection.recv(MIB):
                received += piece
        return received

    def _check_reply(self, port: str, data: bytes, answer: bytes) -> None:
        self.answers += bool(answer)
        bug = _BUGS[port]
        if bug is not None and (found := bug.search(answer)):
            self.faults.append(f"{port}: {found[0]!r} in the answer to {data[:500]!r}")

    def _hold_open(self, connection: socket.socket) -> None:
        """Leave the connection open. If too many are open, close the oldest."""
        with self._lock:
            self._waiting.append(connection)
            gone = self._waiting.popleft() if len(self._waiting) > _WAITING_MAX else None
        if gone is not None:
            gone.close()

    def _send_frames(self, node: int, rng: random.Random) -> None:
        """Send mutated frames to a peer port, posing as a node that is not a member."""
        frames = [frame for _ in range(20) if not _names_address(frame := mutate(rng, self._frames))]
        context: sockets.Context = zmq.Context()
        try:
            dealer = context.socket(zmq.DEALER)
            dealer.setsockopt(zmq.LINGER, 1_000)
            dealer.setsockopt(zmq.SNDTIMEO, 1_000)
            dealer.connect(f"tcp://{self._cluster.host}:{self._cluster.ports(node)['peer']}")
            for frame in frames:
                with contextlib.suppress(zmq.Again):
                    dealer.send(frame)
        finally:
            context.destroy()
        self._count("peer: frames", sum(map(len, frames)))

    def _count(self, kind: str, size: int) -> None:
        with self._lock:
            self.count[kind] += 1
            self.bytes += size

    def flood_connections(self, connections: int) -> None:
        """Hold this many connections to each port of each node for some seconds.

        Half of them send the beginning of a message, and the others send nothing.
        """
        held = []
        for node in range(NODES):
            for port in PORTS:
                begun = self._messages[port][0][:20]
                for number in range(connections):
                    with contextlib.suppress(OSError):
                        connection = socket.create_connection((self._cluster.host, self._cluster.ports(node)[port]), 1)
                        held.append(connection)
                        connection.sendall(begun if number % 2 else b"")
        self.count["connections at once"] = len(held)
        sleep_ms(_HELD_MS)
        for connection in [*held, *self._waiting]:
            connection.close()
        self._waiting.clear()


def _names_address(frame: bytes) -> bool:
    """Return whether a node would accept the frame as a peer's handshake (HELLO), and so might connect to the address
    in it.
    """
    try:
        return any(isinstance(item, peers.Hello) for item in peers.decode(frame).items)
    except BadRequest:
        return False


class ClusterFingerprint:
    """The pids, terms and logs of a cluster at one moment, for comparison before and after the garbage."""

    def __init__(self, cluster: EncryptedCluster) -> None:
        self.pids = [cluster.pids(node) for node in range(NODES)]
        self.terms = {cluster.full_status(node)["term"] for node in range(NODES)}
        self.logs = [(cluster.directory / f"node{node}" / f"node{node}.log").read_bytes() for node in range(NODES)]

    def memory_mb(self) -> int:
        pids = [pid for node in self.pids for pid in node.values()]
        return sum(psutil.Process(pid).memory_info().rss for pid in pids) // MIB


def attack(name: str, cases: int, size_bytes: int, connections: int, seed: int) -> tuple[Counter[str], CampaignResult]:
    """Send garbage to a new cluster of the kind `name`. Return the number of cases of each kind, and the result."""
    with EncryptedCluster(NODES, CLUSTERS[name], SETTINGS) as cluster:
        cluster.leader_of_all()
        load = Writer(cluster, WRITES_PER_S)
        garbage, before = GarbageSender(cluster, size_bytes), ClusterFingerprint(cluster)
        memory = [before.memory_mb()]
        with running(load), ThreadPoolExecutor(_THREADS) as threads:
            for half in range(2):
                list(threads.map(garbage.send_case, range(seed + half * cases // 2, seed + (half + 1) * cases // 2)))
                garbage.flood_connections(connections)
                memory.append(_settled_memory_mb(before, int(memory[-1] * _MEMORY_GROWTH_MAX) if half else 0))
        return garbage.count, CampaignResult(
            {
                f"{name}_cases": sum(garbage.count.values()) - garbage.count["connections at once"],
                f"{name}_megabytes": garbage.bytes // MIB,
                f"{name}_connections_at_once": garbage.count["connections at once"],
                f"{name}_answers": garbage.answers,
                f"{name}_load_requests": len(load.times),
                **dict(
                    zip((f"{name}_memory_mb_{when}" for when in ("before", "halfway", "after")), memory, strict=True)
                ),
            },
            [f"{name}: {fault}" for fault in (*garbage.faults, *_changes(cluster, before, load, memory))],
        )


def _settled_memory_mb(state: ClusterFingerprint, wanted_mb: int) -> int:
    """Wait until the nodes use at most `wanted_mb` of memory, or until a timeout. Return their usage in MB."""
    deadline_ns = deadline_after_ms(_SETTLED_WITHIN_MS if wanted_mb else _HELD_MS)
    while (held_mb := state.memory_mb()) > wanted_mb and ms_until(deadline_ns) > 0:
        sleep_ms(500)
    return held_mb


def _changes(cluster: EncryptedCluster, before: ClusterFingerprint, load: Writer, memory: list[int]) -> Iterator[str]:
    after = ClusterFingerprint(cluster)
    for node, (pids, now) in enumerate(zip(before.pids, after.pids, strict=True)):
        for process in pids:
            if pids[process] != now[process]:
                yield f"{process} of node{node} was restarted"
    for earlier, log in zip(before.logs, after.logs, strict=True):
        if found := _TRACEBACK.search(log, len(earlier)):
            yield f"a node has logged a bug: {found[0]!r}"
    if after.terms != before.terms:
        yield f"the term went from {before.terms} to {after.terms}"
    if failed := load.given_up + load.refused + load.unknown:
        yield f"{failed} tries of the load failed, and {len(load.times)} succeeded"
    if memory[2] > memory[1] * _MEMORY_GROWTH_MAX:
        yield f"the nodes held {memory[1]} MB after the first half, and {memory[2]} MB after the second"


def campaign(cases: int, megabytes: int, connections: int, seed: int) -> CampaignResult:
    """Send garbage to both clusters, and return the combined result."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    size_bytes = megabytes * MIB // cases * 8  # everything but random noise is small
    figures: dict[str, float] = {}
    faults: list[str] = []
    for name in CLUSTERS:
        count, result = attack(name, cases // len(CLUSTERS), size_bytes, connections, seed)
        print(", ".join(f"{kind} {number:,}" for kind, number in sorted(count.items())), flush=True)
        figures |= result.figures
        faults += result.faults
    return CampaignResult(figures, faults, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--cases", type=int, default=5_000)
    parser.add_argument("--megabytes", type=int, default=100, help="about")
    parser.add_argument("--connections", type=int, default=2_000, help="at once, at each port of each node")
    arguments = results.parse(parser)
    found = campaign(arguments.cases, arguments.megabytes, arguments.connections, arguments.seed)
    return results.report(found, arguments.json)
