"""A holder that has lost a key defers the expiry of its other keys, within bounds."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.kv.node import Node
from vaultdb.api.model.holds import with_hold
from vaultdb.kv import commands as c
from vaultdb.kv.encoding import rows
from vaultdb.versions import NEWEST

READ, LOST = c.compare_revision(b"k", 1), c.compare_revision(b"gone", 1)


def held(*compares: c.Compare, may_write: Callable[[bytes], bool] = bool) -> c.Txn:
    return with_hold(c.txn(compares, [c.op_put(b"other", b"")]), 1, may_write)


def node_with_key(version: int = NEWEST.commands) -> Node:
    node = Node(in_use=NEWEST._replace(commands=version))
    node.do([c.PUT, [b"k", b"1"], 100, 0])
    return node


def expires_at(node: Node, time_ms: int) -> bool:
    node.restart()
    node.entry(at=time_ms - 1)
    existed = node.value(b"k") is not None
    node.entry(at=time_ms)
    return existed and node.value(b"k") is None and rows.binding(b"k") not in node.store.bookkeeping


@pytest.mark.parametrize(
    ("commands", "time_ms"),
    [
        pytest.param([held(READ, LOST)], 1_050, id="deferred"),
        pytest.param([with_hold(c.txn([LOST], [c.op_delete(b"k")]), 1)], 1_050, id="to be deleted"),
        pytest.param([held(READ, LOST), held(READ)], 100, id="committed"),
        pytest.param([held(READ, LOST), c.increment(b"k", 1)], 100, id="written"),
        pytest.param([held(READ, LOST), [c.PUT, [b"k", b""], 2_000, 0], held(READ, LOST)], 2_050, id="not due"),
        pytest.param([held(c.compare_revision(b"k", 7))], 100, id="an ordinary conflict"),
        pytest.param([held(c.compare_revision(b"k", 0), LOST)], 100, id="waiting for a lock"),
        pytest.param([held(READ, LOST, may_write=b"k".__ne__)], 100, id="may only read"),
        pytest.param([c.lease_grant(5, 500), [c.PUT, [b"k", b""], 0, 5], held(READ, LOST)], 550, id="lease"),
    ],
)
@pytest.mark.parametrize("version", [9, NEWEST.commands])
def test_the_time_of_expiry(commands: list[c.Command], time_ms: int, version: int) -> None:
    node = node_with_key(version)
    node.entry(*enumerate(commands), at=50)
    assert expires_at(node, time_ms)


@pytest.mark.parametrize(
    ("number", "hold_ms", "commits", "time_ms"),
    [(1, 0, False, 100), (1, 900, True, 100), (1, 2_000, False, 2_050), (1, 9_000, False, 4_050), (2, 0, False, 1_000)],
    ids=["released", "committed without the key", "renewed", "renewed for too long", "another hold"],
)
def test_a_deferral_ends_with_its_hold(number: int, hold_ms: int, commits: bool, time_ms: int) -> None:
    node, hold = node_with_key(), c.Compare(b"k", c.HOLD, c.EQUAL, c.HoldOperand(0, number, hold_ms))
    node.do(held(READ, LOST))
    node.do(c.txn([hold, *[c.compare_revision(b"gone", 0)] * commits], []), at=50)
    assert expires_at(node, time_ms)
    assert not node.machine.next_due_ms
    assert not any(row.startswith(rows.DEFERRALS) for row in node.store.bookkeeping)


def test_repeated_deferrals_end_30_s_after_the_deadline() -> None:
    node = node_with_key()
    for time_ms in range(0, 30_100, 500):
        node.do(held(READ, LOST), at=time_ms)
    assert expires_at(node, 30_100)


def test_a_plain_put_removes_a_deferred_deadline() -> None:
    node = node_with_key()
    for time_ms, command in enumerate((held(READ, LOST), c.put([(b"k", b"new")]), held(READ, LOST), held(READ))):
        node.do(command, at=time_ms)
    node.entry(at=60_000)
    assert (node.value(b"k"), node.machine.next_due_ms) == (b"new", 0)


def test_deferral_needs_the_upgrade() -> None:
    node = node_with_key(8)
    node.do(held(READ, LOST))
    assert expires_at(node, 100)
