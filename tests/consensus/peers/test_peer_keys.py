"""Tests of peer authentication: only nodes with a known key can connect, and rejected attempts are logged."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import zmq
from structlog.testing import capture_logs

from bench.harness.ports import free_ports
from tests.certificates import security_in
from tests.consensus.peers.test_peers import sender
from vaultdb.cluster.provisioning import credentials
from vaultdb.config import Config, NodeAddress
from vaultdb.consensus.peers import authenticator
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.bus import PeerBus
from vaultdb.consensus.peers.format import Floor, PeerItem
from vaultdb.consensus.peers.keys import PeerKeys, load_peer_keys, read_keys
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.errors import ConfigInvalid
from vaultdb.runtime.clock import deadline_after_ms, ms_until
from vaultdb.wire.sockets import Socket, SocketPoller, connect_dealer

PATIENCE_MS = 120_000


def configured(directory: Path, nodes: int = 2) -> Config:
    """Return a configuration whose certificates and keys are in `directory`."""
    base = free_ports(3 * nodes)
    kinds = ("http_port", "peer_port", "native_port")
    ports = [{kind: base + nodes * p + n for p, kind in enumerate(kinds)} for n in range(nodes)]
    members = tuple(NodeAddress(id=n, name=f"node{n}", host="127.0.0.1", **ports[n]) for n in range(nodes))
    return Config(nodes=members, data_dir=str(directory / "data"), security=security_in(directory))


class Nodes:
    """The peer buses of all nodes in a configuration, with event loops that the test runs."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.contexts: dict[int, zmq.Context[Socket]] = {}
        self.waiters: dict[int, SocketPoller] = {}
        self.buses: dict[int, PeerBus] = {}

    def start(self, node: int, config: Config | None = None) -> None:
        """Start or restart a node. `config` overrides the shared configuration."""
        if node in self.contexts:
            self.contexts[node].destroy(linger=0)
        mine = (config or self.config).node(node)
        self.contexts[node], self.waiters[node] = zmq.Context(), SocketPoller()
        bus = PeerBus(self.contexts[node], mine, self.waiters[node], PeerResolver(), load_peer_keys(mine))
        self.buses[node] = bus
        others = [peer for peer in self.config.nodes if peer.id != node]
        bus.set_members({peer.id: (PeerAddress(peer.host, peer.peer_port),) for peer in others}, sender(node))

    def turn(self) -> None:
        for node, bus in self.buses.items():
            ready = self.waiters[node].wait(5)
            bus.authenticate(ready)
            for monitor in bus.monitors.keys() & ready:
                bus.connection_changes(monitor)
            bus.flush()

    def until(self, condition: Callable[[], object], what: str) -> None:
        deadline_ns = deadline_after_ms(PATIENCE_MS)
        while not condition():
            assert ms_until(deadline_ns) > 0, f"not within {PATIENCE_MS} ms: {what}"
            self.turn()

    def until_connected(self, *nodes: int) -> None:
        """Run until all of `nodes` are connected to each other."""
        for node in nodes:
            others = {*nodes} - {node}
            self.until(lambda node=node, others=others: others <= self.buses[node].connected, f"node{node} reaches all")  # type: ignore[misc]

    def received(self, node: int) -> list[tuple[int, PeerItem]]:
        return [(frame.sender.src, item) for frame in self.buses[node].receive() for item in frame.items]

    def close(self) -> None:
        for context in self.contexts.values():
            context.destroy(linger=0)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """Two nodes with keys, not started yet."""
    config = configured(tmp_path)
    credentials.generate(config)
    nodes = Nodes(config)
    yield nodes
    nodes.close()


def test_nodes_that_know_each_others_keys_can_communicate(nodes: Nodes) -> None:
    for node in range(2):
        nodes.start(node)
    nodes.until_connected(0, 1)
    nodes.buses[0].send(1, Floor(3, 7))
    nodes.buses[0].flush()
    assert nodes.buses[1].listener.poll(PATIENCE_MS)
    assert nodes.received(1) == [(0, Floor(3, 7))]


