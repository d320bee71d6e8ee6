"""Tests that read index requests are batched, bounded, and never answered by a confirmation that predates them."""

from __future__ import annotations

import pytest

from vaultdb import limits
from vaultdb.consensus.requests.reads import PendingReads, ReadIndexRequest
from vaultdb.errors import Busy
from vaultdb.runtime.clock import NS_PER_MS


def pending_reads() -> PendingReads:
    return PendingReads(wait_ms=100, retry_ms=30, first_context=1000)


def batches(found: list[ReadIndexRequest]) -> list[int]:
    return [read.batch for read in found]


def test_all_waiting_reads_share_one_context() -> None:
    reads = pending_reads()
    reads.add(7, 1, 10**12, 0)
    reads.add(7, 2, 10**12, 0)
    context = reads.open_context(0)
    assert not reads.wants_context
    assert batches(reads.confirmed(context)) == [1, 2]
    assert len(reads) == 0


def test_a_later_read_is_not_answered_by_an_earlier_context() -> None:
    """Planted bug: a retry reuses its context, so an old confirmation can answer it."""
    reads = pending_reads()
    reads.add(7, 1, 10**12, 0)
    first = reads.open_context(0)
    reads.add(7, 2, 10**12, 0)
    assert batches(reads.confirmed(first)) == [1]
    second = reads.open_context(0)
    assert second != first
    reads.requeue()
    assert reads.confirmed(second) == []
    third = reads.open_context(0)
    assert third not in (first, second)
    assert batches(reads.confirmed(third)) == [2]


def test_an_unanswered_context_is_abandoned_and_retried() -> None:
    reads = pending_reads()
    reads.add(7, 1, 10**12, 0)
    lost = reads.open_context(0)
    assert reads.expire(30 * NS_PER_MS) == []
    assert reads.wants_context
    assert reads.confirmed(lost) == []


def test_a_read_is_refused_on_timeout() -> None:
    reads = pending_reads()
    reads.add(7, 1, 10**12, 0)
    reads.add(7, 2, 50 * NS_PER_MS, 0)
    assert batches(reads.expire(60 * NS_PER_MS)) == [2]
    assert batches(reads.expire(100 * NS_PER_MS)) == [1]


def test_the_number_of_pending_reads_is_bounded() -> None:
    reads = pending_reads()
    for batch in range(limits.READS_WAITING_MAX):
        reads.add(7, batch, 10**12, 0)
    with pytest.raises(Busy):
        reads.add(7, -1, 10**12, 0)
