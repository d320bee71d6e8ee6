"""Authenticates connections to the peer port by their public key, if encryption is on.

libzmq sends one request for each new connection (ZAP, RFC 27), to a socket that the event loop polls with the others.
So messages on existing connections cost nothing extra, and no thread is needed. Refusals are logged.
"""

from __future__ import annotations

from collections import OrderedDict

from vaultdb.consensus.peers.keys import PeerKeys, encode_key
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.runtime.logs import logger
from vaultdb.wire import sockets
from vaultdb.wire.sockets import Context, Socket, SocketPoller

_LOG_INTERVAL_NS = 60 * NS_PER_S
"""After a refusal is logged, others from the same address are not logged for this long."""
_ADDRESSES_MAX = 64
_RECONNECT_GRACE_NS = 5 * NS_PER_S
"""An aborted handshake is not logged if the same peer connects within this time.

Such a peer has only restarted, or has tried an old key first.
"""
_NO_CURVE = "the caller does not use CURVE encryption, or has the wrong public key for this node"


class PeerAuthenticator:
    """Answers libzmq's ZAP requests, and logs the connections that fail."""

    def __init__(self, context: Context, waiter: SocketPoller, keys: PeerKeys) -> None:
        self._keys = keys
        self._waiter = waiter
        self._zap_socket = sockets.bind_admission(context)
        self._log = logger("consensus")
        self._logged_ns: OrderedDict[str, int] = OrderedDict()
        """The addresses for which a refusal was logged, and when."""
        self._aborted_ns: dict[str, int] = {}
        """The time at which a handshake was aborted before the ZAP request, by remote address."""
        self._watch: sockets.HandshakeMonitor | None = None
        self.refused_total = 0
        waiter.add(self._zap_socket)

    def watch_listener(self, listener: Socket) -> None:
        """Monitor `listener`, to also log handshakes that fail before the ZAP request."""
        self._watch = sockets.HandshakeMonitor(listener)
        self._waiter.add(self._watch.monitor)

    def handle_requests(self, ready: set[Socket | int]) -> None:
        """Answer pending ZAP requests, and log aborted handshakes that no successful one has followed."""
        if self._zap_socket in ready:
            for request in sockets.admission_requests(self._zap_socket):
                now_ns = monotonic_ns()
                self._keys.reload()
                name = self._keys.owner(request.key)
                sockets.answer_admission(self._zap_socket, request, name)
                if name is None:
                    self._refuse(
                        request.address,
                        "the caller's public key is unknown to this node",
                        now_ns,
                        key=encode_key(request.key),
                    )
                for address in (request.address, sockets.UNKNOWN_ADDRESS):
                    self._aborted_ns.pop(address, None)
            self._waiter.note_send(self._zap_socket)
        if self._watch is not None and self._watch.monitor in ready:
            for address in self._watch.failures():
                if len(self._aborted_ns) < _ADDRESSES_MAX:
                    self._aborted_ns.setdefault(address, monotonic_ns())
        if self._aborted_ns:
            now_ns = monotonic_ns()
            for address, since_ns in list(self._aborted_ns.items()):
                if now_ns - since_ns > _RECONNECT_GRACE_NS:
                    del self._aborted_ns[address]
                    self._refuse(address, _NO_CURVE, now_ns)

    def _refuse(self, address: str, why: str, now_ns: int, **fields: str) -> None:
        self.refused_total += 1
        if now_ns - self._logged_ns.get(address, -_LOG_INTERVAL_NS) < _LOG_INTERVAL_NS:
            return
        self._logged_ns.pop(address, None)
        self._logged_ns[address] = now_ns
        if len(self._logged_ns) > _ADDRESSES_MAX:
            self._logged_ns.popitem(last=False)
        self._log.warning("rejected a connection on the peer port", address=address, why=why, **fields)
