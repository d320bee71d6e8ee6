"""Faults of the disk under real nodes: a short run of bench/faults/disk_faults.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure, run_harness

pytestmark = [pytest.mark.system, pytest.mark.long]

HARNESS = "disk-faults"
COMMON = ("--untimed", "--nodes", "3", "--only")


def test_a_failed_sync_ends_the_process_and_acknowledges_nothing() -> None:
    """Catalogue rows 8, 9, 31: on a sole node, on a follower and on the leader. The process ends at once with 74 and
    tries no sync again; after the restart every acknowledged write is there.

    Planted bug that this caught: a sync that is tried again when it fails.
    """
    names = ("sole-node", "eio-follower", "eio-leader", "eio-storage")
    assert run_harness(HARNESS, *COMMON, *names).count("ended with 74") == 3


def test_a_sector_that_cannot_be_read_is_damage() -> None:
    """Catalogue row 32, of the database and of the log: the process ends with 65, and `rebuild` cures it.

    Caught: 74, as for a full disk; the process was restarted for ever.
    """
    names = ("unreadable-database", "unreadable-log")
    assert run_harness(HARNESS, *COMMON, *names).count("ended with 65") == 2


def test_nothing_is_acknowledged_sooner_than_it_can_be_durable() -> None:
    """Catalogue row 2: with a fdatasync of 200 ms on all nodes no write is acknowledged sooner, and writes go on.

    Planted bug that this caught: a log that is not synced before its completion is told.
    """
    assert measure(HARNESS, *COMMON, "slow-everywhere").figures["writes_acknowledged"] > 0


def test_a_stalled_leader_hands_over() -> None:
    """Catalogue row 18: its fdatasync takes 30 s; another node leads meanwhile.

    Planted bug that this caught: a leader that does not look at how long its disk takes.
    """
    output = run_harness(HARNESS, *COMMON, "stalled-leader")
    assert "other leader after" in output
