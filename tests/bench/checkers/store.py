"""A correct in-memory store, and a generator of the histories that its clients and a watcher of all keys would record.

Each operation takes effect at one instant between its invocation and its reply, or later if its outcome is unknown.
Leases and times to live expire on time. Some operations return no revision, and some reads may be stale.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from bench.checkers.history import (
    Changes,
    EndOp,
    ModelCommand,
    ModelLease,
    RecordedOp,
    State,
    binding,
    put,
    removed,
    visible,
)
from bench.checkers.watches import CHANGE, PROGRESS, WatchFrame, WatchSegment

MS = 1_000_000
REGISTERS = tuple(f"register/{number}" for number in range(4))
COUNTERS = ("counter/0", "counter/1")


@dataclass(frozen=True)
class ModelGet:
    key: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    def step(self, state: State) -> tuple[object, Changes]:
        return state.get(self.key), {}


@dataclass(frozen=True)
class ModelScan:
    keys = frozenset(REGISTERS)

    def step(self, state: State) -> tuple[object, Changes]:
        return tuple((key, state[key]) for key in REGISTERS if key in state), {}


@dataclass(frozen=True)
class ModelPut:
    key: str
    value: str
    lease: ModelLease | None = None

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put({self.key: self.value}, self.lease)


@dataclass(frozen=True)
class ModelPutMany:
    value: str
    keys: frozenset[str]
    lease: ModelLease | None = None

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put(dict.fromkeys(self.keys, self.value), self.lease)


@dataclass(frozen=True)
class ModelCas:
    """Writes only if the key has the expected value."""

    key: str
    expected: str | None
    value: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    def step(self, state: State) -> tuple[object, Changes]:
        matches = state.get(self.key) == self.expected
        return matches, put({self.key: self.value}) if matches else {}


@dataclass(frozen=True)
class ModelDelete:
    key: str

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    def step(self, state: State) -> tuple[object, Changes]:
        return self.key in state, removed([self.key]) if self.key in state else {}


@dataclass(frozen=True)
class ModelAdd:
    key: str
    by: int

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key,))

    def step(self, state: State) -> tuple[object, Changes]:
        total = int(state.get(self.key, "0")) + self.by
        return total, {self.key: str(total)}


@dataclass(frozen=True)
class ModelMove:
    """Moves an amount from one counter to the other, in one transaction."""

    amount: int
    keys = frozenset(COUNTERS)

    def step(self, state: State) -> tuple[object, Changes]:
        source, target = (int(state.get(key, "0")) for key in COUNTERS)
        sums = source - self.amount, target + self.amount
        return sums, {key: str(total) for key, total in zip(COUNTERS, sums, strict=True)}


@dataclass(frozen=True)
class ModelKeepAlive:
    lease: ModelLease
    keys = frozenset[str]()

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, {}


@dataclass
class ReferenceStore:
    """A store that executes commands sequentially."""

    now_ns: int = 0
    state: dict[str, str] = field(default_factory=dict)
    revision: int = 0
    due_ns: dict[ModelLease, int] = field(default_factory=dict)
    segment: WatchSegment = field(default_factory=lambda: WatchSegment(None, [WatchFrame(PROGRESS, 0)]))
    states: list[dict[str, str]] = field(default_factory=lambda: [{}])
    """The state at each revision."""
    versions: dict[str, int] = field(default_factory=dict)
    never_expire: frozenset[str] = frozenset()
    """Keys that never expire, as a planted bug."""

    def execute(self, operation: RecordedOp) -> None:
        self.expire()
        command, lease = operation.command, operation.renews
        if lease is not None:
            self.due_ns[lease] = self.now_ns + lease.ttl_ns
        if isinstance(command, EndOp):
            self.due_ns = {lease: due_ns for lease, due_ns in self.due_ns.items() if lease.name != command.lease}
        operation.output, changes = command.step(self.state)
        self.apply(changes)
        operation.revision = self.revision
        operation.versions = {key: self.versions[key] for key in command.keys if key in self.state}

    def apply(self, changes: Changes) -> None:
        for key, value in changes.items():
            if value is None:
                self.state.pop(key, None)
            else:
                self.state[key] = value
        if watched := visible(changes):
            previous, self.revision = self.revision, self.revision + 1
            self.versions |= dict.fromkeys(watched, self.revision)
            self.states.append(dict(self.state))
            frame = WatchFrame(
                CHANGE, self.revision, self.revision, previous, dict(sorted(watched.items())), self.now_ns + MS // 10
            )
            self.segment.frames.append(frame)

    def expire(self) -> None:
        """Expires all leases that are due, in one revision."""
        expired = {lease for lease, due_ns in self.due_ns.items() if due_ns <= self.now_ns}
        names = {lease.name for lease in expired}
        bound = [row[1:] for row, lease in self.state.items() if row == binding(row[1:]) and lease in names]
        self.apply(removed(key for key in bound if key not in self.never_expire))
        for lease in expired:
            del self.due_ns[lease]


PlantedBug = Callable[[ReferenceStore, RecordedOp], bool]
"""Executes an operation incorrectly and returns True, or returns False if the bug does not apply to it."""


class RandomHistory:
    """A random history of several clients, each of which sends one request at a time."""

    def __init__(
        self, seed: int, operations: int, clients: int = 6, *, unknown: float = 0.05, fault: PlantedBug | None = None
    ) -> None:
        """`fault` is planted once, in the second half of the history."""
        self.rng = rng = random.Random(seed)
        self.fault = fault
        self._faulty_from = operations // 2
        self.store = ReferenceStore()
        self.operations: list[RecordedOp] = []
        self._count = 0
        self._lease = self._grant(0)
        planned = []
        for number in range(operations):
            invoked_ns = number // clients * 10 * MS + rng.randint(MS, 5 * MS)
            returned_ns = invoked_ns + rng.randint(MS // 2, 6 * MS)
            is_known = rng.random() >= unknown
            effect_ns = rng.randint(invoked_ns, returned_ns)
            if not is_known:
                effect_ns += rng.choice((0, 50 * MS))
            planned.append((effect_ns, number % clients, invoked_ns, returned_ns if is_known else None))
        for effect_ns, client, invoked_ns, returned in sorted(planned):
            self._execute(effect_ns, client, invoked_ns, returned)
        self.operations.sort(key=lambda op: op.invoked_ns)

    @property
    def frames(self) -> list[WatchFrame]:
        return self.store.segment.frames

    def value(self) -> str:
        """Returns a value that no other write has."""
        self._count += 1
        return f"v{self._count}"

    def _grant(self, at_ns: int) -> ModelLease:
        lease = ModelLease(self.value(), 40 * MS)
        operation = RecordedOp(-1, ModelKeepAlive(lease), at_ns - MS, at_ns + MS, renews=lease)
        self.store.execute(operation)
        self.operations.append(operation)
        return lease

    def _command(self) -> ModelCommand:
        """Returns a random command. Most compare-and-set commands expect the current value, and so succeed."""
        rng, register = self.rng, self.rng.choice(REGISTERS)
        match rng.randrange(16):
            case 0 | 1 | 2 | 3:
                return ModelGet(rng.choice((*REGISTERS, *COUNTERS)))
            case 4:
                return ModelScan()
            case 5 | 6 | 7:
                return ModelPut(register, self.value())
            case 8:
                value = self.value()
                return ModelPut(register, value, ModelLease(value, rng.randint(5, 60) * MS))
            case 9:
                return ModelPut(register, self.value(), self._lease)
            case 10:
                return ModelKeepAlive(self._lease)
            case 11:
                return EndOp(self._lease.name, frozenset(REGISTERS))
            case 12:
                expected = self.store.state.get(register) if rng.random() < 0.7 else f"v{self._count}"
                return ModelCas(register, expected, self.value())
            case 13:
                return ModelDelete(register)
            case 14:
                return ModelMove(rng.randint(1, 5))
            case _:
                return ModelAdd(rng.choice(COUNTERS), rng.randint(1, 3))

    def _execute(self, effect_ns: int, client: int, invoked_ns: int, returned_ns: int | None) -> None:
        store, rng = self.store, self.rng
        store.now_ns = effect_ns
        store.expire()
        if self._lease not in store.due_ns:
            self._lease = self._grant(effect_ns)
        operation = RecordedOp(client, self._command(), invoked_ns, returned_ns)
        command = operation.command
        is_read = isinstance(command, ModelGet | ModelScan)
        if returned_ns is None and (is_read or isinstance(command, ModelKeepAlive)):
            return
        if isinstance(command, ModelKeepAlive) or (isinstance(command, ModelPut) and command.lease is not self._lease):
            operation.renews = command.lease
        if returned_ns is None and rng.random() < 0.3:
            self.operations.append(operation)  # the operation never takes effect
            return
        should_plant = self.fault is not None and len(self.operations) >= self._faulty_from
        if should_plant and self.fault is not None and self.fault(store, operation):
            self.fault = None
            self.operations.append(operation)
            return
        store.execute(operation)
        if is_read and rng.random() < 0.2:
            operation.age_ns_max = None
            operation.revision = max(0, store.revision - rng.randrange(9))
            operation.output = command.step(store.states[operation.revision])[0]
            operation.versions = {}
        if rng.random() < 0.2:
            operation.revision, operation.versions = None, {}
        self.operations.append(operation)
