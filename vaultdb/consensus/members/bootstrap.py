"""The startup of a node without a log, which asks the other nodes whether a cluster exists (founding.py).

This phase has its own loop and sockets. They are closed before the driver's are opened, and the peers reconnect as
after any restart. The socket for the api process is opened only if the phase takes long, to explain the delay.
"""

from __future__ import annotations

import secrets
from typing import Any

import zmq

from vaultdb.config import NodeConfig
from vaultdb.consensus.members.founding import FoundingDecision
from vaultdb.consensus.members.upgrade import version_announcement
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.bus import PeerBus
from vaultdb.consensus.peers.format import Hello, PeerFrame, Sender
from vaultdb.consensus.peers.keys import load_peer_keys
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.errors import BadRequest, TooStale, Unavailable
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.logs import logger
from vaultdb.runtime.supervisor_link import HEARTBEAT_INTERVAL_MS, SupervisorLink
from vaultdb.versions import FIRST
from vaultdb.wire import ipc, sockets

_EXPLAIN_AFTER_NS = 500 * NS_PER_MS
"""If a node without a log has waited this long for its peers, it logs why, and tells the api process.

Nodes that start together answer each other sooner.
"""
_ALIVE_MIN_NS = 5_000 * NS_PER_MS
"""A peer counts as alive for the founding timeout after it has accepted a connection, but at least for this long, which
covers the pause between two attempts to connect.
"""
_Beginning = tuple[Membership, dict[NodeId, int]]


def first_membership(node: NodeConfig, log_id: int, supervision: SupervisorLink) -> _Beginning | None:
    """Return the membership with which the empty log of `node` begins and the log ids of its founders, or None if
    the process is stopped meanwhile.

    `log_id` is the id of that log, by which the peers may know the node from now on. Raises AddressTaken, or
    WrongRelease if an existing cluster uses formats that this program does not support.
    """
    context: zmq.Context[sockets.Socket] = zmq.Context()
    try:
        return _Bootstrap(node, log_id, context).run(supervision)
    finally:
        context.destroy(linger=0)


class _Bootstrap:
    """The event loop of a node without a log, which runs until the node has decided to found a cluster or to join
    one.
    """

    def __init__(self, node: NodeConfig, log_id: int, context: zmq.Context[sockets.Socket]) -> None:
        self._node = node
        self._log_id = log_id
        self._context = context
        self._waiter = sockets.SocketPoller()
        self._peers = PeerBus(context, node, self._waiter, PeerResolver(), load_peer_keys(node))
        self._hello = Hello(node.me.host, node.me.peer_port)
        self._begun_ns = monotonic_ns()
        names = {address.id: address.name for address in node.config.nodes}
        timeout_ns = node.config.cluster.founding_timeout_ms * NS_PER_MS
        self._alive_ns = max(timeout_ns, _ALIVE_MIN_NS)
        self._founding = FoundingDecision(node.id, names, self._begun_ns, timeout_ns, node.config.learners)
        self._founding.may_found = node.may_found
        self._founding.with_data = {peer: str(path) for peer, path in node.peers_with_data.items()}
        me = Sender(node.config.cluster.name, "", node.id, log_id, secrets.randbits(62), 0, 0)
        self._peers.set_members({peer.id: (PeerAddress(peer.host, peer.peer_port),) for peer in node.peers}, me)
        self._local: sockets.Socket | None = None
        self._replies = ApiReplies(self)
        self._logger = logger("consensus")
        self._last_logged = ""

    def run(self, supervision: SupervisorLink) -> _Beginning | None:
        while not supervision.stopping:
            supervision.heartbeat()
            self._run_once()
            now_ns = monotonic_ns()
            membership = self._founding.decide(now_ns)
            if membership is not None:
                self._log_decision(membership)
                return membership, self._founding.founders(self._log_id)
            if now_ns - self._begun_ns >= _EXPLAIN_AFTER_NS:
                self._explain()
        return None

    def _run_once(self) -> None:
        ready = self._waiter.wait(HEARTBEAT_INTERVAL_MS)
        self._peers.authenticate(ready)
        for monitor in self._peers.monitors.keys() & ready:
            for change in self._peers.connection_changes(monitor):
                if change.connected:
                    self._peers.send(change.peer, version_announcement(FIRST))
                    self._peers.send(change.peer, self._hello)
        self._founding.rejected_by = self._peers.rejected_by
        self._founding.alive = self._peers.alive_since(monotonic_ns() - self._alive_ns)
        for sender in self._peers.identities():
            if sender.cluster_id:  # A reply without an id proves nothing, because the peer may be about to get one.
                self._founding.on_frame(PeerFrame(sender, self._node.id, []), monotonic_ns())
        if self._peers.listener in ready:
            for frame in self._peers.receive():
                self._founding.on_frame(frame, monotonic_ns())
        self._peers.flush()
        if self._local is not None and self._local in ready:
            self._reply_to_api(self._local)

    def _log_decision(self, membership: Membership) -> None:
        if not membership.voters:
            self._logger.info("receiving the log of an existing cluster", cluster_id=self._founding.cluster_id)
        elif self._founding.silent:
            self._logger.warning(
                "bootstrapping a new cluster although some nodes have not responded", silent=self._founding.silent
            )
        else:
            self._logger.info("bootstrapping a new cluster", voters=membership.voters)

    def _explain(self) -> None:
        """Start answering the api, and log why this node is waiting whenever the reason changes."""
        if self._local is None:
            self._local = sockets.bind_router(self._context, self._node.consensus_endpoint)
            self._waiter.add(self._local)
        if self._last_logged != self._founding.description:
            self._last_logged = self._founding.description
            self._logger.warning(self._last_logged)

    # The api process.

    def send(self, message: bytes) -> bool:
        assert self._local is not None
        return self._waiter.send(self._local, ipc.API, message)

    def _reply_to_api(self, local: sockets.Socket) -> None:
        """Answer the api's Status requests, and refuse its other requests.

        Messages from the storage process are ignored. It sends them again once the node has started fully.
        """
        for frames in sockets.drain(local):
            if frames[0] != ipc.API:
                continue
            try:
                message = ipc.decode(frames[-1])
            except BadRequest:
                continue
            match message:
                case ipc.Status(instance_id, batch):
                    self._replies.send(ipc.Document(instance_id, batch, self._status()))
                case ipc.ReadIndex(instance_id, batch, _, max_staleness_ms) if max_staleness_ms >= 0:
                    self._replies.refuse(instance_id, batch, TooStale(self._founding.description))
                case ipc.Numbered(instance_id, batch):
                    self._replies.refuse(instance_id, batch, Unavailable(self._founding.description))

    def _status(self) -> dict[str, Any]:
        """Return the status that the driver would report for an empty log, with the reason for waiting."""
        return {
            "role": "waiting",
            "term": 0,
            "leader": NOBODY,
            "commit_index": 0,
            "applied_index": 0,
            "last_index": 0,
            "stable_index": 0,
            "admitted": False,
            "notice": self._founding.description,
            "awaited_cluster_id": self._founding.cluster_id,
            "peers": [{"id": peer.id, "connected": peer.id in self._peers.connected} for peer in self._node.peers],
        }
