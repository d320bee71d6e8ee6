"""A member whose api is the real gateway, and whose storage runs the real state machine and cache."""

from __future__ import annotations

import mmap
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.kv.memory_store import MemoryStore
from tests.simulation.node import Member
from tests.simulation.read_path.loop import SimulatedLoop
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.gateway import Gateway
from vaultdb.api.process import TICK_S
from vaultdb.config import ApiSettings, NodeConfig
from vaultdb.kv.machine import StateMachine
from vaultdb.kv.write_set import write_set
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.reads.wait_queue import ReadWaitQueue
from vaultdb.wire import ipc
from vaultdb.wire.cache import CacheReader

if TYPE_CHECKING:
    from tests.simulation.read_path.cluster import ReadPathCluster

_LOCAL_S = 0.000_1
"""The latency of a message to the api."""
_SETTINGS = ApiSettings(request_timeout_ms=30_000)
"""The timeout is long enough that it cannot hide a read that would otherwise hang."""


class Link:
    """The gateway's connection to the consensus or storage process."""

    def __init__(self, loop: SimulatedLoop, receive: Callable[[ipc.Message], None]) -> None:
        self._loop = loop
        self._receive = receive
        self._is_up = False

    def start(
        self, on_message: Callable[[bytes], None], on_writable: Callable[[], None], on_lost: Callable[[], None]
    ) -> None:
        self._on_message, self._on_writable, self._on_lost = on_message, on_writable, on_lost

    def try_send(self, frame: bytes) -> bool:
        if self._is_up:
            self._receive(ipc.decode(frame))
        return self._is_up

    def send(self, message: bytes) -> bool:
        """Send a message to the gateway."""
        self._loop.call_later(_LOCAL_S, self._on_message, message)
        return True

    def connect(self) -> None:
        self._is_up = True
        self._loop.call_later(_LOCAL_S, self._on_writable)

    def disconnect(self) -> None:
        self._is_up = False
        self._loop.call_later(_LOCAL_S, self._on_lost)


class MachineStorage:
    """The storage process, with a dict in place of RocksDB. The cache's memory survives a restart."""

    def __init__(self, member: GatewayMember, cache_bytes: int) -> None:
        self._member = member
        self._world, self._cluster = member.world, member.cluster
        self.link = Link(member.loop, self._on_request)
        self.memory = mmap.mmap(-1, cache_bytes)
        self.incarnation = 0
        """The number of the subscription to the consensus process."""
        self._flushed = MemoryStore()
        self._open()

    def _open(self) -> None:
        self._database = self._flushed.copy()
        self.store = CachedStore(self._database, ValueCache(len(self.memory), self.memory))
        self.machine = StateMachine(self.store)
        self._applier = Applier(self.machine, self._member.id, StorageCounters())
        self._waiting = ReadWaitQueue()

    def start(self) -> None:
        """Subscribe to the entries after the applied index."""
        self.incarnation += 1
        self._entries: deque[bytes] = deque()
        self._report(ipc.Subscribe)

    def restart(self) -> None:
        """Lose everything that was not flushed."""
        self._world.note(f"n{self._member.id} restarts its storage at {self._flushed.at.applied_index}")
        self.link.disconnect()
        self._open()
        self.start()
        self.link.connect()

    def flush(self) -> None:
        self._flushed = self._database.copy()

    def send(self, message: bytes) -> bool:
        """Receive an ENTRIES message from the driver."""
        entries = ipc.decode(message)
        if entries.instance_id == self.incarnation:
            if not self._entries:
                self._apply_later()
            self._entries += entries.payloads
        return True

    def _apply_later(self) -> None:
        self._world.after(self._world.between_ms(*self._cluster.apply_ms), self._apply, self.incarnation)

    def _apply(self, incarnation: int) -> None:
        if incarnation != self.incarnation:
            return
        if self._world.chance(0.5):
            self.flush()  # so that a restart often loses just the last batch
        for _ in range(self._world.rng.randint(1, len(self._entries))):
            self._applier.apply(self.machine.applied_index + 1, [self._entries.popleft()])
        results = self._cluster.load.read_during(self._member, self._applier.write)
        for instance_id, answers in results.items():
            self.link.send(ipc.encode(ipc.Results(instance_id, answers)))
        self._answer_ready()
        self._report(ipc.Applied)
        if self._entries:
            self._apply_later()

    def _report(self, kind: type[ipc.Position]) -> None:
        machine = self.machine
        position = [machine.applied_index, self._flushed.at.applied_index]
        self._member._from_storage(kind(self.incarnation, *position, machine.clock_ms, machine.next_due_ms))

    def _on_request(self, message: ipc.Message) -> None:
        self._waiting.add(message)
        self._answer_ready()

    def _answer_ready(self) -> None:
        position = (self.machine.applied_index, self.machine.revision)
        for request in self._waiting.pop_ready(*position, self._member.clock.now_ns()):
            about = (request.instance_id, request.batch, *position)
            if isinstance(request, ipc.Scan):
                keys = self._database.keys_in(request.start, request.end, request.keys_max)
                rows = [(key, *self._database.data[key][:2]) for key in keys]
                self.link.send(ipc.encode(ipc.Page(*about, 0, rows, False, len(rows), b"")))
            else:
                self.link.send(ipc.encode(ipc.Values(*about, self.store.read(request.keys))))
                if self._world.chance(self._cluster.restart_after_reply):
                    self._world.after(0, self.restart)


class GatewayMember(Member):
    """`crash` and `start` affect only the consensus process. The api and storage keep running."""

    write_set = staticmethod(write_set)

    def __init__(self, node: NodeConfig, cluster: ReadPathCluster) -> None:
        super().__init__(node, cluster)
        self.clock = cluster.clock
        self.loop = SimulatedLoop(self.world)
        self._link = Link(self.loop, self.send_to_driver)
        self.storage = MachineStorage(self, cluster.cache_bytes)
        self.gateway = Gateway(
            self.loop,
            self._link,
            self.storage.link,
            _SETTINGS,
            instance_id=self.id,
            counters=ApiCounters(),
            cache=CacheReader(self.storage.memory),
            lease=self.shown,
        )
        self.storage.link.connect()
        self._sweep()

    def crash(self) -> None:
        super().crash()
        self._link.disconnect()

    def _start_api(self) -> Link:
        self._link.connect()
        return self._link

    def _sweep(self) -> None:
        self.gateway.sweep(self.clock.now_ns())
        self.loop.call_later(TICK_S, self._sweep)

    def _turned(self) -> None:
        super()._turned()
        self.cluster.states.follow()