def test_a_node_with_an_unknown_key_is_rejected_and_named(
    nodes: Nodes, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """The node knows the others' public keys, and its own peers file lists it as one of them.

    Planted bug: using CURVE without an authenticator, which accepts any key.
    """
    forged = configured(tmp_path / "forged")
    credentials.generate(forged)
    known = (tmp_path / "peers").read_text().splitlines()
    own = next(line for line in (tmp_path / "forged/peers").read_text().splitlines() if line.startswith("node1"))
    (tmp_path / "forged/peers").write_text("\n".join([*known, own]))
    nodes.start(0)
    nodes.start(1, replace(nodes.config, security=forged.security))
    nodes.until(lambda: nodes.buses[0].refused_total >= 2, "it tries, and again later")
    assert 0 not in nodes.buses[1].connected
    result = capfd.readouterr().err
    assert result.count("rejected a connection on the peer port") == 1
    assert own.split()[1] in result
    assert "127.0.0.1" in result


def test_a_peer_without_a_key_is_ignored(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(authenticator, "_RECONNECT_GRACE_NS", 0)
    nodes.start(0)
    port = nodes.config.nodes[0].peer_port
    context: zmq.Context[Socket] = zmq.Context()
    try:
        dealer = connect_dealer(context, f"tcp://127.0.0.1:{port}")
        nodes.until(lambda: nodes.buses[0].refused_total >= 1, "a plain peer is turned away")
        assert not dealer.poll(0, zmq.POLLOUT)
        # Send the greeting of ZMTP 1.0, which has no security.
        with socket.create_connection(("127.0.0.1", port), 30) as raw:
            raw.sendall(b"\x01\x00\x05\x00hello")
            nodes.until(lambda: not _is_open(raw), "a peer of an old kind is turned away")
    finally:
        context.destroy(linger=0)
    assert nodes.received(0) == []
    assert "does not use CURVE" in capfd.readouterr().err


def test_a_frozen_peer_is_not_reported_as_a_key_mismatch(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """The peer's machine accepts connections, but the process does not respond.

    Planted bug: reporting a rejected key, which would make operators replace valid keys.
    """
    monkeypatch.setattr("vaultdb.consensus.peers.bus._REFUSAL_GRACE_MS", 0)
    with socket.create_server(("127.0.0.1", nodes.config.nodes[1].peer_port)) as frozen:
        frozen.setblocking(False)
        nodes.start(0)
        accepted = []

        def has_tried_again() -> bool:
            try:
                accepted.append(frozen.accept()[0])
            except BlockingIOError:
                return False
            return len(accepted) == 3

        nodes.until(has_tried_again, "the first attempts have failed")
        for connection in accepted:
            connection.close()
    assert "rejected by a peer" not in capfd.readouterr().err


def _is_open(connection: socket.socket) -> bool:
    connection.setblocking(False)
    try:
        return connection.recv(100) != b""
    except BlockingIOError:
        return True
    except OSError:
        return False


def test_a_key_is_rotated_while_the_other_nodes_run(nodes: Nodes) -> None:
    """The public key is distributed first, and then the node is restarted with the new secret key.

    Planted bug: the keys are read only once.
    """
    for node in range(2):
        nodes.start(node)
    nodes.until_connected(0, 1)
    before = load_peer_keys(nodes.config.node(1))
    credentials.generate(nodes.config, ["node1"])
    nodes.start(1)
    nodes.until(lambda: nodes.buses[0].connected == {1} and nodes.buses[1].connected == {0}, "they speak again")
    after = load_peer_keys(nodes.config.node(1))
    assert before is not None
    assert after is not None
    assert before.listener_curve != after.listener_curve


def test_generating_keys_twice_does_not_lock_out_a_node_on_its_old_key(nodes: Nodes) -> None:
    """If the membership has no keys, other nodes rely on the peers file. Planted bug: it keeps only the last two."""
    for node in range(2):
        nodes.start(node)
    nodes.until_connected(0, 1)
    for _ in range(2):
        credentials.generate(nodes.config, ["node1"])
    nodes.start(0)
    nodes.until_connected(0, 1)


def test_the_file_keeps_the_last_keys_of_each_node(nodes: Nodes, tmp_path: Path) -> None:
    for _ in range(10):
        credentials.generate(nodes.config, ["node1"])
    assert {name: len(keys) for name, keys in read_keys(tmp_path / "peers").items()} == {"node0": 1, "node1": 8}
    assert PeerKeys(nodes.config.node(1)).listener_curve.public == read_keys(tmp_path / "peers")["node1"][-1]


def test_key_file_errors_name_the_file(nodes: Nodes, tmp_path: Path) -> None:
    peers, secret = tmp_path / "peers", tmp_path / "node0.peer-key"
    right = peers.read_text()
    peers.write_text(right.replace("node0 ", "node9 "))
    with pytest.raises(ConfigInvalid, match=r"peers: the file does not list .*node0\.peer-key; add this line: node0 "):
        PeerKeys(nodes.config.node(0))
    peers.write_text("node0 too-short\nnode1\n")
    with pytest.raises(ConfigInvalid, match=r"line 1 must contain a node name and a public key; line 2 must"):
        PeerKeys(nodes.config.node(0))
    peers.write_text(right)
    secret.write_text("secret")
    with pytest.raises(
        ConfigInvalid, match=r"node0\.peer-key: the key file must contain a base64-encoded key of 32 bytes"
    ) as result:
        PeerKeys(nodes.config.node(0))
    assert "secret" not in str(result.value)
    secret.unlink()
    with pytest.raises(ConfigInvalid, match=r"node0\.peer-key: the key file cannot be read: No such file"):
        PeerKeys(nodes.config.node(0))


def test_secret_keys_are_not_leaked(nodes: Nodes) -> None:
    keys = PeerKeys(nodes.config.node(0))
    assert str(keys.listener_curve.secret) not in repr([keys.listener_curve, *keys.curves_for(1)])


@pytest.mark.parametrize(
    ("text", "fault"), [(b"\xff", "not a UTF-8 text file"), (b"node1 AAAA", "line 1 must contain")]
)
def test_a_damaged_key_file_is_logged_once_and_the_old_keys_stay(nodes: Nodes, text: bytes, fault: str) -> None:
    keys, path = PeerKeys(nodes.config.node(0)), Path(nodes.config.security.peers_file)
    [key] = read_keys(path)["node1"]
    path.write_bytes(text)
    with capture_logs() as lines:
        keys.reload()
        keys.reload()
    assert [fault in line["why"] for line in lines] == [True]
    assert keys.owner(key) == "node1"
