"""A short run of bench/faults/lost_writes.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_vaultdb_loses_no_acknowledged_write() -> None:
    found = measure("lost-writes", "--rounds", "1", "--stores", "vaultdb").figures
    assert [found[f"{fault}_vaultdb_lost"] for fault in ("kill", "stall", "partition")] == [0, 0, 0]


def test_the_campaign_detects_what_redis_loses_in_a_partition() -> None:
    found = measure("lost-writes", "--rounds", "1", "--stores", "redis", "--faults", "partition").figures
    assert 0 < found["partition_redis_lost"] < found["partition_redis_writes"]
