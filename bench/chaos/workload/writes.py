"""Write requests."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from bench.chaos.transports.base import OpResult, SendHttp, SendNative, parse_error, text_or_none
from bench.chaos.workload.base import COUNTERS, REGISTERS, CompositeOp, SingleKeyOp, WorkloadOp, WorkloadState
from bench.chaos.workload.reads import ReadOp, parse_batch_read
from bench.checkers.history import Changes, ModelLease, State, put, removed
from vaultdb.client import AsyncClient, Key
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_MS


@dataclass(frozen=True)
class PutOp(SingleKeyOp):
    value: str

    @classmethod
    def generate(cls, workload: WorkloadState) -> PutOp:
        return cls(workload.register_key(), workload.value())

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put({self.key: self.value})

    async def via_http(self, send: SendHttp) -> OpResult:
        return self.result_at((await send("PUT", f"/key/{self.key}", self.value.encode())).json["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        return self.result_at(await send("VAULT.PUT", self.key, self.value))

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return self.result_at(await client.put(self.key, self.value))

    def result_at(self, revision: int) -> OpResult:
        return OpResult(None, revision, {self.key: revision})

    def update_state(self, workload: WorkloadState, result: OpResult) -> None:
        workload.seen[self.key] = self.value, result.versions[self.key]


@dataclass(frozen=True)
class PutForAWhileOp(PutOp):
    """A put with a time to live."""

    ttl_ms: int

    @classmethod
    def generate(cls, workload: WorkloadState) -> PutForAWhileOp:
        return cls(workload.temporary_key(), workload.value(), workload.ttl_ms())

    @property
    def lease(self) -> ModelLease:
        return ModelLease(self.value, self.ttl_ms * NS_PER_MS)

    def renews(self, _result: OpResult | None) -> ModelLease:
        return self.lease

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put({self.key: self.value}, self.lease)

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = await send("PUT", f"/key/{self.key}?ttl_ms={self.ttl_ms}", self.value.encode())
        return self.result_at(reply.json["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        return self.result_at(await send("VAULT.PUT", self.key, self.value, "TTL", self.ttl_ms))

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return self.result_at(await client.put(self.key, self.value, ttl_s=self.ttl_ms / 1000))


@dataclass(frozen=True)
class PutManyOp(WorkloadOp):
    """Writes one value to all registers atomically."""

    value: str

    @classmethod
    def generate(cls, workload: WorkloadState) -> PutManyOp:
        return cls(workload.value())

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put(dict.fromkeys(REGISTERS, self.value))

    async def via_http(self, send: SendHttp) -> OpResult:
        return OpResult(None, (await send("POST", "/key", dict.fromkeys(REGISTERS, self.value))).json["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        return OpResult(None, await send("VAULT.MPUT", *(word for key in REGISTERS for word in (key, self.value))))

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return OpResult(None, await client.put_many(dict.fromkeys(REGISTERS, self.value)))


@dataclass(frozen=True)
class DeleteOp(SingleKeyOp):
    """Deletes a key. The output is whether it existed."""

    @classmethod
    def generate(cls, workload: WorkloadState) -> DeleteOp:
        return cls(workload.register_key())

    def step(self, state: State) -> tuple[object, Changes]:
        exists = self.key in state
        return exists, removed([self.key]) if exists else {}

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = (await send("DELETE", f"/key/{self.key}")).json
        return OpResult(bool(reply["deleted"]), reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        revision, deleted = await send("VAULT.DELETE", self.key)
        return OpResult(bool(deleted), revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return OpResult(await client.delete(self.key))


@dataclass(frozen=True)
class DeleteRangeOp(WorkloadOp):
    """Deletes all registers. The output is the number of deleted keys."""

    @classmethod
    def generate(cls, _workload: WorkloadState) -> DeleteRangeOp:
        return cls()

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, state: State) -> tuple[object, Changes]:
        existing = [key for key in REGISTERS if key in state]
        return len(existing), removed(existing)

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = (await send("DELETE", "/keys?prefix=register/")).json
        return OpResult(reply["deleted"], reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        revision, deleted, _ = await send("VAULT.DELETERANGE", "PREFIX", "register/")
        return OpResult(deleted, revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return OpResult(await client.delete_range("register/"))


@dataclass(frozen=True)
class CompareAndSetOp(PutOp):
    """Writes if the key is still at `revision`. The model compares with `expected`, the value at that revision, which
    is equivalent because values are unique.
    """

    expected: str | None
    revision: int

    @classmethod
    def generate(cls, workload: WorkloadState) -> CompareAndSetOp:
        key = workload.register_key()
        return cls(key, workload.value(), *workload.seen.get(key, (None, 0)))

    def step(self, state: State) -> tuple[object, Changes]:
        if state.get(self.key) != self.expected:
            return "precondition_failed", {}
        return None, put({self.key: self.value})

    async def via_http(self, send: SendHttp) -> OpResult:
        condition = {"If-Match": f'"{self.revision}"'} if self.revision else {"If-None-Match": "*"}
        return self.result_at((await send("PUT", f"/key/{self.key}", self.value.encode(), condition)).json["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        return self.result_at(await send("VAULT.PUT", self.key, self.value, "IF", self.revision))

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return self.result_at(await client.put(self.key, self.value, if_revision=self.revision))


@dataclass(frozen=True)
class IncrementOp(SingleKeyOp):
    """Adds to a counter. The output is the sum. The request fails if the sum would be negative."""

    by: int

    @classmethod
    def generate(cls, workload: WorkloadState) -> IncrementOp:
        return cls(workload.counter_key(), workload.rng.choice((-3, -1, 1, 2, 5)))

    def step(self, state: State) -> tuple[object, Changes]:
        total = int(state.get(self.key, "0")) + self.by
        return (total, {self.key: str(total)}) if total >= 0 else ("out_of_range", {})

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = (await send("POST", f"/key/{self.key}/increment", {"by": self.by, "min": 0})).json
        return OpResult(reply["value"], reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        revision, total = await send("VAULT.INCREMENT", self.key, "BY", self.by, "MIN", 0)
        return OpResult(total, revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return OpResult(await client.increment(self.key, self.by, min=0))


@dataclass(frozen=True)
class SentinelOp(IncrementOp):
    """An increment by the client that uses Sentinel. Reports count it separately."""


@dataclass(frozen=True)
class WithdrawOp(SingleKeyOp):
    """Decrements a counter if it is numerically above `floor`. The output is the new value, or None if the counter was
    not above `floor`.
    """

    floor: str

    @classmethod
    def generate(cls, workload: WorkloadState) -> WithdrawOp:
        return cls(workload.counter_key(), f"{workload.rng.randint(0, 30)}.5")

    def step(self, state: State) -> tuple[object, Changes]:
        current = int(state.get(self.key, "0"))
        return (current - 1, {self.key: str(current - 1)}) if current > float(self.floor) else (None, {})

    async def via_http(self, send: SendHttp) -> OpResult:
        compare = {"key": self.key, "number": self.floor, "relation": ">"}
        reply = (await send("POST", "/txn", {"compare": [compare], "then": [{"increment": self.key, "by": -1}]})).json
        return OpResult(reply["results"][0]["value"] if reply["succeeded"] else None, reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        condition = ("IF", "NUMBER", self.key, ">", self.floor)
        revision, succeeded, *results = await send("VAULT.TXN", *condition, "THEN", "INCREMENT", self.key, "BY", -1)
        return OpResult(results[0] if succeeded else None, revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        txn = await client.txn(Key(self.key).value > float(self.floor), then=Key(self.key).increment(-1))
        return OpResult(txn.results[0] if txn else None, txn.revision)


@dataclass(frozen=True)
class TransferOp(WorkloadOp):
    """Moves an amount from one counter to another, so their sum stays the same. The output is both new values."""

    source: str
    target: str
    amount: int

    @classmethod
    def generate(cls, workload: WorkloadState) -> TransferOp:
        source, target = workload.rng.sample(COUNTERS, 2)
        return cls(source, target, workload.rng.randint(1, 5))

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.source, self.target))

    def step(self, state: State) -> tuple[object, Changes]:
        left = int(state.get(self.source, "0")) - self.amount
        total = int(state.get(self.target, "0")) + self.amount
        if left < 0:
            return "out_of_range", {}
        return (left, total), {self.source: str(left), self.target: str(total)}

    async def via_http(self, send: SendHttp) -> OpResult:
        debit = {"increment": self.source, "by": -self.amount, "min": 0}
        reply = (await send("POST", "/txn", {"then": [debit, {"increment": self.target, "by": self.amount}]})).json
        left, total = reply["results"]
        return OpResult((left["value"], total["value"]), reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        debit = ("INCREMENT", self.source, "BY", -self.amount, "MIN", 0)
        revision, _, *sums = await send("VAULT.TXN", "THEN", *debit, "INCREMENT", self.target, "BY", self.amount)
        return OpResult(tuple(sums), revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        debit = Key(self.source).increment(-self.amount, min=0)
        txn = await client.txn(then=[debit, Key(self.target).increment(self.amount)])
        return OpResult(tuple(txn.results), txn.revision)


@dataclass(frozen=True)
class ExchangeOp(WorkloadOp):
    """Writes the same new value to two keys if the first key still has the value that the client saw last. Otherwise it
    reads both keys.
    """

    key: str
    other: str
    expected: str
    value: str

    @classmethod
    def generate(cls, workload: WorkloadState) -> ExchangeOp:
        key, other = workload.rng.sample(REGISTERS, 2)
        return cls(key, other, workload.seen.get(key, (None, 0))[0] or "", workload.value())

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key, self.other))

    def step(self, state: State) -> tuple[object, Changes]:
        if state.get(self.key) == self.expected:
            return True, put({self.key: self.value, self.other: self.value})
        return (state.get(self.key), state.get(self.other)), {}

    async def via_http(self, send: SendHttp) -> OpResult:
        document = {
            "compare": [{"key": self.key, "value": self.expected}],
            "then": [{"put": key, "value": self.value} for key in (self.key, self.other)],
            "else": [{"get": key} for key in (self.key, self.other)],
        }
        reply = (await send("POST", "/txn", document)).json
        if reply["succeeded"]:
            return OpResult(True, reply["revision"])
        return OpResult(tuple(result["value"] for result in reply["results"]), reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        condition = ("IF", "VALUE", self.key, "=", self.expected)
        puts = ("PUT", self.key, self.value, "PUT", self.other, self.value)
        gets = ("GET", self.key, "GET", self.other)
        revision, succeeded, *results = await send("VAULT.TXN", *condition, "THEN", *puts, "ELSE", *gets)
        return OpResult(True if succeeded else tuple(text_or_none(entry and entry[0]) for entry in results), revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        key, other = Key(self.key), Key(self.other)
        puts, gets = [key.put(self.value), other.put(self.value)], [key.get(), other.get()]
        txn = await client.txn(key.value == self.expected, then=puts, otherwise=gets)
        return OpResult(True if txn else tuple(entry.value for entry in txn.results), txn.revision)


@dataclass(frozen=True)
class BatchOp(CompositeOp):
    """A batch of a put, an increment and a read, each with a separate outcome."""

    put: PutOp
    increment: IncrementOp
    read: ReadOp

    @classmethod
    def generate(cls, workload: WorkloadState) -> BatchOp:
        written, read = workload.rng.sample(REGISTERS, 2)
        return cls(PutOp(written, workload.value()), IncrementOp.generate(workload), ReadOp(read))

    @property
    def parts(self) -> Sequence[WorkloadOp]:
        return self.put, self.increment, self.read

    async def via_http(self, send: SendHttp) -> OpResult:
        increment = {"increment": self.increment.key, "by": self.increment.by, "min": 0}
        operations = [{"put": self.put.key, "value": self.put.value}, increment, {"get": self.read.key}]
        put_result, total, read_result = (await send("POST", "/batch", {"operations": operations})).json["results"]
        return OpResult(
            [
                parse_error(put_result) if put_result["status"] != 200 else self.put.result_at(put_result["revision"]),
                parse_error(total) if total["status"] != 200 else OpResult(total["value"], total["revision"]),
                parse_batch_read(self.read, read_result),
            ]
        )

    async def via_native(self, send: SendNative) -> OpResult:
        increment = ("INCREMENT", self.increment.key, "BY", self.increment.by, "MIN", 0)
        words = ("PUT", self.put.key, self.put.value, *increment, "GET", self.read.key)
        _, revision, total, read_result = await send("VAULT.BATCH", *words)
        return OpResult(
            [
                revision if isinstance(revision, VaultError) else self.put.result_at(revision),
                total if isinstance(total, VaultError) else OpResult(total),
                read_result
                if isinstance(read_result, VaultError)
                else OpResult(text_or_none(read_result and read_result[0])),
            ]
        )

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        with contextlib.suppress(VaultError):  # the first error among the results, which are read below
            async with client.batch() as batch:
                revision = batch.put(self.put.key, self.put.value)
                total = batch.increment(self.increment.key, self.increment.by, min=0)
                read_result = batch.get(self.read.key)
        return OpResult(
            [
                revision.error or self.put.result_at(revision.value),
                total.error or OpResult(total.value),
                read_result.error or OpResult(read_result.value),
            ]
        )
