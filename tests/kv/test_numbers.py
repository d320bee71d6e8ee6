"""Transactions compare and add decimal numbers exactly."""

from __future__ import annotations

from decimal import Decimal
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.kv.node import Node, by_key
from vaultdb import decimals
from vaultdb.errors import BadRequest
from vaultdb.kv import commands as c
from vaultdb.kv.machine import REFUSED
from vaultdb.versions import COMMANDS_WITH_NUMBERS, COMMANDS_WITH_RANGES, NEWEST

RELATIONS = (c.EQUAL, c.NOT_EQUAL, c.LESS, c.GREATER, c.LESS_OR_EQUAL, c.GREATER_OR_EQUAL)
NUMBERS = st.one_of(
    st.integers(-(10**40), 10**40),
    st.floats(allow_nan=False, allow_infinity=False),
    st.decimals(-1000, 1000, places=35),
    st.sampled_from(["1.50", "1.5", "15e-1", "-0", "0.0", "+1", ".5", "5.", "007", "1E+3"]),
).map(str)
NOT_NUMBERS = [b"", b"x", b" 1", b"1\n", b"1,5", b"1_000", b"NaN", b"inf", b"0x10", b".", b"1e", b"1e99999", b"\xff"]
NOT_NUMBERS += ["٥".encode(), b'"5"', b"1" * (decimals.BYTES_MAX + 1)]


def order_if(relation: int, number: bytes) -> c.Command:
    return c.txn([c.compare_number(b"k", number, relation)], [c.op_put(b"then", b"")], [c.op_put(b"else", b"")])


def outcomes(node: Node, number: bytes) -> list[bool]:
    return [node.do(order_if(relation, number))[3][0] for relation in RELATIONS]


@given(NUMBERS, NUMBERS)
def test_numbers_compare_like_fractions(stored: str, operand: str) -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"k", stored.encode())]))
    left, right = Fraction(Decimal(stored)), Fraction(Decimal(operand))
    assert outcomes(node, operand.encode()) == [
        left == right,
        left != right,
        left < right,
        left > right,
        left <= right,
        left >= right,
    ]


def test_digits_beyond_floating_point_count() -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"k", b"1." + b"0" * 100 + b"1")]))
    assert outcomes(node, b"1") == [False, True, False, True, False, True]


def test_a_missing_key_satisfies_only_not_equal() -> None:
    assert outcomes(Node(in_use=NEWEST), b"0") == [False, True, False, False, False, False]


@pytest.mark.parametrize("text", NOT_NUMBERS, ids=range(len(NOT_NUMBERS)))
def test_non_numeric_text_is_invalid_as_operand_and_as_value(text: bytes) -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"k", text)]))
    assert node.code(order_if(c.LESS, b"500")) == "not_a_number"
    assert node.code(c.increment(b"k", b"0.5")) == "not_a_number"
    assert node.do([c.INCREMENT, b"n", text, None, None])[0] == REFUSED
    assert node.do([c.INCREMENT, b"n", b"1", None, text])[0] == REFUSED
    with pytest.raises(BadRequest, match=r"must be a decimal number|exceeds 512 characters"):
        c.increment(b"k", text)
    with pytest.raises(BadRequest, match="not a decimal number"):
        c.compare_number(b"k", text)
    assert node.do([c.TXN, [[b"k", c.NUMBER, c.LESS, text]], [], []])[0] == REFUSED


def test_numeric_comparison_is_refused_until_the_cluster_is_upgraded() -> None:
    """Nodes of the previous release refuse the comparison, so all nodes must."""
    node = Node(in_use=NEWEST._replace(commands=COMMANDS_WITH_NUMBERS - 1))
    assert node.do(order_if(c.NOT_EQUAL, b"1")) == [REFUSED, 0, 0]


@given(NUMBERS, NUMBERS)
def test_a_decimal_sum_is_exact_or_fails(stored: str, delta: str) -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"k", stored.encode())]))
    total = node.do(c.increment(b"k", delta.encode()))[3]
    if isinstance(total, str):
        assert Fraction(total) == Fraction(Decimal(stored)) + Fraction(Decimal(delta))
        assert node.value(b"k") == total.encode()
    else:
        assert total[0] == "out_of_range"
        assert len(f"{Decimal(stored):f}{Decimal(delta):f}") > decimals.BYTES_MAX


@pytest.mark.parametrize("stored", [b"1e9999", b"1e-9999", b"9" * decimals.BYTES_MAX], ids=["large", "small", "long"])
def test_a_decimal_sum_is_never_rounded(stored: bytes) -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"k", stored)]))
    assert node.code(c.increment(b"k", b"1")) == "out_of_range"


def test_a_decimal_increment_keeps_its_bounds_and_the_ttl_and_happens_once() -> None:
    node = Node(in_use=NEWEST)
    node.do(c.put([(b"k", b"0.10")], ttl_ms=50))
    for _ in range(2):
        assert node.do(c.increment(b"k", b"0.2", b"0.3", b"0.3"), once=by_key(b"a"))[3] == "0.30"
    assert node.code(c.increment(b"k", b"1e-40", None, b"0.3")) == "out_of_range"
    assert node.code(c.increment(b"k", b"-0.31", 0)) == "out_of_range"
    assert node.code(c.increment(b"k", 1)) == "not_a_number"
    node.entry(at=50)
    assert node.value(b"k") is None


def test_only_the_additions_of_version_6_are_refused_before_the_upgrade() -> None:
    node = Node(in_use=NEWEST._replace(commands=COMMANDS_WITH_RANGES - 1))
    for command in (
        order_if(c.LESS_OR_EQUAL, b"1"),
        c.txn([c.compare_revision(b"k", 0, c.GREATER_OR_EQUAL)], [c.append(b"t", b"")]),
        c.txn([c.compare_range(b"a", b"b", 0, 0)], [c.op_get(b"k")]),
        c.increment(b"k", b"1"),
        c.txn([], [c.op_get(b"k")], [c.increment(b"k", 1, b"0.5")]),
    ):
        assert node.do(command) == [REFUSED, 0, 0]
    for command in (order_if(c.LESS, b"1"), c.increment(b"k", 1), c.append(b"t", b"")):
        assert node.do(command)[0] != REFUSED
