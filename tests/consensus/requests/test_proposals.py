"""Tests that a proposal is never silently lost, and never resent while an earlier attempt could still commit."""

from __future__ import annotations

import pytest

from vaultdb.consensus.requests.proposals import ProposalTable
from vaultdb.errors import Busy
from vaultdb.runtime.clock import NS_PER_MS

WAIT_MS = 100
A, B, C = (7, 1), (7, 2), (7, 3)


def table(*keys: tuple[int, int], deadline_ms: int = 1000) -> ProposalTable:
    proposals = ProposalTable(WAIT_MS)
    for key in keys:
        proposals.add(key, b"x" * 10, queued=False, deadline_ns=deadline_ms * NS_PER_MS, now_ns=0)
    return proposals


def parked_keys(proposals: ProposalTable) -> list[tuple[int, int]]:
    return [proposal.key for proposal in proposals.parked(1 << 30)]


def test_parked_proposals_are_sent_in_order_in_bounded_batches() -> None:
    proposals = table(A, B, C)
    assert [p.key for p in proposals.parked(20)] == [A, B]
    assert [p.key for p in proposals.parked(1)] == [A]
    assert proposals.parked_bytes == 30


def test_a_proposal_is_resent_only_if_its_term_ended_without_a_commit() -> None:
    """Planted bug: parking a proposal on any leader change, before a later term has committed, duplicates a write."""
    proposals = table(A, B)
    proposals.sent(proposals.parked(100), term=3)
    assert parked_keys(proposals) == []
    proposals.term_committed(3, now_ns=0)
    assert parked_keys(proposals) == []
    assert proposals.remove(A) is not None
    proposals.term_committed(4, now_ns=0)
    assert parked_keys(proposals) == [B]
    assert proposals.resent_total == 1


def test_a_refusal_parks_a_proposal_again_only_for_the_term_it_was_sent_in() -> None:
    """A late refusal of an earlier attempt does not apply to the later one."""
    proposals = table(A)
    proposals.sent(proposals.parked(100), term=3)
    proposals.refused(A, term=3)
    assert parked_keys(proposals) == [A]
    proposals.sent(proposals.parked(100), term=4)
    proposals.refused(A, term=3)
    assert parked_keys(proposals) == []


def test_proposals_that_a_snapshot_may_contain_are_dropped_silently() -> None:
    """The proposal will never appear in the log. Planted bug: keeping it, so that it is resent in a later term."""
    proposals = table(A, B)
    proposals.sent([p for p in proposals.parked(100) if p.key == A], term=3)
    proposals.forget_sent(3)
    proposals.term_committed(4, now_ns=0)
    assert parked_keys(proposals) == [B]
    assert len(proposals) == 1


def test_parked_proposals_are_refused_on_timeout() -> None:
    proposals = table(A)
    assert proposals.expire((WAIT_MS - 1) * NS_PER_MS) == []
    assert [p.key for p in proposals.expire(WAIT_MS * NS_PER_MS)] == [A]
    assert len(proposals) == 0
    assert proposals.parked_bytes == 0


def test_sent_proposals_are_dropped_at_their_deadline_and_never_refused() -> None:
    """Their outcome is unknown, so the node must not report that they had no effect."""
    proposals = table(A)
    proposals.sent(proposals.parked(100), term=3)
    assert proposals.expire(999 * NS_PER_MS) == []
    assert len(proposals) == 1
    assert proposals.expire(1000 * NS_PER_MS) == []
    assert len(proposals) == 0


def test_parking_again_restarts_the_wait_up_to_the_clients_deadline() -> None:
    proposals = table(A, deadline_ms=150)
    proposals.sent(proposals.parked(100), term=3)
    proposals.term_committed(4, now_ns=90 * NS_PER_MS)
    assert proposals.expire(149 * NS_PER_MS) == []
    assert [p.key for p in proposals.expire(150 * NS_PER_MS)] == [A]


def test_parked_proposals_are_bounded() -> None:
    proposals = ProposalTable(WAIT_MS, parked_bytes_max=20)
    proposals.add(A, b"x" * 20, queued=False, deadline_ns=1, now_ns=0)
    with pytest.raises(Busy, match="too many writes are waiting for a leader"):
        proposals.add(B, b"x", queued=False, deadline_ns=1, now_ns=0)
    proposals.sent(proposals.parked(100), term=1)
    proposals.add(B, b"x" * 20, queued=False, deadline_ns=1, now_ns=0)
    assert proposals.remove(B) is not None
    assert proposals.parked_bytes == 0
