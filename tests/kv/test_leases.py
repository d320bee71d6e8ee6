"""Leases: groups of keys that expire together."""

from __future__ import annotations

import pytest

from tests.kv.node import Node
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import DONE


@pytest.fixture
def node() -> Node:
    return Node()


def put(*keys: bytes, lease: int = 0) -> commands.Command:
    return commands.put([(key, b"v") for key in keys], lease=lease)


def rows_left(node: Node) -> dict[bytes, bytes]:
    """Return the bookkeeping rows, except for counters that are 0."""
    return {key: row for key, row in node.store.bookkeeping.items() if int.from_bytes(row, "big") or key[1:2] != b"c"}


def test_revoking_removes_all_keys_in_one_revision(node: Node) -> None:
    assert node.do(commands.lease_grant(1, 5_000)) == [DONE, 0, 0, 5_000, False], "a lease alone is no change of data"
    node.do(put(b"a", b"b", lease=1))
    node.do(put(b"c"))
    node.do(commands.txn([], [commands.op_put(b"d", b"v", lease=1)]))
    assert node.do(commands.lease_revoke(1)) == [DONE, 4, 3]
    assert node.store.events[-1] == (4, 0, [b"a", None, b"b", None, b"d", None])
    assert sorted(node.store.data) == [b"c"]
    assert rows_left(node) == {}


def test_a_lease_expires_at_its_deadline_with_all_its_keys(node: Node) -> None:
    node.do(commands.lease_grant(1, 500), at=1_000)
    node.do(put(b"a", b"b", lease=1), at=1_200)
    node.entry(at=1_499)
    assert len(node.store.data) == 2
    node.entry(at=1_500)
    assert node.store.data == {}
    assert node.store.events[-1] == (2, 1_500, [b"a", None, b"b", None])
    assert (rows_left(node), node.machine.next_due_ms) == ({}, 0)


def test_plain_puts_leave_one_stale_row_at_most(node: Node) -> None:
    """Planted bug: every put with a TTL leaves a row behind until that TTL would have expired."""
    node.do(commands.lease_grant(1, 5_000))
    for number in range(50):
        node.do(commands.put([(b"k", b"v")], ttl_ms=10**9 + number), at=number)
        node.do(put(b"k"))
        node.do(put(b"k", lease=1))
        node.do(put(b"k"))
    assert sum(row.startswith((b"\x03d", b"\x02m")) for row in node.store.bookkeeping) == 1


def test_a_keepalive_extends_only_its_own_lease(node: Node) -> None:
    """Planted bug: a keep-alive extends the deadline of another lease."""
    node.do(commands.lease_grant(1, 500), at=1_000)
    node.do(commands.lease_grant(2, 500), at=1_000)
    node.do(put(b"a", lease=1))
    node.do(put(b"b", lease=2))
    assert node.do(commands.lease_keep(1), at=1_400) == [DONE, 2, 0, 500, False]
    assert node.machine.next_due_ms == 1_500
    node.entry(at=1_500)
    assert sorted(node.store.data) == [b"a"]
    assert node.machine.next_due_ms == 1_900
    node.entry(at=1_900)
    assert node.store.data == {}


def test_a_lease_without_keys_expires_without_a_revision(node: Node) -> None:
    node.do(commands.lease_grant(1, 500), at=1_000)
    node.entry(at=1_500)
    assert (node.machine.revision, node.store.events, rows_left(node)) == (0, [], {})


@pytest.mark.parametrize(
    "command",
    [
        commands.lease_keep(9),
        commands.lease_revoke(9),
        put(b"a", b"b", lease=9),
        commands.txn([], [commands.op_put(b"a", b"v"), commands.op_put(b"b", b"v", lease=9)]),
    ],
    ids=repr,
)
def test_a_command_with_a_missing_lease_changes_nothing(node: Node, command: commands.Command) -> None:
    assert node.code(command) == "lease_not_found"
    assert node.store.bookkeeping == {}


def test_a_lease_id_can_be_granted_again_only_after_the_lease_ends(node: Node) -> None:
    node.do(commands.lease_grant(1, 500), at=1_000)
    assert node.code(commands.lease_grant(1, 9_000)) == "lease_exists"
    node.do(put(b"a", lease=1))
    node.entry(at=1_500)
    assert node.code(commands.lease_keep(1)) == "lease_not_found"
    node.do(commands.lease_grant(1, 500))
    assert node.do(commands.lease_revoke(1)) == [DONE, 2, 0], "the keys of the former lease were its own"


@pytest.mark.parametrize("otherwise", [put(b"a"), commands.delete([b"a"]), put(b"a", lease=2)], ids=repr)
def test_a_key_that_left_the_lease_survives_it(node: Node, otherwise: commands.Command) -> None:
    """Planted bug: a revoke relies on the member rows alone."""
    node.do(commands.lease_grant(1, 5_000))
    node.do(commands.lease_grant(2, 5_000))
    node.do(put(b"a", b"b", lease=1))
    node.do(otherwise)
    node.do(put(b"a", lease=2))
    assert node.do(commands.lease_revoke(1))[2] == 1
    assert sorted(node.store.data) == [b"a"]
    node.do(commands.lease_revoke(2))
    assert rows_left(node) == {}


