"""Tests of how the mirror benchmark computes the true age of a read."""

from __future__ import annotations

from bench.perf.mirrors import MirrorRead, Quote, ages_ms
from vaultdb.runtime.clock import NS_PER_MS


def test_the_age_counts_from_the_first_acknowledgement_that_a_read_lacks() -> None:
    quotes = [Quote(1, 7, 11, 10 * NS_PER_MS), Quote(2, 8, 12, 40 * NS_PER_MS), Quote(3, 7, 13, 30 * NS_PER_MS)]
    reads = [
        MirrorRead(100 * NS_PER_MS, symbol=7, number=3, revision=13),
        MirrorRead(20 * NS_PER_MS, symbol=7, number=1, revision=11),
        MirrorRead(100 * NS_PER_MS, symbol=9, number=0, revision=11),
        MirrorRead(100 * NS_PER_MS, symbol=7, number=0, revision=13),
    ]
    assert ages_ms(quotes, reads) == [0, 0, 70, 90]
