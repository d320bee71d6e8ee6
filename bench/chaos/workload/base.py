"""The base classes of all operations, and the state from which a client generates them."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from bench.chaos.transports.base import OpResult, SendHttp, SendNative
from bench.chaos.transports.sentinel import WrongMaster
from bench.checkers.history import Changes, ModelLease, State
from vaultdb.client import AsyncClient, Bounded
from vaultdb.runtime.clock import NS_PER_MS

REGISTERS = tuple(f"register/{number}" for number in range(5))
"""The keys that are used as read/write registers. Every write to them has a unique value."""
COUNTERS = tuple(f"counter/{number}" for number in range(3))
TEMPORARY = tuple(f"temporary/{number}" for number in range(12))
"""The keys for writes with a lease or a time to live. Every write has a unique value, and there are enough keys that a
lease can end before the next write to the same key.
"""
_BOUNDED_MS = 500


class ReadConsistency(NamedTuple):
    """The consistency level of a read."""

    name: str = "linearizable"
    revision: int = 0
    """The lowest revision that a `session` read may see."""

    @property
    def age_ns_max(self) -> int | None:
        return {"linearizable": 0, "bounded": _BOUNDED_MS * NS_PER_MS}.get(self.name)

    @property
    def query(self) -> str:
        parameters = {"bounded": f"&max_staleness_ms={_BOUNDED_MS}", "session": f"&min_revision={self.revision}"}
        return f"consistency={self.name}{parameters.get(self.name, '')}"

    @property
    def argument(self) -> str:
        return self.name + {"bounded": f":{_BOUNDED_MS}", "session": f":{self.revision}"}.get(self.name, "")

    @property
    def option(self) -> Any:
        return Bounded(_BOUNDED_MS) if self.name == "bounded" else self.name


class WorkloadState:
    """The state from which a client generates requests: a random generator, and data from earlier results."""

    def __init__(self, client: int, rng: random.Random) -> None:
        self.client = client
        self.rng = rng
        self.revision = 0
        """The highest revision in any result so far."""
        self.seen: dict[str, tuple[str | None, int]] = {}
        """Key → the value and revision that the client saw last."""
        self.lease: HeldLease | None = None
        self.revert: WorkloadOp | None = None
        """A prepared request that reverts the booking keys to the state after this client's last booking (see
        bookings.py). It is None before the first booking, and once the request has been sent.
        """
        self._count = 0

    def value(self) -> str:
        """Returns a value that no other write has."""
        self._count += 1
        return f"{self.client}.{self._count}"

    def level(self) -> ReadConsistency:
        name = self.rng.choices(("linearizable", "session", "bounded", "stale"), (7, 1, 1, 1))[0]
        return ReadConsistency(name, self.revision if name == "session" else 0)

    def register_key(self) -> str:
        return self.rng.choice(REGISTERS)

    def temporary_key(self) -> str:
        return self.rng.choice(TEMPORARY if self.rng.random() < 0.9 else REGISTERS)

    def counter_key(self) -> str:
        return self.rng.choice(COUNTERS)

    def ttl_ms(self) -> int:
        return self.rng.randint(500, 4_000)


@dataclass
class HeldLease:
    """A lease that a client was granted, with every key that was ever bound to it."""

    lease: ModelLease
    keys: set[str]


class WorkloadOp(ABC):
    """A request of the workload. It is also a `ModelCommand` for the checkers.

    Reports name an operation after its class, without the suffix `Op`.
    """

    is_read = False
    """Whether the request is read-only."""
    is_point_read = False
    """Whether the request only reads the current values of individual keys, unlike a scan or a transaction."""
    level = ReadConsistency()
    """The consistency level of the request. It matters only for reads."""

    @property
    @abstractmethod
    def keys(self) -> frozenset[str]: ...

    @abstractmethod
    def step(self, state: State) -> tuple[object, Changes]:
        """The model of the operation: returns the correct output in `state`, and the changes that it makes."""

    @abstractmethod
    async def via_http(self, send: SendHttp) -> OpResult: ...

    @abstractmethod
    async def via_native(self, send: SendNative) -> OpResult: ...

    @abstractmethod
    async def via_client(self, client: AsyncClient[str]) -> OpResult: ...

    @property
    def parts(self) -> Sequence[WorkloadOp]:
        """The operations in this request that have separate outcomes. For a batch, these are the operations that it
        contains, and its output is a list with an OpResult or a VaultError for each. Any other request is its own only
        part.
        """
        return (self,)

    def renews(self, _result: OpResult | None) -> ModelLease | None:
        """Returns the lease whose time to live this request starts or resets, or None if there is no such lease. The
        argument is the request's result, or None if its outcome is unknown.
        """
        return None

    def update_state(self, workload: WorkloadState, result: OpResult) -> None:  # noqa: B027
        """Updates the client's state from the result."""


@dataclass(frozen=True)
class SingleKeyOp(WorkloadOp):
    key: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))


class CompositeOp(WorkloadOp):
    """Independent requests that are sent together."""

    @property
    def keys(self) -> frozenset[str]:
        return frozenset().union(*(part.keys for part in self.parts))

    def step(self, _state: State) -> tuple[object, Changes]:
        raise TypeError("each part is checked separately")


OUTPUT_ERROR_CODES = {"precondition_failed", "out_of_range", WrongMaster.code}
"""The codes of errors that count as regular outputs, because the model predicts them. The first two depend on the
stored data, and the last is never correct.
"""
