"""Maintenance operations on five hosts under load: a short run of bench/faults/operations.py."""

from __future__ import annotations

import pytest

from bench.faults import operations
from bench.harness import network

pytestmark = [pytest.mark.system, pytest.mark.long]

RATE = 40.0


def test_restarts_a_dead_host_and_a_wrong_file_cost_no_request_and_no_write() -> None:
    if reason := network.missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")
    year = operations.run(operations.QUICK, RATE)
    assert len(year.rows) == len(operations.QUICK)
    assert year.writer.times
    assert year.reader.times
    assert year.failed == 0
    assert [row for row in year.rows if row.lost] == []
