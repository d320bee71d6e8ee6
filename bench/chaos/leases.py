"""Lease requests. A client has one lease at a time, binds keys to it, and keeps it alive, revokes it or abandons it."""

from __future__ import annotations

from dataclasses import dataclass

from bench.chaos.asking import AskHttp, AskNative, Told
from bench.chaos.requests import Hand, Held, Request
from bench.chaos.writes import Put
from bench.checkers.history import Changes, End, Lease, State, put
from vaultdb.client import AsyncClient
from vaultdb.runtime.clock import NS_PER_MS


def drawn(hand: Hand) -> Request:
    """Returns the next request about the client's lease."""
    held = hand.lease
    if held is None:
        return Grant(hand.ttl_ms())
    what = hand.generator.random()
    if what < 0.6:
        bound = PutBound(hand.temporary(), hand.value(), held.lease)
        held.keys.add(bound.key)
        return bound
    if what < 0.8:
        return Keep(held.lease)
    hand.lease = None
    return Revoke(held.lease, frozenset(held.keys)) if what < 0.95 else Grant(hand.ttl_ms())


class _OfLease(Request):
    """A request about a lease that the client keeps alive itself. The Python client does this for its caller."""

    async def program(self, client: AsyncClient[str]) -> Told:
        raise NotImplementedError


@dataclass(frozen=True)
class Grant(_OfLease):
    ttl_ms: int

    @property
    def keys(self) -> frozenset[str]:
        return frozenset()

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, {}

    def renews(self, told: Told | None) -> Lease | None:
        return None if told is None else Lease(told.name, self.ttl_ms * NS_PER_MS)

    async def http(self, ask: AskHttp) -> Told:
        reply = (await ask("POST", "/lease", {"ttl_ms": self.ttl_ms})).json
        return Told(None, reply["revision"], name=reply["lease"])

    async def native(self, ask: AskNative) -> Told:
        revision, name = await ask("VAULT.LEASE", "GRANT", self.ttl_ms)
        return Told(None, revision, name=name.decode())

    def learnt(self, hand: Hand, told: Told) -> None:
        lease = self.renews(told)
        hand.lease = None if lease is None else Held(lease, set())


@dataclass(frozen=True)
class PutBound(Put, _OfLease):
    lease: Lease

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put({self.key: self.value}, self.lease)

    async def http(self, ask: AskHttp) -> Told:
        reply = await ask("PUT", f"/key/{self.key}?lease={self.lease.name}", self.value.encode())
        return self.told(reply.json["revision"])

    async def native(self, ask: AskNative) -> Told:
        return self.told(await ask("VAULT.PUT", self.key, self.value, "LEASE", self.lease.name))


@dataclass(frozen=True)
class Keep(_OfLease):
    lease: Lease

    @property
    def keys(self) -> frozenset[str]:
        return frozenset()

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, {}

    def renews(self, _told: Told | None) -> Lease:
        return self.lease

    async def http(self, ask: AskHttp) -> Told:
        return Told(None, (await ask("POST", f"/lease/{self.lease.name}/keepalive")).json["revision"])

    async def native(self, ask: AskNative) -> Told:
        return Told(None, (await ask("VAULT.LEASE", "KEEP", self.lease.name))[0])


@dataclass(frozen=True)
class Revoke(_OfLease):
    """Revokes a lease. The answer is the number of keys that were deleted with it."""

    lease: Lease
    bound: frozenset[str]
    """Every key that was ever bound to it."""

    @property
    def keys(self) -> frozenset[str]:
        return self.bound

    def step(self, state: State) -> tuple[object, Changes]:
        return End(self.lease.name, self.bound).step(state)

    async def http(self, ask: AskHttp) -> Told:
        reply = (await ask("DELETE", f"/lease/{self.lease.name}")).json
        return Told(reply["deleted"], reply["revision"])

    async def native(self, ask: AskNative) -> Told:
        revision, deleted = await ask("VAULT.LEASE", "REVOKE", self.lease.name)
        return Told(deleted, revision)
