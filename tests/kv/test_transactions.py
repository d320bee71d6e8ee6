"""Transactions, increments and range deletes: atomic commands that read before they write."""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.kv.memory_store import MemoryStore
from tests.kv.node import Node, as_decoded
from vaultdb import limits
from vaultdb.kv import commands, machine
from vaultdb.kv.commands import EQUAL, GREATER, LESS, NOT_EQUAL
from vaultdb.kv.machine import DONE, FAILED, StateMachine


@pytest.fixture
def node() -> Node:
    """A node with a=1 at revision 1, and b=2 at revision 2."""
    node = Node()
    node.do(commands.put([(b"a", b"1")]))
    node.do(commands.put([(b"b", b"2")]))
    return node


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (commands.compare_revision(b"a", 1), True),
        (commands.compare_revision(b"a", 2), False),
        (commands.compare_revision(b"a", 2, NOT_EQUAL), True),
        (commands.compare_revision(b"a", 2, LESS), True),
        (commands.compare_revision(b"a", 1, LESS), False),
        (commands.compare_revision(b"a", 0, GREATER), True),
        (commands.compare_revision(b"a", 1, GREATER), False),
        (commands.compare_revision(b"none", 0), True),
        (commands.compare_revision(b"none", 1, LESS), True),
        (commands.compare_value(b"a", b"1"), True),
        (commands.compare_value(b"a", b"10"), False),
        (commands.compare_value(b"a", b"10", LESS), True),
        (commands.compare_value(b"a", b"0\xff", GREATER), True),
        (commands.compare_value(b"none", b"", EQUAL), False),
        (commands.compare_value(b"none", b"", NOT_EQUAL), True),
        (commands.compare_value(b"none", b"z", LESS), False),
        (commands.compare_value(b"none", b"", GREATER), False),
        (commands.compare_exists(b"a"), True),
        (commands.compare_exists(b"a", False), False),
        (commands.compare_exists(b"none"), False),
        (commands.compare_exists(b"none", False), True),
    ],
    ids=repr,
)
def test_comparisons(node: Node, compare: commands.Compare, holds: bool) -> None:
    command = commands.txn([compare], [commands.op_put(b"then", b"")], [commands.op_put(b"else", b"")])
    assert node.do(command) == [DONE, 3, 1, [holds, [None]], False]
    assert (node.value(b"then"), node.value(b"else")) == ((b"", None) if holds else (None, b""))


def test_all_comparisons_must_hold(node: Node) -> None:
    pair = [commands.compare_exists(b"a"), commands.compare_exists(b"none")]
    assert node.do(commands.txn(pair, [commands.op_get(b"a")])) == [DONE, 2, 0, [False, []], False]
    assert node.do(commands.txn([], [commands.op_get(b"a")])) == [DONE, 2, 0, [True, [[b"1", 1]]], False]


def test_a_transaction_sees_its_own_writes_and_is_one_revision(node: Node) -> None:
    """Planted bug: operations read the state from before the transaction."""
    command = commands.txn(
        [],
        [
            commands.op_put(b"n", b"5"),
            commands.op_get(b"n"),
            commands.op_increment(b"n", 2),
            commands.op_delete(b"a"),
            commands.op_delete(b"a"),
            commands.op_get(b"a"),
            commands.op_get(b"b"),
        ],
    )
    results = [None, [b"5", 3], 7, 1, 0, None, [b"2", 2]]
    assert node.do(command) == [DONE, 3, 2, [True, results], False]
    assert node.store.data == {b"n": (b"7", 3), b"b": (b"2", 2)}
    assert node.store.events[-1] == (3, 0, [b"n", b"7", b"a", None]), "each key once, with what is left of it"


