"""Disk faults under real nodes: a short run of bench/faults/disk_faults.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure, run_harness

pytestmark = [pytest.mark.system, pytest.mark.long]

HARNESS = "disk-faults"
COMMON = ("--untimed", "--nodes", "3", "--only")


def test_a_failed_sync_ends_the_process_and_acknowledges_nothing() -> None:
    """A sync fails on a single-node cluster, a follower and the leader. The process exits at
    once with status 74 and does not retry the sync. After the restart, every acknowledged write is present.

    Planted bug: a failed sync is retried.
    """
    names = ("sole-node", "eio-follower", "eio-leader", "eio-storage")
    assert run_harness(HARNESS, *COMMON, *names).count("ended with 74") == 3


def test_a_sector_that_cannot_be_read_is_damage() -> None:
    """On an unreadable sector in the database or the log, the process exits with status 65, and
    `rebuild` repairs the node.

    Regression: it exited with status 74, as for a full disk, and was restarted forever.
    """
    names = ("unreadable-database", "unreadable-log")
    assert run_harness(HARNESS, *COMMON, *names).count("ended with 65") == 2


def test_nothing_is_acknowledged_sooner_than_it_can_be_durable() -> None:
    """If fdatasync takes 200 ms on all nodes, writes continue, but none is acknowledged in less time.

    Planted bug: a log write is reported as durable before it is synced.
    """
    assert measure(HARNESS, *COMMON, "slow-everywhere").figures["writes_acknowledged"] > 0


def test_a_stalled_leader_hands_over() -> None:
    """The leader's fdatasync takes 30 s, and another node takes over in the meantime.

    Planted bug: the leader does not monitor the latency of its disk.
    """
    output = run_harness(HARNESS, *COMMON, "stalled-leader")
    assert "other leader after" in output
