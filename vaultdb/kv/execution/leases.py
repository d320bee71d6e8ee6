"""Binds keys to deadlines and to leases.

A stored value names its own deadline or lease. Bookkeeping rows index the reverse direction: the keys of each deadline,
and the members of each lease. A plain put unbinds a key without checking whether it was bound, and so leaves a stale
index row behind. Every other change of the key removes that row. It is found through the key's *binding* row, so the
old value need not be read, and a key never has more than one index row.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from vaultdb import limits
from vaultdb.errors import BrokenInvariant
from vaultdb.kv.encoding import rows
from vaultdb.kv.encoding.rows import LeaseRow
from vaultdb.kv.failures import LEASE_EXISTS, LEASE_FULL, LEASE_NOT_FOUND, TOO_MANY, CommandFailed
from vaultdb.kv.state.deadlines import DeadlineIndex
from vaultdb.kv.state.overlay import ReplicatedState
from vaultdb.kv.store import UNBOUND, Binding, Versioned, binding_of, stored_bytes


class _Rebinding(NamedTuple):
    """A change of the deadline or lease that a key is bound to."""

    key: bytes
    old: Binding
    new: Binding
    value_bytes: int
    """The size of the new value."""


class _LeaseUpdate(NamedTuple):
    """The new state of one lease, and the changes to internal records (`rows`) that store it."""

    lease: LeaseRow
    rows: dict[bytes, bytes | None]


class LeaseTable:
    """Manages leases, and the index of which keys have a deadline or a lease.

    Methods raise CommandFailed before they change anything.
    """

    def __init__(self, state: ReplicatedState, deadlines: DeadlineIndex) -> None:
        self._state = state
        self._deadlines = deadlines

    @property
    def may_have_bindings(self) -> bool:
        """Whether any key may have a deadline or a lease. If False, the index of such keys need not be searched.

        It can be True even if no key has either, because the index may still list keys that were overwritten since.
        """
        return self._deadlines.has(rows.DATA) or self._deadlines.has(rows.LEASES)

    def grant(self, name: int, ttl_ms: int) -> None:
        if self._state.row(rows.lease(name)) is not None:
            raise CommandFailed(LEASE_EXISTS)
        if self._state.count(rows.LEASES) >= limits.LEASES_MAX:
            raise CommandFailed(TOO_MANY)
        lease = LeaseRow(ttl_ms, self._state.clock_ms + ttl_ms)
        self._state.set_row(rows.lease(name), lease.packed())
        self._state.add_to_count(rows.LEASES, 1)
        self._deadlines.add(rows.LEASES, lease.deadline_ms, rows.number(name))

    def renew(self, name: int) -> int:
        """Restart the lease's TTL, and return the TTL in ms."""
        lease = self.get(name)
        renewed = lease._replace(deadline_ms=self._state.clock_ms + lease.ttl_ms)
        self._deadlines.remove(rows.LEASES, lease.deadline_ms, rows.number(name))
        self._deadlines.add(rows.LEASES, renewed.deadline_ms, rows.number(name))
        self._state.set_row(rows.lease(name), renewed.packed())
        return lease.ttl_ms

    def require(self, name: int) -> None:
        """Raise CommandFailed if the lease does not exist."""
        self.get(name)

    def get(self, name: int) -> LeaseRow:
        """Return the lease with the id `name`, or raise CommandFailed if it does not exist.

        Its key count and sizes still include keys that have since been overwritten by a put without the lease.
        """
        row = self._state.row(rows.lease(name))
        if row is None:
            message = f"there is no such lease ({name:x}): it has expired, was revoked, or was never granted"
            raise CommandFailed(LEASE_NOT_FOUND, message, lease=f"{name:x}")
        return rows.parse_lease(row)

    def revoke(self, name: int) -> list[bytes]:
        """End the lease and return its keys, which the caller must remove."""
        lease = self.get(name)
        members = self._members(name)
        keys = [key for key, is_stale in self._with_staleness(name, members) if not is_stale]
        for key in members:
            self._state.set_row(rows.member(name, key), None)
            self._state.set_row(rows.binding(key), None)
        self._state.set_row(rows.lease(name), None)
        self._state.add_to_count(rows.LEASES, -1)
        self._deadlines.remove(rows.LEASES, lease.deadline_ms, rows.number(name))
        return keys

    def rebind(self, changes: Mapping[bytes, Versioned | None], *, is_contiguous: bool = False) -> None:
        """Update the index of deadlines and leases for `changes`, which the caller applies right afterwards.

        The leases that they name must exist. `is_contiguous` means that the keys are sorted and that no other key lies
        between them. One range scan then finds their old deadlines and leases, instead of one lookup for each key.
        """
        if not self.may_have_bindings:
            for versioned in changes.values():
                if versioned is not None and binding_of(versioned) != UNBOUND:
                    break
            else:
                return
        bound = self.find_bindings(list(changes), is_contiguous=is_contiguous)
        moves = []
        for key, versioned in changes.items():
            old, new = bound.get(key, UNBOUND), UNBOUND if versioned is None else binding_of(versioned)
            if old != UNBOUND or new != UNBOUND:
                moves.append(_Rebinding(key, old, new, stored_bytes(versioned) if versioned else 0))
        if moves:
            self._move_members(moves)
        for key, old, new, _ in moves:
            if old == new:
                continue
            (old_deadline_ms, _), (new_deadline_ms, _) = old, new
            if old_deadline_ms:
                self._deadlines.remove(rows.DATA, old_deadline_ms, key)
            if new_deadline_ms:
                self._deadlines.add(rows.DATA, new_deadline_ms, key)
            self._state.set_row(rows.binding(key), None if new == UNBOUND else rows.pack_binding(new))

    def remove_deadline(self, key: bytes, deadline_ms: int) -> None:
        """Remove `key` from the index of deadlines once `deadline_ms` has passed, even if the key was overwritten
        since.
        """
        self._deadlines.remove(rows.DATA, deadline_ms, key)
        self._state.set_row(rows.binding(key), None)

    def move_deadline(self, key: bytes, old_ms: int, new_ms: int, holder: bytes = b"") -> None:
        """Change the time at which the index lists `key`. The deadline in its value stays."""
        self._deadlines.remove(rows.DATA, old_ms, key)
        self._deadlines.add(rows.DATA, new_ms, key, holder)
        self._state.set_row(rows.binding(key), rows.pack_binding((new_ms, 0)))

    def find_bindings(self, keys: list[bytes], *, is_contiguous: bool) -> dict[bytes, Binding]:
        """Return (deadline, lease) for each of `keys` that the index lists as having one of the two."""
        found: Iterable[tuple[bytes, bytes | None]]
        if is_contiguous:
            # The limit is enough, because a key that does not exist has no binding row.
            found = self._state.rows_in(rows.binding(keys[0]), rows.binding(keys[-1]) + b"\x00", len(keys))
        else:
            names = [rows.binding(key) for key in keys]
            found = zip(names, self._state.rows(names), strict=True)
        return {name[rows.BINDING_KEY_AT :]: rows.parse_binding(row) for name, row in found if row}

    def _move_members(self, moves: list[_Rebinding]) -> None:
        """Move keys out of their old leases and into their new leases. All limits are checked before anything is
        changed.
        """
        leaving: dict[int, list[bytes]] = {}
        joining: dict[int, dict[bytes, int]] = {}
        for key, (_, old_lease), (_, new_lease), value_bytes in moves:
            if old_lease and old_lease != new_lease:
                leaving.setdefault(old_lease, []).append(key)
            if new_lease:
                joining.setdefault(new_lease, {})[key] = value_bytes
        updates = [
            self._plan_update(name, joining.get(name, {}), leaving.get(name, []))
            for name in dict.fromkeys([*leaving, *joining])
        ]
        for update in updates:
            for row, value in update.rows.items():
                self._state.set_row(row, value)

    def _plan_update(self, name: int, joining: dict[bytes, int], leaving: list[bytes]) -> _LeaseUpdate:
        """Compute, but do not store, the update that adds the keys `joining` to the lease `name` and removes `leaving`.

        `joining` maps each new or overwritten key to the size of its value. If the lease would exceed a limit, keys
        that were since overwritten without the lease are dropped from it. Raise CommandFailed if that is not enough.
        """
        sizes: dict[bytes, int | None] = {**joining, **dict.fromkeys(leaving)}
        update = self._count_members(name, sizes)
        if joining and _exceeded_limit(update.lease):
            sizes.update(dict.fromkeys(self._stale_members(name, sizes)))
            update = self._count_members(name, sizes)
            if excess := _exceeded_limit(update.lease):
                raise CommandFailed(LEASE_FULL, f"the lease {name:x} would have {excess}", lease=f"{name:x}")
        return update

    def _count_members(self, name: int, sizes: Mapping[bytes, int | None]) -> _LeaseUpdate:
        """Compute, but do not store, the update that records `sizes`, the value size of each key, in the lease `name`.

        A size of None removes the key from the lease.
        """
        members = [rows.member(name, key) for key in sizes]
        lease = self._existing_lease(name)
        keys, key_bytes, value_bytes = lease.keys, lease.key_bytes, lease.value_bytes
        changes: dict[bytes, bytes | None] = {}
        for (key, size), member, row in zip(sizes.items(), members, self._state.rows(members), strict=True):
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
        return _LeaseUpdate(lease, changes)

    def _stale_members(self, name: int, sizes: Container[bytes]) -> list[bytes]:
        """Return the keys that the lease `name` still lists although they were overwritten, except those in `sizes`."""
        members = [key for key in self._members(name) if key not in sizes]
        return [key for key, is_stale in self._with_staleness(name, members) if is_stale]

    def _with_staleness(self, name: int, members: list[bytes]) -> Iterable[tuple[bytes, bool]]:
        """Yield (key, is_stale) for each of `members`. A key is stale if it no longer belongs to the lease `name`."""
        for key, binding in zip(members, self._state.bindings(members), strict=True):
            _, lease = binding or UNBOUND
            yield key, lease != name

    def _members(self, name: int) -> list[bytes]:
        start = rows.member(name, b"")
        found = self._state.rows_in(start, rows.member(name + 1, b""), limits.LEASE_KEYS_MAX + 1)
        return [key[rows.MEMBER_KEY_AT :] for key, _ in found]

    def _existing_lease(self, name: int) -> LeaseRow:
        """Return a lease that must exist. Raise BrokenInvariant if it does not."""
        row = self._state.row(rows.lease(name))
        if row is None:
            raise BrokenInvariant(f"internal error: a key is attached to the lease {name:x}, which does not exist")
        return rows.parse_lease(row)


def _exceeded_limit(lease: LeaseRow) -> str:
    """Describe the limit that the lease exceeds, or return "" if it is within all limits."""
    for count, limit, unit in (
        (lease.keys, limits.LEASE_KEYS_MAX, "keys"),
        (lease.key_bytes, limits.COMMAND_BYTES_MAX, "bytes of key names"),
        (lease.value_bytes, limits.LEASE_VALUE_BYTES_MAX, "bytes of values"),
    ):
        if count > limit:
            return f"{count} {unit}; the limit is {limit}"
    return ""
