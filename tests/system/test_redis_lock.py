"""A redis-py lock while leaders are killed: a short run of bench/faults/redis_lock.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_a_lock_protects_a_counter_while_leaders_are_killed() -> None:
    found = measure("redis-lock", "--seconds", "30", "--processes", "4", "--seed", "5").figures
    assert found["leaders_killed"] >= 2
    assert found["counter"] == found["changes"] > 0
