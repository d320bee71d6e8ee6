"""The sockets to the other nodes: one ROUTER that receives, and one DEALER that sends to each peer.

The ROUTER also sends pieces of snapshots, on separate connections that peers open for that purpose.

All items of one iteration for a peer are sent as one message. A send that would block is dropped, counted and reported,
so that Raft probes again and forwarded proposals are parked again. The DEALERs' monitors report within milliseconds
that a peer's process has died. The set of peers follows the membership (`set_members`).

ZeroMQ is given numeric addresses only (resolver.py). The host name of a disconnected peer is resolved repeatedly,
because it may have moved, and each of its addresses is tried until one works. If a peer has several candidate addresses
(addresses.py), a probe chooses among them (address_probe.py).

An address may have passed to another node, so each new connection asks who listens there (IDENTIFY in format.py). If
another node replies, the peer counts as disconnected. Until the peer itself has replied, which older releases never do,
the connection is used, but its host name is still resolved and followed.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping
from typing import NamedTuple

import zmq
from zmq.utils.monitor import recv_monitor_message

from vaultdb import limits
from vaultdb.config import NodeConfig
from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.peers import format as peer_format
from vaultdb.consensus.peers.address_probe import AddressProbe
from vaultdb.consensus.peers.addresses import PeerAddress, PeerAddresses
from vaultdb.consensus.peers.arrivals import Arrivals
from vaultdb.consensus.peers.authenticator import PeerAuthenticator
from vaultdb.consensus.peers.format import PeerFrame, PeerItem, Sender, VersionAnnouncement
from vaultdb.consensus.peers.keys import PeerKeys
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.runtime.logs import logger
from vaultdb.wire import sockets
from vaultdb.wire.sockets import CurveKeys, PacketCounts, Socket, SocketPoller, packet_counts

_RESOLVE_INTERVAL_NS = 2 * NS_PER_S
"""How often the names of disconnected peers are resolved, and how long each of their addresses is tried."""
_RECONNECT_TIMEOUT_NS = 10 * NS_PER_S
"""How long an address that has worked is retried after a disconnect, before the next address is tried. Most peers come
back at the same address.
"""
_REFUSAL_GRACE_MS = 3_000
"""A peer that refuses this node's connection is logged only after this long, because it may be just starting."""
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
    """The connection to one peer."""

    def __init__(
        self, context: zmq.Context[Socket], address: PeerAddress, resolved: PeerAddress, curve: CurveKeys | None = None
    ) -> None:
        """Connect to `resolved`, one of the IP addresses of `address`. `curve` is None without encryption."""
        self.curve = curve
        self.refused: list[CurveKeys | None] = []
        """The keys that were already tried for this peer without success."""
        self.refusal = ""
        """Why the handshake was refused, if it was. libzmq may then stop reconnecting."""
        self.identity: Sender | None = None
        """The process at the other end, once it has replied to IDENTIFY. It need not be the peer."""
        self.address = address
        self.resolved = resolved
        self.since_ns = monotonic_ns()
        """The time at which the current attempt to connect began."""
        self.timeout_ns = _RESOLVE_INTERVAL_NS
        events = _EVENTS_WITH_KEYS if curve else _CONNECTION_EVENTS
        self.dealer = sockets.connect_dealer(context, resolved.endpoint, monitor_events=events, curve=curve)
        self.monitor: Socket = self.dealer.get_monitor_socket(events)
        self.fd: int | None = None
        """The file descriptor of the connection, which libzmq owns."""
        self.outgoing_bytes = 0
        """The payload size of the messages that are queued for the peer, not counting the last one."""

    def close(self) -> None:
        self.dealer.disable_monitor()
        self.monitor.close(linger=0)
        self.dealer.close(linger=0)


