"""Every revision records the leader's wall-clock time, and the recorded time never goes back."""

from __future__ import annotations

import pytest

from tests.kv.memory_store import MemoryStore
from tests.kv.node import as_decoded
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import StateMachine


class Node:
    """A replica that applies entries with given timestamps and clock offsets."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.machine = StateMachine(self.store)

    def entry(self, stamp_ms: int, behind_ms: int | None = None, *, ttl_ms: int = 0, writes: bool = True) -> None:
        self.machine.begin(self.machine.applied_index + 1, stamp_ms, behind_ms)
        if writes:
            self.machine.apply(as_decoded([[1, commands.put([(b"k%d" % self.machine.revision, b"")], ttl_ms=ttl_ms)]]))

    def times(self) -> list[int]:
        """Return the recorded time of every revision, or 0 where none was recorded."""
        self.machine.write()
        kept = sorted(
            (int.from_bytes(key[rows.TIME_REVISION_AT :], "big"), rows.parse_time(value))
            for key, value in self.store.bookkeeping.items()
            if key.startswith(rows.time_from(0)[: rows.TIME_REVISION_AT])
        )
        found = []
        for revision, clock_ms, _ in self.store.events:
            before = [row for first, row in kept if first <= revision]
            found.append(before[-1].recorded_ms(clock_ms) if before else 0)
        return found


def test_a_revision_has_the_time_of_its_entry() -> None:
    node = Node()
    node.entry(10)
    node.entry(20, 1_000)
    node.entry(30)
    node.entry(40, -5)
    assert node.times() == [0, 1_020, 1_030, 1_030]


def test_recorded_time_stands_still_when_a_clock_is_set_back() -> None:
    """Planted bug: a new leader whose clock is behind gives later revisions earlier times."""
    node = Node()
    node.entry(100, 1_000)
    node.entry(200, 500)
    node.entry(400)
    node.entry(900)
    node.entry(901, 400)
    assert node.times() == [1_100, 1_100, 1_100, 1_400, 1_400]


def test_keys_expiring_in_the_first_entry_after_downtime_get_the_new_time() -> None:
    """Planted bug: the new clock offset is recorded after the expiry, which then appears to predate the downtime."""
    node = Node()
    node.entry(100, 0, ttl_ms=50)
    node.entry(200, 86_400_000, writes=False)
    assert node.times() == [100, 86_400_200]


def test_the_rows_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLOCK_OFFSETS_MAX", 3)
    node = Node()
    for number in range(6):
        node.entry(number, 100 * number)
    assert node.times() == [0, 0, 0, 303, 404, 505]
    assert sum(key[:2] == b"\x02t" for key in node.store.bookkeeping) == 3


def test_entries_that_change_nothing_take_no_room() -> None:
    node = Node()
    for number in range(6):
        node.entry(number, 100 * number, writes=False)
    node.entry(6)
    assert node.times() == [506]
    assert sum(key[:2] == b"\x02t" for key in node.store.bookkeeping) == 1


def test_recorded_time_is_the_same_after_a_restart_and_on_replay() -> None:
    node = Node()
    node.entry(1, 100)
    node.machine.write()
    node.entry(2, 200)
    node.machine.revert()
    node.machine = StateMachine(node.store)
    node.entry(2, 200)
    node.entry(3)
    assert node.times() == [101, 202, 203]
