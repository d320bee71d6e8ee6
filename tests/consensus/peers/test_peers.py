"""Tests of the peer bus on real sockets.

It reports connection changes, queues nothing for disconnected peers, and drops and counts invalid frames.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import zmq

from bench.harness.partition import Partitions
from bench.harness.ports import free_ports
from tests.ipv6 import needs_ipv6
from vaultdb import limits
from vaultdb.config import Config, NodeAddress
from vaultdb.consensus.peers import format as peer_format
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.arrivals import Arrivals
from vaultdb.consensus.peers.bus import ConnectionChange, PeerBus
from vaultdb.consensus.peers.format import Fetch, Floor, Forward, PeerItem, Sender, VersionAnnouncement
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.consensus.snapshots.format import bulk_route, gone
from vaultdb.runtime.clock import deadline_after_ms, ms_until
from vaultdb.wire.sockets import Socket, SocketPoller, bind_router, connect_dealer, try_send

PATIENCE_MS = 120_000


def sender(node: int, cluster: str = "local") -> Sender:
    return Sender(cluster, "", node, 1, 1, 0, 0)


class Pair:
    """The buses of nodes 0 and 1, in separate ZeroMQ contexts."""

    def __init__(self, data_dir: Path, host: str = "127.0.0.1") -> None:
        base = free_ports(6)
        names = ("http_port", "peer_port", "native_port")
        members = tuple(
            NodeAddress(id=n, name=f"node{n}", host=host, **{name: base + 2 * p + n for p, name in enumerate(names)})
            for n in range(2)
        )
        self.config = Config(nodes=members, data_dir=str(data_dir))
        self.contexts: list[zmq.Context[Socket]] = [zmq.Context(), zmq.Context()]
        self.waiters = [SocketPoller(), SocketPoller()]
        self.dns: dict[str, list[str]] = {}
        self.dns_answers = threading.Event()
        self.dns_answers.set()
        self.answers_total = 0
        self.names = [PeerResolver(self.resolve), PeerResolver(self.resolve)]
        self.buses = [PeerBus(self.contexts[n], self.config.node(n), self.waiters[n], self.names[n]) for n in range(2)]
        for n in range(2):
            self.connect(n)

    def resolve(self, host: str) -> list[str]:
        self.dns_answers.wait()
        self.answers_total += 1
        if not (found := self.dns[host]):
            raise OSError("there is no such name")
        return found

    def until_answered(self, node: int) -> None:
        """Run until a DNS lookup that starts after this call has finished, and the node has processed the result."""
        answers_total = self.answers_total
        deadline_ns = deadline_after_ms(PATIENCE_MS)
        while self.answers_total <= answers_total + 1 or self.names[node].is_resolving:
            assert ms_until(deadline_ns) > 0, "no name was looked up"
            self.waiters[node].wait(10)
            self.buses[node].flush()

    def connect(self, node: int) -> None:
        peer = self.config.nodes[1 - node]
        self.buses[node].set_members({peer.id: (PeerAddress(peer.host, peer.peer_port),)}, sender(node))

    def change(self, node: int) -> ConnectionChange:
        """Return the next connection change that the node's monitors report."""
        deadline_ns = deadline_after_ms(PATIENCE_MS)
        while ms_until(deadline_ns) > 0:
            for monitor in self.buses[node].monitors.keys() & self.waiters[node].wait(100):
                if changes := self.buses[node].connection_changes(monitor):
                    return changes[0]
            self.buses[node].flush()
        raise AssertionError(f"node {node} noticed nothing within {PATIENCE_MS} ms")

    def received(self, node: int) -> list[tuple[int, PeerItem]]:
        assert self.buses[node].listener.poll(PATIENCE_MS)
        return [(frame.sender.src, item) for frame in self.buses[node].receive() for item in frame.items]

    def until_reached(self, node: int, addresses: set[PeerAddress]) -> None:
        """Run until the node has found its peer at exactly `addresses`.

        The peer replies to probes like a node without snapshots, and only after it has received a version announcement.
        """
        is_introduced = False
        deadline_ns = deadline_after_ms(PATIENCE_MS)
        while {*self.buses[node].reached_at(1 - node)} != addresses:
            assert ms_until(deadline_ns) > 0, f"it is reached at {self.buses[node].reached_at(1 - node)}"
            for monitor in self.buses[node].monitors.keys() & self.waiters[node].wait(10):
                self.buses[node].connection_changes(monitor)
            self.buses[node].flush()
            for frame in self.buses[1 - node].receive():
                for item in frame.items:
                    is_introduced |= isinstance(item, VersionAnnouncement)
                    if isinstance(item, Fetch) and is_introduced:
                        self.buses[1 - node].reply(bulk_route(frame.sender), gone(item.snapshot))

    def run_until(self, is_done: Callable[[], object]) -> list[ConnectionChange]:
        """Run both buses, greeting each new connection as a node does. Return the changes that node 0 has seen."""
        seen = []
        deadline_ns = deadline_after_ms(PATIENCE_MS)
        while not is_done():
            assert ms_until(deadline_ns) > 0, f"node 0 has seen {seen}"
            for node, bus in enumerate(self.buses):
                for monitor in bus.monitors.keys() & self.waiters[node].wait(5):
                    for change in bus.connection_changes(monitor):
                        seen += [change] if node == 0 else []
                        if change.connected:
                            bus.send(change.peer, VersionAnnouncement("0.2.0", []))
                bus.receive()
                bus.flush()
        return seen

    def close(self) -> None:
        self.dns_answers.set()
        for context in self.contexts:
            context.destroy(linger=0)


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    pair = Pair(tmp_path)
    yield pair
    pair.close()


