"""Renewing a TTL keeps the value's revision, and adds nothing to the history."""

from __future__ import annotations

import pytest

from tests.kv.node import Node
from vaultdb.kv import commands as c
from vaultdb.kv.machine import DONE, REFUSED
from vaultdb.versions import NEWEST


@pytest.fixture
def node() -> Node:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"k", b"v")], ttl_ms=100), at=1_000)
    return node


def expire(ttl_ms: int, key: bytes = b"k") -> c.Command:
    return c.txn([], [c.op_expire(key, ttl_ms)])


def test_a_renewal_extends_the_ttl_without_changing_the_key(node: Node) -> None:
    assert node.do(expire(100), at=1_050) == [DONE, 1, 0, [True, [1]], False]
    node.entry(at=1_149)
    assert node.store.data[b"k"] == (b"v", 1, 1_150, 0)
    assert (node.store.at.revision, len(node.store.events)) == (1, 1)
    node.entry(at=1_150)
    assert node.store.data == {}


def test_a_renewal_can_make_a_key_permanent(node: Node) -> None:
    node.do(expire(0))
    assert (node.store.data[b"k"], node.machine.next_due_ms) == ((b"v", 1), 0)


def test_a_missing_key_stays_missing(node: Node) -> None:
    assert node.do(expire(100, b"none")) == [DONE, 1, 0, [True, [0]], False]
    assert list(node.store.data) == [b"k"]


def test_a_renewal_detaches_the_key_from_its_lease(node: Node) -> None:
    node.do(c.lease_grant(7, 50))
    node.do(c.put([(b"leased", b"v")], lease=7))
    node.do(expire(500, b"leased"))
    node.entry(at=1_100)
    assert list(node.store.data) == [b"leased"]


def test_a_write_combined_with_a_renewal_is_a_change(node: Node) -> None:
    node.do(c.txn([], [c.op_put(b"a", b"1"), c.op_expire(b"a", 50), c.op_expire(b"k", 50)]))
    assert node.store.data == {b"a": (b"1", 2, 1_050, 0), b"k": (b"v", 1, 1_050, 0)}
    assert node.store.events[-1][2] == [b"a", b"1"]


def test_a_comparison_detects_a_changed_ttl(node: Node) -> None:
    """Planted bug: a transaction that read the TTL before a concurrent renewal writes the old TTL back."""
    command = [c.TXN, [[b"k", c.STATE, c.EQUAL, [1, 1_100, 0]]], [c.op_get(b"k")], []]
    assert node.do(command)[3][0]
    node.do(expire(100), at=1_010)
    assert not node.do(command)[3][0]


def test_renewals_are_refused_until_the_cluster_is_upgraded() -> None:
    node = Node()
    node.do(c.put([(b"k", b"v")]))
    assert node.do(expire(100)) == [REFUSED, 1, 0]
    assert node.do([c.TXN, [[b"k", c.STATE, c.EQUAL, [1]]], [], []]) == [REFUSED, 1, 0]
