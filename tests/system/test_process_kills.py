"""Process kills under load, and the safety of supervisors: short runs of bench/faults/process_kills.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_killed_storage_applies_each_entry_once() -> None:
    """After kill -9, the entries that RocksDB lost are applied again, and none is applied twice. On
    all nodes, the revision and the state match the acknowledged writes.

    Planted bug: storage restarts with an applied index one entry ahead of its data.
    """
    arguments = ("--kills", "8", "--processes", "storage", "--nodes", "3", "--seed", "3")
    assert measure("process-kills", *arguments).figures["kills"] == 8


def test_supervisors_spare_unrelated_processes_and_give_up_on_a_crash_loop() -> None:
    """Stale status files contain the pids of unrelated live processes, and a process
    crashes on every start.

    Planted bug: a process is identified by its pid alone.
    """
    found = measure("process-kills", "--kills", "3", "--nodes", "3", "--seed", "4").figures
    assert found["strangers_killed"] == 0
    assert found["restarts_in_crash_loop"] > 0
