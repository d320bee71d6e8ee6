"""Keys with a TTL expire exactly at their deadline in log time, never earlier, and each entry expires a limited
number.
"""

from __future__ import annotations

import pytest

from tests.kv.memory_store import MemoryStore
from tests.kv.node import Node, as_decoded
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import DONE


def put(key: bytes, ttl_ms: int = 0, value: bytes = b"v") -> commands.Command:
    return commands.put([(key, value)], ttl_ms=ttl_ms)


@pytest.fixture
def node() -> Node:
    return Node()


def test_a_key_lives_until_its_deadline_and_not_longer(node: Node) -> None:
    """Planted bugs: the deadline is compared with `<` instead of `<=`, so the key outlives it; the deadline is 1 ms
    early.
    """
    node.do(put(b"k", 500), at=1_000)
    assert node.store.data[b"k"] == (b"v", 1, 1_500, 0)
    node.entry(at=1_499)
    assert node.value(b"k") == b"v"
    assert node.machine.next_due_ms == 1_500
    node.entry(at=1_500)
    assert node.value(b"k") is None
    assert node.machine.next_due_ms == 0
    assert node.store.events[-1] == (2, 1_500, [b"k", None])
    assert node.store.bookkeeping == {}


def test_due_keys_expire_before_the_entrys_commands_run(node: Node) -> None:
    node.do(put(b"k", 500), at=1_000)
    results = node.entry([1, commands.txn([commands.compare_exists(b"k")], [])], [2, put(b"k")], at=2_000)
    assert results == [[1, DONE, 2, 0, [False, []], False], [2, DONE, 3, 1]]


def test_time_that_goes_back_neither_expires_nor_extends(node: Node) -> None:
    """A new leader's clock may be behind. Log time then stands still until that clock has caught up."""
    node.do(put(b"a", 500), at=1_000)
    node.do(put(b"b", 500), at=200)
    assert [node.store.data[key][2:] for key in (b"a", b"b")] == [(1_500, 0), (1_500, 0)]
    node.entry(at=1_499)
    assert len(node.store.data) == 2
    node.entry(at=1_500)
    assert node.store.data == {}


def test_a_plain_put_clears_the_ttl_and_the_stale_index_does_no_harm(node: Node) -> None:
    """Planted bug: expiry relies on the index alone, and so deletes the overwritten key."""
    node.do(put(b"k", 500), at=1_000)
    node.do(put(b"k", value=b"new"), at=1_001)
    assert node.store.data[b"k"] == (b"new", 2)
    node.entry(at=9_999)
    assert node.store.data[b"k"] == (b"new", 2)
    assert (node.machine.revision, node.machine.next_due_ms, node.store.bookkeeping) == (2, 0, {})


def test_a_later_ttl_replaces_the_earlier(node: Node) -> None:
    node.do(put(b"k", 500), at=1_000)
    node.do(put(b"k", 5_000), at=1_100)
    assert node.machine.next_due_ms == 6_100, "the former deadline is no reason to wake up"
    node.entry(at=2_000)
    assert node.value(b"k") == b"v"
    node.do(put(b"k", 100), at=2_000)
    node.entry(at=2_100)
    assert node.value(b"k") is None
    assert node.store.bookkeeping == {}


def test_a_stale_deadline_before_the_real_one_spares_the_key(node: Node) -> None:
    node.do(put(b"k", 500), at=1_000)
    node.do(put(b"k"))
    node.do(put(b"k", 900), at=1_000)
    node.entry(at=1_500)
    assert node.value(b"k") == b"v"
    node.entry(at=1_900)
    assert node.value(b"k") is None


def test_both_deadlines_of_a_key_in_one_entry_remove_it_once(node: Node) -> None:
    """Planted bug: the event lists the key twice."""
    node.do(put(b"k", 500), at=1_000)
    node.do(put(b"k"))
    node.do(put(b"k", 900), at=1_000)
    node.entry(at=5_000)
    assert node.store.events[-1] == (4, 5_000, [b"k", None])
    assert node.machine.keys_deleted == 1


def test_an_increment_keeps_the_ttl(node: Node) -> None:
    node.do(put(b"n", 500, b"41"), at=1_000)
    node.do(commands.increment(b"n", 1), at=1_400)
    assert node.store.data[b"n"] == (b"42", 2, 1_500, 0)
    node.entry(at=1_500)
    assert node.value(b"n") is None


def test_a_delete_forgets_the_deadline(node: Node) -> None:
    node.do(put(b"k", 500), at=1_000)
    node.do(commands.delete([b"k"]))
    assert (node.store.bookkeeping, node.machine.next_due_ms) == ({}, 0)


