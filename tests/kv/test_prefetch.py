"""Keys that transactions expect to be missing are looked up together, which never changes a result."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from tests.kv.memory_store import MemoryStore
from tests.kv.node import Node
from vaultdb.kv import commands
from vaultdb.kv.machine import REFUSED, Versioned
from vaultdb.kv.state.overlay import READ_KEYS

KEYS = [b"%d" % number for number in range(5 * READ_KEYS)]


class LoggingStore(MemoryStore):
    def __init__(self) -> None:
        super().__init__()
        self.lookups: list[int] = []
        """The number of keys in each lookup."""

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        self.lookups.append(len(keys))
        return super().read(keys)

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        self.lookups.append(len(keys))
        return super().existing(keys)


def create(node: Node, keys: Sequence[bytes]) -> list[bool]:
    """Try to create each key, all in one entry, and return which attempts succeeded."""
    txns = [commands.txn([commands.compare_exists(key, False)], [commands.op_put(key, b"v")]) for key in keys]
    return [result[4][0] for result in node.entry(*enumerate(txns))]


def test_a_key_is_created_only_once() -> None:
    node = Node()
    assert create(node, [b"a", b"b", b"a"]) == [True, True, False]
    assert node.do(commands.txn([], [commands.op_get(b"a")]))[3] == [True, [[b"v", 1]]]
    assert create(node, [b"c", b"b", b"c"]) == [True, False, False]


def test_missing_keys_share_lookups_and_stored_keys_stop_that_until_the_next_write() -> None:
    node = Node(store := LoggingStore())
    node.do(commands.put([(key, b"v") for key in KEYS]))
    assert not any(create(node, KEYS))
    assert store.lookups == [READ_KEYS] + [1] * len(KEYS)
    store.lookups.clear()
    assert all(create(node, [b"new" + key for key in KEYS]))
    assert store.lookups == [READ_KEYS] * 5


@pytest.mark.parametrize(
    "compares", [1, b"x", {"a": 1}, [None], [[]], [b"abcd"], [[b"k", [], 0, 0]], [[[], commands.EXISTS, 0, False]]]
)
def test_malformed_comparisons_are_refused(compares: Any) -> None:
    request = [1, [commands.TXN, compares, [], []]]
    assert [result[1] for result in Node().entry(request, request)] == [REFUSED] * 2
