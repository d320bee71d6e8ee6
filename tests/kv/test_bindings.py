"""The cost, in rows read, of changing many keys when some are or were bound to a lease or a TTL."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest

from tests.kv.memory_store import MemoryStore
from tests.kv.node import Node, by_key, by_session
from vaultdb.kv import commands
from vaultdb.kv.machine import DONE

KEYS = 1_000
FEW_ROWS = 30


class CountingStore(MemoryStore):
    """A store that counts the bookkeeping rows that are looked up or returned by range reads."""

    def __init__(self) -> None:
        super().__init__()
        self.rows_seen = 0

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        self.rows_seen += len(keys)
        return super().rows(keys)

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        found = super().rows_in(start, end, limit)
        self.rows_seen += 1 + len(found)
        return found


def name(number: int) -> bytes:
    return b"k%04d" % number


def fill(node: Node) -> None:
    """Put those of the KEYS keys that do not exist yet."""
    node.do(commands.put([(name(number), b"v") for number in range(KEYS) if name(number) not in node.store.data]))


def leased(node: Node, *keys: bytes) -> None:
    node.do(commands.lease_grant(1, 5_000))
    node.do(commands.put([(key, b"v") for key in keys], lease=1))


def revoked(node: Node) -> None:
    leased(node, b"k0500", b"z")
    node.do(commands.lease_revoke(1))


def expired_with_its_lease(node: Node) -> None:
    leased(node, b"k0500", b"z")
    node.entry(at=5_000)


def freed(node: Node) -> None:
    leased(node, b"k0500", b"z")
    node.do(commands.put([(b"k0500", b"v"), (b"z", b"v")]))
    node.do(commands.lease_revoke(1))


def expired(node: Node) -> None:
    node.do(commands.put([(b"k0500", b"v"), (b"z", b"v")], ttl_ms=10))
    node.entry(at=10)


def deleted(node: Node) -> None:
    node.do(commands.put([(b"k0500", b"v"), (b"z", b"v")], ttl_ms=10))
    node.do(commands.delete([b"k0500", b"z"]))


def named(node: Node) -> None:
    """Store one result for a session and one for an idempotency key."""
    node.do(commands.session_open(b"S", 60_000))
    node.do(commands.put([(b"z", b"v")]), once=by_session(b"S", 1))
    node.do(commands.put([(b"z", b"v")]), once=by_key(b"order-1"))


def a_few_are_bound(node: Node) -> None:
    leased(node, b"k0500", b"k0501", b"a", b"z")
    node.do(commands.put([(b"k0502", b"v")], ttl_ms=10**9))


@pytest.mark.parametrize("before", [revoked, expired_with_its_lease, freed, expired, deleted, a_few_are_bound])
def test_range_delete_cost_depends_on_bound_keys_not_removed_keys(before: Callable[[Node], None]) -> None:
    """Promise: deleting many keys needs no lookup for each key, even if a lease or TTL is or was in use.

    Planted bugs: the first lease sets a flag that is never cleared; a row is looked up for each key.
    """
    assert rows_seen_by(before, commands.delete_range(b"k", b"l")) <= FEW_ROWS


@pytest.mark.parametrize("before", [revoked, expired_with_its_lease, expired, deleted, named])
@pytest.mark.parametrize(
    "command",
    [
        commands.delete([name(number) for number in range(KEYS)]),
        commands.txn([], [commands.op_put(name(number), b"w") for number in range(KEYS)]),
    ],
    ids=["delete", "transaction"],
)
def test_removed_bindings_cost_nothing(before: Callable[[Node], None], command: commands.Command) -> None:
    """Promise: once the last lease and TTL are gone, commands cost as little as before the first. Sessions and
    idempotency keys add no cost to other commands.
    """
    assert rows_seen_by(before, command) == 0


def rows_seen_by(before: Callable[[Node], None], command: commands.Command) -> int:
    store = CountingStore()
    node = Node(store)
    before(node)
    fill(node)
    node.entry()
    store.rows_seen = 0
    outcome, _, count, *_ = node.do(command)
    assert (outcome, count) == (DONE, KEYS)
    return store.rows_seen


@pytest.mark.parametrize("is_written", [True, False], ids=["written", "unwritten"])
@pytest.mark.parametrize("bound", [range(100), range(0, 100, 9), range(90, 100), range(1), range(0)], ids=repr)
@pytest.mark.parametrize("removed", [range(100), range(40, 60), range(99, 100), range(0)], ids=repr)
def test_bindings_are_found_in_any_layout(removed: range, bound: range, is_written: bool) -> None:
    """Promise: exactly the remaining bound keys still have bookkeeping rows."""
    node = Node()
    node.do(commands.lease_grant(1, 5_000))
    requests = [[1, commands.put([(name(number), b"v") for number in range(100)])]]
    if bound:
        requests.append([2, commands.put([(name(number), b"v") for number in bound], lease=1)])
    removal = [3, [commands.DELETE_RANGE, name(removed.start), name(removed.stop), 10_000]]
    if is_written:
        node.entry(*requests)
        node.entry(removal)
    else:
        node.entry(*requests, removal)
    left = sorted(set(bound) - set(removed))
    assert sorted(key[2:] for key in node.store.bookkeeping if key.startswith(b"\x02b")) == list(map(name, left))
    assert sorted(key[10:] for key in node.store.bookkeeping if key.startswith(b"\x02m")) == list(map(name, left))