def test_increments_keep_the_lease(node: Node) -> None:
    node.do(commands.lease_grant(1, 5_000))
    node.do(put(b"x", lease=1))
    node.do(commands.put([(b"n", b"1")], lease=1))
    node.do(commands.increment(b"n", 1))
    assert node.store.data[b"n"] == (b"2", 3, 0, 1)
    assert node.do(commands.lease_revoke(1))[2] == 2


def test_a_full_lease_accepts_only_keys_that_it_already_has(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEASE_KEYS_MAX", 3)
    node.do(commands.lease_grant(1, 5_000))
    node.do(put(b"a", b"b", b"c", lease=1))
    assert node.code(put(b"d", lease=1)) == "lease_full"
    assert node.code(commands.txn([], [commands.op_put(b"free", b"v"), commands.op_put(b"d", b"v", lease=1)])) == (
        "lease_full"
    )
    assert node.do(put(b"c", b"b", lease=1))[0] == DONE
    swap = commands.txn([], [commands.op_put(b"a", b"v"), commands.op_put(b"d", b"v", lease=1)])
    assert node.do(swap)[0] == DONE, "one goes as one comes"
    assert node.code(put(b"a", lease=1)) == "lease_full"


def test_keys_detached_by_plain_puts_do_not_keep_a_lease_full(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the stale member rows that plain puts leave behind count towards the limit forever."""
    monkeypatch.setattr(limits, "LEASE_KEYS_MAX", 3)
    node.do(commands.lease_grant(1, 5_000))
    node.do(put(b"a", b"b", b"c", lease=1))
    node.do(put(b"a", b"b"))
    assert node.code(put(b"d", b"e", b"f", lease=1)) == "lease_full"
    assert node.do(put(b"b", b"d", lease=1))[0] == DONE
    assert node.do(commands.lease_revoke(1))[2] == 3
    assert sorted(node.store.data) == [b"a"]
    assert rows_left(node) == {}


def test_the_names_of_a_leases_keys_fit_in_one_event(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "COMMAND_BYTES_MAX", 100)
    node.do(commands.lease_grant(1, 5_000))
    node.do([commands.PUT, [b"a" * 60, b"", b"b" * 40, b""], 0, 1])
    assert node.code([commands.PUT, [b"c", b""], 0, 1]) == "lease_full"


def test_there_is_a_limit_on_leases(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEASES_MAX", 2)
    node.do(commands.lease_grant(1, 500), at=1_000)
    node.do(commands.lease_grant(2, 5_000))
    assert node.code(commands.lease_grant(3, 5_000)) == "too_many"
    assert node.do(commands.lease_grant(3, 5_000), at=1_500)[0] == DONE, "the first has expired"


def test_leases_survive_a_restart(node: Node) -> None:
    """Planted bug: a new state machine does not check for existing lease members, so deletes leave their rows
    behind.
    """
    node.do(commands.lease_grant(1, 5_000))
    node.do(put(b"a", b"b", lease=1))
    node.restart()
    node.do(commands.delete([b"a"]))
    assert node.do(commands.lease_revoke(1)) == [DONE, 3, 1]
    assert rows_left(node) == {}


def test_the_values_of_a_lease_have_a_limit(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The values are read when the lease ends, so their total size is limited.

    Planted bugs: there is no limit; a key is counted again on every put; keys that were deleted, or detached by a plain
    put, still count.
    """
    monkeypatch.setattr(limits, "LEASE_VALUE_BYTES_MAX", 100)
    node.do(commands.lease_grant(1, 5_000))
    for size in (50, 10, 60, 40):
        node.do(commands.put([(b"a", b"v" * size)], lease=1))
    node.do(commands.put([(b"b", b"v" * 60)], lease=1))
    assert node.code(commands.put([(b"c", b"v")], lease=1)) == "lease_full"
    assert node.code(commands.put([(b"a", b"v" * 41)], lease=1)) == "lease_full"
    swap = commands.txn([], [commands.op_delete(b"b"), commands.op_put(b"c", b"v" * 60, lease=1)], [])
    assert node.do(swap)[0] == DONE
    node.do(commands.put([(b"c", b"plain" * 100)]))
    assert node.do(commands.put([(b"d", b"v" * 60)], lease=1))[0] == DONE, "c, which was freed, does not count"
    assert node.do(commands.lease_revoke(1))[2] == 2
    assert rows_left(node) == {}


def test_a_leases_total_is_the_sum_over_its_keys(node: Node) -> None:
    """Planted bug: the members' sizes are not written if their sum is unchanged."""
    node.do(commands.lease_grant(1, 5_000))
    for sizes in ((3, 5), (5, 3), (1, 1)):
        pairs = [(b"a", b"v" * sizes[0]), (b"b", b"v" * sizes[1])]
        node.do(commands.put(pairs, lease=1))
        lease = rows.parse_lease(node.store.bookkeeping[rows.lease(1)])
        members = [rows.parse_number(node.store.bookkeeping[rows.member(1, key)]) for key in (b"a", b"b")]
        assert (tuple(members), lease.keys, lease.value_bytes) == (sizes, 2, sum(sizes))
    node.do(commands.delete([b"a"]))
    assert rows.parse_lease(node.store.bookkeeping[rows.lease(1)])[2:] == (1, 1, 1)
