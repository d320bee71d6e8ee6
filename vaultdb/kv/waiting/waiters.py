"""The blocked pops of all nodes, oldest first. The waiting line (turns.py) uses them to decide who is served next.

A transaction whose only comparison is [key, WAIT, EQUAL, WaitOperand] registers a ticket as waiting until one of `keys`
holds a collection of the type `kind`. Sending it again renews the registration, which keeps its place. A registration
that has expired is removed when it is next looked at.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nsmallest
from typing import NamedTuple

from msgspec import msgpack

from vaultdb.kv.commands import WaitOperand, end_of_prefix
from vaultdb.kv.encoding import rows
from vaultdb.kv.encoding.pages import Summary, parse_summary
from vaultdb.kv.state.overlay import ReplicatedState
from vaultdb.kv.store import VALUE_FIELD

WAITERS_MAX = 1_024
"""This limit is part of the command format. Further waiters are not registered, and so have no precedence."""
_TOGETHER_MAX = 256

TicketId = tuple[int, int]
"""The instance id of an api process, and a number that it has chosen."""


class Waiter(NamedTuple):
    place: int
    id: TicketId
    turn_ms: int
    deadline_ms: int
    kind: str
    keys: list[bytes]


class WaiterTable:
    """The registrations. Each is stored in a row of its own, and cached here."""

    def __init__(self, state: ReplicatedState) -> None:
        self._state = state
        self.by_id: dict[TicketId, Waiter] = {}
        self.by_key: dict[bytes, dict[TicketId, Waiter]] = {}
        self._earliest_ms = 0
        """No registration expires before this time."""
        self.have_keys_changed = False
        """Whether the api must be sent the keys of `by_key`. This is not part of the replicated state."""
        self.reload()

    def reload(self) -> None:
        self.by_id, self.by_key = {}, {}
        for _, row in self._state.rows_in(rows.WAITERS, end_of_prefix(rows.WAITERS), WAITERS_MAX):
            place, (instance_id, number), *rest = msgpack.decode(row)
            self._index(Waiter(place, (instance_id, number), *rest))

    def register(self, operand: WaitOperand) -> None:
        instance_id, number, turn_ms, ttl_ms, kind, keys = operand
        now_ms, ticket_id = self._state.clock_ms, (instance_id, number)
        known = self.by_id.get(ticket_id)
        self.remove([] if known is None else [ticket_id])
        self._remove_expired(self.by_id)
        if len(self.by_id) < WAITERS_MAX:
            place = 1 + max([one.place for one in self.by_id.values()], default=0) if known is None else known.place
            waiter = Waiter(place, ticket_id, turn_ms, now_ms + ttl_ms, kind, [*dict.fromkeys(keys)])
            self._state.set_row(_row_key(ticket_id), msgpack.encode([*waiter]))
            self._index(waiter)

    def remove(self, ticket_ids: Iterable[TicketId]) -> list[bytes]:
        """Remove the registrations of these tickets, and return the keys for which they were waiting."""
        keys: list[bytes] = []
        for ticket_id in ticket_ids:
            self._state.set_row(_row_key(ticket_id), None)
            for key in self.by_id.pop(ticket_id).keys:
                keys.append(key)
                del self.by_key[key][ticket_id]
                if not self.by_key[key]:
                    del self.by_key[key]
                    self.have_keys_changed = True
        return keys

    def next_for(self, key: bytes) -> Waiter | None:
        """Return the oldest waiter that could take an element from `key` now."""
        self._remove_expired(self.by_key.get(key, {}))
        if key not in self.by_key or (summary := self._summary(key)) is None:
            return None
        return min([one for one in self.by_key[key].values() if one.kind == summary.kind], default=None)

    def followers(self, ticket_id: TicketId) -> list[int]:
        """Return the numbers of the tickets that can be served together with a waiter: those that come right after it,
        wait at its node for the same keys, and would each find an element. This changes nothing.
        """
        if (first := self.by_id.get(ticket_id)) is None:
            return []
        elements = sum([one.length for one in map(self._summary, first.keys) if one and one.kind == first.kind])
        keys, numbers = set(first.keys), []
        rivals = {one.id: one for key in keys for one in self.by_key[key].values() if one.kind == first.kind}
        for one in nsmallest(min(elements, _TOGETHER_MAX), rivals.values()):
            if one.id[0] != ticket_id[0] or one.place < first.place or set(one.keys) != keys:
                break
            numbers.append(one.id[1])
        return numbers[1:]

    def _summary(self, key: bytes) -> Summary | None:
        found = self._state.read(key)
        return None if found is None else parse_summary(found[VALUE_FIELD])

    def _remove_expired(self, waiters: dict[TicketId, Waiter]) -> None:
        if self._earliest_ms <= (now_ms := self._state.clock_ms):
            self.remove([one.id for one in waiters.values() if one.deadline_ms <= now_ms])
            if waiters is self.by_id:
                self._earliest_ms = min([one.deadline_ms for one in waiters.values()], default=0)

    def _index(self, waiter: Waiter) -> None:
        self.by_id[waiter.id] = waiter
        self._earliest_ms = min(self._earliest_ms, waiter.deadline_ms)
        for key in waiter.keys:
            self.have_keys_changed |= key not in self.by_key
            self.by_key.setdefault(key, {})[waiter.id] = waiter


def _row_key(ticket_id: TicketId) -> bytes:
    return rows.WAITERS + rows.number(ticket_id[0]) + rows.number(ticket_id[1])
