"""Pieces change no key, ASSEMBLE executes them as one transaction, and nothing stays behind."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kv.node import Node, by_key
from vaultdb import limits
from vaultdb.kv import commands as c
from vaultdb.kv.encoding import rows
from vaultdb.kv.execution.pieces import UPLOAD_MS
from vaultdb.kv.failures import ANSWER_TOO_LARGE, RESERVATION_ENDED, TOO_MUCH_AT_ONCE
from vaultdb.kv.store import DONE, FAILED, REFUSED
from vaultdb.kv.waiting.turns import hash_keys
from vaultdb.kv.write_set import write_set
from vaultdb.versions import COMMANDS_WITH_PIECES, NEWEST
from vaultdb.wire.codec import pack

TXN = c.txn([c.compare_revision(b"a", 0)], [c.op_put(b"a", b"1"), c.op_put(b"b", b"2")])


def in_pieces(transaction: Any = TXN, letter: bytes = b"x") -> list[Any]:
    name, packed = letter * c.UPLOAD_NAME_BYTES, pack(transaction)
    parts = [hash_keys([b"a", b"b"]), packed[:5], packed[5:9], packed[9:]]
    return [*[[c.PIECE, name, number, part] for number, part in enumerate(parts)], [c.ASSEMBLE, name, len(parts)]]


def staged(node: Node, *arguments: Any) -> Any:
    """Send the pieces, and return the ASSEMBLE."""
    *pieces, join = in_pieces(*arguments)
    for piece in pieces:
        assert node.do(piece) == [DONE, node.machine.revision, 0]
    return join


def left_behind(node: Node) -> set[bytes]:
    return set(node.store.bookkeeping) - {rows.FORMAT, rows.count(rows.ASSEMBLIES)}


@pytest.fixture
def node() -> Node:
    return Node(in_use=NEWEST)


@pytest.mark.parametrize("sent", range(5))
def test_a_restart_between_any_two_pieces_loses_nothing(node: Node, sent: int) -> None:
    for position, command in enumerate(in_pieces()):
        assert (node.store.data, node.store.events) == ({}, [])
        if position == sent:
            node = Node(node.store.copy())
        result = node.do(command)
    assert result == [DONE, 1, 2, [True, [None, None]], False]
    assert (node.store.events, left_behind(node)) == ([(1, 0, [b"a", b"1", b"b", b"2"])], set())


@pytest.mark.parametrize("sent", range(1, 5))
def test_an_upload_that_stops_at_any_piece_is_removed(node: Node, sent: int) -> None:
    for position, command in enumerate(in_pieces()[:sent]):
        node.do(command, at=position * (UPLOAD_MS - 1))
    node = Node(node.store.copy())
    assert node.machine.next_due_ms == node.machine.clock_ms + UPLOAD_MS
    node.entry(at=node.machine.next_due_ms)
    assert {node.code(command) for command in in_pieces()[sent:]} == {RESERVATION_ENDED}
    assert (node.store.data, left_behind(node)) == ({}, set())


def test_the_comparisons_are_made_at_the_join(node: Node) -> None:
    join = staged(node)
    node.do(c.put([(b"a", b"other")]))
    assert node.do(join) == [DONE, 1, 0, [False, []], False]
    assert (node.code(join), left_behind(node)) == (RESERVATION_ENDED, set())


def test_a_join_that_directly_follows_another_is_refused_with_its_group(node: Node) -> None:
    first, second = staged(node), staged(node, c.txn([], [c.op_put(b"c", b"")]), b"y")
    group = [True, [2, second], [3, c.delete([b"a"])], False]
    results = node.entry([1, first], *group, [4, c.increment(b"n", 1)])
    assert [result[1] for result in results] == [DONE, FAILED, FAILED, DONE]
    assert results[1][4][0] == results[2][4][0] == TOO_MUCH_AT_ONCE
    assert [result[1] for result in node.entry(*group)] == [DONE, DONE]


def test_a_join_has_a_read_budget_of_its_own(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 100)
    monkeypatch.setattr(limits, "LARGE_TXN_BYTES_MAX", 1_000)
    node.do(c.put([(b"a", bytes(1_000)), (b"b", bytes(1_000))]))
    assert node.code(staged(node, c.txn([], [c.op_delete(b"a"), c.op_delete(b"b")]))) == ANSWER_TOO_LARGE
    results = node.entry([1, staged(node, c.txn([], [c.op_delete(b"a")]))], [2, c.increment(b"n", 1)])
    assert [result[1:4] for result in results] == [[DONE, 2, 1], [DONE, 3, 1]]


def test_a_purge_removes_the_uploads_that_have_its_key(node: Node) -> None:
    join = staged(node)
    node.do([c.COLLECT, b"other"])
    assert left_behind(node)
    node.do([c.COLLECT, b"b"])
    assert (left_behind(node), node.code(join)) == (set(), RESERVATION_ENDED)


@pytest.mark.parametrize("content", [[c.PUT, [b"a", b"1"]], [c.TXN, [], [[99, b"a"]], []], in_pieces()[-1], b"x" * 9])
def test_pieces_must_hold_a_valid_transaction(node: Node, content: Any) -> None:
    assert (node.code(staged(node, content)), left_behind(node)) == (RESERVATION_ENDED, set())


def test_pieces_need_the_upgrade() -> None:
    node = Node(in_use=NEWEST._replace(commands=COMMANDS_WITH_PIECES - 1))
    assert ({node.do(command)[0] for command in in_pieces()}, left_behind(node)) == ({REFUSED}, set())


def test_read_leases_wait_for_a_join_but_not_for_a_piece() -> None:
    piece, *_, join = in_pieces()
    assert (write_set([[1, piece]]), write_set([[1, join]])) == (([], []), None)


@pytest.mark.parametrize("packed", [b"\xc1", pack(TXN)[:-1], pack(TXN) + b"\x00"], ids=["invalid", "short", "long"])
def test_pieces_that_cannot_be_decoded_change_nothing(node: Node, packed: bytes) -> None:
    name = bytes(c.UPLOAD_NAME_BYTES)
    for number, piece in enumerate([hash_keys([b"a"]), packed]):
        assert node.do([c.PIECE, name, number, piece])[0] == DONE
    assert (node.code([c.ASSEMBLE, name, 2]), left_behind(node)) == (RESERVATION_ENDED, set())


def test_a_repeated_assemble_gets_the_original_reply(node: Node) -> None:
    assemble = staged(node)
    first, second = [node.do(assemble, once=by_key(b"once")) for _ in range(2)]
    assert (first[0], second) == (DONE, [*first[:-1], True])
