"""The waiting line in which nodes take turns at keys that their optimistic transactions compete for.

Without it, the node that learns of a commit first would win almost every conflict. The line is advisory: it decides who
may try next, and safety still rests on a transaction's other comparisons. It creates no revision and no event.

A transaction takes part if its first comparison is [key, TURN, EQUAL, TurnOperand]. `instance_id` and `number` identify
a *ticket*, and `key_hashes` has four bytes for each key. A ticket has its turn when no ticket ahead of it shares a key.
There is only one line, so tickets with several keys cannot deadlock.

- Out of turn, the transaction fails, and the ticket joins the line or keeps its place.
- In turn, it is executed, and the ticket leaves. If it failed, or others are waiting, the ticket joins again at the
  back, which saves a busy node one commit in each turn.
- A transaction with no other comparison only joins the line or, without keys, leaves it.
- The ticket number 0 never joins.

The result (`TxnBody` in store.py) says whether the ticket is in the line. A turn ends after `turn_ms` of log time.

Version 8 adds two things:

- While a key has elements, the oldest blocked pop that is registered for it (waiters.py) has a ticket at the front of
  the line. It loses its registration when it succeeds or leaves. If its turn expires, all waiters of its node do.
- A transaction whose first comparison is [key, HOLD, EQUAL, HoldOperand] passes the line. Its operand is not stored,
  but announced to every api process, which then delays other writes to these keys (api/gateway/gate.py). A transaction
  that has further comparisons and succeeds ends the hold. The hashes have eight bytes for each key.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from struct import Struct
from typing import Any, NamedTuple
from zlib import crc32

from vaultdb.kv.commands import (
    EQUAL,
    HOLD,
    KIND_FIELD,
    OP_KEY_FIELD,
    STORE,
    TURN,
    WAIT,
    HoldOperand,
    TurnOperand,
    WaitOperand,
)
from vaultdb.kv.encoding import rows
from vaultdb.kv.state.overlay import ReplicatedState
from vaultdb.kv.store import DONE, FullResult, Result, TxnBody
from vaultdb.kv.waiting.waiters import WAITERS_MAX, TicketId, WaiterTable

HASH_BYTES = 4
HELD_HASH_BYTES = 8
KEYS_MAX = 1_024
DURATION_MS_MAX = 30_000
TICKETS_MAX = 64
"""These limits are part of the command format. A ticket that finds the line full is retried without a turn."""
CLIENT_INSTANCE = 0
"""The instance id in the hold of a client, which may send its commit to any node."""
_HEAD = Struct(">QQQII")
_OPERAND_TYPES: dict[int, list[type]] = {
    TURN: [int, int, int, bytes],
    HOLD: [int, int, int, bytes, bytes, list],
    WAIT: [int, int, int, int, str, list],
}
_PACKED_HOLD, _PACKED_WAIT = (bytes((target, EQUAL, 0x90 | len(_OPERAND_TYPES[target]))) for target in (HOLD, WAIT))
"""The target and the relation of such a comparison in msgpack, followed by the header of its operand."""

_Outcome = tuple[int, list[Any]]


class _Ticket(NamedTuple):
    id: TicketId
    deadline_ms: int
    """The end of the ticket's turn, or 0 while it waits."""
    turn_ms: int
    key_hashes: bytes
    keys: frozenset[int]

    def packed(self) -> bytes:
        return _HEAD.pack(*self.id, self.deadline_ms, self.turn_ms, len(self.key_hashes)) + self.key_hashes


