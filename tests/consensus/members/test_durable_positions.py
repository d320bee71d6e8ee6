"""Tests that acknowledged log positions reveal an old copy of a disk, and never implicate a healthy node."""

from __future__ import annotations

import random

import pytest

from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.peers.format import Sender

DISK, OTHER_DISK = (1 << 64) - 1, 5
FIRST, SECOND, THIRD = 11, 12, 13


def sender(instance_id: int, term: int, index: int, log_id: int = DISK) -> Sender:
    return Sender("local", "", 1, log_id, instance_id, term, index)


def table() -> PositionTable:
    durable_positions = PositionTable()
    durable_positions.record(DISK, FIRST, 3, 100)
    return durable_positions


def test_a_process_that_starts_below_a_known_position_runs_on_an_old_copy() -> None:
    durable_positions = table()
    assert durable_positions.is_ahead_of(sender(SECOND, 3, 99))
    assert durable_positions.is_ahead_of(sender(SECOND, 2, 500))
    assert not durable_positions.is_ahead_of(sender(SECOND, 3, 100))


def test_a_log_shortened_by_a_later_term_is_not_an_old_copy() -> None:
    """Planted bug: comparing only the index, which excludes every node whose log tail was overwritten."""
    assert not table().is_ahead_of(sender(SECOND, 4, 60))


def test_a_process_is_not_compared_with_its_own_later_positions() -> None:
    """Planted bug: comparing a running process's start position with the positions that it has acknowledged since."""
    durable_positions = table()
    durable_positions.record(DISK, FIRST, 3, 50)
    assert not durable_positions.is_ahead_of(sender(FIRST, 0, 0))


def test_another_disk_has_no_position() -> None:
    assert not table().is_ahead_of(sender(SECOND, 0, 0, OTHER_DISK))


def test_positions_only_grow_regardless_of_source_and_order() -> None:
    rows = [(DISK, FIRST, 3, 100), (DISK, FIRST, 3, 40), (DISK, SECOND, 3, 120), (DISK, SECOND, 4, 10)]
    for seed in range(20):
        durable_positions = PositionTable()
        durable_positions.merge(random.Random(seed).sample(rows, len(rows)))
        assert durable_positions.rows() == [(DISK, SECOND, 4, 10)]


def test_notes_are_reloaded_with_the_process_that_reported_each_position() -> None:
    """Planted bug: not storing the instance id. A peer that is still running started below its recorded position."""
    durable_positions = PositionTable(table().notes())
    assert durable_positions.rows() == table().rows()
    assert not durable_positions.is_ahead_of(sender(FIRST, 0, 0))
    assert durable_positions.is_ahead_of(sender(THIRD, 3, 99))


@pytest.mark.parametrize(
    "notes", [b"", b"\xc1", b"\x92\x63\x90", b"\x92\x01\x91\x01", b"\x92\x01\x91\x94\x01\x02\x03\xa1x"]
)
def test_notes_of_another_release_are_ignored(notes: bytes) -> None:
    assert PositionTable(notes).rows() == []


def test_only_changes_are_persisted_and_former_members_are_forgotten() -> None:
    durable_positions = table()
    assert durable_positions.is_changed
    durable_positions.notes()
    durable_positions.record(DISK, FIRST, 3, 100)
    assert not durable_positions.is_changed
    durable_positions.retain({OTHER_DISK})
    assert durable_positions.is_changed
    assert durable_positions.rows() == []
