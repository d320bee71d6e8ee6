"""Once the keys from `write_set` are marked, a read lease never accepts a value that an entry has changed."""

from __future__ import annotations

import pytest
from hypothesis import given, settings

from tests.kv.node import Node, as_decoded
from tests.kv.test_model import COMMANDS, MALFORMED
from vaultdb.kv import commands as c
from vaultdb.kv.write_set import write_set
from vaultdb.versions import NEWEST
from vaultdb.wire.lease import SharedLease

FALSE = [b"a", c.EXISTS, c.EQUAL, False]


def hidden_changes(command, elapsed_ms=0):
    """Return the keys that `command` changes although the lease accepts their old values."""
    node = Node(in_use=NEWEST)
    node.do([c.LEASE_GRANT, 1, 400], at=1)
    for setup in ([c.PUT, [b"a", b"x", b"n", b"1"]], [c.PUT, [b"b", b"1"], 5, 0], [c.PUT, [b"c", b"1"], 0, 1]):
        node.do(setup, at=1)
    before, index = dict(node.store.data), node.machine.applied_index
    lease = SharedLease(bytearray(4096))
    if (written := write_set(as_decoded(["author", [1, command]]))) is None:
        lease.mark_all(index + 1)
    else:
        keys, bounds = written
        lease.mark(keys, index + 1)
        if bounds:
            lease.mark_range(*bounds, index + 1)
    node.do(command, at=1 + elapsed_ms)
    changed = [key for key in before.keys() | node.store.data.keys() if before.get(key) != node.store.data.get(key)]
    return [key for key in changed if lease.are_current([key], [before.get(key)], index)]


@settings(max_examples=150, deadline=None, derandomize=True)
@given(COMMANDS | MALFORMED)
def test_no_command_changes_a_key_that_the_lease_accepts(command) -> None:
    assert hidden_changes(command, elapsed_ms=10) == []


def test_reads_leases_and_sessions_mark_no_keys() -> None:
    commands = [[c.TXN, [FALSE], [[c.GET, b"a"]], []], [c.LEASE_KEEP, 1], [c.SESSION_KEEP, b"S"], [c.PUT, [b"k", b"v"]]]
    assert write_set([[1, command] for command in commands]) == ([b"k"], [])


def test_appends_mark_no_keys() -> None:
    append = [c.APPEND, b"t/", b"v", 0]
    txn = [c.TXN, [], [append, [c.LAST, b"t/"], [c.PUT, b"k", b"v"]], []]
    assert write_set([[1, append], [2, txn]]) == ([b"k"], [])


@pytest.mark.parametrize("fields", [[], [b"a"], [b"a", 5, 1], ["a", b"b", 1]])
def test_a_malformed_range_may_change_any_key(fields) -> None:
    assert write_set([[1, [c.DELETE_RANGE, *fields]]]) is None


@pytest.mark.parametrize("requests", [None, 5, [5], [[1]], [[1, []]], [[1, [c.PUT, 5]]], [[1, [c.DELETE, [5]]]]])
def test_a_malformed_proposal_may_change_any_key(requests) -> None:
    assert write_set(requests) is None
