"""The peers' sockets: one ROUTER that listens, one DEALER to each peer that only speaks.

The ROUTER also answers, with pieces of snapshots, on connections that peers make for that alone.

All items of one turn for a peer leave as one message. A send that would block is dropped, counted and reported: Raft
probes anew and forwarded proposals are parked again. The DEALERs' monitors tell within milliseconds that a
process died. Whom to connect to changes with the membership (`set_members`).

ZeroMQ gets numeric addresses only (resolver.py). The name of a peer that is not connected is looked up again and
again, for it may have moved, and each of its addresses is tried until one has worked. Of a peer with several addresses
(addresses.py) one that works is not enough: it is asked who listens there (address_probe.py).
"""

from __future__ import annotations

import errno
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import zmq
from zmq.utils.monitor import recv_monitor_message

from vaultdb import limits
from vaultdb.config import NodeConfig
from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.peers import format as peer_format
from vaultdb.consensus.peers.address_probe import AddressProbe
from vaultdb.consensus.peers.addresses import PeerAddress, PeerAddresses
from vaultdb.consensus.peers.authenticator import PeerAuthenticator
from vaultdb.consensus.peers.format import PeerFrame, PeerItem, Sender
from vaultdb.consensus.peers.keys import PeerKeys
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.runtime.logs import logger
from vaultdb.wire import sockets
from vaultdb.wire.sockets import CurveKeys, PacketCounts, Socket, SocketPoller, packet_counts

_RESOLVE_INTERVAL_NS = 2 * NS_PER_S
"""So often names of peers that are not connected are looked up, and so long each of their addresses is tried."""
_RECONNECT_TIMEOUT_NS = 10 * NS_PER_S
"""An address that has worked is tried for so much longer: most peers that go away come back there."""
_REFUSAL_GRACE_MS = 3_000
"""One that is just starting may be late."""
_FAILURES = (
    zmq.EVENT_HANDSHAKE_FAILED_AUTH,
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL,
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL,
)
_CONNECTION_EVENTS = (
    zmq.EVENT_CONNECTED | zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
)
_EVENTS_WITH_KEYS = _CONNECTION_EVENTS | sum(_FAILURES)


class ConnectionChange(NamedTuple):
    peer: NodeId
    connected: bool


class _PeerConnection:
    """The connection to one peer, and what this turn has for it."""

    def __init__(
        self, context: zmq.Context[Socket], address: PeerAddress, resolved: PeerAddress, curve: CurveKeys | None = None
    ) -> None:
        """`resolved` is `address` in numbers, one of several perhaps. `curve`: None where nodes have no keys."""
        self.curve = curve
        self.refused: list[CurveKeys | None] = []
        """Those with which the peer was not reached before."""
        self.is_refused = False
        """libzmq may try no more."""
        self.address = address
        self.resolved = resolved
        self.since_ns = monotonic_ns()
        """The time since which it is tried."""
        self.timeout_ns = _RESOLVE_INTERVAL_NS
        events = _EVENTS_WITH_KEYS if curve else _CONNECTION_EVENTS
        self.dealer = sockets.connect_dealer(context, resolved.endpoint, monitor_events=events, curve=curve)
        self.monitor: Socket = self.dealer.get_monitor_socket(events)
        self.fd: int | None = None
        """Of the connection, which belongs to libzmq."""
        self.outgoing: list[PeerItem] = []
        self.outgoing_bytes = 0

    def close(self) -> None:
        self.dealer.disable_monitor()
        self.monitor.close(linger=0)
        self.dealer.close(linger=0)