def test_items_of_one_loop_iteration_arrive_in_order_in_one_message(pair: Pair) -> None:
    assert pair.change(0) == ConnectionChange(1, True)
    for floor in range(5):
        pair.buses[0].send(1, Floor(3, floor))
    assert pair.buses[0].flush() == {}
    assert pair.received(1) == [(0, Floor(3, floor)) for floor in range(5)]
    assert pair.buses[0].sent_total == 1


def test_the_packets_to_a_peer_are_counted(pair: Pair) -> None:
    """The kernel also reports how many of them were retransmitted."""
    assert pair.buses[0].packets(1) is None
    assert pair.change(0) == ConnectionChange(1, True)
    before = pair.buses[0].packets(1)
    assert before is not None
    for floor in range(20):
        pair.buses[0].send(1, Floor(3, floor))
        pair.buses[0].flush()
        assert pair.received(1) == [(0, Floor(3, floor))]
    after = pair.buses[0].packets(1)
    assert after is not None
    assert after.sent - before.sent >= 20
    assert after.resent < 10
    assert pair.buses[0].packets(7) is None


def test_version_independent_items_get_their_own_frame(pair: Pair) -> None:
    """The first release drops a whole frame if it contains an unknown item."""
    assert pair.change(0) == ConnectionChange(1, True)
    announcement = VersionAnnouncement("0.2.0", [])
    for item in (Floor(3, 1), announcement, Floor(3, 2)):
        pair.buses[0].send(1, item)
    pair.buses[0].flush()
    frames: list[list[PeerItem]] = []
    while len(frames) < 2:
        assert pair.buses[1].listener.poll(PATIENCE_MS)
        frames += [frame.items for frame in pair.buses[1].receive()]
    assert frames == [[announcement], [Floor(3, 1), Floor(3, 2)]]


@needs_ipv6
def test_nodes_reach_each_other_over_ipv6(tmp_path: Path) -> None:
    pair = Pair(tmp_path, "::1")
    try:
        for node in range(2):
            assert pair.change(node) == ConnectionChange(1 - node, True)
            pair.buses[node].send(1 - node, Floor(3, 1))
            pair.buses[node].flush()
            assert pair.received(1 - node) == [(node, Floor(3, 1))]
    finally:
        pair.close()


