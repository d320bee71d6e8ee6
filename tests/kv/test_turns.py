"""The waiting line of optimistic transactions."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kv.node import Node, as_decoded
from vaultdb.kv import commands, rows, turns
from vaultdb.kv.store import REFUSED
from vaultdb.versions import COMMANDS_WITH_COLLECTIONS, NEWEST

HOLD_MS = 100


def claim(number: int, keys: str) -> list[Any]:
    return [b"k", commands.TURN, commands.EQUAL, [9, number, HOLD_MS, "".join(4 * key for key in keys).encode()]]


class Line(Node):
    """Restarts before each command, so that only the stored line counts."""

    def __init__(self) -> None:
        super().__init__(in_use=NEWEST)

    def send(self, number: int, keys: str, *, holds: bool | None = True, at: int = 0) -> tuple[bool, bool, list[int]]:
        """Return whether the write succeeded, whether its ticket is in the line, and whose turn has begun."""
        self.restart()
        compares = [] if holds is None else [[b"missing", commands.EXISTS, commands.EQUAL, not holds]]
        body = self.do([commands.TXN, [claim(number, keys), *compares], [[commands.PUT, b"k", b"v"]], []], at=at)[3]
        return body[0], len(body) == 3, [number for _, number in self.machine.take_granted_turns()]


def test_tickets_take_turns_and_leave_nothing_behind() -> None:
    line = Line()
    assert line.send(1, "a", holds=False) == (False, True, [1])
    assert line.send(2, "a") == (False, True, [])
    assert line.send(0, "a") == (False, False, [])
    assert (line.machine.revision, line.store.events) == (0, [])
    assert line.send(3, "b") == (True, False, [])
    assert line.send(1, "a") == (True, True, [2])
    assert line.send(2, "", holds=None) == (False, False, [1])
    assert line.send(1, "a") == (True, False, [])
    assert line.store.rows([rows.WAITING_LINE]) == [None]


def test_a_ticket_with_several_keys_is_not_overtaken() -> None:
    line = Line()
    line.send(1, "a", holds=False)
    line.send(2, "ab")
    assert line.send(3, "b") == (False, True, [])
    assert line.send(2, "ab", holds=None) == (False, True, [])
    assert line.send(1, "a") == (True, True, [2])
    assert line.send(2, "ab") == (True, True, [3, 1])


def test_a_turn_ends_by_log_time() -> None:
    line = Line()
    line.send(1, "a", holds=False, at=1_000)
    assert line.send(2, "a", at=1_000 + HOLD_MS - 1) == (False, True, [])
    assert line.send(2, "a", holds=None, at=1_000 + HOLD_MS) == (False, True, [2])


def test_the_line_is_bounded() -> None:
    line = Line()
    joined = [line.send(1 + number, "a", holds=False)[1] for number in range(turns.TICKETS_MAX + 1)]
    assert joined == [True] * turns.TICKETS_MAX + [False]


def test_a_reverted_entry_leaves_no_ticket() -> None:
    node = Node(in_use=NEWEST)
    node.machine.begin(1, 0)
    node.machine.apply(as_decoded([[1, [commands.TXN, [claim(1, "a")], [], []]]]))
    node.machine.revert()
    node.do([commands.TXN, [claim(2, "a")], [], []])
    assert list(node.machine.take_granted_turns()) == [(9, 2)]


@pytest.mark.parametrize(
    "compares",
    [
        [claim(1, "a"), claim(1, "a")],
        [claim(-1, "a")],
        [claim(1, "a" * (turns.KEYS_MAX + 1))],
        *([[*claim(1, "a")[:3], operand]] for operand in (1, [], [9, 1, 1, b"abc"], [9, 1, 1 << 40, b"abcd"])),
    ],
)
def test_a_malformed_claim_is_refused(compares: list[Any]) -> None:
    assert Node(in_use=NEWEST).do([commands.TXN, compares, [], []])[0] == REFUSED


def test_turns_need_the_upgrade() -> None:
    node = Node(in_use=NEWEST._replace(commands=COMMANDS_WITH_COLLECTIONS - 1))
    assert node.do([commands.TXN, [claim(1, "a")], [], []])[0] == REFUSED
