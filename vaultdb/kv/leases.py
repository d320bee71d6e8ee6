"""Deadlines that keys have of their own, and leases that keys share.

The data itself names its deadline or lease. Rows say the same the other way round: the index of deadlines, and the
members of each lease. A plain put frees a key without looking whether it was bound, and leaves such a row behind,
stale. Every other change of the key removes it: a *binding* row under the key says which it is, so that nobody has to
read the value, and there is never more than one.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from vaultdb import limits
from vaultdb.errors import BrokenInvariant
from vaultdb.kv import rows
from vaultdb.kv.deadlines import Deadlines
from vaultdb.kv.failures import LEASE_EXISTS, LEASE_FULL, LEASE_NOT_FOUND, TOO_MANY, Failed
from vaultdb.kv.rows import LeaseRow
from vaultdb.kv.state import FREE, Binding, State, binding_of
from vaultdb.kv.store import Versioned


class _Move(NamedTuple):
    key: bytes
    old: Binding
    new: Binding
    value_bytes: int
    """Of the new value."""


class _Step(NamedTuple):
    """The changes of one lease."""

    lease: LeaseRow
    rows: dict[bytes, bytes | None]


class Leases:
    """The bindings of keys, and the leases. Methods raise Failed before they change anything."""

    def __init__(self, state: State, deadlines: Deadlines) -> None:
        self._state = state
        self._deadlines = deadlines

    @property
    def may_bind(self) -> bool:
        """False: no key is bound to anything, and no row says that one is. Members go with their lease."""
        return self._deadlines.has(rows.DATA) or self._deadlines.has(rows.LEASES)

    def grant(self, name: int, ttl_ms: int) -> None:
        if self._state.row(rows.lease(name)) is not None:
            raise Failed(LEASE_EXISTS)
        if self._state.count(rows.LEASES) >= limits.LEASES_MAX:
            raise Failed(TOO_MANY)
        lease = LeaseRow(ttl_ms, self._state.clock_ms + ttl_ms)
        self._state.set_row(rows.lease(name), lease.packed())
        self._state.add_to_count(rows.LEASES, 1)
        self._deadlines.add(rows.LEASES, lease.deadline_ms, rows.number(name))

    def keep(self, name: int) -> int:
        """Let its time begin anew. Returns its ttl in ms."""
        lease = self.get(name)
        kept = lease._replace(deadline_ms=self._state.clock_ms + lease.ttl_ms)
        self._deadlines.remove(rows.LEASES, lease.deadline_ms, rows.number(name))
        self._deadlines.add(rows.LEASES, kept.deadline_ms, rows.number(name))
        self._state.set_row(rows.lease(name), kept.packed())
        return lease.ttl_ms

    def require(self, name: int) -> None:
        self.get(name)

    def get(self, name: int) -> LeaseRow:
        """With stale members counted."""
        row = self._state.row(rows.lease(name))
        if row is None:
            sentence = f"there is no such lease as {name:x}: it has expired, was revoked, or was never granted"
            raise Failed(LEASE_NOT_FOUND, sentence, lease=f"{name:x}")
        return rows.parse_lease(row)

    def revoke(self, name: int) -> list[bytes]:
        """End the lease. Returns its keys, which the caller must remove."""
        lease = self.get(name)
        members = self._members(name)
        keys = [key for key, is_stale in self._judged(name, members) if not is_stale]
        for key in members:
            self._state.set_row(rows.member(name, key), None)
            self._state.set_row(rows.binding(key), None)
        self._state.set_row(rows.lease(name), None)
        self._state.add_to_count(rows.LEASES, -1)
        self._deadlines.remove(rows.LEASES, lease.deadline_ms, rows.number(name))
        return keys

    def rebind(self, changes: Mapping[bytes, Versioned | None], *, are_all: bool = False) -> None:
        """Keep the rows in step with `changes`, which the caller makes right afterwards. The leases are there.

        `are_all`: the keys are in order, and there are no others between the first and the last. Then one walk finds
        those that are bound, and none is looked up.
        """
        if not self.may_bind and 4 not in map(len, filter(None, changes.values())):  # none has a binding
            return
        bound = self._bound(list(changes), are_all=are_all)
        moves = []
        for key, versioned in changes.items():
            old, new = bound.get(key, FREE), binding_of(versioned) or FREE
            if old != FREE or new != FREE:
                moves.append(_Move(key, old, new, len(versioned[0]) if versioned else 0))
        self._move_members(moves)
        for key, old, new, _ in moves:
            if old == new:
                continue
            if old[0]:
                self._deadlines.remove(rows.DATA, old[0], key)
            if new[0]:
                self._deadlines.add(rows.DATA, new[0], key)
            self._state.set_row(rows.binding(key), None if new == FREE else rows.pack_binding(new))

    def expired(self, key: bytes, deadline_ms: int) -> None:
        """The deadline has come of what was bound to it, or is no more."""
        self._deadlines.remove(rows.DATA, deadline_ms, key)
        self._state.set_row(rows.binding(key), None)

    def _bound(self, keys: list[bytes], *, are_all: bool) -> dict[bytes, Binding]:
        """Those of the keys that have a binding row."""
        found: Iterable[tuple[bytes, bytes | None]]
        if are_all:
            # There are no more rows than these: a key that is not there has none.
            found = self._state.rows_in(rows.binding(keys[0]), rows.binding(keys[-1]) + b"\x00", len(keys))
        else:
            names = [rows.binding(key) for key in keys]
            found = zip(names, self._state.rows(names), strict=True)
        return {name[rows.BINDING_KEY_AT :]: rows.parse_binding(row) for name, row in found if row}

    def _move_members(self, moves: list[_Move]) -> None:
        """All leases that get members are checked before the first row is changed."""
        gone: dict[int, list[bytes]] = {}
        joined: dict[int, dict[bytes, int]] = {}
        for key, (_, old_lease), (_, new_lease), value_bytes in moves:
            if old_lease and old_lease != new_lease:
                gone.setdefault(old_lease, []).append(key)
            if new_lease:
                joined.setdefault(new_lease, {})[key] = value_bytes
        steps = [self._step(name, joined.get(name, {}), gone.get(name, [])) for name in dict.fromkeys([*gone, *joined])]
        for step in steps:
            for row, value in step.rows.items():
                self._state.set_row(row, value)

    def _step(self, name: int, joined: dict[bytes, int], gone: list[bytes]) -> _Step:
        """Keys with values of so many bytes join the lease or are put again, and others leave it. Raises Failed if it
        would be full even without its stale members.
        """
        wanted: dict[bytes, int | None] = {**joined, **dict.fromkeys(gone)}
        step = self._counted(name, wanted)
        if joined and _excess(step.lease):
            wanted.update(dict.fromkeys(self._stale(name, wanted)))
            step = self._counted(name, wanted)
            if excess := _excess(step.lease):
                raise Failed(LEASE_FULL, f"the lease {name:x} would have {excess}", lease=f"{name:x}")
        return step

    def _counted(self, name: int, wanted: Mapping[bytes, int | None]) -> _Step:
        """Members get values of the sizes `wanted`; those without are none any more."""
        members = [rows.member(name, key) for key in wanted]
        lease = self._lease(name)
        keys, key_bytes, value_bytes = lease.keys, lease.key_bytes, lease.value_bytes
        changes: dict[bytes, bytes | None] = {}
        for (key, size), member, row in zip(wanted.items(), members, self._state.rows(members), strict=True):
            new_row = None if size is None else rows.number(size)
            if new_row == row:
                continue
            changes[member] = new_row
            if new_row is None:
                changes[rows.binding(key)] = None
            change = (new_row is not None) - (row is not None)
            keys += change
            key_bytes += change * len(key)
            value_bytes += (size or 0) - rows.parse_number(row)
        lease = lease._replace(keys=keys, key_bytes=key_bytes, value_bytes=value_bytes)
        if changes:
            changes[rows.lease(name)] = lease.packed()
        return _Step(lease, changes)

    def _stale(self, name: int, wanted: Container[bytes]) -> list[bytes]:
        """Members that are none any more, and are not about to be again."""
        members = [key for key in self._members(name) if key not in wanted]
        return [key for key, is_stale in self._judged(name, members) if is_stale]

    def _judged(self, name: int, members: list[bytes]) -> Iterable[tuple[bytes, bool]]:
        for key, binding in zip(members, self._state.bindings(members), strict=True):
            yield key, (binding or FREE)[1] != name

    def _members(self, name: int) -> list[bytes]:
        start = rows.member(name, b"")
        found = self._state.rows_in(start, rows.member(name + 1, b""), limits.LEASE_KEYS_MAX + 1)
        return [key[rows.MEMBER_KEY_AT :] for key, _ in found]

    def _lease(self, name: int) -> LeaseRow:
        """Of a name that is there for certain, or has been looked up."""
        row = self._state.row(rows.lease(name))
        if row is None:
            raise BrokenInvariant(f"data is bound to the lease {name}, which is not there")
        return rows.parse_lease(row)


def _excess(lease: LeaseRow) -> str:
    """Names the limit that it is over; empty if it is within all."""
    for count, most, what in (
        (lease.keys, limits.LEASE_KEYS_MAX, "keys"),
        (lease.key_bytes, limits.COMMAND_BYTES_MAX, "bytes of key names"),
        (lease.value_bytes, limits.LEASE_VALUE_BYTES_MAX, "bytes of values"),
    ):
        if count > most:
            return f"{count} {what}; the limit is {most}"
    return ""
