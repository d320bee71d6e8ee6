"""Quotes that are published with `client.feed()`, and the check that no key goes back to an older one.

Each batch of a feed is recorded as a write, so the general checkers can explain its revision. For a feed that drops
nothing, each flush is recorded as a read of the latest values at the revision that it returned.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from bench.chaos.record import DONE, ClientRecord
from bench.chaos.workload.base import WorkloadState
from bench.checkers.history import Changes, RecordedOp, State, put, removed
from bench.checkers.violations import ConsistencyViolation
from bench.checkers.watches import WatchTrace
from vaultdb.client import AsyncClient
from vaultdb.client._core.requests import NodeReply, Put, PutMany, Txn
from vaultdb.client._core.steps import Steps
from vaultdb.errors import Rejected, Undecided
from vaultdb.runtime.clock import monotonic_ns

MAX_DELAYS_S = (None, 0.3)
_KIND = "FeedFlush"
_PREFIX = "conflated/"
_SYMBOLS = 3
_BURST_MAX = 5
_DELETE_CHANCE = 0.1
_BURSTS_PER_FEED = 20
_INTERVAL_S = 0.1
"""The mean time between two bursts of quotes."""


@dataclass(frozen=True)
class FeedBatchOp:
    pairs: tuple[tuple[str, str], ...]
    deleted: tuple[str, ...] = ()

    @property
    def keys(self) -> frozenset[str]:
        return frozenset((*dict(self.pairs), *self.deleted))

    def step(self, state: State) -> tuple[object, Changes]:
        return None, {**put(dict(self.pairs)), **removed([key for key in self.deleted if key in state])}


@dataclass(frozen=True)
class FeedFlushOp:
    keys: frozenset[str]

    def step(self, state: State) -> tuple[object, Changes]:
        return {key: state.get(key) for key in self.keys}, {}


def _recording(client: AsyncClient[str], client_id: int, record: ClientRecord) -> AsyncClient[str]:
    """Returns a client with its own session, which records the batches that it writes."""
    client = copy.copy(client)
    executor: Any = client._calls.executor
    write = executor.write

    def recorded(request: PutMany | Txn, timeout_s: float, **options: Any) -> Steps[NodeReply]:
        writes = (request.txn() if isinstance(request, PutMany) else request).then
        pairs = tuple((one.key, one.value.decode()) for one in writes if isinstance(one, Put))
        deleted = tuple(one.key for one in writes if not isinstance(one, Put))
        operation = RecordedOp(client_id, FeedBatchOp(pairs, deleted), monotonic_ns())
        record.operations.append(operation)
        try:
            reply: NodeReply = yield from write(request, timeout_s, **options)
        except Rejected:
            record.operations.remove(operation)
            raise
        operation.returned_ns, operation.revision = monotonic_ns(), reply.revision
        return reply

    executor.write = recorded
    return client


async def publish(
    client: AsyncClient[str],
    max_delay_s: float | None,
    workload: WorkloadState,
    record: ClientRecord,
    stopping: asyncio.Event,
) -> None:
    """Publishes quotes through one feed after another, until `stopping` is set."""
    client, rng = _recording(client, workload.client, record), workload.rng
    while not stopping.is_set():
        latest: dict[str, str | None] = {}
        started_ns = monotonic_ns()
        try:
            async with client.feed(max_delay_s=max_delay_s) as feed:
                for _ in range(_BURSTS_PER_FEED):
                    await asyncio.sleep(rng.uniform(0, 2 * _INTERVAL_S))
                    for _ in range(rng.randint(1, _BURST_MAX)):
                        key = f"{_PREFIX}{workload.client}/{rng.randrange(_SYMBOLS)}"
                        latest[key] = value = workload.value()
                        feed.put(key, value)
                        if rng.random() < _DELETE_CHANCE:
                            latest[key] = None
                            feed.delete(key)
                revision = await feed.flush()
        except Undecided as error:
            record.count_error(_KIND, error)
            continue
        record.outcomes[_KIND, DONE] += 1
        if max_delay_s is None:
            flush = FeedFlushOp(frozenset(latest))
            record.operations.append(RecordedOp(workload.client, flush, started_ns, monotonic_ns(), latest, revision))
    await client.close()


def violations(traces: Iterable[WatchTrace]) -> list[ConsistencyViolation]:
    """Returns a violation for each watch event that sets a key to an older quote."""
    changes = {frame.revision: frame.changes for trace in traces for frame in trace.change_events}
    stored: dict[str, int] = {}
    found = []
    for revision in sorted(changes):
        for key, value in changes[revision].items():
            if key.startswith(_PREFIX) and value is not None:
                before, stored[key] = stored.get(key, 0), int(value.partition(".")[2])
                if stored[key] < before:
                    found.append(ConsistencyViolation(f"revision {revision} set {key} to an older quote", []))
    return found
