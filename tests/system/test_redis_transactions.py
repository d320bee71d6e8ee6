"""WATCH and MULTI while leaders are killed: a short run of bench/faults/redis_transactions.py, and a test of its
checker.
"""

from __future__ import annotations

import pytest

from bench.faults.redis_transactions import ReportedOutcomes, faults_of
from tests.system.harnesses import run_harness


@pytest.mark.system
@pytest.mark.long
def test_no_increment_is_lost_and_none_counted_twice() -> None:
    output = run_harness("redis-transactions", "--minutes", "0.4", "--every", "4", "--nodes", "3", "--workers", "6")
    assert "; 0 WRONG" in output


def test_every_broken_promise_is_noticed() -> None:
    reported = ReportedOutcomes({"a", "b"}, {"c"}, {"d", "e"})
    assert faults_of(reported, {"a", "b", "d"}, 3) == []
    for marks, counter in (({"a", "d"}, 2), ({"a", "b", "c"}, 3), ({"a", "b"}, 3), ({"a", "b"}, 1)):
        assert len(faults_of(reported, marks, counter)) == 1
