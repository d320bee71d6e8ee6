"""Tests of the latency histograms for the stages of a write. Each write counts once, even if the leader changes."""

from __future__ import annotations

import pytest

from vaultdb.consensus.requests.proposals import PendingProposal
from vaultdb.consensus.requests.write_latency import WriteLatencies
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.histograms import BOUNDS_US
from vaultdb.wire.codec import array_length, pack

TIMEOUT_MS = 1_000


class Clock:
    def __init__(self) -> None:
        self.now_ms = 0

    def __call__(self) -> int:
        return self.now_ms * NS_PER_MS


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def stages(clock: Clock) -> WriteLatencies:
    return WriteLatencies(clock, TIMEOUT_MS)


def counted(stages: WriteLatencies, name: str) -> dict[int, int]:
    """Return the non-empty buckets, keyed by their upper bound in µs. The overflow bucket has the key -1."""
    counts = stages.stats()[name]["counts"]
    return {bound: count for bound, count in zip((*BOUNDS_US, -1), counts, strict=True) if count}


def proposal(writes: int, sent_ms: int) -> PendingProposal:
    return PendingProposal((7, 1), pack([[0]] * writes), False, (sent_ms + TIMEOUT_MS) * NS_PER_MS, 0)


def test_an_entry_is_timed_until_it_is_durable_and_until_it_is_committed(clock: Clock, stages: WriteLatencies) -> None:
    stages.proposed(5, 3)
    stages.proposed(6, 1)
    clock.now_ms = 2
    stages.synced(5)
    clock.now_ms = 40
    stages.synced(6)
    stages.committed(6)
    assert counted(stages, "write_synced") == {2_500: 3, 50_000: 1}
    assert counted(stages, "write_replicated") == {50_000: 4}
    assert stages.stats()["write_replicated"]["sum_ns"] == 160 * NS_PER_MS


def test_a_deposed_leader_records_no_more_latencies(clock: Clock, stages: WriteLatencies) -> None:
    """Another leader may have put other entries at the same indexes."""
    stages.proposed(5, 1)
    clock.now_ms = 9_000
    stages.deposed()
    stages.synced(5)
    stages.committed(5)
    assert counted(stages, "write_synced") == counted(stages, "write_replicated") == {}


def test_a_proposal_that_goes_to_a_second_leader_was_queued_once(clock: Clock, stages: WriteLatencies) -> None:
    waiting = proposal(writes=3, sent_ms=0)
    clock.now_ms = 6_000
    stages.sent([waiting])
    clock.now_ms = 9_000
    stages.sent([waiting])
    assert counted(stages, "write_queued") == {-1: 3}


@pytest.mark.parametrize("size", [0, 1, 15, 16, 65_535, 65_536])
def test_items_are_counted_without_decoding(size: int) -> None:
    assert array_length(pack([0] * size)) == size


def test_a_non_array_has_no_items() -> None:
    assert [array_length(data) for data in (b"", pack(5), pack(b"x"), pack({1: 2}))] == [0, 0, 0, 0]