def test_expiry_is_bounded_per_entry_and_continues_in_the_next(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: next_due_ms keeps its value from before the expiry. The remaining keys then never trigger an expiry,
    or keys that are already gone do.
    """
    monkeypatch.setattr(limits, "EXPIRIES_PER_ENTRY", 3)
    keys = [b"%d" % number for number in range(8)]
    for number, key in enumerate(keys):
        node.do(put(key, 100 - number), at=1_000)
    left = []
    for _ in range(3):
        assert 0 < node.machine.next_due_ms <= 1_100
        node.entry(at=1_100)
        left.append(len(node.store.data))
    assert left == [5, 2, 0]
    assert node.machine.next_due_ms == 0
    assert [flat[::2] for _, _, flat in node.store.events[-3:]] == [
        [b"7", b"6", b"5"],
        [b"4", b"3", b"2"],
        [b"1", b"0"],
    ], "the most overdue goes first"
    assert [revision for revision, _, _ in node.store.events[-3:]] == [9, 10, 11], "one revision for each entry"


def test_units_expire_atomically_and_the_first_regardless_of_size(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EXPIRIES_PER_ENTRY", 3)
    node.do(commands.lease_grant(1, 100), at=1_000)
    node.do(commands.put([(b"%d" % number, b"") for number in range(5)], lease=1))
    node.do(put(b"early", 99))
    node.entry(at=2_000)
    assert sorted(node.store.data) == [b"0", b"1", b"2", b"3", b"4"], "the lease does not fit behind the key"
    node.entry()
    assert node.store.data == {}, "it is larger than the bound, but the first"


def test_deadlines_survive_a_restart(node: Node) -> None:
    node.do(put(b"k", 500), at=1_000)
    node.restart()
    assert node.machine.next_due_ms == 1_500
    node.entry(at=1_500)
    assert node.value(b"k") is None


def test_a_rolled_back_write_leaves_no_deadline(node: Node) -> None:
    node.do(put(b"k", 500), at=1_000)
    node.machine.begin(2, 1_000)
    node.machine.apply(as_decoded([[1, put(b"x", 10)], [2, commands.delete([b"k"])]]))
    node.machine.revert()
    assert node.machine.next_due_ms == 1_500
    node.entry(at=1_500)
    assert node.value(b"k") is None


def test_the_longest_ttl_does_not_overflow_at_the_latest_log_time(node: Node) -> None:
    """Planted bug: deadlines are limited to 63 bits, so the state machine would crash on every replica."""
    latest = 2**63 - 1
    node.entry(at=latest)
    node.do([commands.PUT, [b"k", b"v"], 2**62, 0])
    node.do([commands.LEASE_GRANT, 1, 2**62])
    node.do([commands.SESSION_OPEN, b"s", 2**62])
    assert node.machine.next_due_ms == latest + 2**62
    assert node.do([commands.PUT, [b"k", b"v"], 2**62 + 1, 0])[0] == 1
    assert rows.expiry(rows.DATA, latest + 2**62, b"k") in node.store.bookkeeping


class CountingStore(MemoryStore):
    rows_listed = 0

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        found = super().rows_in(start, end, limit)
        self.rows_listed += len(found)
        return found


@pytest.mark.long
def test_replaying_a_mass_expiry_in_one_write_takes_linear_time() -> None:
    """After a crash, many entries that expired many keys are replayed at once.

    Planted bug: each search for the next deadline steps through all rows whose deletion is still in the write buffer.
    """
    store = CountingStore()
    node = Node(store)
    count = 16_000
    for first in range(0, count, 1_000):
        node.do(commands.put([(b"%05d" % number, b"v") for number in range(first, first + 1_000)], ttl_ms=1_000))
    machine = node.machine
    store.rows_listed = 0
    while store.rows_listed < 100 * count and 0 < machine.next_due_ms <= 1_000:
        machine.begin(machine.applied_index + 1, 1_000)
    assert store.rows_listed < 4 * count
    machine.write()
    assert store.data == {}


def test_bytes_read_for_expiry_are_limited_per_entry(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: one entry reads a thousand values of 1 MiB; a key or lease that exceeds the limit by itself never
    expires.
    """
    monkeypatch.setattr(limits, "EXPIRED_BYTES_PER_ENTRY", 250)
    for number in range(5):
        node.do(put(b"%d" % number, 1_000, b"v" * 100))
    node.do(put(b"9", 1_001, b"v" * 300))
    node.do(commands.lease_grant(1, 1_002))
    node.do(commands.put([(b"L", b"v" * 400)], lease=1))
    left = []
    while 0 < node.machine.next_due_ms <= 2_000:
        node.entry(at=2_000)
        left.append(len(node.store.data))
    assert left == [5, 3, 2, 1, 0]
