"""The mix of operations in a chaos run. A new operation is registered here.

An operation is a subclass of `WorkloadOp`. The class defines how to generate a random request, how to send it over each
transport, and its model: a pure function that the checkers compare the result with. This module sets its weight.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from bench.chaos.transports.registry import VAULTDB_TRANSPORTS
from bench.chaos.workload import bookings, historical, leases, reads, tapes, transact, writes
from bench.chaos.workload.base import WorkloadOp, WorkloadState


class WeightedOp(NamedTuple):
    generate: Callable[[WorkloadState], WorkloadOp]
    weight: int
    """The operation's share of the load, relative to the other operations."""
    transports: Collection[str] = VAULTDB_TRANSPORTS


OPERATIONS = (
    WeightedOp(reads.ReadOp.generate, 40),
    WeightedOp(reads.ReadManyOp.generate, 5),
    WeightedOp(reads.ScanOp.generate, 5),
    WeightedOp(writes.PutOp.generate, 12),
    WeightedOp(writes.PutForAWhileOp.generate, 4),
    WeightedOp(writes.PutManyOp.generate, 1),
    WeightedOp(writes.DeleteOp.generate, 2),
    WeightedOp(writes.DeleteRangeOp.generate, 1),
    WeightedOp(writes.CompareAndSetOp.generate, 8),
    WeightedOp(writes.IncrementOp.generate, 8),
    WeightedOp(writes.WithdrawOp.generate, 3),
    WeightedOp(writes.TransferOp.generate, 6),
    WeightedOp(writes.ExchangeOp.generate, 6),
    WeightedOp(writes.BatchOp.generate, 4),
    WeightedOp(tapes.AppendOp.generate, 5),
    WeightedOp(leases.generate, 6, transports=("http", "native")),
    WeightedOp(bookings.generate, 5, transports=bookings.TRANSPORTS),
    WeightedOp(transact.PaymentOp.generate, 6, transports=transact.TRANSPORTS),
    WeightedOp(transact.AuditOp.generate, 3, transports=transact.TRANSPORTS),
    WeightedOp(transact.OrderOp.generate, 12, transports=transact.TRANSPORTS),
    WeightedOp(historical.ReadThenOp.generate, 4, transports=historical.TRANSPORTS),
    WeightedOp(historical.ScanThenOp.generate, 3, transports=historical.TRANSPORTS),
    WeightedOp(historical.HistoryOp.generate, 3, transports=historical.TRANSPORTS),
    WeightedOp(historical.RangeHistoryOp.generate, 2, transports=historical.TRANSPORTS),
    WeightedOp(historical.DiffOp.generate, 2, transports=historical.TRANSPORTS),
)

_LEASE_REQUEST_CHANCE = 0.5


def next_request(workload: WorkloadState, transport: str) -> WorkloadOp:
    """Returns the next request of a client. A client that holds a lease is likely to send a lease request."""
    if workload.lease is not None and workload.rng.random() < _LEASE_REQUEST_CHANCE:
        return leases.generate(workload)
    kinds = [kind for kind in OPERATIONS if transport in kind.transports]
    return workload.rng.choices(kinds, [kind.weight for kind in kinds])[0].generate(workload)
