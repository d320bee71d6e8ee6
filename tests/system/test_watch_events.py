"""Watches through kills, snapshots and compaction: a short run of bench/faults/watch_events.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_nothing_is_missing_double_or_out_of_order_and_gaps_are_announced() -> None:
    """The nine properties in bench/checkers/watches.py hold for every watcher.
    tests/bench/checkers/test_watches.py verifies that each check detects its violation.
    """
    arguments = ("--revisions", "24000", "--watchers", "6", "--nodes", "3", "--seed", "5")
    assert measure("watch-events", *arguments).figures["gaps_announced"] > 0
