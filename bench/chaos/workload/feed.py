"""A feed of quotes, which starts each put without waiting for the earlier ones, and the check of their order.

Most puts have a short timeout, so that faults end some of them as Undecided while later ones are already waiting.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass

from bench.chaos.record import ClientRecord
from bench.chaos.transports.base import OpResult, OpTransport
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.writes import PutOp
from bench.checkers.history import RecordedOp
from bench.checkers.violations import ConsistencyViolation, operation_span
from bench.checkers.watches import WatchTrace
from vaultdb.client import AsyncClient

KIND = "Quote"
"""The name under which reports count these operations."""
_SYMBOLS = 4
_BURST_MAX = 5
_INTERVAL_S = 0.06
"""The mean time between two bursts of quotes for one symbol."""
_TIMEOUTS_S = (1.5, 1.5, 1.5, 5.0)
_TRANSACTION_CHANCE = 0.1


@dataclass(frozen=True)
class QuoteOp(PutOp):
    timeout_s: float = _TIMEOUTS_S[0]
    is_transaction: bool = False

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        client = client.using(timeout_s=self.timeout_s)
        if self.is_transaction:
            return self.result_at(await client.put_many({self.key: self.value}))
        return await super().via_client(client)


async def publish(
    transport: OpTransport, workload: WorkloadState, record: ClientRecord, stopping: asyncio.Event
) -> None:
    """Publishes quotes until `stopping` is set, and then waits for those in flight."""
    rng = workload.rng
    async with asyncio.TaskGroup() as puts:
        while not stopping.is_set():
            key, timeout_s = f"feed/{workload.client}/{rng.randrange(_SYMBOLS)}", rng.choice(_TIMEOUTS_S)
            for _ in range(rng.randint(1, _BURST_MAX)):
                quote = QuoteOp(key, workload.value(), timeout_s, rng.random() < _TRANSACTION_CHANCE)
                puts.create_task(record.invoke(transport, quote, workload))
            await asyncio.sleep(rng.uniform(0, 2 * _INTERVAL_S))


def violations(operations: Iterable[RecordedOp], traces: Iterable[WatchTrace]) -> list[ConsistencyViolation]:
    """Checks that the puts of each key took effect in the order in which the client called them. Returns a violation
    for each put that, according to the watch events, overwrote the value of a put that was called later.
    """
    quotes = {(op.command.key, op.command.value): op for op in operations if isinstance(op.command, QuoteOp)}
    changes = {frame.revision: frame.changes for trace in traces for frame in trace.change_events}
    stored: dict[str, RecordedOp] = {}
    found = []
    for revision in sorted(changes):
        for key, value in changes[revision].items():
            if quote := quotes.get((key, value or "")):
                replaced, stored[key] = stored.get(key, quote), quote
                if quote.invoked_ns < replaced.invoked_ns:
                    spans = [operation_span(quote, is_wrong=True), operation_span(replaced)]
                    found.append(ConsistencyViolation(f"revision {revision} set {key} to an older quote", spans))
    return found