class PeerBus:
    """Owns all sockets to the other nodes, and registers them with `waiter`."""

    def __init__(
        self,
        context: zmq.Context[Socket],
        node: NodeConfig,
        waiter: SocketPoller,
        resolver: PeerResolver,
        keys: PeerKeys | None = None,
    ) -> None:
        """Bind the listener, or raise AddressTaken. No peer is connected before `set_members`.

        `keys` is None without encryption.
        """
        self._keys = keys
        self._refusal_condition = LoggedCondition(
            "connection rejected by a peer", "connection accepted by a peer", grace_ms=_REFUSAL_GRACE_MS
        )
        self._context = context
        self._resolver = resolver
        self._addresses: dict[NodeId, PeerAddresses] = {}
        self._probes: dict[NodeId, AddressProbe | None] = {}
        """The peers whose candidate addresses are not verified yet, each with the probe that tests them.

        The value is None until the probe has been started.
        """
        self._verified: dict[NodeId, PeerAddresses] = {}
        """For each peer that has several possible addresses, the addresses at which it has answered a probe. The first
        of them is used for the connection.
        """
        self._next_resolve_ns = 0
        self._logger = logger("consensus")
        self._waiter = waiter
        self._cluster = node.config.cluster.name
        self._id = node.id
        self._sender: Sender | None = None
        self._links: dict[NodeId, _PeerConnection] = {}
        self._outgoing: dict[NodeId, list[PeerItem]] = {}
        """The messages that are queued until the next flush. No list is empty."""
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
        """The sockets to pass to `connection_changes` when they are readable."""
        self.connected: set[NodeId] = set()
        self.arrivals = Arrivals()
        self._unidentified: set[NodeId] = set()
        """The connected peers that were asked to identify themselves, and have not done so."""
        self._accepted_ns: dict[NodeId, int] = {}
        """When each peer's address last accepted a connection or had one, unless another node replied there."""
        self.rejected_by: set[NodeId] = set()
        """The peers that rejected the latest handshake because they did not know this node's public key."""
        self.sent_total = self.dropped_total = self.malformed_total = 0
        waiter.add(self.listener)
        waiter.add_descriptor(resolver.fd)

    def set_members(self, addresses: Mapping[NodeId, PeerAddresses], sender: Sender) -> None:
        """Connect to exactly the nodes in `addresses`, and use `sender` as this node's identity from now on.

        An open connection is kept if its address is still listed for that peer. Messages queued for a removed peer are
        discarded.
        """
        before, self._addresses = self._addresses, dict(addresses)
        self._sender = sender
        self._resolver.set_needed({address.host for found in addresses.values() for address in found})
        for peer in before.keys() | addresses.keys():
            if addresses.get(peer) != before.get(peer):
                self._restart_probe(peer)
                self._accepted_ns.pop(peer, None)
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
        """The number of incoming connections that failed authentication."""
        return 0 if self._authenticator is None else self._authenticator.refused_total

    def authenticate(self, ready: set[Socket | int]) -> None:
        """Authenticate incoming connections. `ready` is the result of `SocketPoller.wait`."""
        if self._authenticator is not None:
            self._authenticator.handle_requests(ready)

    def reached_at(self, peer: NodeId) -> PeerAddresses:
        """Return the addresses at which `peer` is known to answer.

        The result is empty while the peer is disconnected, or while its addresses are being tested.
        """
        if peer not in self.connected or peer in self._probes:
            return ()
        return self._verified.get(peer, self._addresses[peer])

    def fault(self, peer: NodeId) -> str | None:
        """Return the reason why there is no connection to `peer`, or None if there is one or none is wanted."""
        if peer in self.connected or peer not in self._addresses:
            return None
        if (link := self._links.get(peer)) is None:
            return f"the host name {self._addresses[peer][0].host} cannot be resolved"
        if (other := link.identity) is not None:
            cluster = "" if other.cluster == self._cluster else f" of the cluster {other.cluster!r}"
            return f"the address {link.resolved} is in use by node {other.src}{cluster}"
        return link.refusal or f"the connection to {link.resolved} fails"

    def alive_since(self, since_ns: int) -> set[NodeId]:
        """Return the peers that have accepted a connection since `since_ns`, even if its handshake has failed."""
        return self.connected | {peer for peer, at_ns in self._accepted_ns.items() if at_ns >= since_ns}

    def identities(self) -> list[Sender]:
        """Return the replies of the connected peers to IDENTIFY."""
        return [identity for peer in self.connected if (identity := self._links[peer].identity) is not None]

    def packets(self, peer: NodeId) -> PacketCounts | None:
        """Return the packet counters of the connection to `peer`, or None if there is none or the system has no
        counters.
        """
        link = self._links.get(peer)
        return None if link is None or link.fd is None or peer not in self.connected else packet_counts(link.fd)

    def _refresh_addresses(self) -> None:
        """Resolve the names of peers that are disconnected or unverified, and try their addresses."""
        answered = self._resolver.collect_results()
        now_ns = monotonic_ns()
        is_resolve_due = now_ns >= self._next_resolve_ns
        if is_resolve_due:
            self._next_resolve_ns = now_ns + _RESOLVE_INTERVAL_NS
        unsettled = self._addresses.keys() - self.connected | self._unidentified
        for peer in unsettled | self._probes.keys():
            hosts = {address.host for address in self._addresses[peer]}
            if peer in unsettled and (
                hosts & answered or (is_resolve_due and (peer in self._probes or self._is_refused(peer)))
            ):
                self._connect(peer)
            if is_resolve_due:
                for host in hosts - answered:
                    self._resolver.look_up(host)
        for peer in list(self._probes):
            self._probe(peer, is_overdue=is_resolve_due)

    def _probe(self, peer: NodeId, *, is_overdue: bool) -> None:
        """Start or continue testing at which of its addresses `peer` answers, and connect to the first that works.

        With `is_overdue`, the test starts even if some host names are not resolved yet.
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
        """Schedule a new test of which addresses of `peer` work.

        An open connection to an address that passed the previous test stays in use meanwhile.
        """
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
        """Return the cached IP addresses of `address`, starting with the address that last worked."""
        return [address._replace(host=host) for host in self._resolver.addresses(address.host)]

    def _resolve_all(self, addresses: PeerAddresses) -> dict[PeerAddress, PeerAddress]:
        """Return a dict from each IP address to the first of `addresses` that resolves to it, keeping their order."""
        found: dict[PeerAddress, PeerAddress] = {}
        for address in addresses:
            for resolved in self._resolve(address):
                found.setdefault(resolved, address)
        return found

    def _connect(self, peer: NodeId) -> None:
        """Connect to `peer` at one of its IP addresses. Do nothing if none has been resolved yet.

        The addresses are tried in order. An attempt in progress moves on to the next address only after it has timed
        out or was refused.
        """
        known = self._resolve_all(self._verified.get(peer, ())[:1] or self._addresses[peer])
        link = self._links.get(peer)
        candidates = list(known)
        if not candidates:
            return
        if link is not None and link.refusal and link.resolved in candidates:
            candidates = candidates[candidates.index(link.resolved) + 1 :] or candidates
        elif link is not None and link.resolved in candidates:
            is_within_timeout = monotonic_ns() - link.since_ns < link.timeout_ns
            if peer in self.connected or len(candidates) == 1 or is_within_timeout:
                return
            candidates = candidates[candidates.index(link.resolved) + 1 :] or candidates
        elif link is not None:
            self._logger.info("peer address changed", peer=peer, address=candidates[0].endpoint)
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
        """Return the encryption keys to try for a connection to `peer`, starting with those that last worked."""
        if self._keys is None:
            return []
        self._keys.reload()
        return self._keys.curves_for(peer)

    def _is_refused(self, peer: NodeId) -> bool:
        return peer in self._links and bool(self._links[peer].refusal)

    def _on_handshake_failed(self, peer: NodeId, event: int) -> bool:
        """Handle a failed handshake with `peer`. Return whether a new connection was opened.

        If the peer has another public key that was not tried yet, a connection with that key is opened immediately.
        Otherwise all keys are tried again after a while.
        """
        link = self._links[peer]
        if event != zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            refused = [*link.refused, link.curve]
            if (curve := next((one for one in self._curves(peer) if one not in refused), None)) is not None:
                self._disconnect(peer)
                self._open_connection(peer, link.address, link.resolved, curve).refused = refused
                return True
        if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            self.rejected_by.add(peer)
            why = "the peer does not know the key of this node"
        elif self._keys is None:
            why = "the peer requires encryption, but this node has no key"
        else:
            why = (
                "the peer does not use encryption, its key differs from the one that this node expects, or another node"
                " has its address"
            )
        link.refusal = why
        self._refusal_condition.report(True, monotonic_ns(), peer, peer=peer, address=str(link.resolved), why=why)
        return False

    def _disconnect(self, peer: NodeId) -> None:
        self._stop_identifying(peer)
        link = self._links.pop(peer)
        self._outgoing.pop(peer, None)
        self._waiter.remove(link.monitor)
        del self.monitors[link.monitor]
        self.connected.discard(peer)
        link.close()

    def connection_changes(self, monitor: Socket) -> list[ConnectionChange]:
        """Read the events of the socket `monitor`, and return its peer's connects and disconnects in order."""
        if (peer := self.monitors.get(monitor)) is None:
            return []  # An event on the connection's other socket has just made this one obsolete.
        if monitor is self._links[peer].dealer:
            return self._read_identity(peer)
        changes = []
        while sockets.has_message(monitor):
            message = recv_monitor_message(monitor)
            event = message["event"]
            if event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL and message["value"] == errno.EAGAIN:
                continue  # a timeout: the peer may be frozen, so its key need not be wrong
            if event == zmq.EVENT_CONNECTED:
                self._links[peer].fd, self._accepted_ns[peer] = message["value"], monotonic_ns()
                continue
            if event in _FAILURES:
                if self._on_handshake_failed(peer, event):
                    break
                continue
            is_connected = event == zmq.EVENT_HANDSHAKE_SUCCEEDED
            self._stop_identifying(peer)
            self._links[peer].identity = None
            if is_connected != (peer in self.connected):
                self._accepted_ns[peer] = monotonic_ns()
                (self.connected.add if is_connected else self.connected.discard)(peer)
                link = self._links[peer]
                if is_connected:
                    link.refusal = ""
                    self.rejected_by.discard(peer)
                    self._refusal_condition.report(False, monotonic_ns(), peer)
                    if self._keys is not None and link.curve is not None:
                        self._keys.reached(peer, link.curve)
                link.since_ns, link.timeout_ns = monotonic_ns(), _RECONNECT_TIMEOUT_NS
                self._resolver.prefer(link.address.host, link.resolved.host)
                if not is_connected and self._verified.get(peer, self._addresses[peer])[0] != self._addresses[peer][0]:
                    self._restart_probe(peer)  # the preferred address may work by now
                changes.append(ConnectionChange(peer, is_connected))
        return changes

    def _ask_identity(self, peer: NodeId, announcement: VersionAnnouncement) -> None:
        """Send the first frame of a connection, and wait for the receiver to identify itself."""
        assert self._sender is not None
        dealer = self._links[peer].dealer
        sockets.drain(dealer)  # These would be replies on an earlier connection.
        self._unidentified.add(peer)
        self.monitors[dealer] = peer
        self._waiter.add(dealer)
        if sockets.try_send(dealer, peer_format.IDENTIFY, peer_format.encode(self._sender, peer, [announcement])):
            self.sent_total += 1
        else:
            self.dropped_total += 1

    def _stop_identifying(self, peer: NodeId) -> None:
        if peer in self._unidentified:
            self._unidentified.remove(peer)
            self._waiter.remove(dealer := self._links[peer].dealer)
            del self.monitors[dealer]

    def _read_identity(self, peer: NodeId) -> list[ConnectionChange]:
        """Read the reply to IDENTIFY, and report a disconnect if it is not from `peer`.

        The socket then stays open, so that libzmq connects again if the peer takes the address back.
        """
        link, me = self._links[peer], self._sender
        assert me is not None
        try:
            link.identity = other = peer_format.decode(sockets.drain(link.dealer)[-1][-1]).sender
        except (BadRequest, IndexError):
            return []
        if (other.cluster, other.src) == (self._cluster, peer):
            # A namesake in another cluster stays connected, so that both clusters can report each other.
            if len({me.cluster_id, other.cluster_id} - {""}) < 2:
                self._stop_identifying(peer)
            return []
        self._stop_identifying(peer)
        self.connected.discard(peer)
        self._outgoing.pop(peer, None)
        self._accepted_ns.pop(peer, None)
        link.timeout_ns = 0
        self._restart_probe(peer)
        self._logger.warning("another node answers at a peer's address", peer=peer, why=self.fault(peer))
        return [ConnectionChange(peer, connected=False)]

    def receive(self) -> list[PeerFrame]:
        """Return the well-formed messages from peers that are addressed to this node and cluster.

        One call returns a limited number of messages, and leaves the rest for the next call.
        """
        received = []
        for frames in self._waiter.drain(self.listener, copies=False):
            try:
                frame = peer_format.decode(frames[-1])
            except BadRequest:
                self.malformed_total += 1
                continue
            sender = frame.sender
            if len(frames) > 2 and frames[1].bytes == peer_format.IDENTIFY and self._sender is not None:
                self.reply(frames[0], peer_format.encode_identity(self._sender, sender.src))
            if sender.cluster != self._cluster or frame.dst != self._id or sender.src == self._id or sender.src < 0:
                self.malformed_total += 1
            else:
                received.append(frame)
                self.arrivals.frames[sender.src] = sender, frames[1]
        return received

    def send(self, peer: NodeId, item: PeerItem) -> None:
        """Queue `item` for `peer` until `flush`. If the peer is disconnected, drop and count it.

        It is sent immediately if it needs a frame of its own. If the peer's frame is full, that is sent first.
        """
        if peer not in self.connected:
            self.dropped_total += 1
        elif type(item) in peer_format.VERSION_INDEPENDENT:
            is_first = peer not in self._unidentified and self._links[peer].identity is None
            if is_first and type(item) is VersionAnnouncement:
                self._ask_identity(peer, item)
            else:
                self._transmit(peer, [item])
        elif peer not in self._outgoing:
            self._outgoing[peer], self._links[peer].outgoing_bytes = [item], 0
        else:
            link, items = self._links[peer], self._outgoing[peer]
            link.outgoing_bytes += peer_format.payload_bytes(items[-1])
            if link.outgoing_bytes > limits.APPEND_BYTES_MAX:
                self._transmit(peer, items)
                self._outgoing[peer], link.outgoing_bytes = [item], 0
            else:
                items.append(item)

    def reply(self, route: bytes, *frames: bytes) -> bool:
        """Send `frames` immediately on the incoming connection with the routing id `route`. Return whether that
        succeeded.
        """
        self._waiter.note_send(self.listener)
        return sockets.try_send(self.listener, route, *frames)

    def flush(self) -> dict[NodeId, list[PeerItem]]:
        """Send all queued messages. Return, for each peer, those that were dropped because its socket's queue was
        full.
        """
        if (
            self._unidentified
            or self._probes
            or self._resolver.is_resolving
            or len(self.connected) < len(self._addresses)
        ):
            self._settle_connections()
        if self._outgoing:
            for peer, items in self._outgoing.items():
                self._transmit(peer, items)
            self._outgoing = {}
        dropped, self._dropped = self._dropped, {}
        return dropped

    def _settle_connections(self) -> None:
        """Continue to connect to the peers that are disconnected, unverified or unidentified."""
        lacks_peers = self._unidentified or len(self.connected) < len(self._addresses)
        if self._resolver.is_resolving or self._probes or (lacks_peers and monotonic_ns() >= self._next_resolve_ns):
            self._refresh_addresses()
        for peer in self._unidentified:
            self._waiter.note_send(self._links[peer].dealer)

    def _transmit(self, peer: NodeId, items: list[PeerItem]) -> None:
        assert self._sender is not None
        if sockets.try_send(self._links[peer].dealer, peer_format.encode(self._sender, peer, items)):
            self.sent_total += 1
        else:
            self.dropped_total += 1
            self._dropped.setdefault(peer, []).extend(items)
