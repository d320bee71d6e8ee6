"""Appends to a tape, and consumers that compete to read it through the Python client.

The model keeps the tape's counter under an internal key, so every number, and the absence of gaps, is checked like any
other output. A consumer's commit must continue exactly where the last commit ended, with the values that were appended.
Consumers also repeat batches, and commit them from several tasks, of which the client must refuse all but one.
"""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass

from bench.chaos.record import DONE, ClientRecord
from bench.chaos.transports.base import OpResult, SendHttp, SendNative
from bench.chaos.workload.base import SingleKeyOp, WorkloadState
from bench.chaos.workload.locks import TTL_S, AcquireOp, unconfirmed_attempts
from bench.checkers.history import Changes, EndOp, ModelLease, RecordedOp, State, binding, put, removed
from vaultdb.client import AsyncClient, AsyncConsumer, Key
from vaultdb.errors import BadRequest, Gap, Lost, Unknown, VaultError
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

TAPE = "tape/"
CONSUMED = "consumed"
"""The key that counts the tape entries that consumers have committed, including entries that were reported as gaps."""
_NAME = "chaos"
_POSITION = f"consumer/{_NAME}/{TAPE}"
_LOCK = f"lock/{_POSITION}"
_WAIT_S = 5.0
_PAUSE_S = 0.5
_POLLS_MAX = 20
_TTL_CHANCE = 0.2
_MISTAKE_CHANCE = 0.3
_TRIM_CHANCE = 0.3
_TRIMMED_MAX = 1_000
"""Later entries are never trimmed, so that each trim is a single write."""


def _entry(number: int) -> str:
    return f"{TAPE}{number:020}"


