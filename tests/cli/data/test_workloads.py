"""The YCSB workloads have the operation mix and the record popularity that the benchmark defines."""

from __future__ import annotations

from collections import Counter
from itertools import islice
from random import Random

import pytest

from vaultdb.cli.data.workloads import (
    DISTRIBUTIONS,
    INSERT,
    MODIFY,
    READ,
    SCAN,
    UPDATE,
    WORKLOADS,
    Zipfian,
    operation_kinds,
    record_chooser,
    scrambled,
)

SAMPLES = 100_000


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("A", {READ: 0.5, UPDATE: 0.5}),
        ("B", {READ: 0.95, UPDATE: 0.05}),
        ("C", {READ: 1}),
        ("D", {READ: 0.95, INSERT: 0.05}),
        ("E", {SCAN: 0.95, INSERT: 0.05}),
        ("F", {READ: 0.5, MODIFY: 0.5}),
    ],
)
def test_operations_occur_in_their_proportions(name: str, expected: dict[str, float]) -> None:
    counts = Counter(islice(operation_kinds(WORKLOADS[name], Random(1)), SAMPLES))
    assert {kind: count / SAMPLES for kind, count in counts.items()} == pytest.approx(expected, abs=0.01)


def test_popularity_follows_a_zipf_distribution() -> None:
    """Planted bug: the exponent is 1.1, or ranks begin at 1."""
    ranks = 1_000
    zipfian = Zipfian(Random(2), ranks)
    counts = Counter(zipfian.draw() for _ in range(SAMPLES))
    whole = sum(rank**-0.99 for rank in range(1, ranks + 1))
    assert counts.keys() <= set(range(ranks))
    for first, end in ((0, 1), (1, 2), (2, 10), (10, 100), (100, ranks)):
        share = sum(rank**-0.99 for rank in range(first + 1, end + 1)) / whole
        assert sum(counts[rank] for rank in range(first, end)) / SAMPLES == pytest.approx(share, rel=0.1)


def test_popular_records_are_scattered() -> None:
    """Among YCSB's ten billion records, the most popular gets 3.8 % of the draws, and the second gets half as many."""
    choose = record_chooser(WORKLOADS["A"], "zipfian", Random(3))
    counts = Counter(choose(100_000) for _ in range(SAMPLES))
    (first, often), (second, less) = counts.most_common(2)
    assert (first, second) == (scrambled(0) % 100_000, scrambled(1) % 100_000)
    assert [often / SAMPLES, less / SAMPLES] == pytest.approx([0.0378, 0.0190], rel=0.1)


@pytest.mark.parametrize("distribution", DISTRIBUTIONS)
def test_every_record_is_reached(distribution: str) -> None:
    choose = record_chooser(WORKLOADS["C"], distribution, Random(4))
    assert {choose(1_000) for _ in range(SAMPLES)} == set(range(1_000))


def test_uniform_records_are_equally_popular() -> None:
    choose = record_chooser(WORKLOADS["C"], "uniform", Random(5))
    counts = Counter(choose(10) for _ in range(SAMPLES))
    assert [counts[record] / SAMPLES for record in range(10)] == pytest.approx([0.1] * 10, rel=0.05)


@pytest.mark.parametrize("distribution", DISTRIBUTIONS)
def test_the_newest_records_are_read_most(distribution: str) -> None:
    """This also holds as the number of records grows."""
    choose = record_chooser(WORKLOADS["D"], distribution, Random(6))
    for records in (1, 2, 3, 1_000, 2_000):
        counts = Counter(choose(records) for _ in range(10_000))
        assert counts.most_common(1)[0][0] == records - 1
        assert counts.keys() <= set(range(records))
