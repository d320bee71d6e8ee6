"""Lease requests. A client has one lease at a time, binds keys to it, and keeps it alive, revokes it or abandons it."""

from __future__ import annotations

from dataclasses import dataclass

from bench.chaos.transports.base import OpResult, SendHttp, SendNative
from bench.chaos.workload.base import HeldLease, WorkloadOp, WorkloadState
from bench.chaos.workload.writes import PutOp
from bench.checkers.history import Changes, EndOp, ModelLease, State, put
from vaultdb.client import AsyncClient
from vaultdb.runtime.clock import NS_PER_MS


def generate(workload: WorkloadState) -> WorkloadOp:
    """Returns the next request about the client's lease."""
    held = workload.lease
    if held is None:
        return GrantOp(workload.ttl_ms())
    roll = workload.rng.random()
    if roll < 0.6:
        bound = PutBoundOp(workload.temporary_key(), workload.value(), held.lease)
        held.keys.add(bound.key)
        return bound
    if roll < 0.8:
        return KeepOp(held.lease)
    workload.lease = None
    return RevokeOp(held.lease, frozenset(held.keys)) if roll < 0.95 else GrantOp(workload.ttl_ms())


class _LeaseOp(WorkloadOp):
    """A request about a lease that the caller manages explicitly. The Python client manages leases automatically, so
    these requests use only HTTP and the native port (Redis protocol).
    """

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        raise NotImplementedError


@dataclass(frozen=True)
class GrantOp(_LeaseOp):
    ttl_ms: int

    @property
    def keys(self) -> frozenset[str]:
        return frozenset()

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, {}

    def renews(self, result: OpResult | None) -> ModelLease | None:
        return None if result is None else ModelLease(result.lease_name, self.ttl_ms * NS_PER_MS)

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = (await send("POST", "/lease", {"ttl_ms": self.ttl_ms})).json
        return OpResult(None, reply["revision"], lease_name=reply["lease"])

    async def via_native(self, send: SendNative) -> OpResult:
        revision, name = await send("VAULT.LEASE", "GRANT", self.ttl_ms)
        return OpResult(None, revision, lease_name=name.decode())

    def update_state(self, workload: WorkloadState, result: OpResult) -> None:
        lease = self.renews(result)
        workload.lease = None if lease is None else HeldLease(lease, set())


@dataclass(frozen=True)
class PutBoundOp(PutOp, _LeaseOp):
    """A put that binds its key to a lease."""

    lease: ModelLease

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, put({self.key: self.value}, self.lease)

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = await send("PUT", f"/key/{self.key}?lease={self.lease.name}", self.value.encode())
        return self.result_at(reply.json["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        return self.result_at(await send("VAULT.PUT", self.key, self.value, "LEASE", self.lease.name))


@dataclass(frozen=True)
class KeepOp(_LeaseOp):
    """A keepalive of a lease."""

    lease: ModelLease

    @property
    def keys(self) -> frozenset[str]:
        return frozenset()

    def step(self, _state: State) -> tuple[object, Changes]:
        return None, {}

    def renews(self, _result: OpResult | None) -> ModelLease:
        return self.lease

    async def via_http(self, send: SendHttp) -> OpResult:
        return OpResult(None, (await send("POST", f"/lease/{self.lease.name}/keepalive")).json["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        return OpResult(None, (await send("VAULT.LEASE", "KEEP", self.lease.name))[0])


@dataclass(frozen=True)
class RevokeOp(_LeaseOp):
    """Revokes a lease. The output is the number of keys that were deleted with it."""

    lease: ModelLease
    bound: frozenset[str]
    """Every key that was ever bound to the lease."""

    @property
    def keys(self) -> frozenset[str]:
        return self.bound

    def step(self, state: State) -> tuple[object, Changes]:
        return EndOp(self.lease.name, self.bound).step(state)

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = (await send("DELETE", f"/lease/{self.lease.name}")).json
        return OpResult(reply["deleted"], reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        revision, deleted = await send("VAULT.LEASE", "REVOKE", self.lease.name)
        return OpResult(deleted, revision)