@needs_ipv6
def test_an_ipv4_node_reaches_a_node_without_ipv4(pair: Pair) -> None:
    port = free_ports(1)
    bound = bind_router(pair.contexts[1], f"tcp://[::1]:{port}")
    pair.buses[0].set_members({7: (PeerAddress("::1", port),)}, sender(0))
    assert pair.change(0) == ConnectionChange(7, True)
    bound.close()


@needs_ipv6
def test_every_address_of_a_name_is_tried(pair: Pair) -> None:
    """Planted bug: trying only the first address."""
    pair.dns["both"] = ["127.0.0.1", "::1"]
    port = free_ports(1)
    bound = bind_router(pair.contexts[1], f"tcp://[::1]:{port}")
    pair.buses[0].set_members({7: (PeerAddress("both", port),)}, sender(0))
    assert pair.change(0) == ConnectionChange(7, True)
    assert pair.names[0].addresses("both") == ("::1", "127.0.0.1"), "what works comes first from now on"
    bound.close()


def test_an_unresponsive_dns_server_blocks_nothing(pair: Pair) -> None:
    """Planted bug: resolving names in the event loop."""
    peer, port = pair.config.nodes[1], free_ports(1)
    pair.dns["silent"] = ["127.0.0.1"]
    pair.dns_answers.clear()
    both = {1: (PeerAddress(peer.host, peer.peer_port),), 7: (PeerAddress("silent", port),)}
    pair.buses[0].set_members(both, sender(0))
    assert pair.change(0) == ConnectionChange(1, True)
    pair.buses[0].send(1, Floor(3, 1))
    pair.buses[0].flush()
    assert pair.received(1) == [(0, Floor(3, 1))]
    assert pair.names[0].is_resolving
    pair.dns_answers.set()
    bound = bind_router(pair.contexts[1], f"tcp://127.0.0.1:{port}")
    assert pair.change(0) == ConnectionChange(7, True)
    bound.close()


def test_a_moved_peer_is_followed_and_an_unresolvable_one_keeps_its_address(pair: Pair) -> None:
    """Planted bugs: resolving a name only once; forgetting an address when a lookup fails."""
    port = free_ports(1)
    pair.dns["moving"] = ["127.0.0.1"]
    bound = bind_router(pair.contexts[1], f"tcp://127.0.0.1:{port}")
    pair.buses[0].set_members({7: (PeerAddress("moving", port),)}, sender(0))
    for after, place in [(["127.0.0.2"], "127.0.0.2"), ([], "127.0.0.2")]:
        assert pair.change(0) == ConnectionChange(7, True)
        pair.dns["moving"] = after
        bound.close()
        assert pair.change(0) == ConnectionChange(7, False)
        pair.until_answered(0)
        bound = bind_router(pair.contexts[1], f"tcp://{place}:{port}")
    assert pair.change(0) == ConnectionChange(7, True)
    bound.close()


def test_nothing_is_queued_without_a_connection(pair: Pair) -> None:
    """Messages queued for a dead peer would reach its next process late. Planted bug: queuing while disconnected."""
    pair.buses[0].send(1, Floor(3, 1))
    assert pair.change(0) == ConnectionChange(1, True)
    assert pair.buses[0].flush() == {}
    pair.buses[0].send(1, Floor(3, 2))
    pair.buses[0].flush()
    assert pair.received(1) == [(0, Floor(3, 2))]


def test_a_peer_disconnect_is_detected(pair: Pair) -> None:
    assert pair.change(0) == ConnectionChange(1, True)
    pair.contexts[1].destroy(linger=0)
    assert pair.change(0) == ConnectionChange(1, False)
    assert pair.buses[0].connected == set()