class WaitingLine:
    """The tickets in their order of arrival. They are stored in one row, and cached here."""

    def __init__(self, state: ReplicatedState) -> None:
        self._state = state
        self.granted: deque[TicketId] = deque(maxlen=TICKETS_MAX + WAITERS_MAX)
        """The latest tickets whose turn has begun. This is not part of the replicated state."""
        self._announcements: deque[HoldOperand] = deque(maxlen=WAITERS_MAX)
        self._waiters = WaiterTable(state)
        self.followers = self._waiters.followers
        self.reload()

    def reload(self) -> None:
        self._tickets = list(_parse(self._state.row(rows.WAITING_LINE) or b""))
        self.granted.clear()
        self._announcements.clear()
        self._waiters.reload()

    def take_news(self) -> list[Any] | None:
        """Return and forget what every api process must learn, if anything: the operands of HOLD, and either the keys
        that have waiters, or None if those are unchanged.
        """
        waiters = self._waiters
        if not self._announcements and not waiters.have_keys_changed:
            return None
        news = [[*self._announcements], [*waiters.by_key] if waiters.have_keys_changed else None]
        self._announcements.clear()
        waiters.have_keys_changed = False
        return news

    def take_turn(self, operand: TurnOperand, execute: Callable[[], _Outcome] | None, ops: list[Any]) -> _Outcome:
        """Call `execute` if it is the ticket's turn, and return the number of changed keys and the result's body. `ops`
        are the operations of the transaction. If `execute` raises, the ticket is not changed.
        """
        instance_id, number, turn_ms, key_hashes = operand
        ticket = _ticket((instance_id, number), 0, turn_ms, key_hashes)
        now_ms = self._state.clock_ms
        line = [one for one in self._tickets if one.id == ticket.id or not 0 < one.deadline_ms <= now_ms]
        if self._waiters.by_id and len(line) < len(self._tickets):
            self._store(self._without_dead_waiters(line, ticket.id))
            line = [*self._tickets]
        place = next((at for at, one in enumerate(line) if one.id == ticket.id), len(line))
        del line[place : place + 1]
        body: list[Any]
        if execute is None or _competes(ticket, line[:place]):
            count, body = 0, [False, []]
        else:
            count, body = execute()
            place = len(line)
            while ticket.id in self.granted:  # A notice of this turn would arrive after its end.
                self.granted.remove(ticket.id)
        waiter = self._waiters.by_id.get(ticket.id)
        succeeded, op_results = body
        may_join = number and key_hashes and len(line) < TICKETS_MAX
        if may_join and (not succeeded or (waiter is None and _competes(ticket, line))):
            line.insert(place, ticket)
            body = [*TxnBody(succeeded, op_results, is_in_line=True)]
        if waiter is not None:
            if succeeded or not key_hashes:
                self._waiters.remove([ticket.id])
            self._call_waiters(line, waiter.keys)
        if count and self._waiters.by_id:
            self._call_waiters(line, _stored_keys(ops))
        if line != self._tickets:
            self._store(line)
        return count, body

    def hold(self, operand: HoldOperand, execute: Callable[[], _Outcome] | None, ops: list[Any]) -> _Outcome:
        """Like `take_turn`, for a transaction that begins with HOLD."""
        count, body = (0, [False, []]) if execute is None else execute()
        succeeded, _ = body
        self._announcements.append(HoldOperand(operand.instance_id, operand.number) if succeeded else operand)
        self.after_write(count, ops)
        return count, body

    def after_write(self, count: int, ops: list[Any]) -> None:
        """Call the waiters of the keys that a transaction has filled without a turn. It has changed `count` keys."""
        if count and self._waiters.by_id:
            self._store(self._call_waiters([*self._tickets], _stored_keys(ops)))

    def register(self, operand: WaitOperand) -> _Outcome:
        """Register a waiter, whose ticket leaves the line because it has found nothing. This can fail."""
        self._waiters.register(operand)
        ticket_id = operand.instance_id, operand.number
        line = self._call_waiters([one for one in self._tickets if one.id != ticket_id], operand.keys)
        if line != self._tickets:
            self._store(line)
        return 0, [ticket_id in self._waiters.by_id, []]

    def _call_waiters(self, line: list[_Ticket], keys: Iterable[bytes]) -> list[_Ticket]:
        """Move the oldest waiter of each key that has elements to the front of `line`, and return that list."""
        for key in keys:
            if key in self._waiters.by_key and (waiter := self._waiters.next_for(key)) is not None:
                self._waiters.have_keys_changed = True  # A restarted api process may not know the keys yet.
                ticket = next((one for one in line if one.id == waiter.id), _ticket(waiter.id, 0, waiter.turn_ms, b""))
                hashes = ticket.key_hashes + (
                    b"" if ticket.keys >= split_hashes(hash_keys([key])) else hash_keys([key])
                )
                others = [one for one in line if one.id != waiter.id]
                line[:] = [_ticket(ticket.id, ticket.deadline_ms, ticket.turn_ms, hashes), *others]
        return line

    def _without_dead_waiters(self, line: list[_Ticket], live: TicketId) -> list[_Ticket]:
        """Remove the waiters of each node whose waiter is no longer in `line`, so that a dead node costs one turn."""
        kept, waiters = {one.id for one in line}, self._waiters.by_id
        dead = {one.id[0] for one in self._tickets if one.id in waiters and one.id not in kept}
        keys = self._waiters.remove([one for one in waiters if one[0] in dead and one != live])
        return self._call_waiters(line, sorted(keys))

    def _store(self, line: list[_Ticket]) -> None:
        """Begin the turn of each ticket that has no competitor ahead of it, and store the line."""
        taken: set[int] = set()
        for at, ticket in enumerate(line):
            if not ticket.deadline_ms and taken.isdisjoint(ticket.keys):
                line[at] = ticket._replace(deadline_ms=self._state.clock_ms + ticket.turn_ms)
                self.granted.append(ticket.id)
            taken |= ticket.keys
        self._tickets = line
        self._state.set_row(rows.WAITING_LINE, b"".join([ticket.packed() for ticket in line]) or None)


