"""Write requests."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from bench.chaos.asking import AskHttp, AskNative, Told, fault, text_or_none
from bench.chaos.reads import Read, read_of
from bench.chaos.requests import COUNTERS, REGISTERS, Hand, Joined, OfKey, Request
from bench.checkers.history import Changes, Lease, State, put, removed
from vaultdb.client import AsyncClient, Key
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_MS


@dataclass(frozen=True)
class Put(OfKey):
    value: str

    @classmethod
    def drawn(cls, hand: Hand) -> Put:
        return cls(hand.register(), hand.value())

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put({self.key: self.value})

    async def http(self, ask: AskHttp) -> Told:
        return self.told((await ask("PUT", f"/key/{self.key}", self.value.encode())).json["revision"])

    async def native(self, ask: AskNative) -> Told:
        return self.told(await ask("VAULT.PUT", self.key, self.value))

    async def program(self, client: AsyncClient[str]) -> Told:
        return self.told(await client.put(self.key, self.value))

    def told(self, revision: int) -> Told:
        return Told(None, revision, {self.key: revision})

    def learnt(self, hand: Hand, told: Told) -> None:
        hand.seen[self.key] = self.value, told.versions[self.key]


@dataclass(frozen=True)
class PutForAWhile(Put):
    ttl_ms: int

    @classmethod
    def drawn(cls, hand: Hand) -> PutForAWhile:
        return cls(hand.temporary(), hand.value(), hand.ttl_ms())

    @property
    def lease(self) -> Lease:
        return Lease(self.value, self.ttl_ms * NS_PER_MS)

    def renews(self, _told: Told | None) -> Lease:
        return self.lease

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put({self.key: self.value}, self.lease)

    async def http(self, ask: AskHttp) -> Told:
        reply = await ask("PUT", f"/key/{self.key}?ttl_ms={self.ttl_ms}", self.value.encode())
        return self.told(reply.json["revision"])

    async def native(self, ask: AskNative) -> Told:
        return self.told(await ask("VAULT.PUT", self.key, self.value, "TTL", self.ttl_ms))

    async def program(self, client: AsyncClient[str]) -> Told:
        return self.told(await client.put(self.key, self.value, ttl_s=self.ttl_ms / 1000))


@dataclass(frozen=True)
class PutMany(Request):
    """Every register, as one step."""

    value: str

    @classmethod
    def drawn(cls, hand: Hand) -> PutMany:
        return cls(hand.value())

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put(dict.fromkeys(REGISTERS, self.value))

    async def http(self, ask: AskHttp) -> Told:
        return Told(None, (await ask("POST", "/key", dict.fromkeys(REGISTERS, self.value))).json["revision"])

    async def native(self, ask: AskNative) -> Told:
        return Told(None, await ask("VAULT.MPUT", *(word for key in REGISTERS for word in (key, self.value))))

    async def program(self, client: AsyncClient[str]) -> Told:
        return Told(None, await client.put_many(dict.fromkeys(REGISTERS, self.value)))


@dataclass(frozen=True)
class Delete(OfKey):
    """Deletes a key. The answer is whether it existed."""

    @classmethod
    def drawn(cls, hand: Hand) -> Delete:
        return cls(hand.register())

    def step(self, state: State) -> tuple[object, Changes]:
        is_there = self.key in state
        return is_there, removed([self.key]) if is_there else {}

    async def http(self, ask: AskHttp) -> Told:
        reply = (await ask("DELETE", f"/key/{self.key}")).json
        return Told(bool(reply["deleted"]), reply["revision"])

    async def native(self, ask: AskNative) -> Told:
        revision, deleted = await ask("VAULT.DELETE", self.key)
        return Told(bool(deleted), revision)

    async def program(self, client: AsyncClient[str]) -> Told:
        return Told(await client.delete(self.key))


@dataclass(frozen=True)
class DeleteRange(Request):
    """Deletes all registers. The answer is how many there were."""

    @classmethod
    def drawn(cls, _hand: Hand) -> DeleteRange:
        return cls()

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, state: State) -> tuple[object, Changes]:
        found = [key for key in REGISTERS if key in state]
        return len(found), removed(found)

    async def http(self, ask: AskHttp) -> Told:
        reply = (await ask("DELETE", "/keys?prefix=register/")).json
        return Told(reply["deleted"], reply["revision"])

    async def native(self, ask: AskNative) -> Told:
        revision, deleted, _ = await ask("VAULT.DELETERANGE", "PREFIX", "register/")
        return Told(deleted, revision)

    async def program(self, client: AsyncClient[str]) -> Told:
        return Told(await client.delete_range("register/"))


@dataclass(frozen=True)
class CompareAndSet(Put):
    """Compares by the revision that was told with `expected`, a value that no other write has written."""

    expected: str | None
    revision: int

    @classmethod
    def drawn(cls, hand: Hand) -> CompareAndSet:
        key = hand.register()
        return cls(key, hand.value(), *hand.seen.get(key, (None, 0)))

    def step(self, state: State) -> tuple[object, Changes]:
        if state.get(self.key) != self.expected:
            return "precondition_failed", {}
        return None, put({self.key: self.value})

    async def http(self, ask: AskHttp) -> Told:
        condition = {"If-Match": f'"{self.revision}"'} if self.revision else {"If-None-Match": "*"}
        return self.told((await ask("PUT", f"/key/{self.key}", self.value.encode(), condition)).json["revision"])

    async def native(self, ask: AskNative) -> Told:
        return self.told(await ask("VAULT.PUT", self.key, self.value, "IF", self.revision))

    async def program(self, client: AsyncClient[str]) -> Told:
        return self.told(await client.put(self.key, self.value, if_revision=self.revision))


@dataclass(frozen=True)
class Increment(OfKey):
    """Adds to a counter. The answer is the sum, which may not be negative."""

    by: int

    @classmethod
    def drawn(cls, hand: Hand) -> Increment:
        return cls(hand.counter(), hand.generator.choice((-3, -1, 1, 2, 5)))

    def step(self, state: State) -> tuple[object, Changes]:
        total = int(state.get(self.key, "0")) + self.by
        return (total, {self.key: str(total)}) if total >= 0 else ("out_of_range", {})

    async def http(self, ask: AskHttp) -> Told:
        reply = (await ask("POST", f"/key/{self.key}/increment", {"by": self.by, "min": 0})).json
        return Told(reply["value"], reply["revision"])

    async def native(self, ask: AskNative) -> Told:
        revision, total = await ask("VAULT.INCREMENT", self.key, "BY", self.by, "MIN", 0)
        return Told(total, revision)

    async def program(self, client: AsyncClient[str]) -> Told:
        return Told(await client.increment(self.key, self.by, min=0))


@dataclass(frozen=True)
class Withdraw(OfKey):
    """Takes 1 from a counter if it is numerically above a floor. The answer is the new value, or None."""

    floor: str

    @classmethod
    def drawn(cls, hand: Hand) -> Withdraw:
        return cls(hand.counter(), f"{hand.generator.randint(0, 30)}.5")

    def step(self, state: State) -> tuple[object, Changes]:
        present = int(state.get(self.key, "0"))
        return (present - 1, {self.key: str(present - 1)}) if present > float(self.floor) else (None, {})

    async def http(self, ask: AskHttp) -> Told:
        compare = {"key": self.key, "number": self.floor, "relation": ">"}
        reply = (await ask("POST", "/txn", {"compare": [compare], "then": [{"increment": self.key, "by": -1}]})).json
        return Told(reply["results"][0]["value"] if reply["succeeded"] else None, reply["revision"])

    async def native(self, ask: AskNative) -> Told:
        condition = ("IF", "NUMBER", self.key, ">", self.floor)
        revision, succeeded, *results = await ask("VAULT.TXN", *condition, "THEN", "INCREMENT", self.key, "BY", -1)
        return Told(results[0] if succeeded else None, revision)

    async def program(self, client: AsyncClient[str]) -> Told:
        done = await client.txn(Key(self.key).value > float(self.floor), then=Key(self.key).increment(-1))
        return Told(done.results[0] if done else None, done.revision)


@dataclass(frozen=True)
class Transfer(Request):
    """Moves an amount from one counter to another, so their sum stays the same. The answer is both new values."""

    source: str
    target: str
    amount: int

    @classmethod
    def drawn(cls, hand: Hand) -> Transfer:
        source, target = hand.generator.sample(COUNTERS, 2)
        return cls(source, target, hand.generator.randint(1, 5))

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.source, self.target))

    def step(self, state: State) -> tuple[object, Changes]:
        left = int(state.get(self.source, "0")) - self.amount
        total = int(state.get(self.target, "0")) + self.amount
        if left < 0:
            return "out_of_range", {}
        return (left, total), {self.source: str(left), self.target: str(total)}

    async def http(self, ask: AskHttp) -> Told:
        taken = {"increment": self.source, "by": -self.amount, "min": 0}
        reply = (await ask("POST", "/txn", {"then": [taken, {"increment": self.target, "by": self.amount}]})).json
        left, total = reply["results"]
        return Told((left["value"], total["value"]), reply["revision"])

    async def native(self, ask: AskNative) -> Told:
        taken = ("INCREMENT", self.source, "BY", -self.amount, "MIN", 0)
        revision, _, *sums = await ask("VAULT.TXN", "THEN", *taken, "INCREMENT", self.target, "BY", self.amount)
        return Told(tuple(sums), revision)

    async def program(self, client: AsyncClient[str]) -> Told:
        taken = Key(self.source).increment(-self.amount, min=0)
        done = await client.txn(then=[taken, Key(self.target).increment(self.amount)])
        return Told(tuple(done.results), done.revision)


@dataclass(frozen=True)
class Exchange(Request):
    """Writes one new value to two registers if the first still has the value the client saw last; else reads both."""

    key: str
    other: str
    expected: str
    value: str

    @classmethod
    def drawn(cls, hand: Hand) -> Exchange:
        key, other = hand.generator.sample(REGISTERS, 2)
        return cls(key, other, hand.seen.get(key, (None, 0))[0] or "", hand.value())

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((self.key, self.other))

    def step(self, state: State) -> tuple[object, Changes]:
        if state.get(self.key) == self.expected:
            return True, put({self.key: self.value, self.other: self.value})
        return (state.get(self.key), state.get(self.other)), {}

    async def http(self, ask: AskHttp) -> Told:
        document = {
            "compare": [{"key": self.key, "value": self.expected}],
            "then": [{"put": key, "value": self.value} for key in (self.key, self.other)],
            "else": [{"get": key} for key in (self.key, self.other)],
        }
        reply = (await ask("POST", "/txn", document)).json
        if reply["succeeded"]:
            return Told(True, reply["revision"])
        return Told(tuple(result["value"] for result in reply["results"]), reply["revision"])

    async def native(self, ask: AskNative) -> Told:
        condition = ("IF", "VALUE", self.key, "=", self.expected)
        puts = ("PUT", self.key, self.value, "PUT", self.other, self.value)
        gets = ("GET", self.key, "GET", self.other)
        revision, succeeded, *results = await ask("VAULT.TXN", *condition, "THEN", *puts, "ELSE", *gets)
        return Told(True if succeeded else tuple(text_or_none(found and found[0]) for found in results), revision)

    async def program(self, client: AsyncClient[str]) -> Told:
        key, other = Key(self.key), Key(self.other)
        puts, gets = [key.put(self.value), other.put(self.value)], [key.get(), other.get()]
        done = await client.txn(key.value == self.expected, then=puts, otherwise=gets)
        return Told(True if done else tuple(entry.value for entry in done.results), done.revision)


@dataclass(frozen=True)
class Batch(Joined):
    """A put, an increment and a read, each with an outcome of its own."""

    put: Put
    increment: Increment
    read: Read

    @classmethod
    def drawn(cls, hand: Hand) -> Batch:
        written, read = hand.generator.sample(REGISTERS, 2)
        return cls(Put(written, hand.value()), Increment.drawn(hand), Read(read))

    @property
    def parts(self) -> Sequence[Request]:
        return self.put, self.increment, self.read

    async def http(self, ask: AskHttp) -> Told:
        added = {"increment": self.increment.key, "by": self.increment.by, "min": 0}
        operations = [{"put": self.put.key, "value": self.put.value}, added, {"get": self.read.key}]
        done, total, found = (await ask("POST", "/batch", {"operations": operations})).json["results"]
        return Told(
            [
                fault(done) if done["status"] != 200 else self.put.told(done["revision"]),
                fault(total) if total["status"] != 200 else Told(total["value"], total["revision"]),
                read_of(self.read, found),
            ]
        )

    async def native(self, ask: AskNative) -> Told:
        added = ("INCREMENT", self.increment.key, "BY", self.increment.by, "MIN", 0)
        words = ("PUT", self.put.key, self.put.value, *added, "GET", self.read.key)
        _, revision, total, found = await ask("VAULT.BATCH", *words)
        return Told(
            [
                revision if isinstance(revision, VaultError) else self.put.told(revision),
                total if isinstance(total, VaultError) else Told(total),
                found if isinstance(found, VaultError) else Told(text_or_none(found and found[0])),
            ]
        )

    async def program(self, client: AsyncClient[str]) -> Told:
        with contextlib.suppress(VaultError):  # the first error among the results, which are read below
            async with client.batch() as batch:
                revision = batch.put(self.put.key, self.put.value)
                total = batch.increment(self.increment.key, self.increment.by, min=0)
                found = batch.get(self.read.key)
        return Told(
            [
                revision.error or self.put.told(revision.value),
                total.error or Told(total.value),
                found.error or Told(found.value),
            ]
        )