@pytest.mark.long
def test_items_refused_by_a_full_queue_are_returned(pair: Pair) -> None:
    """The driver must know that a forward was not sent. Planted bug: not reporting dropped items."""
    assert pair.change(0) == ConnectionChange(1, True)
    forward = Forward(3, [(7, 1, False, b"x" * 100_000)])
    for _ in range(20_000):
        pair.buses[0].send(1, forward)
        if dropped := pair.buses[0].flush():
            break
    assert dropped == {1: [forward]}
    assert pair.buses[0].dropped_total == 1


def test_unknown_senders_and_malformed_frames_are_dropped_and_counted(pair: Pair) -> None:
    """The frames have a wrong cluster, a wrong receiver, an impossible sender, or undecodable bytes."""
    listener = pair.config.node(1).me
    dealer = connect_dealer(pair.contexts[0], f"tcp://{listener.peer_address}")
    assert dealer.poll(PATIENCE_MS, zmq.POLLOUT)
    malformed = [
        peer_format.encode(sender(0, "other"), 1, [Floor(1, 1)]),
        peer_format.encode(sender(0), 0, [Floor(1, 1)]),
        peer_format.encode(sender(1), 1, [Floor(1, 1)]),
        peer_format.encode(sender(-1), 1, [Floor(1, 1)]),
        b"\xc1",
    ]
    for frame in (*malformed, peer_format.encode(sender(0), 1, [Floor(1, 2)])):
        assert try_send(dealer, frame)
    found: list[tuple[int, PeerItem]] = []
    while not found:
        found = pair.received(1)
    assert found == [(0, Floor(1, 2))]
    assert pair.buses[1].malformed_total == len(malformed)


def test_a_removed_peer_is_disconnected_and_reconnects_when_re_added(pair: Pair) -> None:
    """Planted bug: removing a peer does not reset its connection state, so later messages are silently lost."""
    assert pair.change(0) == ConnectionChange(1, True)
    pair.buses[0].send(1, Floor(3, 1))
    pair.buses[0].set_members({}, sender(0))
    assert pair.buses[0].connected == set()
    assert pair.buses[0].flush() == {}
    pair.connect(0)
    pair.buses[0].send(1, Floor(3, 2))
    assert pair.change(0) == ConnectionChange(1, True)
    pair.buses[0].send(1, Floor(3, 3))
    pair.buses[0].flush()
    assert pair.received(1) == [(0, Floor(3, 3))]


def test_adding_and_removing_peers_leaves_other_connections_alone(pair: Pair) -> None:
    """A membership change does not interrupt existing connections. Planted bug: reconnecting to all peers."""
    assert pair.change(0) == ConnectionChange(1, True)
    peer = pair.config.nodes[1]
    port = free_ports(1)
    both = {1: (PeerAddress(peer.host, peer.peer_port),), 2: (PeerAddress("127.0.0.1", port),)}
    pair.buses[0].set_members(both, sender(0))
    assert pair.buses[0].connected == {1}
    pair.buses[0].send(1, Floor(3, 1))
    pair.connect(0)
    pair.buses[0].flush()
    assert pair.received(1) == [(0, Floor(3, 1))]


def test_a_peer_is_reconnected_when_its_address_changes(pair: Pair) -> None:
    assert pair.change(0) == ConnectionChange(1, True)
    bound = bind_router(pair.contexts[1], "tcp://127.0.0.1:*")
    endpoint = bound.getsockopt(zmq.LAST_ENDPOINT)
    assert isinstance(endpoint, bytes)
    port = int(endpoint.decode().rpartition(":")[2])
    pair.buses[0].set_members({1: (PeerAddress("127.0.0.1", port),)}, sender(0))
    assert pair.change(0) == ConnectionChange(1, True)
    pair.buses[0].send(1, Floor(3, 1))
    pair.buses[0].flush()
    assert bound.poll(PATIENCE_MS)