@pytest.mark.parametrize(
    ("failing", "code"),
    [
        (commands.op_increment(b"text", 1), "not_a_number"),
        (commands.op_increment(b"a", 2**63 - 1), "out_of_range"),
        (commands.op_put(b"c", b"v", lease=9), "lease_not_found"),
        (commands.op_get(b"large"), "answer_too_large"),
    ],
    ids=repr,
)
def test_a_failing_op_fails_the_whole_transaction(
    node: Node, failing: commands.Op, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: each operation is written separately, so those before the failing one take effect."""
    monkeypatch.setattr(limits, "TXN_READ_BYTES_MAX", 9)
    node.do(commands.put([(b"text", b"text"), (b"large", b"0123456789")]))
    rows = dict(node.store.bookkeeping)
    before = [commands.op_put(b"new", b"v", ttl_ms=5), commands.op_delete(b"b"), commands.op_increment(b"a", 1)]
    assert node.code(commands.txn([], [*before, failing, commands.op_put(b"behind", b"")])) == code
    assert (node.store.bookkeeping, node.machine.next_due_ms) == (rows, 0)


def test_reads_and_failed_comparisons_create_no_revision(node: Node) -> None:
    for command in (
        commands.txn([], [commands.op_get(b"a"), commands.op_delete(b"none")]),
        commands.txn([commands.compare_exists(b"none")], [commands.op_put(b"x", b"")]),
    ):
        assert node.do(command)[1:3] == [2, 0]
    assert len(node.store.events) == 2


def test_a_write_undone_within_its_transaction_still_creates_a_revision(node: Node) -> None:
    """The transaction's reads have returned that revision, so no other command may reuse it."""
    ops = [commands.op_put(b"x", b""), commands.op_get(b"x"), commands.op_delete(b"x")]
    assert node.do(commands.txn([], ops)) == [DONE, 3, 1, [True, [None, [b"", 3], 1]], False]
    assert node.store.events[-1] == (3, 0, [b"x", None])


def test_the_last_op_on_a_key_determines_its_ttl_and_lease(node: Node) -> None:
    node.do(commands.lease_grant(1, 5_000), at=1_000)
    ops = [
        commands.op_put(b"x", b"", lease=1),
        commands.op_put(b"x", b"", ttl_ms=50),
        commands.op_put(b"y", b"", ttl_ms=50),
        commands.op_put(b"y", b""),
        commands.op_put(b"z", b"1", ttl_ms=70),
        commands.op_increment(b"z", 1),
    ]
    node.do(commands.txn([], ops))
    assert node.store.data[b"x"][2:] == (1_050, 0)
    assert node.store.data[b"y"][2:] == ()
    assert node.store.data[b"z"] == (b"2", 3, 1_070, 0)
    node.entry(at=1_050)
    assert sorted(node.store.data) == [b"a", b"b", b"y", b"z"]


@pytest.mark.parametrize(
    ("stored", "arguments", "value"),
    [
        (None, (5,), b"5"),
        (b"7", (-9,), b"-2"),
        (b"-2", (2,), b"0"),
        (b"007", (1,), b"8"),
        (b"-0", (0,), b"0"),
        (b"1", (2**63 - 2,), b"%d" % (2**63 - 1)),
        (b"-1", (-(2**63) + 1,), b"%d" % -(2**63)),
        (b"5", (5, None, 10), b"10"),
        (b"5", (-5, 0), b"0"),
        (b"200", (-150, None, 100), b"50"),
    ],
    ids=repr,
)
def test_increments(node: Node, stored: bytes | None, arguments: tuple[Any, ...], value: bytes) -> None:
    if stored is not None:
        node.do(commands.put([(b"n", stored)]))
    outcome, revision, count, body, _ = node.do(commands.increment(b"n", *arguments))
    assert (outcome, revision, count, body) == (DONE, node.machine.revision, 1, int(value))
    assert node.value(b"n") == value


@pytest.mark.parametrize(
    ("stored", "arguments", "code"),
    [
        (b"", (1,), "not_a_number"),
        (b"-", (1,), "not_a_number"),
        (b"+1", (1,), "not_a_number"),
        (b" 1", (1,), "not_a_number"),
        (b"1_000", (1,), "not_a_number"),
        (b"1.5", (1,), "not_a_number"),
        ("\u0661".encode(), (1,), "not_a_number"),
        (b"9" * 5_000, (1,), "not_a_number"),
        (b"%d" % 2**63, (-1,), "not_a_number"),
        (b"%d" % (2**63 - 1), (1,), "out_of_range"),
        (b"%d" % -(2**63), (-1,), "out_of_range"),
        (b"10", (1, None, 10), "out_of_range"),
        (b"0", (-1, 0), "out_of_range"),
        (b"200", (-50, None, 100), "out_of_range"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_increments_that_fail_change_nothing(node: Node, stored: bytes, arguments: tuple[Any, ...], code: str) -> None:
    node.do(commands.put([(b"n", stored)]))
    assert node.code(commands.increment(b"n", *arguments)) == code


def test_a_range_is_deleted_in_one_revision_and_in_key_order(node: Node) -> None:
    node.do(commands.put([(b"p%d" % number, b"") for number in range(5)]))
    assert node.do(commands.delete_range(b"p", b"q", 3)) == [DONE, 4, 3, True, False]
    assert node.store.events[-1] == (4, 0, [b"p0", None, b"p1", None, b"p2", None])
    assert node.do(commands.delete_range(b"p", b"q", 3)) == [DONE, 5, 2, False, False]
    assert node.do(commands.delete_range(b"p", b"q", 3)) == [DONE, 5, 0, False, False]
    assert node.do(commands.delete_range(b"", b"", 9)) == [DONE, 6, 2, False, False]
    assert node.store.data == {}


def test_a_range_of_exactly_the_limit_reports_no_more_keys(node: Node) -> None:
    assert node.do(commands.delete_range(b"a", b"", 2)) == [DONE, 3, 2, False, False]


def test_a_range_includes_buffered_writes(node: Node) -> None:
    """Planted bug: the range is read only from the store."""
    results = node.entry(
        [1, commands.put([(b"aa", b""), (b"c", b"")])],
        [2, commands.delete([b"a"])],
        [3, commands.delete_range(b"a", b"c", 2)],
        [4, commands.delete_range(b"", b"", 9)],
    )
    assert results[2:] == [[3, DONE, 5, 2, False, False], [4, DONE, 6, 1, False, False]]
    assert node.store.data == {}
    assert [flat[::2] for _, _, flat in node.store.events[-2:]] == [[b"aa", b"b"], [b"c"]]


def test_the_names_of_a_deleted_range_fit_in_one_event(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "COMMAND_BYTES_MAX", 100)
    for number in range(3):
        node.do(commands.put([(b"x%d" % number + b"k" * 38, b"")]))
    assert node.do(commands.delete_range(b"x", b"", 9))[2:4] == [2, True]


def test_a_deleted_range_unbinds_its_keys(node: Node) -> None:
    node.do(commands.lease_grant(1, 5_000))
    node.do(commands.put([(b"p1", b"")], lease=1))
    node.do(commands.put([(b"p2", b"")], ttl_ms=9))
    node.do(commands.delete_range(b"p", b"q"))
    assert node.machine.next_due_ms == 5_000
    assert not [key for key in node.store.bookkeeping if key.startswith((b"\x02m", b"\x03d"))]


def test_an_empty_range_deletes_nothing(node: Node) -> None:
    assert node.do([commands.DELETE_RANGE, b"b", b"a", 5]) == [DONE, 2, 0, False, False]


def test_reads_of_one_transaction_have_a_limit(node: Node) -> None:
    """Every result must fit in a message. This tests the limit and one byte more."""
    node.do(commands.put([(b"large", bytes(limits.VALUE_BYTES_MAX))]))
    reads = [commands.op_get(b"large")] * (limits.TXN_READ_BYTES_MAX // limits.VALUE_BYTES_MAX)
    assert node.do(commands.txn([], reads))[0] == DONE
    assert node.do(commands.txn([], [*reads, commands.op_get(b"a")]))[0] == FAILED


def test_get_revision_returns_the_revision_without_the_value(node: Node) -> None:
    """Promise: the revision that makes a conditional write fail is reported however large its value is, even in a
    result that is stored for retries.

    Planted bug: GET_REVISION returns the value.
    """
    node.do(commands.put([(b"large", bytes(limits.VALUE_BYTES_MAX))]))
    ops = [
        commands.op_get_revision(b"large"),
        commands.op_get_revision(b"none"),
        commands.op_put(b"none", b""),
        commands.op_get_revision(b"none"),
        commands.op_delete(b"a"),
        commands.op_get_revision(b"a"),
    ]
    assert node.do(commands.txn([], ops)) == [DONE, 4, 2, [True, [3, 0, None, 4, 1, 0]], False]
    reads = [commands.op_get_revision(b"large")] * 1_000
    assert node.do(commands.txn([], reads), once=[0, b"key", bytes(16)])[3] == [True, [3] * 1_000]


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(20))
def test_the_fast_path_for_many_puts_gives_the_same_result(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """Promise: replicas with and without the fast path agree, including their bookkeeping rows and their history."""
    rng = random.Random(seed)

    def puts() -> Any:
        ops = [
            commands.op_put(rng.choice((b"a", b"b", b"c")), b"%d" % rng.randrange(9))
            for _ in range(rng.randrange(1, 5))
        ]
        odd: list[Any] = [
            [commands.DELETE, b"a"],
            [True, b"a", b"x"],
            [commands.PUT, b"", b""],
            [commands.PUT, b"a", 5],
            7,
        ]
        odd += [commands.op_put(b"a", b"x", ttl_ms=50), (1, b"a", b"b"), [1, b"a", "b"], [], b"abc"]
        return [commands.TXN, [], ops if rng.random() < 0.7 else [*ops, rng.choice(odd)], []]

    requests = []
    for number in range(60):
        dedup_key = [[1, b"s", rng.randrange(1, 40), 1, b"f" * 16]] if rng.random() < 0.3 else []
        other = [commands.session_open(b"s", 10_000), commands.put([(b"b", b"x")], ttl_ms=40), commands.delete([b"a"])]
        requests.append([number, rng.choice(other) if rng.random() < 0.2 else puts(), *dedup_key])

    def run() -> tuple[Any, ...]:
        store = MemoryStore()
        replica = StateMachine(store)
        results = []
        for index, request in enumerate(requests, 1):
            replica.begin(index, 10 * index)
            results.append(replica.apply(as_decoded([request])))
            replica.write()
        return results, store.data, store.bookkeeping, store.events, store.at

    short = run()
    monkeypatch.setattr(machine, "match_put_only_txn", lambda _: None)
    assert short == run()


def test_the_failure_of_a_conditional_write_names_no_list_of_operations(node: Node) -> None:
    add = commands.op_increment(b"counter", -1, 0)
    for otherwise in ([], [commands.op_get_revision(b"counter")]):
        code, message, _ = node.do(commands.txn([], [add], otherwise))[3]
        assert (code, "then[0]" in message) == ("out_of_range", not otherwise)
