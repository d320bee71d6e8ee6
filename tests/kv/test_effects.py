"""The description of a command's effects agrees with what the state machine does."""

from __future__ import annotations

from typing import get_args, get_type_hints

import pytest
from hypothesis import given, settings

from tests.kv.node import Node
from tests.kv.test_model import COMMANDS
from vaultdb.kv import commands as c
from vaultdb.kv import effects
from vaultdb.versions import NEWEST


def kinds_of(union) -> set[int]:
    literals = [get_args(one)[0] if get_args(one) else get_type_hints(one)["kind"] for one in get_args(union)]
    return {kind for literal in literals for kind in get_args(literal)}


def test_every_kind_of_command_and_operation_is_described() -> None:
    assert kinds_of(c.Command) == {c.TXN, c.ASSEMBLE, *effects._COMMANDS}
    assert kinds_of(c.Op) == {*effects._OPERATIONS}


def covers(action: effects.Action, names, key: bytes) -> bool:
    if action.target == effects.RANGE:
        return names[0] <= key and (not names[1] or key < names[1])
    return key.startswith(names[0]) if action.target == effects.TAPE else key in names


@settings(max_examples=150, derandomize=True)
@given(COMMANDS)
def test_a_command_changes_only_the_keys_that_its_effects_cover(command) -> None:
    node = Node(in_use=NEWEST)
    node.do([c.PUT, [b"a", b"x", b"b", b"2", b"n", b"1"]], at=1)
    before = dict(node.store.data)
    node.do(command, at=1)
    for key in before.keys() | node.store.data.keys():
        if before.get(key) != node.store.data.get(key):
            assert any(action.changes and covers(action, names, key) for action, names in effects.possible(command))


@pytest.mark.parametrize(
    ("command", "keys", "size_bytes", "reads"),
    [
        (c.put([(b"a", b"12"), (b"b", b"")]), [b"a", b"b"], 4, 0),
        (c.delete([b"a", b"b"]), [b"a", b"b"], 0, 0),
        (c.delete_range(b"a", b"b"), [b"a"], 0, 0),
        (c.append(b"t/", b"123"), [b"t/"], 5, 0),
        ([c.INCREMENT, b"n", b"1.50", None, b"9.5"], [b"n"], 1, 0),
        ([c.ASSEMBLE, b"upload", 2], [], 0, 0),
        (c.session_open(b"s", 60_000), [], 0, 0),
        (
            c.txn([], [c.op_put(b"a", b"123"), c.op_get(b"a")], [c.op_delete(b"b"), c.op_expire(b"c", 1)]),
            [b"b", b"c"],
            4,
            1,
        ),
        ([c.TXN, [[b"a", c.RANGE, c.EQUAL, [b"b", 70, 5]]], [], [[c.GET, b"a"]]], [], 0, 71),
    ],
)
def test_what_a_command_is_charged_for(command, keys, size_bytes, reads) -> None:
    assert [*effects.written_keys(command)] == keys
    assert (effects.written_bytes(command), effects.read_count(command)) == (size_bytes, reads)
