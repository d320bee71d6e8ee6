"""Stores the pages of collections (pages.py), and removes those that no key refers to any more.

Every page is covered by one of these rows (rows.py), so a crash or a restore between any two entries loses no space:

    owner         names the collection that a key holds. A plain put does not look at the old value, and leaves this
                  row behind. The row is therefore checked again every OWNER_CHECK_MS
    reservation   covers the pages of a change that is too large for one command, and is *staged* in several. The last
                  command switches the root and ends the reservation. Otherwise, its pages become garbage at a deadline
    garbage       an entry in the deadline index, for all addresses with a prefix, or for a page and all pages below it

Each log entry removes a step of garbage, but may create much more. Since version 8, a command that writes pages
therefore also removes several times as many, and garbage carries the hash of its key, so that a purge skips the rest.

The constants affect the replicated state, and change only with the command format.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from vaultdb import limits
from vaultdb.btree.links import NAME_BYTES, unpack_page
from vaultdb.kv.commands import PagesOp, end_of_prefix
from vaultdb.kv.encoding import rows
from vaultdb.kv.encoding.pages import ID_BYTES, has_pages, split_names
from vaultdb.kv.failures import RESERVATION_ENDED, CommandFailed
from vaultdb.kv.state.deadlines import DeadlineEntry, DeadlineIndex
from vaultdb.kv.state.overlay import READ_KEYS, ReplicatedState
from vaultdb.kv.store import Versioned, root_of, stored_bytes
from vaultdb.kv.waiting.turns import HASH_BYTES, hash_keys
from vaultdb.versions import COMMANDS_WITH_KEYED_GARBAGE

OWNER_CHECK_MS = 600_000
RESERVATION_MS = 60_000
"""The time that may pass between two commands of a staged change."""
_STEP_OWNERS = 64
STEP_PAGES = 64
_STEP_BYTES = 2 * limits.MIB
_STEP_MS = 10
"""One entry removes about STEP_PAGES or _STEP_BYTES of garbage. The rest is due this much later."""
_REMOVED_PER_WRITTEN = 3
"""A written page can become one page of garbage and one entry in the index, so removal gains on creation above 2."""
_GARBAGE = (rows.GARBAGE, rows.KEYED_GARBAGE)


class PageTable:
    """Manages the pages of all collections, and the rows that account for them."""

    def __init__(self, state: ReplicatedState, deadlines: DeadlineIndex) -> None:
        self._state = state
        self._deadlines = deadlines
        self._pages_left = self._bytes_left = 0
        """What the current step of garbage collection may still remove."""

    def check(self, op: PagesOp) -> None:
        """Raise CommandFailed unless exactly the pages that `op` builds on have been staged, and are still reserved."""
        if (op.staged or op.stages) and self._reservation(op.collection + op.stamp)[1] != op.staged:
            raise CommandFailed(RESERVATION_ENDED)

    def write(self, ops: Sequence[PagesOp]) -> None:
        """Apply the operations of a transaction that `check` has accepted. Its keys must have their new values."""
        written = 0
        for op in ops:
            self._write(op)
            written += len(op.pages) // 2
        if written and self._is_keyed:
            count = _REMOVED_PER_WRITTEN * written
            self._check_owners(count)
            if garbage := self._deadlines.due(count, _GARBAGE):
                size_bytes = _REMOVED_PER_WRITTEN * sum([len(page) for op in ops for page in op.pages])
                self._collect(garbage, count, max(size_bytes, _STEP_BYTES), 0)

    def _write(self, op: PagesOp) -> None:
        state, prefix, reserved = self._state, rows.page(op.collection), op.collection + op.stamp
        state.set_rows(zip([prefix + name for name in op.pages[::2]], op.pages[1::2], strict=True))
        state.remove_rows([prefix + name for name in split_names(op.freed)])
        for name in split_names(op.detached):
            self._discard(op.collection + name, self._hash_of(op.key))
        if op.staged:
            self._end_reservation(reserved, self._reservation(reserved)[0])
        if op.stages:
            deadline_ms, count = state.clock_ms + RESERVATION_MS, op.staged + len(op.pages) // 2
            row = rows.number(deadline_ms) + rows.number(count) + self._hash_of(op.key)
            state.set_row(rows.reservation(reserved), row)
            self._deadlines.add(rows.RESERVATIONS, deadline_ms, reserved)

    def update_owners(self, values: Mapping[bytes, Versioned | None]) -> None:
        """Record that keys now have these values. A collection that none of them holds any more becomes garbage."""
        state = self._state
        roots = [*map(root_of, values.values())]
        kept = {root[:ID_BYTES] for root in roots}
        for key, root, row in zip(values, roots, state.rows([*map(rows.owner, values)]), strict=True):
            if row is not None:
                if row[:ID_BYTES] == root[:ID_BYTES]:
                    continue
                state.set_row(rows.owner(key), None)
                self._deadlines.remove(rows.OWNERS, rows.parse_number(row[ID_BYTES:]), key)
                if row[:ID_BYTES] not in kept:
                    self._discard(row[:ID_BYTES], self._hash_of(key))
            if has_pages(root):
                self._set_owner(key, root[:ID_BYTES])

    def release(self, keys: Iterable[bytes]) -> None:
        """Record that these keys are being removed."""
        if self._deadlines.has(rows.OWNERS):
            self.update_owners(dict.fromkeys(keys))

    def expire(self) -> None:
        """Do one bounded step of the work that is due."""
        self._check_owners(_STEP_OWNERS)
        for deadline_ms, _, reserved, _ in self._deadlines.due(READ_KEYS, (rows.RESERVATIONS,)):
            row = self._state.row(rows.reservation(reserved)) or b""
            self._end_reservation(reserved, deadline_ms)
            self._discard(reserved, row[2 * rows.NUMBER_BYTES :])
        self._collect(self._deadlines.due(READ_KEYS, _GARBAGE), STEP_PAGES, _STEP_BYTES, _STEP_MS)

    def collect_now(self, key: bytes) -> bool:
        """Check the owner row of `key`, and remove some garbage that may have been its pages, even if it is not due.
        Return whether any is left.
        """
        self.update_owners({key: self._state.read(key)})
        self._collect(self._garbage_of(key, STEP_PAGES), STEP_PAGES, _STEP_BYTES, _STEP_MS)
        return bool(self._garbage_of(key, 1))

    @property
    def _is_keyed(self) -> bool:
        return self._state.in_use.commands >= COMMANDS_WITH_KEYED_GARBAGE

    def _hash_of(self, key: bytes) -> bytes:
        return hash_keys([key]) if self._is_keyed else b""

    def _garbage_of(self, key: bytes, limit: int) -> list[DeadlineEntry]:
        """Return the garbage that has the hash of `key`, and that from before version 8, which has no hash."""
        garbage, prefix = self._deadlines.oldest(rows.GARBAGE, limit), rows.keyed_garbage(hash_keys([key]))
        for row, value in self._state.rows_in(prefix, end_of_prefix(prefix), limit):
            deadline_ms, name = rows.parse_number(value[: rows.NUMBER_BYTES]), row[len(prefix) - HASH_BYTES :]
            garbage.append(DeadlineEntry(deadline_ms, rows.KEYED_GARBAGE, name, value[rows.NUMBER_BYTES :]))
        return garbage

    def _check_owners(self, limit: int) -> None:
        read_bytes = 0
        for deadline_ms, _, key, _ in self._deadlines.due(limit, (rows.OWNERS,)):
            self._deadlines.remove(rows.OWNERS, deadline_ms, key)
            found = self._state.read(key)
            self.update_owners({key: found})
            if (row := self._state.row(rows.owner(key))) is not None:
                self._set_owner(key, row[:ID_BYTES])
            read_bytes += 0 if found is None else stored_bytes(found)
            if read_bytes > _STEP_BYTES:
                break

    def _set_owner(self, key: bytes, collection: bytes) -> None:
        # All checks are due at the same times, so that they rarely wake an idle cluster.
        deadline_ms = (self._state.clock_ms // OWNER_CHECK_MS + 1) * OWNER_CHECK_MS
        self._state.set_row(rows.owner(key), collection + rows.number(deadline_ms))
        self._deadlines.add(rows.OWNERS, deadline_ms, key)

    def _reservation(self, reserved: bytes) -> tuple[int, int]:
        """Return the deadline of a reservation and its number of pages, or zeros if it does not exist."""
        row = self._state.row(rows.reservation(reserved)) or b""
        deadline, count = row[: rows.NUMBER_BYTES], row[rows.NUMBER_BYTES : 2 * rows.NUMBER_BYTES]
        return rows.parse_number(deadline), rows.parse_number(count)

    def _end_reservation(self, reserved: bytes, deadline_ms: int) -> None:
        self._state.set_row(rows.reservation(reserved), None)
        self._deadlines.remove(rows.RESERVATIONS, deadline_ms, reserved)

    def _discard(self, address_or_prefix: bytes, key_hash: bytes) -> None:
        kind = rows.KEYED_GARBAGE if key_hash else rows.GARBAGE
        self._schedule(kind, self._state.clock_ms + _STEP_MS, key_hash + address_or_prefix, b"")

    def _schedule(self, kind: bytes, deadline_ms: int, name: bytes, note: bytes) -> None:
        self._deadlines.add(kind, deadline_ms, name, note)
        if kind == rows.KEYED_GARBAGE:
            self._state.set_row(rows.keyed_garbage(name), rows.number(deadline_ms) + note)

    def _collect(self, garbage: list[DeadlineEntry], pages: int, size_bytes: int, pause_ms: int) -> None:
        """Remove about this many pages or bytes. An unfinished entry records its progress in its note, and is due again
        `pause_ms` later.
        """
        self._pages_left, self._bytes_left = pages, size_bytes
        for deadline_ms, kind, name, note in garbage:
            if not self._may_continue:
                break
            self._deadlines.remove(kind, deadline_ms, name)
            address = name
            if kind == rows.KEYED_GARBAGE:
                self._state.set_row(rows.keyed_garbage(name), None)
                address = name[HASH_BYTES:]
            remove = self._remove_tree if len(address) == ID_BYTES + NAME_BYTES else self._remove_prefix
            if rest := remove(address, note):
                self._schedule(kind, deadline_ms + pause_ms, name, rest)

    @property
    def _may_continue(self) -> bool:
        return self._pages_left > 0 and self._bytes_left > 0

    def _remove_prefix(self, prefix: bytes, start: bytes) -> bytes:
        """Remove the pages with a prefix, from the row `start` on. Return the row to continue at, or b"" at the end."""
        start, end = start or rows.page(prefix), end_of_prefix(rows.page(prefix))
        while self._may_continue:
            found = self._state.rows_in(start, end, READ_KEYS)
            for row, page in found:
                self._remove_page(row, page)
            if len(found) < READ_KEYS:
                return b""
            start = found[-1][0] + b"\x00"
        return start

    def _remove_tree(self, address: bytes, pending: bytes) -> bytes:
        """Remove a subtree, depth first. `pending` and the result are the names of the subtrees that are left."""
        prefix, stack = rows.page(address[:ID_BYTES]), split_names(pending or address[ID_BYTES:])
        while stack and self._may_continue:
            row = prefix + stack.pop()
            page = self._state.row(row) or b""  # It is missing if the whole collection has been removed since.
            stack += unpack_page(page)[0]
            self._remove_page(row, page)
        return b"".join(stack)

    def _remove_page(self, row: bytes, page: bytes) -> None:
        self._state.set_row(row, None)
        self._pages_left -= 1
        self._bytes_left -= len(page)
