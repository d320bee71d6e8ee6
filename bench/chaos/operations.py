"""The operations that make up the load of a chaos run. This is the one place where a new one is added.

An operation is a class of requests. The class says how to draw one at random, how to send it over each way of access,
and what it does, as a pure function by which the checkers judge it. This module sets its share of the load.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from bench.chaos import leases, past, reads, writes
from bench.chaos.requests import Hand, Request
from bench.chaos.ways import VAULTDB


class Operation(NamedTuple):
    drawn: Callable[[Hand], Request]
    share: int
    """Its weight in the load, relative to the other operations."""
    ways: Collection[str] = VAULTDB


OPERATIONS = (
    Operation(reads.Read.drawn, 40),
    Operation(reads.ReadMany.drawn, 5),
    Operation(reads.Scan.drawn, 5),
    Operation(writes.Put.drawn, 12),
    Operation(writes.PutForAWhile.drawn, 4),
    Operation(writes.PutMany.drawn, 1),
    Operation(writes.Delete.drawn, 2),
    Operation(writes.DeleteRange.drawn, 1),
    Operation(writes.CompareAndSet.drawn, 8),
    Operation(writes.Increment.drawn, 8),
    Operation(writes.Withdraw.drawn, 3),
    Operation(writes.Transfer.drawn, 6),
    Operation(writes.Exchange.drawn, 6),
    Operation(writes.Batch.drawn, 4),
    Operation(leases.drawn, 6, ways=("http", "native")),
    Operation(past.ReadThen.drawn, 4, ways=past.WAYS),
    Operation(past.ScanThen.drawn, 3, ways=past.WAYS),
    Operation(past.History.drawn, 3, ways=past.WAYS),
    Operation(past.Diff.drawn, 2, ways=past.WAYS),
)

NEED_NEWEST_FORMATS = (writes.Withdraw.__name__,)
"""A cluster that was founded with the released version must refuse these requests."""

_CONSTANCY = 0.5


def drawn(hand: Hand, way: str) -> Request:
    """Returns the next request of a client. A client that has a lease soon uses it."""
    if hand.lease is not None and hand.generator.random() < _CONSTANCY:
        return leases.drawn(hand)
    kinds = [kind for kind in OPERATIONS if way in kind.ways]
    return hand.generator.choices(kinds, [kind.share for kind in kinds])[0].drawn(hand)