def test_a_peer_is_found_at_the_address_where_it_answers(pair: Pair) -> None:
    """Another server listens at the first address. Planted bug: accepting an address just because it connects."""
    peer = pair.config.nodes[1]
    port = free_ports(1)
    router = bind_router(pair.contexts[1], f"tcp://127.0.0.1:{port}")
    true, wrong = PeerAddress(peer.host, peer.peer_port), PeerAddress("127.0.0.1", port)
    pair.buses[0].set_members({1: (wrong, true)}, sender(0))
    pair.until_reached(0, {true})
    pair.buses[0].send(1, Floor(3, 1))
    pair.buses[0].flush()
    while (found := pair.received(1)) == []:
        pass
    assert (0, Floor(3, 1)) in found
    router.close()


def test_every_address_is_tried_and_an_equivalent_one_is_not_flagged(pair: Pair) -> None:
    """Planted bug: comparing host names with IP addresses."""
    peer = pair.config.nodes[1]
    pair.dns["named"], pair.dns["nowhere"] = [peer.host], []
    true, named = PeerAddress(peer.host, peer.peer_port), PeerAddress("named", peer.peer_port)
    pair.buses[0].set_members(
        {1: (PeerAddress("nowhere", 9), PeerAddress("127.0.0.1", free_ports(1)), true, named)}, sender(0)
    )
    pair.until_reached(0, {true, named})


def test_a_peer_that_has_answered_is_not_looked_for_elsewhere(pair: Pair) -> None:
    """The first address is the local end of a tunnel, which then breaks. Planted bug: bypassing the tunnel."""
    peer = pair.config.nodes[1]
    with Partitions({0: pair.config.nodes[0].peer_port, 1: peer.peer_port}) as tunnels:
        near, direct = PeerAddress("127.0.0.1", tunnels.ports[0, 1]), PeerAddress(peer.host, peer.peer_port)
        pair.buses[0].set_members({1: (near, direct)}, sender(0))
        pair.until_reached(0, {near, direct})
        assert pair.buses[0].reached_at(1)[0] == near
        port = tunnels.ports[0, 1]
    while pair.change(0).connected:
        pass
    bound = bind_router(pair.contexts[1], f"tcp://127.0.0.1:{port}")
    assert pair.change(0) == ConnectionChange(1, True)
    pair.buses[0].send(1, Floor(3, 1))
    pair.buses[0].flush()
    assert bound.poll(PATIENCE_MS)


@pytest.mark.parametrize(
    ("peer", "listener", "cluster", "owner"),
    [(7, 1, "local", "node 1"), (7, 0, "local", "node 0"), (1, 1, "other", "node 1 of the cluster 'other'")],
)
def test_a_peer_whose_address_another_node_has_taken_is_disconnected(
    pair: Pair, peer: int, listener: int, cluster: str, owner: str
) -> None:
    """The address now belongs to a third node, to the caller itself, or to another cluster. DNS follows later."""
    port = pair.config.nodes[listener].peer_port
    pair.dns["moving"] = ["127.0.0.1"]
    pair.buses[1].set_members({}, sender(1, cluster))
    pair.buses[0].set_members({peer: (PeerAddress("moving", port),)}, sender(0))
    seen = pair.run_until(lambda: pair.buses[0].fault(peer) == f"the address 127.0.0.1:{port} is in use by {owner}")
    assert seen[-2:] == [(peer, True), (peer, False)]
    assert pair.buses[0].alive_since(0) == set()
    bound = bind_router(pair.contexts[1], f"tcp://127.0.0.2:{port}")
    pair.dns["moving"] = ["127.0.0.2"]
    assert pair.run_until(lambda: bound.poll(0)) == [(peer, True)]


