"""Bookings, which write and read keys with different codecs in one transaction, and reverts to an earlier booking. Only
the Python client has these.

A revert writes old values again, so it must not touch the registers, whose values are unique. It also guards only the
keys that differ. Every booking changes the price, so a revert that succeeds has restored all of these keys.
"""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal

from bench.chaos.transports.base import OpResult, SendHttp, SendNative
from bench.chaos.workload.base import WorkloadOp, WorkloadState
from bench.checkers.history import Changes, State
from vaultdb.client import DECIMAL, DECIMAL_JSON, AsyncClient, Key
from vaultdb.errors import PreconditionFailed, Rejected

TRANSPORTS = ("client", "threads")
_PREFIX = "booking/"
_KEYS = _PRICE, _ORDER, _NOTE = (f"{_PREFIX}price", f"{_PREFIX}order", f"{_PREFIX}note")
_REVERT_CHANCE = 0.3


@dataclass(frozen=True)
class BookingOp(WorkloadOp):
    """Writes a price and an order, and writes or deletes a note. The output is the `repr` of the previous price and
    order, which shows their types and all their digits.
    """

    price: str
    note: str | None

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(_KEYS)

    def changes(self, state: State) -> Changes:
        values = {_PRICE: self.price, _ORDER: f'{{"limit":{self.price}}}', _NOTE: self.note}
        return {key: value for key, value in values.items() if state.get(key) != value}

    def step(self, state: State) -> tuple[object, Changes]:
        price = Decimal(state[_PRICE]) if _PRICE in state else None
        return repr([price, None if price is None else {"limit": price}]), self.changes(state)

    async def via_http(self, send: SendHttp) -> OpResult:
        raise NotImplementedError

    async def via_native(self, send: SendNative) -> OpResult:
        raise NotImplementedError

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        price, order, note = Key(_PRICE, codec=DECIMAL), Key(_ORDER, codec=DECIMAL_JSON), Key(_NOTE)
        writes = [price.put(Decimal(self.price)), order.put({"limit": Decimal(self.price)})]
        writes.append(note.delete() if self.note is None else note.put(self.note))
        txn = await client.txn(then=[price.get(), order.get(), *writes])
        return OpResult(repr([entry.value for entry in txn.results[:2]]), txn.revision)

    def update_state(self, workload: WorkloadState, result: OpResult) -> None:
        assert result.revision is not None
        workload.revert = RevertOp(self.price, self.note, result.revision)


@dataclass(frozen=True)
class RevertOp(BookingOp):
    """Reverts the booking keys to `revision`, at which a booking wrote this `price` and `note`. The output is whether
    any key had to be changed.
    """

    revision: int

    def step(self, state: State) -> tuple[object, Changes]:
        changes = self.changes(state)
        return bool(changes), changes

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        try:
            revision = await client.revert(_PREFIX, to=self.revision)
        except PreconditionFailed as error:  # Any concurrent booking may cause this, so the model cannot predict it.
            raise Rejected(str(error)) from error
        return OpResult(revision is not None, revision)

    def update_state(self, workload: WorkloadState, result: OpResult) -> None:
        pass


def generate(workload: WorkloadState) -> WorkloadOp:
    """Returns a request that writes a new booking, or that reverts the keys to the client's last booking. No booking is
    restored twice, because the second revert would write values that are already stored, and the model would treat that
    as no change.
    """
    if workload.revert is not None and workload.rng.random() < _REVERT_CHANCE:
        revert, workload.revert = workload.revert, None
        return revert
    value = workload.value()
    return BookingOp(f"{value}0", workload.rng.choice((value, None)))  # A float would lose the final zero.