@dataclass(frozen=True)
class AppendOp(SingleKeyOp):
    """Appends to the tape `key`, with a time to live unless `ttl_ms` is 0. The output is the entry's number."""

    value: str
    ttl_ms: int

    @classmethod
    def generate(cls, workload: WorkloadState) -> AppendOp:
        return cls(TAPE, workload.value(), workload.ttl_ms() if workload.rng.random() < _TTL_CHANCE else 0)

    def renews(self, _result: OpResult | None) -> ModelLease | None:
        return ModelLease(self.value, self.ttl_ms * NS_PER_MS) if self.ttl_ms else None

    def step(self, state: State) -> tuple[object, Changes]:
        number = int(state.get(binding(self.key), "0")) + 1
        return number, {**put({_entry(number): self.value}, self.renews(None)), binding(self.key): str(number)}

    async def via_http(self, send: SendHttp) -> OpResult:
        ttl = f"&ttl_ms={self.ttl_ms}" if self.ttl_ms else ""
        reply = (await send("POST", f"/append?prefix={self.key}{ttl}", self.value.encode())).json
        return OpResult(reply["number"], reply["revision"])

    async def via_native(self, send: SendNative) -> OpResult:
        ttl: tuple[str | int, ...] = ("TTL", self.ttl_ms) if self.ttl_ms else ()
        revision, number = await send("VAULT.APPEND", self.key, self.value, *ttl)
        return OpResult(number, revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return OpResult(await client.append(self.key, self.value, ttl_s=self.ttl_ms / 1000 or None))


@dataclass(frozen=True)
class CreatePositionOp:
    """Creates the key that stores the consumer's position in the tape, with the value 0, unless that key exists. The
    output is whether it was created.
    """

    keys = frozenset((_POSITION,))

    def step(self, state: State) -> tuple[object, Changes]:
        return (False, {}) if _POSITION in state else (True, {_POSITION: "0"})


@dataclass(frozen=True)
class CommitOp:
    """A consumer's commit of the tape entries that follow entry number `after`. The output is True if the commit is
    valid, and otherwise a string with the reason why it is not.
    """

    owner: str
    after: int
    values: tuple[str | None, ...]
    """The value that the consumer got for each entry, or None if the entry was reported as a gap."""

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((_LOCK, _POSITION, CONSUMED, *self._entries))

    @property
    def _entries(self) -> dict[str, str | None]:
        return {_entry(number): value for number, value in enumerate(self.values, self.after + 1)}

    def step(self, state: State) -> tuple[object, Changes]:
        if state.get(_LOCK) != self.owner:
            return "deposed", {}
        if state.get(_POSITION) != str(self.after):
            return "another position", {}
        if any(state.get(key, value) != value for key, value in self._entries.items()):  # it may have expired since
            return "other entries", {}
        consumed = int(state.get(CONSUMED, "0")) + len(self.values)
        return True, {CONSUMED: str(consumed), _POSITION: str(self.after + len(self.values))}


@dataclass(frozen=True)
class TrimOp:
    """Deletes the entries up to a number that the consumer has committed. The output is how many there were."""

    through: int

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(map(_entry, range(1, self.through + 1)))

    def step(self, state: State) -> tuple[object, Changes]:
        existing = [key for key in self.keys if key in state]
        return len(existing), removed(existing)


class ConsumerClient:
    """A client that repeatedly competes to become the tape's active consumer and commits some entries. It records the
    writes that this causes, for the checkers.
    """

    def __init__(self, client: AsyncClient[str], workload: WorkloadState, record: ClientRecord) -> None:
        self._client = client
        self._workload = workload
        self._record = record

    async def run(self, stopping: asyncio.Event) -> None:
        while not stopping.is_set():
            try:
                await self._take_turn(stopping)
            except VaultError as error:
                self._record.count_error("Consume", error)
            await asyncio.sleep(_PAUSE_S)

    async def _take_turn(self, stopping: asyncio.Event) -> None:
        """Waits to become active, commits a few times, and steps down. The writes of starting and stopping are recorded
        with an unknown outcome, because the client does not report them.
        """
        acquire, client = AcquireOp(_LOCK, self._workload.value()), self._workload.client
        end = RecordedOp(client, EndOp(acquire.owner, acquire.keys), monotonic_ns())
        start = RecordedOp(client, acquire, end.invoked_ns, renews=acquire.lease)
        self._record.operations += [start, RecordedOp(client, CreatePositionOp(), end.invoked_ns), end]
        async with AsyncExitStack() as stack:
            try:
                block = self._client.consume(TAPE, _NAME, ttl_s=TTL_S, wait_s=_WAIT_S, owner=acquire.owner)
                consumer = await stack.enter_async_context(block)
            finally:
                self._record.operations += unconfirmed_attempts(start)
            try:
                for _ in range(self._workload.rng.randint(1, _POLLS_MAX)):
                    if not stopping.is_set():
                        await self._consume(consumer, acquire.owner)
            finally:
                end.invoked_ns = monotonic_ns()

    async def _consume(self, consumer: AsyncConsumer[str], owner: str) -> None:
        after = consumer.position
        values: list[str | None]
        try:
            values = [entry.value for entry in await consumer.poll(wait_s=_PAUSE_S)]
        except Gap as gap:
            values = [None] * (gap.last - gap.first + 1)
        if not values:
            return
        commit = CommitOp(owner, after, tuple(values))
        if self._workload.rng.random() < _MISTAKE_CHANCE:
            await self._commit_repeatedly(consumer, commit)
        else:
            await self._commit(consumer, commit, None)
        if 0 < after <= _TRIMMED_MAX and self._workload.rng.random() < _TRIM_CHANCE:
            trim = RecordedOp(self._workload.client, TrimOp(after), monotonic_ns())
            self._record.operations.append(trim)  # After an error, its outcome stays unknown.
            trim.output = await self._client.trim(TAPE, through=after)
            trim.returned_ns = monotonic_ns()

    async def _commit_repeatedly(self, consumer: AsyncConsumer[str], commit: CommitOp) -> None:
        """Commits a batch from three tasks, and then once more. The checkers see every commit that is not refused."""
        errors: list[BaseException | None] = []
        for tasks in (3, 1):
            calls = [self._commit(consumer, commit, consumer.position) for _ in range(tasks)]
            errors += await asyncio.gather(*calls, return_exceptions=True)
        for error in filter(None, errors):
            if None not in errors or not isinstance(error, BadRequest | Lost):
                raise error

    async def _commit(self, consumer: AsyncConsumer[str], commit: CommitOp, through: int | None) -> None:
        operation = RecordedOp(self._workload.client, commit, monotonic_ns())
        try:
            outcome = await consumer.commit(then=Key(CONSUMED).increment(len(commit.values)), through=through)
        except Unknown:
            self._record.operations.append(operation)
            raise
        operation.returned_ns, operation.output, operation.revision = monotonic_ns(), True, outcome.revision
        self._record.operations.append(operation)
        self._record.outcomes["Consume", DONE] += 1
