"""Expires keys, leases and sessions by the timestamps in the log, so that every replica does it at the same entry.

Expiry passes no gate, so it could defeat every attempt of a transaction that holds its keys (turns.py). A holder's
commit that fails, and has lost one of its keys, therefore defers the expiry of the others. Only their rows in the index
move, by DURATION_MS_MAX, and they move back when the hold ends. The values keep their deadlines.

A key is *overdue* from its deadline until its removal, because it was deferred or because many keys expire together.
A write that kept its deadline would be lost, so an overdue key expires before any command but its holder's uses it.

Version 9 lacks that rule, and does not record holders. It defers for `hold_ms`, or until a commit of the keys succeeds.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.kv import commands, effects
from vaultdb.kv.encoding import rows
from vaultdb.kv.execution.budget import EntryBudget
from vaultdb.kv.execution.deduplication import Deduplicator
from vaultdb.kv.execution.leases import LeaseTable
from vaultdb.kv.execution.page_table import PageTable
from vaultdb.kv.execution.pieces import PieceTable
from vaultdb.kv.execution.sessions import SessionTable
from vaultdb.kv.state.deadlines import DeadlineIndex
from vaultdb.kv.state.overlay import READ_KEYS, ReplicatedState
from vaultdb.kv.store import LEASE_ENDED, TTL_EXPIRED, binding_of, stored_bytes
from vaultdb.kv.validation import RawArray
from vaultdb.kv.waiting.turns import DURATION_MS_MAX, hash_held_keys, split_held_hashes
from vaultdb.versions import COMMANDS_WITH_AUTHORS, COMMANDS_WITH_EXPIRY_ON_USE, COMMANDS_WITH_SMALL_EXPIRIES


class Expirer:
    """Removes the expired keys, leases, sessions and idempotency keys at the start of each log entry."""

    def __init__(
        self,
        state: ReplicatedState,
        deadlines: DeadlineIndex,
        leases: LeaseTable,
        sessions: SessionTable,
        answers: Deduplicator,
        pages: PageTable,
        pieces: PieceTable,
    ) -> None:
        self._pages = pages
        self._pieces = pieces
        self._state = state
        self._deadlines = deadlines
        self._leases = leases
        self._sessions = sessions
        self._deduplicator = answers

    def expire(self, *, is_small: bool, keep_leases: bool) -> None:
        """Remove the keys, leases, sessions and idempotency keys that have expired, oldest deadline first.

        It stops after removing limits.EXPIRIES_PER_ENTRY stored records or reading limits.EXPIRED_BYTES_PER_ENTRY of
        values, and leaves the rest to the next entry. A lease or session is removed completely or not at all. The first
        item is always removed, however large it is. If the entry `is_small`, a lower limit may apply.

        Keys whose TTL has expired are removed as one revision, and keys whose lease has ended as another. Before
        command version 4, both groups share one revision. With `keep_leases`, the second revision is left to the next
        entry.
        """
        for lapsed in self._deadlines.due(READ_KEYS, (rows.HOLDS,)):
            self.renew_deferral(lapsed.name, 0)
        rows_max = limits.EXPIRIES_PER_ENTRY
        is_lagging = self._state.clock_ms - self._deadlines.next_due_ms > limits.EXPIRY_LAG_MS
        if is_small and not is_lagging and self._state.in_use.commands >= COMMANDS_WITH_SMALL_EXPIRIES:
            rows_max = limits.EXPIRIES_PER_SMALL_ENTRY
        due = self._deadlines.due(rows_max)
        versions = self._state.iter_values([name for _, kind, name, _ in due if kind == rows.DATA])
        removed: dict[bytes, int] = {}
        rows_left, bytes_left = rows_max, limits.EXPIRED_BYTES_PER_ENTRY
        for entry in due:
            deadline_ms, kind, name, _ = entry
            versioned, answers, size, size_bytes = None, [], 1, 0
            if kind == rows.DATA:
                versioned = next(versions)
                size_bytes = 0 if versioned is None else stored_bytes(versioned)
            elif kind == rows.LEASES:
                lease = self._leases.get(rows.parse_number(name))
                size, size_bytes = max(1, lease.keys), lease.value_bytes
            elif kind == rows.SESSIONS:
                answers = self._sessions.answer_rows(name)
                size = 1 + len(answers)
            if rows_left < rows_max and (size > rows_left or size_bytes > bytes_left):
                break
            rows_left -= size
            bytes_left -= size_bytes
            if kind == rows.DATA:
                self._leases.remove_deadline(name, deadline_ms)
                # The index row is stale if the key has been overwritten or deleted since.
                if versioned is not None and 0 < binding_of(versioned)[0] <= deadline_ms:
                    removed[name] = TTL_EXPIRED
            elif kind == rows.LEASES:
                if not keep_leases:
                    removed.update(dict.fromkeys(self._leases.revoke(rows.parse_number(name)), LEASE_ENDED))
            elif kind == rows.SESSIONS:
                self._sessions.end(name, answers)
            else:
                self._deduplicator.evict(entry)
        if self._state.in_use.commands < COMMANDS_WITH_AUTHORS:
            self._state.remove(list(removed))
            return
        for cause in (TTL_EXPIRED, LEASE_ENDED):
            self._state.remove([key for key, reason in removed.items() if reason == cause], cause)
        self._pages.release(removed)
        self._pages.expire()
        self._pieces.expire()

    def may_have_overdue_keys(self) -> bool:
        """Return whether `expire_overdue` is needed. It changes nothing otherwise, so replicas may differ in this."""
        deadlines, is_active = self._deadlines, self._state.in_use.commands >= COMMANDS_WITH_EXPIRY_ON_USE
        # `next_due_ms` comes last, because it searches the index whenever an earliest deadline has been removed.
        return is_active and (
            deadlines.has(rows.HOLDS)
            or (deadlines.may_be_due(rows.DATA) and 0 < deadlines.next_due_ms <= self._state.clock_ms)
        )

    def keys_used(self, command: RawArray) -> list[bytes]:
        """Return the keys on which a write depends. Staging pages is no write, but a comparison may stand for one."""
        found = effects.possible(command)
        keys = [key for action, names in found if action.reveals and action.target == effects.KEYS for key in names]
        if command[commands.KIND_FIELD] == commands.TXN:
            if not (effects.changed_keys(command) if any(action.changes for action, _ in found) else command[1]):
                return []
            for start, target, _, operand in command[1]:
                if target == commands.RANGE and start < (end := operand[0] or limits.KEYS_END):
                    limit = min(operand[1], commands.RANGE_KEYS_MAX) + 1
                    bound = self._state.rows_in(rows.binding(start), rows.binding(end), limit)
                    keys += [row[rows.BINDING_KEY_AT :] for row, _ in bound]
        return keys

    def expire_overdue(self, keys: list[bytes], holder: bytes) -> list[bytes]:
        """Remove those of `keys` that are overdue and that `holder` has not deferred, and return them."""
        clock_ms, removed = self._state.clock_ms, []
        for key, due_ms, deferrer in self._due_within(keys, DURATION_MS_MAX):
            if due_ms <= clock_ms or deferrer not in (b"", holder):
                deadline_ms = self._deadline_of(key)
                if deadline_ms <= clock_ms:
                    self._leases.remove_deadline(key, due_ms)
                    removed += [key] if deadline_ms else []
        self._state.remove(removed, TTL_EXPIRED)
        self._pages.release(removed)
        return removed

    def defer(self, keys: list[bytes], duration_ms: int, budget: EntryBudget, holder: bytes = b"") -> None:
        """If one of `keys` is missing, keep the others for `duration_ms`. A duration of 0 ends their deferral."""
        until_ms = self._state.clock_ms + duration_ms
        due = {key: due_ms for key, due_ms, by in self._due_within(keys, duration_ms or DURATION_MS_MAX) if not by}
        bindings = self._leases.find_bindings(keys, is_contiguous=False) if due else {}
        unbound = [key for key in keys if key not in bindings]
        if not due or (duration_ms and len(self._state.existing(unbound)) == len(unbound)):
            return
        for key, versioned in zip(due, self._state.iter_values([*due]), strict=True):
            if budget.read_bytes > limits.ENTRY_READ_BYTES_MAX + budget.extra_bytes:
                return
            budget.read_bytes += 0 if versioned is None else stored_bytes(versioned)
            if versioned is not None and (deadline_ms := binding_of(versioned)[0]):
                due_ms = min(until_ms, deadline_ms + DURATION_MS_MAX) if duration_ms else deadline_ms
                self._leases.move_deadline(key, due[key], deadline_ms + DURATION_MS_MAX if holder else due_ms, holder)
                if holder:
                    self._state.set_row(rows.DEFERRALS + holder + key, b"")

    def renew_deferral(self, holder: bytes, hold_ms: int) -> None:
        """Let a deferral, if there is one, last as long as the gates keep its hold. A `hold_ms` of 0 ends it."""
        state, row = self._state, rows.DEFERRALS + holder
        if old_ms := rows.parse_number(state.row(row)):
            self._deadlines.remove(rows.HOLDS, old_ms, holder)
            state.set_row(row, None)
        while found := state.rows_in(row, commands.end_of_prefix(row), 1 if hold_ms else limits.LARGE_TXN_KEYS_MAX):
            if hold_ms:
                until_ms = state.clock_ms + min(hold_ms, limits.HOLD_TTL_MS_MAX)
                state.set_row(row, rows.number(until_ms))
                self._deadlines.add(rows.HOLDS, until_ms, holder)
                return
            state.remove_rows([name for name, _ in found])
            for key, due_ms, by in self._due_within([name[len(row) :] for name, _ in found], 2 * DURATION_MS_MAX):
                if by == holder:
                    self._leases.move_deadline(key, due_ms, self._deadline_of(key) or due_ms)

    def _due_within(self, keys: list[bytes], duration_ms: int) -> list[tuple[bytes, int, bytes]]:
        """Return the keys that the index lists that soon, each with its time and any holder that has deferred it."""
        bindings, horizon_ms = self._leases.find_bindings(keys, is_contiguous=False), self._state.clock_ms + duration_ms
        due = [(key, due_ms) for key, (due_ms, _) in bindings.items() if 0 < due_ms <= horizon_ms]
        holders = self._state.rows([rows.expiry(rows.DATA, due_ms, key) for key, due_ms in due])
        return [(key, due_ms, holder or b"") for (key, due_ms), holder in zip(due, holders, strict=True)]

    def _deadline_of(self, key: bytes) -> int:
        versioned = self._state.read(key)
        return 0 if versioned is None else binding_of(versioned)[0]


def keys_needed(hold: commands.HoldOperand, compares: list[RawArray], ops: list[RawArray]) -> list[bytes]:
    """Return the keys that a holder may write, and that its transaction expects to exist."""
    writable = split_held_hashes(hold.key_hashes)
    keys = [op[commands.OP_KEY_FIELD] for op in ops if op[commands.KIND_FIELD] == commands.DELETE]
    for key, target, relation, operand in compares:
        was_read = target in (commands.REVISION, commands.STATE) and relation == commands.EQUAL and operand != 0
        if was_read and split_held_hashes(hash_held_keys([key])) <= writable:
            keys.append(key)
    return [key for key in dict.fromkeys(keys) if key < limits.KEYS_END]
