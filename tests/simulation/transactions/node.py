"""One node: the real api without its sockets, the storage of `vaultdb.testing`, and a model of consensus."""

from __future__ import annotations

import mmap
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from tests.simulation.transactions.loop import Pipe, VirtualLoop
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.gateway import gateway
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.process import IDLE_TICK_S, TICK_S
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.session import RedisServerIdentity
from vaultdb.config import ApiSettings, SecuritySettings, StorageSettings
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import NS_PER_MS, wall_ms
from vaultdb.testing.backends import InMemoryStorage
from vaultdb.versions import NEWEST
from vaultdb.wire import ipc
from vaultdb.wire.applied_table import AppliedTable

if TYPE_CHECKING:
    from tests.simulation.transactions.cluster import TransactionCluster


class Proposal(NamedTuple):
    payload: bytes
    origin: Node | None = None
    instance_id: int = 0
    sent_ns: int = 0
    """The time at which the proposal left the api process."""
    revoked: str = ""
    """The name of the token that it revokes."""


class Link:
    """The gateway's connection to consensus or storage."""

    def __init__(self, loop: VirtualLoop, receive: Callable[[bytes], object]) -> None:
        self._pipe, self._receive = Pipe(loop, 0.1), receive
        self._is_closed = False

    def start(self, on_message: Callable[[bytes], None], _on_writable: object, _on_lost: object) -> None:
        self._on_message = on_message

    def try_send(self, frame: bytes) -> bool:
        if not self._is_closed:
            self._receive(frame)
        return True

    def reply(self, frame: bytes) -> None:
        self._pipe.send(lambda: self._is_closed or self._on_message(frame))

    def close(self) -> None:
        self._is_closed = True


class Node:
    """`kill` and `start` affect the api process. Storage keeps what it has applied."""

    def __init__(self, cluster: TransactionCluster, name: str) -> None:
        self.name = name
        self._cluster, self._loop, self._world = cluster, cluster.loop, cluster.world
        latency_ms = self._world.rng.choice((1, 4, 15))
        self.to_leader, self.from_leader = Pipe(self._loop, latency_ms), Pipe(self._loop, latency_ms)
        self.lossy_until_s = 0.0
        """Until this time, half of the proposals are lost or refused."""
        self.revoked_ns: dict[str, int] = {}
        """The time at which this node applied the revocation of each token."""
        self.storage = InMemoryStorage(self._loop, StorageSettings(cache_bytes=1 << 20), gateway.monotonic_ns)
        self._applied = AppliedTable(mmap.mmap(-1, mmap.PAGESIZE))
        self.start()

    @property
    def log_ms(self) -> int:
        """The time of the latest committed entry, which this node may not have yet."""
        return self._cluster.checks.machine.clock_ms

    def start(self) -> None:
        self._consensus_link = Link(self._loop, self._on_request)
        self._storage_link = Link(self._loop, self.storage.link.try_send)
        self.storage.link.deliver = self._storage_link.reply
        settings, security = ApiSettings(), SecuritySettings()
        self.gateway = api = gateway.Gateway(
            self._loop,
            self._consensus_link,
            self._storage_link,
            settings,
            instance_id=self._world.rng.getrandbits(63),
            counters=ApiCounters(),
            applied=self._applied,
            commands_in_use=lambda: NEWEST.commands,
            is_contended=lambda _: self._cluster.is_paced,
        )
        api.readiness.interval_ns = security.cut_off_ms * NS_PER_MS // 3
        self.connections = RedisConnections(
            api,
            PubSubBroker(api.revision, api.changes),
            RedisServerIdentity(self.name, "simulation", "0", "localhost", 0, 3),
            settings.connections_max,
            settings.body_timeout_ms,
            Authenticator(api, api.readiness, security, self._applied) if self._cluster.has_tokens else None,
        )
        self._tick()

    def kill(self) -> None:
        """Cut the api off, so that it cannot release anything, and then end its work."""
        self._consensus_link.close()
        self._storage_link.close()
        self._ticker.cancel()
        for client in self._cluster.checks.clients:
            if client.node is self:
                client.abort()
        self.gateway.close()
        self.connections.blocked_clients.close()
        self.connections.broker.close()

    def apply(self, stamp_ms: int, proposal: Proposal) -> None:
        if proposal.revoked:
            self._world.note(f"{self.name} applies the revocation of {proposal.revoked}")
            self.revoked_ns[proposal.revoked] = self._world.now_ns
            self._applied.record_tokens_change(self.storage.machine.applied_index + 1)
        origin = 0 if proposal.origin is self else 1  # Every in-memory storage has the id 0.
        self.storage.apply(stamp_ms, [[origin, proposal.instance_id, 0, proposal.payload]])

    def _tick(self) -> None:
        self._ticker = self._loop.call_later(TICK_S if self.gateway.operations else IDLE_TICK_S, self._tick)
        for part in (self.connections, self.gateway, self.gateway.readiness):
            part.sweep(gateway.monotonic_ns())
        self.storage.advance()

    def _on_request(self, frame: bytes) -> None:
        match ipc.decode(frame):
            case ipc.Status(instance_id, batch):
                self._reply(ipc.Document(instance_id, batch, {"log_time_ms": wall_ms()}))
            case ipc.ReadIndex(instance_id, batch):
                index = self._cluster.checks.machine.applied_index
                self.to_leader.send(self._reply, ipc.ReadState(instance_id, batch, index, 0))
            case ipc.Propose(instance_id, batch, _, _, payload):
                if self._loop.time() >= self.lossy_until_s or self._world.chance(0.5):
                    self.to_leader.send(self._cluster.commit, Proposal(payload, self, instance_id, self._world.now_ns))
                elif self._world.chance(0.5):
                    self._world.note(f"a proposal of {self.name} is refused")
                    refusal = ipc.Rejected(instance_id, batch, Unavailable.code, "there is no leader", None)
                    self.to_leader.send(self._reply, refusal)
                else:
                    self._world.note(f"a proposal of {self.name} is lost")

    def _reply(self, message: ipc.Message) -> None:
        self._consensus_link.reply(ipc.encode(message))
