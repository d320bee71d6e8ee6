"""The removal of deleted collections keeps up with their creation, and a purge waits only for its own key."""

from __future__ import annotations

import itertools
from typing import Any

from bench.chaos.page_owners import page_faults
from tests.kv.node import Node
from vaultdb.btree.links import NAME_BYTES
from vaultdb.kv import commands as c
from vaultdb.kv.encoding import rows
from vaultdb.kv.encoding.pages import ID_BYTES, MARKER
from vaultdb.kv.execution import page_table
from vaultdb.versions import COMMANDS_WITH_KEYED_GARBAGE, NEWEST

BEFORE = NEWEST._replace(commands=COMMANDS_WITH_KEYED_GARBAGE - 1)
KEYS = [b"list%d" % number for number in range(40)]
_ids = itertools.count(1)


def create(key: bytes, pages: int = 1, *, stages: bool = False) -> list[Any]:
    collection, names = next(_ids).to_bytes(ID_BYTES), [number.to_bytes(NAME_BYTES) for number in range(pages)]
    root = collection + pages.to_bytes(4) + b"".join(names)
    op = c.PagesOp(c.PAGES, key, collection, b"", [part for name in names for part in (name, bytes(4))], stages=stages)
    return [1, [c.TXN, [], [op] if stages else [op, c.StoreOp(c.STORE, key, MARKER, root, 0, 0, 0)], []]]


def pages_of(node: Node) -> int:
    assert page_faults(node.store) == []
    return len(node.store.rows_in(rows.PAGES, rows.PAGES_END, 1 << 30))


def churn(node: Node, *, overwrites: bool = False) -> list[int]:
    """Create and remove more collections in each entry than its step removes. Return the pages after each."""
    left = []
    for number in range(1, 6):
        keys = [key + b"/%d" % number for key in KEYS]
        removal = c.put([(key, b"") for key in keys]) if overwrites else c.delete(keys)
        node.entry(*map(create, keys), [2, removal], at=number * page_table.OWNER_CHECK_MS)
        left.append(pages_of(node))
    return left


def test_removal_keeps_up_with_creation() -> None:
    assert churn(Node(in_use=NEWEST)) == [40] * 5


def test_removal_keeps_up_with_overwritten_collections(monkeypatch) -> None:
    monkeypatch.setattr(page_table, "_STEP_OWNERS", 1)
    assert churn(Node(in_use=NEWEST), overwrites=True) == [40, 80, 80, 80, 80]


def test_earlier_versions_remove_only_one_step_in_each_entry() -> None:
    assert churn(Node(in_use=BEFORE)) == [40, 64, 88, 112, 136]


def test_a_small_write_removes_little() -> None:
    node = Node(in_use=NEWEST)
    node.entry(create(b"large", 500), [2, c.delete([b"large"])])
    node.entry(create(b"small"), at=100)
    assert pages_of(node) == 501 - page_table.STEP_PAGES - 16


def test_a_purge_waits_for_its_own_key_and_for_garbage_from_before_the_upgrade() -> None:
    node = Node(in_use=BEFORE)
    node.entry(create(b"old", 10), [2, c.delete([b"old"])])
    node.machine.activate_versions(NEWEST)
    node.entry(create(b"secret", 100), create(b"other", 500), [2, c.delete([b"secret", b"other"])])
    assert [node.do([c.COLLECT, b"secret"])[3] for _ in range(2)] == [True, False]
    assert pages_of(node) == 500


def test_a_purge_removes_the_abandoned_pages_of_its_key() -> None:
    node = Node(in_use=NEWEST)
    node.entry(create(b"secret", 10, stages=True))
    assert node.do([c.COLLECT, b"secret"], at=page_table.RESERVATION_MS)[3] is False
    assert pages_of(node) == 0


def test_the_search_for_overwritten_collections_reads_a_limited_number_of_bytes(monkeypatch) -> None:
    monkeypatch.setattr(page_table, "_STEP_BYTES", 1_000)
    node = Node(in_use=NEWEST)
    node.entry(*map(create, KEYS[:3]))
    node.do(c.put([(key, bytes(1_001)) for key in KEYS[:3]]))
    for step in range(1, 6):
        node.entry(at=step * page_table.OWNER_CHECK_MS)
        assert sum(rows.owner(key) in node.store.bookkeeping for key in KEYS) == max(0, 3 - step)
    assert pages_of(node) == 0