class PeerBus:
    """Owns every socket towards the other nodes, and keeps `waiter` informed of them."""

    def __init__(
        self,
        context: zmq.Context[Socket],
        node: NodeConfig,
        waiter: SocketPoller,
        resolver: PeerResolver,
        keys: PeerKeys | None = None,
    ) -> None:
        """Raises AddressTaken. Connected to nobody until `set_members`. `keys`: None where nodes have none."""
        self._keys = keys
        self._refusal_condition = LoggedCondition(
            "a peer does not let this node in", "a peer lets this node in", grace_ms=_REFUSAL_GRACE_MS
        )
        self._context = context
        self._resolver = resolver
        self._addresses: dict[NodeId, PeerAddresses] = {}
        self._probes: dict[NodeId, AddressProbe | None] = {}
        """Peers with several addresses of which it is not known yet where they answer; None: to be asked."""
        self._verified: dict[NodeId, PeerAddresses] = {}
        """The addresses at which a peer with several has answered; it is connected at the first."""
        self._next_resolve_ns = 0
        self._logger = logger("consensus")
        self._waiter = waiter
        self._cluster = node.config.cluster.name
        self._id = node.id
        self._sender: Sender | None = None
        self._links: dict[NodeId, _PeerConnection] = {}
        self._dropped: dict[NodeId, list[PeerItem]] = {}
        self._authenticator = None if keys is None else PeerAuthenticator(context, waiter, keys)
        self.listener = sockets.bind_router(
            context,
            PeerAddress(node.listen_host, node.me.peer_port).endpoint,
            None if keys is None else keys.listener_curve,
            0 if keys is None else sockets.HANDSHAKE_EVENTS,
        )
        if self._authenticator is not None:
            self._authenticator.watch_listener(self.listener)
        self.monitors: dict[Socket, NodeId] = {}
        self.connected: set[NodeId] = set()
        self.rejected_by: set[NodeId] = set()
        """The peers that did not know the key of this node when they last completed a handshake."""
        self.sent_total = self.dropped_total = self.malformed_total = 0
        waiter.add(self.listener)
        waiter.add_descriptor(resolver.fd)

    def set_members(self, addresses: Mapping[NodeId, PeerAddresses], sender: Sender) -> None:
        """Be connected to exactly these, and introduce this node as `sender` from now on. A connection whose address
        stays one of the peer's is not touched; what was collected for a peer that is left out is gone.
        """
        before, self._addresses = self._addresses, dict(addresses)
        self._sender = sender
        self._resolver.set_needed({address.host for found in addresses.values() for address in found})
        for peer in before.keys() | addresses.keys():
            if addresses.get(peer) != before.get(peer):
                self._restart_probe(peer)
        for peer, link in list(self._links.items()):
            found = addresses.get(peer, ())
            is_settled = peer in self.connected or found == before.get(peer)
            if link.address not in (found if is_settled else found[:1]):
                self._disconnect(peer)
        for peer, found in addresses.items():
            if peer not in self._links:
                for address in found:
                    self._resolver.look_up(address.host)
                self._connect(peer)

    @property
    def refused_total(self) -> int:
        """The connections that were not let in."""
        return 0 if self._authenticator is None else self._authenticator.refused_total

    def authenticate(self, ready: set[Socket | int]) -> None:
        """Let in who may connect. To be called with what the waiter has found, in every turn."""
        if self._authenticator is not None:
            self._authenticator.handle_requests(ready)

    def reached_at(self, peer: NodeId) -> PeerAddresses:
        """Those of its addresses at which `peer` is; none without a connection, or before that is known."""
        if peer not in self.connected or peer in self._probes:
            return ()
        return self._verified.get(peer, self._addresses[peer])

    def packets(self, peer: NodeId) -> PacketCounts | None:
        """Those that the connection to `peer` has sent; None if there is none, or the system does not count them."""
        link = self._links.get(peer)
        return None if link is None or link.fd is None or peer not in self.connected else packet_counts(link.fd)

    def _refresh_addresses(self) -> None:
        """Look up the names of peers that are not connected, or perhaps to somebody else, and try their addresses."""
        answered = self._resolver.collect_results()
        now_ns = monotonic_ns()
        is_resolve_due = now_ns >= self._next_resolve_ns
        if is_resolve_due:
            self._next_resolve_ns = now_ns + _RESOLVE_INTERVAL_NS
        for peer in self._addresses.keys() - self.connected | self._probes.keys():
            hosts = {address.host for address in self._addresses[peer]}
            if peer not in self.connected and (
                hosts & answered or (is_resolve_due and (peer in self._probes or self._is_refused(peer)))
            ):
                self._connect(peer)
            if is_resolve_due:
                for host in hosts - answered:
                    self._resolver.look_up(host)
        for peer in list(self._probes):
            self._probe(peer, is_overdue=is_resolve_due)

    def _probe(self, peer: NodeId, *, is_overdue: bool) -> None:
        """Ask at all addresses of `peer` which of them are its own, and be connected at the first that is.

        `is_overdue`: to wait no longer for names that are looked up.
        """
        probe, addresses = self._probes[peer], self._addresses[peer]
        if probe is None:
            candidates = self._resolve_all(addresses)
            if candidates and (is_overdue or all(map(self._resolve, addresses))):
                assert self._sender is not None
                self._probes[peer] = AddressProbe(self._context, self._sender, peer, candidates, self._curves(peer))
        elif probe.poll():
            found = (a for a in addresses if not probe.answered.isdisjoint(self._resolve(a)))
            if answered := tuple(found):
                del self._probes[peer]
                self._verified[peer] = answered
                self._connect(peer)
            else:
                self._probes[peer] = None

    def _restart_probe(self, peer: NodeId) -> None:
        """It has other addresses than before. As long as it is connected where it has answered, it is there."""
        addresses, probe = self._addresses.get(peer, ()), self._probes.pop(peer, None)
        if probe is not None:
            probe.close()
        if peer not in self.connected or self._verified.get(peer, ())[:1] not in [(one,) for one in addresses]:
            self._verified.pop(peer, None)
        if len(addresses) > 1:
            self._probes[peer] = None
            for address in addresses:
                self._resolver.look_up(address.host)

    def _resolve(self, address: PeerAddress) -> list[PeerAddress]:
        """The numeric addresses for `address`, by the newest answers; the best first."""
        return [address._replace(host=host) for host in self._resolver.addresses(address.host)]

    def _resolve_all(self, addresses: PeerAddresses) -> dict[PeerAddress, PeerAddress]:
        """The numeric addresses, in the same order; each with the first address that leads there."""
        found: dict[PeerAddress, PeerAddress] = {}
        for address in addresses:
            for resolved in self._resolve(address):
                found.setdefault(resolved, address)
        return found

    def _connect(self, peer: NodeId) -> None:
        """Connect to the peer where it is by the newest answer; nowhere yet, if there was none."""
        known = self._resolve_all(self._verified.get(peer, ())[:1] or self._addresses[peer])
        link = self._links.get(peer)
        candidates = list(known)
        if not candidates:
            return
        if link is not None and link.is_refused and link.resolved in candidates:
            candidates = candidates[candidates.index(link.resolved) + 1 :] or candidates
        elif link is not None and link.resolved in candidates:
            is_within_timeout = monotonic_ns() - link.since_ns < link.timeout_ns
            if peer in self.connected or len(candidates) == 1 or is_within_timeout:
                return
            candidates = candidates[candidates.index(link.resolved) + 1 :] or candidates
        elif link is not None:
            self._logger.info("peer has another address", peer=peer, address=candidates[0].endpoint)
        if link is not None:
            self._disconnect(peer)
        self._open_connection(peer, known[candidates[0]], candidates[0], next(iter(self._curves(peer)), None))

    def _open_connection(
        self, peer: NodeId, address: PeerAddress, resolved: PeerAddress, curve: CurveKeys | None
    ) -> _PeerConnection:
        link = self._links[peer] = _PeerConnection(self._context, address, resolved, curve)
        self.monitors[link.monitor] = peer
        self._waiter.add(link.monitor)
        return link

    def _curves(self, peer: NodeId) -> list[CurveKeys]:
        """With which the peer may be spoken to, the likeliest first."""
        if self._keys is None:
            return []
        self._keys.reload()
        return self._keys.curves_for(peer)

    def _is_refused(self, peer: NodeId) -> bool:
        return peer in self._links and self._links[peer].is_refused

    def _on_handshake_failed(self, peer: NodeId, event: int) -> bool:
        """The peer has not let this node in. Try its next key at once, if it may have several; else everything again
        after a while. Whether the link is another one now.
        """
        link = self._links[peer]
        if event != zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            refused = [*link.refused, link.curve]
            if (curve := next((one for one in self._curves(peer) if one not in refused), None)) is not None:
                self._disconnect(peer)
                self._open_connection(peer, link.address, link.resolved, curve).refused = refused
                return True
        link.is_refused = True
        if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            self.rejected_by.add(peer)
            why = "it does not know the key of this node"
        elif self._keys is None:
            why = "it speaks with encryption, for which this node has no key"
        else:
            why = "it has another key than is known here, or none"
        self._refusal_condition.report(True, monotonic_ns(), peer, peer=peer, address=str(link.resolved), why=why)
        return False

    def _disconnect(self, peer: NodeId) -> None:
        link = self._links.pop(peer)
        self._waiter.remove(link.monitor)
        del self.monitors[link.monitor]
        self.connected.discard(peer)
        link.close()

    def connection_changes(self, monitor: Socket) -> list[ConnectionChange]:
        """The changes that the monitor socket reports, in order."""
        changes = []
        peer = self.monitors[monitor]
        while sockets.has_message(monitor):
            message = recv_monitor_message(monitor)
            event = message["event"]
            if event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL and message["value"] == errno.EAGAIN:
                continue  # nothing came in time: a frozen peer says nothing about keys
            if event == zmq.EVENT_CONNECTED:
                self._links[peer].fd = message["value"]
                continue
            if event in _FAILURES:
                if self._on_handshake_failed(peer, event):
                    break
                continue
            is_connected = event == zmq.EVENT_HANDSHAKE_SUCCEEDED
            if is_connected != (peer in self.connected):
                (self.connected.add if is_connected else self.connected.discard)(peer)
                link = self._links[peer]
                if is_connected:
                    link.is_refused = False
                    self.rejected_by.discard(peer)
                    self._refusal_condition.report(False, monotonic_ns(), peer)
                    if self._keys is not None and link.curve is not None:
                        self._keys.reached(peer, link.curve)
                link.since_ns, link.timeout_ns = monotonic_ns(), _RECONNECT_TIMEOUT_NS
                self._resolver.prefer(link.address.host, link.resolved.host)
                if not is_connected and self._verified.get(peer, self._addresses[peer])[0] != self._addresses[peer][0]:
                    self._restart_probe(peer)  # the first address may be right by now
                changes.append(ConnectionChange(peer, is_connected))
        return changes

    def receive(self) -> Iterator[PeerFrame]:
        """The well-formed frames that wait, if they are of this cluster's name and for this node. Bounded; what
        remains is for the next turn.
        """
        for frames in sockets.drain(self.listener):
            try:
                frame = peer_format.decode(frames[-1])
            except BadRequest:
                self.malformed_total += 1
                continue
            sender = frame.sender
            if sender.cluster != self._cluster or frame.dst != self._id or sender.src == self._id or sender.src < 0:
                self.malformed_total += 1
                continue

            yield frame

    def send(self, peer: NodeId, item: PeerItem) -> None:
        """The item leaves with `flush`, or at once when the frame is full or the item has a frame of its own. Without a
        connection it is dropped and counted.
        """
        if peer not in self.connected:
            self.dropped_total += 1
            return
        link = self._links[peer]
        if type(item) in peer_format.VERSION_INDEPENDENT:
            self._transmit(peer, link, [item])
            return
        link.outgoing.append(item)
        link.outgoing_bytes += peer_format.payload_bytes(item)
        if link.outgoing_bytes > limits.APPEND_BYTES_MAX:
            self._flush(peer, link)

    def reply(self, route: bytes, *frames: bytes) -> bool:
        """Send at once on a connection that a peer made to this node's listener. False: nothing was sent."""
        self._waiter.note_send(self.listener)
        return sockets.try_send(self.listener, route, *frames)

    def flush(self) -> dict[NodeId, list[PeerItem]]:
        """Send the items of this turn; returns those that a connected peer did not get because its queue is full."""
        if self._resolver.is_resolving or self._probes or len(self.connected) < len(self._addresses):
            self._refresh_addresses()
        for peer, link in self._links.items():
            if link.outgoing:
                self._flush(peer, link)
        dropped, self._dropped = self._dropped, {}
        return dropped

    def _flush(self, peer: NodeId, link: _PeerConnection) -> None:
        items, link.outgoing, link.outgoing_bytes = link.outgoing, [], 0
        self._transmit(peer, link, items)

    def _transmit(self, peer: NodeId, link: _PeerConnection, items: list[PeerItem]) -> None:
        assert self._sender is not None
        if sockets.try_send(link.dealer, peer_format.encode(self._sender, peer, items)):
            self.sent_total += 1
        else:
            self.dropped_total += 1
            self._dropped.setdefault(peer, []).extend(items)
