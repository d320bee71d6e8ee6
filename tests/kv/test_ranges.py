"""A transaction can check that a range of keys is unchanged."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.kv.node import Node
from vaultdb import limits
from vaultdb.errors import TooLarge
from vaultdb.kv import commands as c
from vaultdb.kv.machine import DONE, REFUSED
from vaultdb.versions import NEWEST

KEYS = st.sampled_from([b"a", b"b", b"b1", b"b2", b"c"])
WRITES = st.lists(KEYS.map(lambda key: c.put([(key, b"v")])) | KEYS.map(lambda key: c.delete([key])), max_size=5)


def check(start: bytes, end: bytes, count: int, revision: int) -> c.Txn:
    return c.txn([c.compare_range(start, end, count, revision)], [c.op_get(b"other")])


@given(WRITES, WRITES, WRITES)
def test_it_holds_if_and_only_if_a_scan_would_find_the_same(before: Any, stored: Any, unwritten: Any) -> None:
    node = Node(in_use=NEWEST)

    def scan() -> dict[bytes, Any]:
        return {key: found for key, found in node.store.data.items() if b"b" <= key < b"c"}

    node.entry(*enumerate(before))
    seen, revision = scan(), node.machine.revision
    node.entry(*enumerate(stored))
    *_, result = node.entry(*enumerate([*unwritten, check(b"b", b"c", len(seen), revision)]))
    assert result[4][0] is (scan() == seen)


def test_expiry_is_a_change_but_renewals_and_internal_keys_are_not() -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"a", b"")], ttl_ms=10))
    node.do([c.PUT, [limits.TOKENS_KEY, b""]])
    node.do(c.txn([], [c.op_expire(b"a", 20)]))
    assert [node.do(check(b"", b"", 1, 1), at=at)[3][0] for at in (19, 20)] == [True, False]


@pytest.mark.long
def test_the_largest_comparison_fits_into_an_entry() -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"a%05d" % number, b"v" * 400) for number in range(c.RANGE_KEYS_MAX)]))
    full, empty = c.compare_range(b"a", b"b", c.RANGE_KEYS_MAX, 1), c.compare_range(b"b", b"c", 0, 1)
    assert node.do(c.txn([full, *[empty] * (c.RANGES_MAX - 1)], []))[3][0]
    for compares in ([empty] * (c.RANGES_MAX + 1), [full, c.compare_range(b"b", b"c", 1, 1)]):
        with pytest.raises(TooLarge, match="the limit is"):
            c.txn(compares, [])


@pytest.mark.parametrize(("keys", "size", "fitting"), [(0, 0, 256), (5_000, 0, 6), (5, limits.MIB, 3)])
def test_ranges_keys_and_values_are_charged_to_the_entry(keys: int, size: int, fitting: int) -> None:
    node = Node(in_use=NEWEST)
    node.entry(*[[0, c.put([(b"%d" % number, b"v" * size)])] for number in range(keys)])
    *done, failed = node.entry(*enumerate([check(b"", b"", keys, keys)] * (fitting + 1)))
    assert {result[1] for result in done} == {DONE}
    assert failed[4][0] == "too_much_at_once"


@pytest.mark.parametrize("version", [6, 7])
def test_a_change_of_any_key_of_a_long_range_is_noticed(version: int) -> None:
    """Planted bug: the last key of each chunk is skipped."""
    node, keys = Node(in_use=NEWEST._replace(commands=version)), [b"%03d" % number for number in range(120)]
    node.do(c.put([(key, b"") for key in keys]))
    for revision, key in enumerate(keys, start=1):
        assert node.do(check(b"", key, revision - 1, revision))[3][0]
        node.do(c.put([(key, b"")]))
        assert not node.do(check(b"", b"", len(keys), revision))[3][0]


@pytest.mark.parametrize(("count", "revision"), [(399, 400), (401, 400), (400, 0), (3, 400)])
def test_failing_comparisons_are_charged_for_the_values_that_they_pass(
    count: int, revision: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RocksDB reads a value in order to list its key."""
    node, value, listed = Node(in_use=NEWEST), bytes(limits.MIB), []
    node.entry(*[[0, c.put([(b"%03d" % number, value)])] for number in range(400)])
    keys_in = node.store.keys_in
    monkeypatch.setattr(node.store, "keys_in", lambda *span: listed.extend(found := keys_in(*span)) or found)
    node.entry([0, c.delete([b"000"])], *enumerate([check(b"", b"", count, revision)] * 50))
    assert 0 < len(listed) <= 64


def test_version_6_does_not_charge_the_values_of_a_range_with_another_count() -> None:
    node = Node(in_use=NEWEST._replace(commands=6))
    node.entry(*[[0, c.put([(b"%d" % number, bytes(limits.MIB))])] for number in range(20)])
    assert {result[4][0] for result in node.entry(*enumerate([check(b"", b"", 19, 20)] * 50))} == {False}


@pytest.mark.parametrize("operand", [None, [b"", 0], ["", 0, 0], [b"", -1, 0], [b"", 0, None], [b"", 0, 0, 0]])
def test_a_malformed_comparison_is_refused(operand: Any) -> None:
    assert Node(in_use=NEWEST).do([c.TXN, [[b"", c.RANGE, c.EQUAL, operand]], [], []])[0] == REFUSED


@pytest.mark.parametrize("version", [6, NEWEST.commands])
def test_a_reversed_range_has_no_keys(version: int) -> None:
    node = Node(in_use=NEWEST._replace(commands=version))
    node.do(c.put([(b"b", b"")]))
    for count in (0, 1):
        assert node.do([c.TXN, [[b"c", c.RANGE, c.EQUAL, [b"a", count, 1]]], [], []])[3][0] is (count == 0)
