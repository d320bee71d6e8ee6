"""Appends in the state machine. test_model.py mixes them with all other commands."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kv.node import Node, by_key, by_session
from vaultdb import limits
from vaultdb.errors import BadRequest, TooLarge
from vaultdb.kv import commands, machine
from vaultdb.kv.commands import APPEND, entry_key
from vaultdb.kv.machine import DONE, REFUSED
from vaultdb.kv.state import overlay
from vaultdb.versions import NEWEST

TAPE = b"t/"
ONE = commands.append(TAPE, b"v")


@pytest.fixture
def node() -> Node:
    return Node(in_use=NEWEST)


def append(node: Node, prefix: bytes = TAPE, **options: Any) -> int:
    outcome, _, count, number, _ = node.do(commands.append(prefix, b"v"), **options)
    assert (outcome, count, node.value(entry_key(prefix, number))) == (DONE, 1, b"v")
    return int(number)


def transact(node: Node, *operations: commands.Op) -> list[Any]:
    _, _, _, (_, results), _ = node.do(commands.txn([], operations))
    return list(results)


def put_entries(node: Node, *numbers: int) -> None:
    node.do(commands.put((entry_key(TAPE, number), b"put") for number in numbers))


def test_each_prefix_counts_from_one(node: Node) -> None:
    assert [append(node), append(node), append(node, b"t/0"), append(node, b"t"), append(node)] == [1, 2, 1, 1, 3]
    assert node.store.events[0][2] == [b"t/00000000000000000001", b"v"]


def test_the_counter_survives_deletes_expiry_and_restarts(node: Node) -> None:
    """Planted bug: the counter is not stored, so that numbers follow the highest entry."""
    node.do(commands.append(TAPE, b"v", ttl_ms=10))
    node.entry(at=10)
    assert not node.store.data
    assert append(node) == 2
    node.do(commands.delete_range(b"", b""))
    node.restart()
    assert transact(node, commands.op_last(TAPE)) == [2]
    assert append(node) == 3


def test_a_failed_transaction_uses_no_number(node: Node) -> None:
    assert node.code(commands.txn([], [ONE, commands.increment(b"n", 1, maximum=0)])) == "out_of_range"
    node.do(commands.txn([commands.compare_exists(b"n")], [ONE]))
    assert transact(node, ONE, commands.op_last(TAPE), ONE) == [1, 1, 2]
    assert append(node) == 3


def test_a_retry_gets_the_same_number(node: Node) -> None:
    assert [append(node, once=by_key(b"a")), append(node), append(node, once=by_key(b"a"))] == [1, 2, 1]


@pytest.mark.parametrize("numbers", [(1, 2, 3), (700, 702), tuple(range(5, 500, 3)), (1, limits.TAPE_NUMBER_MAX - 1)])
def test_an_imported_tape_continues_after_its_highest_entry(node: Node, numbers: tuple[int, ...]) -> None:
    put_entries(node, *numbers)
    others = (entry_key(TAPE, 2) + b"/note", entry_key(TAPE, 900) + b"0", b"t/0001", b"t/x", b"t/" + b"9" * 20)
    node.do(commands.put((key, b"") for key in others))
    assert transact(node, commands.op_last(TAPE)) == [numbers[-1]]
    assert append(node) == numbers[-1] + 1


def test_an_append_never_overwrites_a_key(node: Node) -> None:
    append(node)
    put_entries(node, 3, 4)
    assert [append(node), append(node)] == [2, 5]
    put_entries(node, 8)
    assert transact(node, commands.op_put(entry_key(TAPE, 6), b"put"), ONE, ONE) == [None, 7, 9]
    assert [node.value(entry_key(TAPE, number)) for number in (3, 4, 6, 8)] == [b"put"] * 4


def test_a_busy_tape_notices_keys_that_are_put_in_its_way(node: Node) -> None:
    """Planted bugs: a write does not advance the known end of a tape; unwritten keys are not checked."""
    assert [append(node), append(node), append(node)] == [1, 2, 3]
    put_entries(node, 4)
    assert [append(node), append(node)] == [5, 6]
    node.entry([1, commands.put([(entry_key(TAPE, 7), b"put")])], [2, ONE])
    assert [node.value(entry_key(TAPE, number)) for number in (4, 7, 8)] == [b"put", b"put", b"v"]


def test_a_long_run_accepts_any_prefix(node: Node) -> None:
    append(node, b"%d%")
    node.entry(*[[7, commands.append(b"%d%", b"")]] * 20)
    assert list(node.store.data) == [entry_key(b"%d%", number) for number in range(1, 22)]


def test_tape_numbers_have_an_upper_limit(node: Node) -> None:
    put_entries(node, limits.TAPE_NUMBER_MAX)
    assert node.code(ONE) == "out_of_range"


def test_searches_count_against_the_limits_of_an_entry(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    put_entries(node, 1)
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 100 * limits.KIB)
    assert node.code(commands.txn([], [commands.op_last(TAPE)] * 3)) == "answer_too_large"


def test_the_prefix_leaves_room_for_the_number() -> None:
    longest = b"p" * limits.TAPE_PREFIX_BYTES_MAX
    assert len(entry_key(commands.append(longest, b"").prefix, limits.TAPE_NUMBER_MAX)) == limits.KEY_BYTES_MAX
    with pytest.raises(TooLarge, match="room for the entry number"):
        commands.append(longest + b"p", b"")
    with pytest.raises(BadRequest, match="prefix is empty"):
        commands.op_last(b"")


def test_a_cluster_that_is_not_upgraded_refuses_tapes() -> None:
    node = Node(in_use=NEWEST._replace(commands=4))
    node.do(commands.session_open(b"S", 80_000))
    for command in (ONE, commands.txn([], [commands.op_get(b"a")], [ONE]), commands.txn([], [commands.op_last(TAPE)])):
        assert [node.do(command)[0], node.do(command, once=by_session(b"S", 1))[0]] == [REFUSED, REFUSED]


ODD_COMMANDS: list[Any] = [
    ONE,
    commands.append(b"u/", b""),
    commands.append(b"new/", b""),
    commands.append(TAPE, b"", ttl_ms=5),
    commands.put([(entry_key(TAPE, 5), b"put")]),
    [APPEND, TAPE, b"v", False],
    [APPEND, TAPE, "v", 0],
    [APPEND, b"", b"v", 0],
    [APPEND, [TAPE, b"v"]],
    [commands.PUT, TAPE, b"v", 0],
]


@pytest.mark.parametrize("odd", ODD_COMMANDS, ids=range(len(ODD_COMMANDS)))
@pytest.mark.parametrize("in_session", [range(0), range(9), range(4)], ids=["none", "all", "some"])
def test_a_run_of_appends_has_the_effect_of_single_ones(
    odd: Any, in_session: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bugs: a run does not look for existing keys, or does not store the counter."""
    together, alone = Node(in_use=NEWEST), Node(in_use=NEWEST)
    for node in (together, alone):
        node.entry([1, commands.session_open(b"S", 80_000)], [2, ONE], [3, commands.append(b"u/", b"")])
    requests = [[n, odd if n == 3 else ONE, by_session(b"S", n)][: 2 + (n in in_session)] for n in range(1, 7)]
    for _ in range(2):  # In the second round, the requests in a session are retries.
        with monkeypatch.context() as patch:
            patch.setattr(machine, "group_put_runs", list)
            wanted = alone.entry(*requests)
        assert together.entry(*requests) == wanted
        assert alone.store.__dict__ == together.store.__dict__


@pytest.mark.parametrize("prefixes", [[TAPE] * 8, [TAPE, b"u/"] * 8], ids=["one tape", "two tapes"])
def test_a_run_of_appends_overwrites_no_entry_when_there_are_many_tapes(node: Node, monkeypatch, prefixes) -> None:
    monkeypatch.setattr(overlay, "_TAPE_ENDS_MAX", 1)
    for prefix in (TAPE, b"u/"):
        append(node, prefix)
        node.entry(*[[1, commands.append(prefix, b"v")]] * 8)
    put_entries(node, 11)
    node.entry(*[[1, commands.append(prefix, b"v")] for prefix in prefixes])
    assert [node.value(entry_key(TAPE, number)) for number in (10, 11, 18, 19)] == [b"v", b"put", b"v", None]
