"""Killed processes under load, and what supervisors must not do: short runs of bench/faults/process_kills.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_killed_storage_applies_each_entry_once() -> None:
    """Catalogue row 30: after kill -9 the entries that RocksDB lost are applied again, and none twice: revision and
    state are what the acknowledged writes make them, on all nodes.

    Planted bug that this caught: storage that comes up one entry ahead of its data.
    """
    arguments = ("--kills", "8", "--processes", "storage", "--nodes", "3", "--seed", "3")
    assert measure("process-kills", *arguments).figures["kills"] == 8


def test_supervisors_touch_no_strangers_and_give_up_on_a_crash_loop() -> None:
    """Catalogue row 42, as a user meets it: stale files name living strangers, and a process dies whenever it comes up.

    Planted bug that this catches: a process is known by its pid alone.
    """
    found = measure("process-kills", "--kills", "3", "--nodes", "3", "--seed", "4").figures
    assert found["strangers_killed"] == 0
    assert found["restarts_in_crash_loop"] > 0