def test_a_listener_that_does_not_identify_itself_is_used_until_its_name_moves(pair: Pair) -> None:
    """Older releases do not reply, and read only the last part of a message."""
    port = free_ports(1)
    first, second = (bind_router(pair.contexts[1], f"tcp://127.0.0.{n}:{port}") for n in (1, 2))
    pair.dns["moving"] = ["127.0.0.1"]
    pair.buses[0].set_members({7: (PeerAddress("moving", port),)}, sender(0))
    pair.run_until(lambda: first.poll(0))
    assert peer_format.decode(first.recv_multipart()[-1]).items == [VersionAnnouncement("0.2.0", [])]
    assert pair.buses[0].connected == {7}
    pair.dns["moving"] = ["127.0.0.2"]
    pair.run_until(lambda: second.poll(0))


def test_an_identified_peer_is_kept_whatever_its_name_resolves_to(pair: Pair) -> None:
    """A stale DNS cache must not break a working connection. The unresolvable peer keeps the lookups going."""
    pair.dns["flapping"], pair.dns["late"] = ["127.0.0.1"], []
    port = pair.config.nodes[1].peer_port
    pair.buses[0].set_members({1: (PeerAddress("flapping", port),), 7: (PeerAddress("late", port),)}, sender(0))
    pair.run_until(lambda: pair.buses[0].identities() == [sender(1)])
    pair.dns["flapping"] = ["127.0.0.2"]
    pair.names[0].look_up("flapping")
    assert pair.run_until(lambda: pair.names[0].addresses("flapping") == ("127.0.0.2",)) == []
    assert (pair.buses[0].connected, pair.buses[0].fault(1)) == ({1}, None)
    assert pair.buses[0].fault(7) == "the host name late cannot be resolved"


def test_a_frozen_peer_shows_a_sign_of_life(pair: Pair) -> None:
    """The kernel accepts the connection, although the process never completes the handshake."""
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        addresses = {7: (PeerAddress(*frozen.getsockname()),), 8: (PeerAddress("127.0.0.1", free_ports(1)),)}
        pair.buses[0].set_members(addresses, sender(0))
        pair.run_until(lambda: pair.buses[0].alive_since(0) == {7})
    assert pair.buses[0].connected == set()


def test_a_full_frame_is_sent_before_more_items_are_added(pair: Pair) -> None:
    assert pair.change(0) == ConnectionChange(1, True)
    large = Forward(1, [(1, 1, False, bytes(limits.APPEND_BYTES_MAX + 1))])
    pair.buses[0].send(1, large)
    pair.buses[0].send(1, Floor(1, 2))
    assert pair.received(1) == [(0, large)]
    pair.buses[0].flush()
    assert pair.received(1) == [(0, Floor(1, 2))]


@pytest.mark.sources
def test_a_full_cache_forgets_the_name_that_was_resolved_longest_ago(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DNS_NAMES_MAX", 2)
    resolver = PeerResolver(lambda _: ["127.0.0.1"])
    for host in "abac":
        resolver.look_up(host)
        assert SocketPoller(descriptors=[resolver.fd]).wait(PATIENCE_MS)
        assert resolver.collect_results() == {host}
    assert [host for host in "abc" if resolver.addresses(host)] == ["a", "c"]


def test_only_a_frame_that_is_still_arriving_counts_as_progress() -> None:
    """Planted bugs: the PINGs of a process that hangs count; so does a whole frame, which delays a failover."""
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as outgoing,
        server.accept()[0] as incoming,
    ):
        arrivals = Arrivals()

        def sample(size_bytes: int, *, is_whole: bool = False) -> list[Sender]:
            outgoing.sendall(bytes(size_bytes))
            incoming.recv(size_bytes, socket.MSG_WAITALL)
            if is_whole:
                arrivals.frames[1] = sender(1), {zmq.SRCFD: incoming.fileno()}
            return arrivals.sample({1}, 0)

        assert sample(5_000, is_whole=True) == sample(5_000, is_whole=True) == sample(20) == []
        assert sample(5_000) == [sender(1)]
        incoming.close()
        assert arrivals.sample({1}, 0) == []
