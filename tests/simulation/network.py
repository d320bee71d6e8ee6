"""A simulated network that drops, duplicates, reorders and delays messages, and breaks connections, sometimes silently.

As with the real transport, the drivers' own messages arrive in order and at most once. Raft messages need neither
guarantee, and in most seeds get neither.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

from tests.simulation.plan import LARGE_FRAME_MS, LATE_MS_MAX, Plan
from tests.simulation.world import World
from vaultdb.consensus.members.connectivity import UNREACHED
from vaultdb.consensus.peers.addresses import PeerAddresses
from vaultdb.consensus.peers.format import Admin, Hello, PeerFrame, PeerItem, Sender, VersionAnnouncement, payload_bytes
from vaultdb.consensus.timers import HOUSEKEEPING_INTERVAL_NS
from vaultdb.raft.messages import KINDS, NodeId, TimeoutNow

Link = tuple[NodeId, NodeId]
"""A directed link, as (source, destination)."""

_RAFT = frozenset(KINDS)
_HANDSHAKE_MESSAGES = frozenset({VersionAnnouncement, Hello})
"""The messages that open a connection."""
_LATE_ORDER = 0.5
"""The probability that a TimeoutNow is delivered a second time, much later."""
_REPORT_DELAY_MS = ((1.0, 30.0), (50.0, 400.0))
"""The time until a connection over a blocked link breaks, either by a reset or by a heartbeat timeout."""
_SILENT_BREAK_MS = (300.0, 2_000.0)
"""The time until a connection to a silent peer times out."""


class Endpoint(Protocol):
    """A node, as the network sees it."""

    id: NodeId
    incarnation: int

    @property
    def is_up(self) -> bool: ...

    sender: Sender
    connected: set[NodeId]
    wanted: set[NodeId]
    """The peers that the node tries to connect to."""

    def arrived(self, frame: PeerFrame) -> None: ...

    def partly_arrived(self, sender: Sender) -> None: ...

    def connection_changed(self, peer: NodeId, *, connected: bool) -> None: ...


class Network:
    """Holds the messages in flight. Links in `blocked` deliver nothing, and `is_hostile` enables all other faults."""

    def __init__(self, world: World, plan: Plan) -> None:
        self._world = world
        self._plan = plan
        self.endpoints: dict[NodeId, Endpoint] = {}
        self.blocked: set[Link] = set()
        self._wrong_names: dict[Link, NodeId | None] = {}
        """For each link whose source cannot resolve the destination properly, the node that it reaches, if any."""
        self._misdirected: set[Link] = set()
        """The connections that have reached another node. Its reply ends them, as in consensus/peers/bus.py."""
        self.reports_links = plan.reports_links
        self.is_hostile = True
        self._epochs: dict[Link, int] = {}
        """A counter per link, which is incremented when its connection breaks, so that the frames in flight are
        lost.
        """
        self._last_arrival_ns: dict[Link, int] = {}
        self._held: dict[Link, list[tuple[tuple[int, int], Sender, Sequence[PeerItem]]]] = {}
        """The frames waiting for a blocked link to reopen, each with the connection that it belongs to."""
        self.on_sent: Callable[[NodeId, Any], None] = lambda _src, _item: None
        self.on_late_order: Callable[[], None] = lambda: None
        self.sent_total = self.lost_total = self.large_total = 0

    # Connections.

    def joined(self, node: Endpoint) -> None:
        """Reconnect the other nodes to `node`, which has just started. Some of them only now notice that it was
        down.
        """
        for other in self.endpoints.values():
            if other is not node and other.is_up and node.id in other.wanted:
                self.break_connection((other.id, node.id))
                self.connect_soon((other.id, node.id))

    def left(self, node: Endpoint) -> None:
        """Break the connections to a crashed `node`. They are either reset promptly or, as after a power cut,
        time out.
        """
        is_reset = self._world.chance(self._plan.report_probability)
        for other in self.endpoints.values():
            if other is node:
                continue
            if self._world.chance(0.5):
                self._forget((node.id, other.id))
            self._forget((other.id, node.id))
            delays = self._plan.reset_ms if is_reset else _SILENT_BREAK_MS
            self._world.after(
                self._world.between_ms(*delays), self._break_if_dead, (other.id, node.id), node.incarnation
            )

    def block(self, links: Iterable[Link], *, is_reported: bool = True) -> None:
        """Block `links`. If `is_reported`, their connections may break after a delay. Otherwise they stay open."""
        for link in sorted(links):
            self.blocked.add(link)
            if is_reported and self._world.chance(self._plan.report_probability):
                for way in (link, link[::-1]):
                    delays = self._world.rng.choice(_REPORT_DELAY_MS)
                    self._world.after(self._world.between_ms(*delays), self._break_if_blocked, way)

    def unblock(self, links: Iterable[Link]) -> None:
        links = sorted(links)
        self.blocked.difference_update(links)
        self._send_held(links)
        for way in sorted({*links, *(link[::-1] for link in links)}):
            self.connect_soon(way)

    def heal_links(self) -> None:
        self.unblock(list(self.blocked))
        for link in sorted(self._wrong_names):
            self._resolve(link)

    def misresolve(self, link: Link, stranger: NodeId | None, duration_ns: int) -> None:
        """For a while, make new connections of `link` reach `stranger` instead, or fail if that is None."""
        self._world.note(f"n{link[0]} resolves the name of n{link[1]} to the address of {stranger}")
        self._wrong_names[link] = stranger
        self._world.after(duration_ns, self._resolve, link)

    def _resolve(self, link: Link) -> None:
        self._wrong_names.pop(link, None)
        self.connect_soon(link)

    def _identify(self, link: Link) -> None:
        if link in self._misdirected:
            if link in self._wrong_names:
                self._wrong_names[link] = None
            self.break_connection(link)

    def break_connection(self, link: Link) -> None:
        """Drop the frames in flight on the connection, and notify the sender."""
        src, dst = link
        self._forget(link)
        endpoint = self.endpoints[src]
        if endpoint.is_up and dst in endpoint.connected:
            self._world.note(f"n{src} loses its connection to n{dst}")
            endpoint.connected.discard(dst)
            endpoint.connection_changed(dst, connected=False)
            self.connect_soon(link)

    def _forget(self, link: Link) -> None:
        self._epochs[link] = self._epochs.get(link, 0) + 1
        if self._plan.large_frames:  # A new connection does not wait for the rest of a large frame.
            self._last_arrival_ns.pop(link, None)

    def _is_blocked(self, link: Link) -> bool:
        return link in self.blocked or link[::-1] in self.blocked

    def _break_if_blocked(self, link: Link) -> None:
        if self._is_blocked(link):
            self.break_connection(link)

    def _break_if_dead(self, link: Link, incarnation: int) -> None:
        dead = self.endpoints[link[1]]
        if not dead.is_up or dead.incarnation != incarnation:
            self.break_connection(link)

    def connect_soon(self, link: Link) -> None:
        delay_ns = self._world.between_ms(*self._plan.reconnect_ms)
        self._world.after(delay_ns, self._connect, link, self.endpoints[link[0]].incarnation)

    def _connect(self, link: Link, incarnation: int) -> None:
        src, dst = (self.endpoints[node] for node in link)
        if not src.is_up or src.incarnation != incarnation or dst.id in src.connected or dst.id not in src.wanted:
            return
        self._misdirected.discard(link)
        if link in self._wrong_names:
            if self._wrong_names[link] is None:
                return  # the connection is retried when the name resolves
            self._misdirected.add(link)
            self._world.after(self._delay_ns() + self._delay_ns(), self._identify, link)
        elif not dst.is_up or self._is_blocked(link):
            return  # the connection is retried when the node starts or the link is unblocked
        src.connected.add(dst.id)
        src.connection_changed(dst.id, connected=True)

    # Frames.

    def is_queue_full(self) -> bool:
        return self.is_hostile and self._world.chance(self._plan.full_queue)

    def transmit(self, link: Link, sender: Sender, items: Sequence[PeerItem]) -> None:
        """Send `items` in one frame. If the network is not FIFO, Raft messages are sent separately."""
        if link in self._misdirected:
            self._record("lost", link, items)
            return
        if self._plan.is_fifo or not self.is_hostile:
            self._send_in_order(link, sender, items)
            return
        for item in items:
            if type(item) in _RAFT:
                self._send_unordered(link, sender, item)
        others = [item for item in items if type(item) not in _RAFT]
        if others:
            self._send_in_order(link, sender, others)

    def _send_in_order(self, link: Link, sender: Sender, items: Sequence[PeerItem]) -> None:
        """Send a frame over the connection, in order.

        A blocked link holds the frame until the link reopens or the connection breaks, as TCP retransmission would. Any
        frame may also be dropped at random, except for the first one of a connection.
        """
        key = (self._epochs.get(link, 0), self.endpoints[link[1]].incarnation)
        if link in self.blocked:
            self._record("held", link, items)
            self._held.setdefault(link, []).append((key, sender, items))
        elif type(items[0]) not in _HANDSHAKE_MESSAGES and self._is_lost(items):
            self._record("lost", link, items)
        else:
            self._record("sent", link, items)
            self._pass_on(link, key, sender, items)

    def _pass_on(self, link: Link, key: tuple[int, int], sender: Sender, items: Sequence[PeerItem]) -> None:
        arrival_ns = max(self._world.now_ns + self._delay_ns(), self._last_arrival_ns.get(link, 0) + 1)
        if self.is_hostile and self._world.chance(self._plan.large_frames) and any(map(payload_bytes, items)):
            self.large_total += 1
            begin_ns, arrival_ns = arrival_ns, arrival_ns + self._world.between_ms(*LARGE_FRAME_MS)
            for at_ns in range(begin_ns + HOUSEKEEPING_INTERVAL_NS, arrival_ns, HOUSEKEEPING_INTERVAL_NS):
                self._world.at(at_ns, self._deliver_part, link, key, sender)
        self._last_arrival_ns[link] = arrival_ns
        self._world.at(arrival_ns, self._deliver, link, key, sender, items)

    def _send_held(self, links: Iterable[Link]) -> None:
        for link in links:
            for key, sender, items in self._held.pop(link, ()):
                if key == (self._epochs.get(link, 0), self.endpoints[link[1]].incarnation):
                    self._pass_on(link, key, sender, items)

    def _send_unordered(self, link: Link, sender: Sender, item: PeerItem) -> None:
        if link in self.blocked or self._is_lost((item,)):
            self._record("lost", link, (item,))
            return
        self._record("sent", link, (item,))
        for _ in range(2 if self._world.chance(self._plan.duplication) else 1):
            self._world.after(self._delay_ns(), self._deliver, link, None, sender, (item,))
        if type(item) is TimeoutNow and self._world.chance(_LATE_ORDER):
            self._world.after(self._world.between_ms(50.0, LATE_MS_MAX), self._deliver_late, link, sender, item)

    def _deliver_late(self, link: Link, sender: Sender, order: TimeoutNow) -> None:
        self.on_late_order()
        self._deliver(link, None, sender, (order,))

    def _is_lost(self, items: Sequence[PeerItem]) -> bool:
        lost = self.is_hostile and self._world.chance(self._plan.loss)
        self.lost_total += len(items) * lost
        return lost

    def _record(self, what: str, link: Link, items: Sequence[PeerItem]) -> None:
        self.sent_total += len(items)
        for item in items:
            self.on_sent(link[0], item)
            self._world.note((what, link, item))

    def _delay_ns(self) -> int:
        if not self.is_hostile:
            return self._world.between_ms(0.1, 2.0)
        if self._world.chance(self._plan.lateness):
            return self._world.between_ms(1.0, LATE_MS_MAX)
        return self._world.between_ms(*self._plan.delay_ms)

    def _deliver_part(self, link: Link, key: tuple[int, int], sender: Sender) -> None:
        node = self.endpoints[link[1]]
        is_open = node.is_up and link[0] in node.connected and key == (self._epochs.get(link, 0), node.incarnation)
        if is_open and link not in self.blocked:
            node.partly_arrived(sender)

    def _deliver(self, link: Link, key: tuple[int, int] | None, sender: Sender, items: Sequence[PeerItem]) -> None:
        node = self.endpoints[link[1]]
        if not node.is_up or (key is not None and key != (self._epochs.get(link, 0), node.incarnation)):
            return
        if link in self.blocked:
            if key is not None:
                self._held.setdefault(link, []).append((key, sender, items))
            return
        node.arrived(PeerFrame(sender, link[1], list(items)))


class SimulatedPeers:
    """The driver's peer connections until the next crash. Each loop iteration sends at most one frame to each peer."""

    def __init__(self, network: Network, me: Endpoint, on_send: Callable[[NodeId, PeerItem], None]) -> None:
        self._on_send = on_send
        self._network = network
        self._me = me
        self._outgoing: dict[NodeId, list[PeerItem]] = {}
        self._addresses: Mapping[NodeId, PeerAddresses] = {}
        me.wanted = set()

    @property
    def connected(self) -> set[NodeId]:
        return self._me.connected

    @connected.setter
    def connected(self, _: set[NodeId]) -> None:
        raise AssertionError("the network decides who is connected")

    def packets(self, _peer: NodeId) -> None:
        """Return None, because the simulation does not count packets."""

    def reached_at(self, peer: NodeId) -> PeerAddresses:
        return self._addresses[peer] if peer in self._me.connected else ()

    def set_members(self, addresses: Mapping[NodeId, PeerAddresses], sender: Sender) -> None:
        me, self._addresses = self._me, addresses
        me.sender = sender
        before, me.wanted = me.wanted, {*addresses} & self._network.endpoints.keys()
        for peer in sorted(before - me.wanted):
            me.connected.discard(peer)
            self._outgoing.pop(peer, None)
        for peer in sorted(me.wanted - before):
            self._network.connect_soon((me.id, peer))

    def send(self, peer: NodeId, item: PeerItem) -> None:
        if type(item) is Admin and item.operation == UNREACHED and not self._network.reports_links:
            return
        self._on_send(peer, item)
        if peer in self._me.connected:
            self._outgoing.setdefault(peer, []).append(item)

    def flush(self) -> Mapping[NodeId, list[PeerItem]]:
        dropped: dict[NodeId, list[PeerItem]] = {}
        outgoing, self._outgoing = self._outgoing, {}
        for peer, items in outgoing.items():
            if type(items[0]) not in _HANDSHAKE_MESSAGES and self._network.is_queue_full():
                dropped[peer] = items
            else:
                self._network.transmit((self._me.id, peer), self._me.sender, items)
        return dropped
