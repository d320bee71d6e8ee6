"""The waiting line in which nodes take turns at keys that their optimistic transactions compete for.

Without it, the node that learns of a commit first would win almost every conflict. The line is advisory: it decides who
may try next, and safety still rests on a transaction's other comparisons. It creates no revision and no event.

A transaction takes part if its first comparison is [key, TURN, EQUAL, [instance_id, number, hold_ms, key_hashes]]. The
first two fields identify a *ticket*, and `key_hashes` has four bytes for each key. A ticket has its turn when no ticket
ahead of it shares a key. There is only one line, so tickets with several keys cannot deadlock.

- Out of turn, the transaction fails, and the ticket joins the line or keeps its place.
- In turn, it is executed, and the ticket leaves. If it failed, or others are waiting, the ticket joins again at the
  back, which saves a busy node one commit in each turn.
- A transaction with no other comparison only joins the line or, without keys, leaves it.
- The ticket number 0 never joins.

The result's body has a third item if the ticket is in the line. A turn ends after `hold_ms` of log time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Any, NamedTuple

from vaultdb.kv import rows
from vaultdb.kv.state import ReplicatedState

HASH_BYTES = 4
KEYS_MAX = 1_024
HOLD_MS_MAX = 30_000
TICKETS_MAX = 64
"""These limits are part of the command format. A ticket that finds the line full is retried without a turn."""
_HEAD = Struct(">QQQII")

TicketId = tuple[int, int]
"""The instance id of an api process, and a number that it has chosen."""
_Outcome = tuple[int, list[Any]]


class _Ticket(NamedTuple):
    id: TicketId
    deadline_ms: int
    """The end of the ticket's turn, or 0 while it waits."""
    hold_ms: int
    key_hashes: bytes
    keys: frozenset[int]

    def packed(self) -> bytes:
        return _HEAD.pack(*self.id, self.deadline_ms, self.hold_ms, len(self.key_hashes)) + self.key_hashes


class WaitingLine:
    """The tickets in their order of arrival. They are stored in one row, and cached here."""

    def __init__(self, state: ReplicatedState) -> None:
        self._state = state
        self.granted: deque[TicketId] = deque(maxlen=TICKETS_MAX)
        """The latest tickets whose turn has begun. This is not part of the replicated state."""
        self.reload()

    def reload(self) -> None:
        self._tickets = list(_parse(self._state.row(rows.WAITING_LINE) or b""))
        self.granted.clear()

    def take_turn(self, operand: list[Any], execute: Callable[[], _Outcome] | None) -> _Outcome:
        """Call `execute` if it is the ticket's turn, and return the number of changed keys and the result's body. If
        `execute` raises, nothing is changed.
        """
        instance_id, number, hold_ms, key_hashes = operand
        ticket = _ticket((instance_id, number), 0, hold_ms, key_hashes)
        now_ms = self._state.clock_ms
        line = [one for one in self._tickets if one.id == ticket.id or not 0 < one.deadline_ms <= now_ms]
        place = next((at for at, one in enumerate(line) if one.id == ticket.id), len(line))
        del line[place : place + 1]
        body: list[Any]
        if execute is None or _competes(ticket, line[:place]):
            count, body = 0, [False, []]
        else:
            count, body = execute()
            place = len(line)
        if number and key_hashes and len(line) < TICKETS_MAX and (not body[0] or _competes(ticket, line)):
            line.insert(place, ticket)
            body.append(True)
        if line != self._tickets:
            self._store(line)
        return count, body

    def _store(self, line: list[_Ticket]) -> None:
        """Begin the turn of each ticket that has no competitor ahead of it, and store the line."""
        taken: set[int] = set()
        for at, ticket in enumerate(line):
            if not ticket.deadline_ms and taken.isdisjoint(ticket.keys):
                line[at] = ticket._replace(deadline_ms=self._state.clock_ms + ticket.hold_ms)
                self.granted.append(ticket.id)
            taken |= ticket.keys
        self._tickets = line
        self._state.set_row(rows.WAITING_LINE, b"".join([ticket.packed() for ticket in line]) or None)


def is_valid_operand(operand: list[Any]) -> bool:
    if [*map(type, operand)] != [int, int, int, bytes]:
        return False
    instance_id, number, hold_ms, key_hashes = operand
    count, rest = divmod(len(key_hashes), HASH_BYTES)
    return bool(instance_id >= 0 and number >= 0 and 0 < hold_ms <= HOLD_MS_MAX and count <= KEYS_MAX and not rest)


def _ticket(ticket_id: TicketId, deadline_ms: int, hold_ms: int, key_hashes: bytes) -> _Ticket:
    return _Ticket(ticket_id, deadline_ms, hold_ms, key_hashes, frozenset(memoryview(key_hashes).cast("I")))


def _competes(ticket: _Ticket, others: list[_Ticket]) -> bool:
    return any(not ticket.keys.isdisjoint(other.keys) for other in others)


def _parse(row: bytes) -> Iterator[_Ticket]:
    end = 0
    while end < len(row):
        instance_id, number, deadline_ms, hold_ms, size_bytes = _HEAD.unpack_from(row, end)
        end += _HEAD.size + size_bytes
        yield _ticket((instance_id, number), deadline_ms, hold_ms, row[end - size_bytes : end])
