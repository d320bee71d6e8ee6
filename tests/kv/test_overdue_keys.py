"""An overdue key expires before a write uses it, unless that write is of the holder that has deferred it."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from tests.kv.node import Node, by_key
from tests.kv.test_deferred_expiry import LOST, READ, held, node_with_key
from tests.kv.test_page_table import create, pages_of
from tests.kv.test_pieces import in_pieces
from vaultdb import limits
from vaultdb.api.model.holds import with_hold
from vaultdb.kv import commands as c
from vaultdb.kv.store import TTL_EXPIRED
from vaultdb.versions import NEWEST

ADD = c.increment(b"k", 5)
WRITES = {
    "increment": ([ADD], b"5"),
    "transaction": ([c.txn([], [ADD])], b"5"),
    "pieces": (in_pieces(c.txn([], [ADD])), b"5"),
    "lock": ([c.txn([c.compare_exists(b"k", False)], [c.op_put(b"k", b"me")])], b"me"),
    "another holder": ([with_hold(c.txn([READ], [ADD]), 2)], None),
    "renewal": ([c.txn([], [c.op_expire(b"k", 9_000)])], None),
    "validation": ([c.txn([READ], [])], None),
    "range": ([c.txn([c.compare_range(b"k", b"l", 1, 1)], [c.op_put(b"k", b"seen")])], None),
    "delete": ([c.delete([b"k"])], None),
    "delete range": ([c.delete_range(b"k", b"l")], None),
}


def overdue(cause: str, version: int = NEWEST.commands) -> Node:
    """Return a node whose next entry does not remove the key, if its time is 100."""
    node = node_with_key(version)
    earlier = c.put([(b"%d" % number, b"") for number in range(limits.EXPIRIES_PER_ENTRY)], ttl_ms=99)
    node.do(held(READ, LOST) if cause == "deferral" else earlier)
    node.restart()
    return node


def has_expired(node: Node) -> bool:
    return (100, [b"k", None], TTL_EXPIRED) in [event[1:] for event in node.store.events]


@pytest.mark.parametrize("cause", ["deferral", "backlog"])
@pytest.mark.parametrize("name", WRITES)
def test_a_write_finds_no_key_after_the_upgrade(cause: str, name: str) -> None:
    (commands, value), old, new = WRITES[name], overdue(cause, 9), overdue(cause)
    for node in (old, new):
        node.entry("author", *enumerate(commands), at=100)
    assert (has_expired(old), has_expired(new)) == (False, True)
    new.entry(at=5_000)
    assert (new.value(b"k"), new.machine.next_due_ms) == (value, 0)


@pytest.mark.parametrize("cause", ["deferral", "backlog"])
def test_reads_staged_pages_and_blind_puts_expire_nothing(cause: str) -> None:
    node, (_, staging) = overdue(cause), create(b"k", stages=True)
    staging[1] = [READ]
    read = [1, c.txn([], [c.op_get(b"k")]), by_key(b"read")]
    found, *_ = node.entry(read, [2, staging], [3, c.put([(b"k", b"2")])], [4, ADD], at=100)
    node.entry(at=5_000)
    assert (found[4], has_expired(node), node.value(b"k")) == ([True, [[b"1", 1]]], False, b"7")


def test_a_holder_is_exempt_only_for_what_it_has_deferred_and_until_it_commits() -> None:
    commit = with_hold(c.txn([READ], [ADD]), 1)
    for cause, body in ("deferral", [True, [6]]), ("backlog", [False, []]):
        assert [result[4] for result in overdue(cause).entry([1, commit], [2, ADD], at=100)] == [body, 5]


def test_the_pages_of_an_overdue_collection_are_removed() -> None:
    node = Node(in_use=NEWEST)
    node.entry(create(b"k", 3), [2, c.txn([], [c.op_expire(b"k", 100)])], [3, held(READ, LOST)])
    node.do(ADD, at=100)
    node.entry(at=200)
    assert (node.value(b"k"), pages_of(node)) == (b"5", 0)


@pytest.mark.parametrize("version", [9, NEWEST.commands])
def test_writes_do_not_search_the_index_while_no_key_is_overdue(version: int) -> None:
    node, keys = Node(in_use=NEWEST._replace(commands=version)), [b"a", b"b", b"c"]
    node.do(c.put([(key, b"") for key in keys], ttl_ms=100))
    with patch.object(node.store, "rows_in", wraps=node.store.rows_in) as search:
        node.entry(*enumerate(c.txn([], [c.op_expire(key, 200)]) for key in keys))
    assert search.call_count == 0
