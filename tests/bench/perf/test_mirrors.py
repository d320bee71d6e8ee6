"""Tests of how the mirror benchmark computes the true age of a read, and combines its rounds."""

from __future__ import annotations

from bench.perf.mirrors import MirrorRead, MirrorRound, Quote, ages_ms, cells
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


def test_the_median_of_the_rounds_does_not_hide_a_stale_read() -> None:
    usual = MirrorRound(2_000, 900, 0.05, 0, 80, 3, 30)
    rounds = [MirrorRound(1_000, 500, 0.24, 2, 130, 9, 90), usual._replace(refused_share=0.01), usual]
    assert cells(rounds, 4, 100) == ["2,000", 4, 100, "900", "5.0% (1.0% to 24.0%)", 2, "130", "3.0 / 30.0"]