def may_bring_news(packed: bytes) -> bool:
    """Return whether packed commands may have a HOLD or WAIT comparison, without decoding them."""
    return _PACKED_HOLD in packed or _PACKED_WAIT in packed


def turn_notice(number: int, followers: list[int]) -> Result:
    """Return the result that tells the api process that the turn of its ticket `number` has begun. `followers` are
    those of `WaiterTable.followers`.
    """
    return FullResult(-number, DONE, 0, 0, followers)


def news_notice(news: list[Any]) -> Result:
    """Return the result that brings the api process the news from `WaitingLine.take_news`."""
    return FullResult(0, DONE, 0, 0, news)


def is_valid_operand(target: int, operand: list[Any]) -> bool:
    """Return whether this is a valid operand of TURN, HOLD or WAIT."""
    if [*map(type, operand)] != _OPERAND_TYPES.get(target):
        return False
    instance_id, number, duration_ms = operand[:3]
    if instance_id < 0 or number < 0 or not (0 if target == HOLD else 1) <= duration_ms <= DURATION_MS_MAX:
        return False
    if target == TURN:
        size_bytes = len(TurnOperand(*operand).key_hashes)
        return size_bytes <= KEYS_MAX * HASH_BYTES and not size_bytes % HASH_BYTES
    if any(type(key) is not bytes for key in operand[-1]):
        return False
    if target == HOLD:
        hold = HoldOperand(*operand)
        has_whole_hashes = not (len(hold.key_hashes) % HELD_HASH_BYTES or len(hold.read_hashes) % HELD_HASH_BYTES)
        return has_whole_hashes and not len(hold.read_ranges) % 2
    wait = WaitOperand(*operand)
    return 0 < wait.ttl_ms < 1 << 32 and len(wait.keys) <= KEYS_MAX and all(wait.keys)


def hash_keys(keys: Iterable[bytes]) -> bytes:
    return b"".join([crc32(key).to_bytes(HASH_BYTES, "big") for key in keys])


def split_hashes(key_hashes: bytes) -> frozenset[int]:
    return frozenset(memoryview(key_hashes).cast("I"))


def hash_held_keys(keys: Iterable[bytes]) -> bytes:
    """With a shorter or weaker hash, a token could hold any key by finding one of its own with the same hash."""
    return b"".join([blake2b(key, digest_size=HELD_HASH_BYTES).digest() for key in keys])


def split_held_hashes(hashes: bytes) -> frozenset[int]:
    return frozenset(memoryview(hashes).cast("Q"))


def _stored_keys(ops: list[Any]) -> list[bytes]:
    return [op[OP_KEY_FIELD] for op in ops if op[KIND_FIELD] == STORE]


def _ticket(ticket_id: TicketId, deadline_ms: int, turn_ms: int, key_hashes: bytes) -> _Ticket:
    return _Ticket(ticket_id, deadline_ms, turn_ms, key_hashes, split_hashes(key_hashes))


def _competes(ticket: _Ticket, others: list[_Ticket]) -> bool:
    return any(not ticket.keys.isdisjoint(other.keys) for other in others)


def _parse(row: bytes) -> Iterator[_Ticket]:
    end = 0
    while end < len(row):
        instance_id, number, deadline_ms, turn_ms, size_bytes = _HEAD.unpack_from(row, end)
        end += _HEAD.size + size_bytes
        yield _ticket((instance_id, number), deadline_ms, turn_ms, row[end - size_bytes : end])
