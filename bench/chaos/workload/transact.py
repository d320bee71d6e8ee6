"""Transaction functions: payments that keep their total, and orders under a limit that is computed from a scan.

Each function returns what it has read, so the checkers also verify that it saw one state at a moment during the call.
`violations` checks the two invariants directly, at every revision.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal

from bench.chaos.transports.base import OpResult, SendHttp, SendNative
from bench.chaos.workload.base import WorkloadOp, WorkloadState
from bench.checkers.history import Changes, State
from bench.checkers.violations import ConsistencyViolation
from bench.checkers.watches import WatchTrace
from vaultdb.client import AsyncClient, AsyncTransaction

TRANSPORTS = ("client", "threads")
ACCOUNTS = tuple(f"account/{number}" for number in range(3))
"""A missing account has a balance of 0, so that is also the total."""
ORDERS = tuple(f"open/{number}" for number in range(4))
LIMIT = 100
_TURNOVER = "turnover"


class _OverLimit(Exception):
    """Its argument is the total of the open orders."""


class _TransactOp(WorkloadOp):
    @abstractmethod
    async def function(self, tx: AsyncTransaction[str]) -> object: ...

    async def via_http(self, send: SendHttp) -> OpResult:
        raise NotImplementedError

    async def via_native(self, send: SendNative) -> OpResult:
        raise NotImplementedError

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        try:
            return OpResult(await client.transact(self.function))
        except _OverLimit as refusal:
            return OpResult(("refused", *refusal.args))


@dataclass(frozen=True)
class PaymentOp(_TransactOp):
    """Reads two accounts and overwrites both. The output is their new balances."""

    source: str
    target: str
    amount: int

    @classmethod
    def generate(cls, workload: WorkloadState) -> PaymentOp:
        source, target = workload.rng.sample(ACCOUNTS, 2)
        return cls(source, target, workload.rng.randint(1, 10_000))

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.source, self.target))

    def step(self, state: State) -> tuple[object, dict[str, str]]:
        amounts = {self.source: -self.amount, self.target: self.amount}
        balances = {key: str(int(state.get(key, 0)) + amount) for key, amount in amounts.items()}
        return tuple(balances.values()), balances

    async def function(self, tx: AsyncTransaction[str]) -> object:
        output, balances = self.step(await tx.get_many(self.keys))
        for key, balance in balances.items():
            tx.put(key, balance)
        return output


@dataclass(frozen=True)
class AuditOp(_TransactOp):
    """Reads the accounts one after another."""

    is_read = True

    @classmethod
    def generate(cls, _workload: WorkloadState) -> AuditOp:
        return cls()

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(ACCOUNTS)

    def step(self, state: State) -> tuple[object, Changes]:
        return tuple(map(state.get, ACCOUNTS)), {}

    async def function(self, tx: AsyncTransaction[str]) -> object:
        return tuple([await tx.get(key) for key in ACCOUNTS])


@dataclass(frozen=True)
class OrderOp(_TransactOp):
    """Cancels the order `key` if it exists. Otherwise places it, unless the open orders would exceed the limit. The
    output is what happened, and the previous total.
    """

    key: str
    amount: Decimal

    @classmethod
    def generate(cls, workload: WorkloadState) -> OrderOp:
        return cls(workload.rng.choice(ORDERS), Decimal(workload.rng.randint(3_000, 5_500)).scaleb(-2))

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((*ORDERS, _TURNOVER))

    def step(self, state: State) -> tuple[object, Changes]:
        total = _total(state, ORDERS)
        if self.key in state:
            return ("cancelled", total), {self.key: None}
        if total + self.amount > LIMIT:
            return ("refused", total), {}
        return ("placed", total), {self.key: str(self.amount), _TURNOVER: str(_total(state, [_TURNOVER]) + self.amount)}

    async def function(self, tx: AsyncTransaction[str]) -> object:
        orders = {entry.key: entry.value for entry in await tx.scan("open/")}
        total = _total(orders, ORDERS)
        if self.key in orders:
            tx.delete(self.key)
            return "cancelled", total
        if total + self.amount > LIMIT:
            raise _OverLimit(total)
        tx.put(self.key, str(self.amount))
        tx.increment(_TURNOVER, self.amount)
        return "placed", total


def _total(values: Changes, keys: Sequence[str]) -> Decimal:
    return sum((Decimal(values.get(key) or 0) for key in keys), Decimal(0))


def violations(traces: Sequence[WatchTrace]) -> Iterator[ConsistencyViolation]:
    """Reports the first revision that breaks an invariant."""
    watched = {frame.revision: frame.changes for trace in traces for frame in trace.change_events}
    state: dict[str, str | None] = {}
    for revision, changes in sorted(watched.items()):
        state.update(changes)
        if total := _total(state, ACCOUNTS):
            yield ConsistencyViolation(f"the accounts total {total} instead of 0 at revision {revision}")
            return
        if (total := _total(state, ORDERS)) > LIMIT:
            yield ConsistencyViolation(f"the open orders total {total} at revision {revision}; the limit is {LIMIT}")
            return
