"""A model of the api process, which forwards client requests to the driver and storage and returns their replies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from tests.simulation.checkers import Checks
from tests.simulation.storage import key_bytes
from tests.simulation.world import NodeClock, World
from vaultdb.api.gateway.reads import UNCOMMITTED_WAIT_NS
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_US
from vaultdb.wire import ipc
from vaultdb.wire.lease import SharedLease

_LOCAL_MS = (0.05, 0.5)
"""The range of latencies between two processes of a node."""
_REQUEST_INTERVAL_NS = 100 * NS_PER_MS
"""An api that does not report its reads sends a READ_INDEX this often, which keeps the leader's lease active."""

Done = Callable[..., None]
"""A callback that is called once, with one of the outcomes below and its arguments."""

WRITTEN = "written"
"""The arguments are the old value and the log position at which the write took effect."""
READ = "read"
"""The arguments are the value and the applied index."""
REJECTED = "rejected"
"""The argument is the error code and message, as one string."""
QUEUED = "queued"
ADMIN = "done"
"""The argument is the response document."""


class Pending(NamedTuple):
    key: int
    done: Done


class LocalProcesses(Protocol):
    """The other processes of the node."""

    def send_to_driver(self, message: ipc.Message) -> None: ...

    def read_storage(self, min_index: int, key: int, answer: Callable[[int, int], None]) -> None: ...

    def cached(self, key: int) -> tuple[int, int]:
        """Return the value that storage has for `key` now, and its applied index."""
        ...


class SimulatedApi:
    """One run of the api process. Requests that were sent to an earlier run get no reply."""

    def __init__(
        self,
        node: int,
        world: World,
        clock: NodeClock,
        checks: Checks,
        neighbours: LocalProcesses,
        lease: SharedLease | None,
        *,
        wants_lease: bool,
    ) -> None:
        self._node = node
        self._world = world
        self._clock = clock
        self._checks, self._ledger = checks, checks.ledger
        self._wants_lease = wants_lease
        self._neighbours = neighbours
        self._lease = lease
        self._next_request_ns = 0
        self.leased_total = 0
        """The number of reads that used the lease instead of sending a READ_INDEX."""
        self.instance_id = world.rng.getrandbits(30)
        self._batches = 0
        self._pending: dict[int, Pending] = {}
        self.replies: Counter[int] = Counter()
        """The number of the driver's replies to each batch."""
        self.is_dead = False

    def write(self, payload: bytes, *, queued: bool, timeout_ms: float, done: Done) -> None:
        self.submit(ipc.Propose, 0, done, timeout_ms, queued, payload)

    def read(self, key: int, *, timeout_ms: float, done: Done) -> None:
        now_ns = self._clock.now_ns()
        if self._wants_lease:
            self._lease.record_read(now_ns // NS_PER_US)
        if self._lease is not None and (self._wants_lease or now_ns < self._next_request_ns):
            index = self._lease.index(now_ns // NS_PER_US)
            if index is not None:
                self._read_by_lease(key, index, timeout_ms, done)
                return
        self._next_request_ns = now_ns + _REQUEST_INTERVAL_NS
        self.submit(ipc.ReadIndex, key, done, timeout_ms, -1)

    def _read_by_lease(self, key: int, index: int, timeout_ms: float, done: Done) -> None:
        self.leased_total += 1
        self._batches += 1
        self._pending[self._batches] = Pending(key, done)
        value, applied = self._neighbours.cached(key)
        found = [(b"", 1) if value else None]
        if self._wants_lease and applied < index and self._lease.are_current([key_bytes(key)], found, applied):
            # The lease claims that this is still the value at the commit index, so the read is ordered there.
            self._checks.reads.by_marks += 1
            self._finish(self._batches, READ, value, self._checks.commits.commit_index)
            return
        self._read_storage(self._batches, key, index)
        if index > self._lease.committed:
            self._world.after(UNCOMMITTED_WAIT_NS, self._retry, self._batches, timeout_ms)

    def _retry(self, batch: int, timeout_ms: float) -> None:
        if (pending := self._pending.pop(batch, None)) is not None and not self.is_dead:
            self.submit(ipc.ReadIndex, pending.key, pending.done, timeout_ms, -1)

    def administer(self, operation: str, argument: Any, *, timeout_ms: float, done: Done) -> None:
        self.submit(ipc.Admin, 0, done, timeout_ms, operation, argument)

    def submit(self, kind: type[ipc.Numbered], key: int, done: Done, timeout_ms: float, *rest: Any) -> int:
        """Send a request to the driver, and return its batch number."""
        self._batches += 1
        self._pending[self._batches] = Pending(key, done)
        deadline_ns = self._clock.now_ns() + int(timeout_ms * NS_PER_MS)
        self._neighbours.send_to_driver(kind(self.instance_id, self._batches, deadline_ns, *rest))
        return self._batches

    # Replies.

    def send(self, message: bytes) -> bool:
        """Receive a message from the driver."""
        answer = ipc.decode(message)
        kind, instance_id, batch = type(answer), answer.instance_id, answer.batch
        if instance_id != self.instance_id:
            return True
        self.replies[batch] += 1
        if kind is ipc.ReadState and (pending := self._pending.get(batch)) is not None:
            delay_ns = self._world.between_ms(*_LOCAL_MS)
            self._world.after(delay_ns, self._read_storage, batch, pending.key, answer.index)
        elif kind is ipc.Rejected:
            self._ledger.refused((self._node, instance_id, batch))
            self._finish(batch, REJECTED, f"{answer.code}: {answer.message}")
        elif kind is ipc.Document:
            self._finish(batch, ADMIN, answer.fields)
        elif kind is ipc.Queued and answer.accepted:
            self._finish(batch, QUEUED)
        return True

    def written(self, instance_id: int, batch: int, old: int, position: tuple[int, int]) -> None:
        """Receive the result of a write from storage."""
        if instance_id == self.instance_id:
            self._finish(batch, WRITTEN, old, position)

    def _read_storage(self, batch: int, key: int, index: int) -> None:
        if not self.is_dead:
            self._neighbours.read_storage(index, key, lambda value, applied: self._finish(batch, READ, value, applied))

    def _finish(self, batch: int, *outcome: Any) -> None:
        pending = self._pending.pop(batch, None)
        if pending is not None and not self.is_dead:
            self._world.after(self._world.between_ms(*_LOCAL_MS), pending.done, *outcome)
