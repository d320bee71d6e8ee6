"""Stores the pages of collections (pages.py), and removes those that no key refers to any more.

Every page is covered by one of these rows (rows.py), so a crash or a restore between any two entries loses no space:

    owner         names the collection that a key holds. A plain put does not look at the old value, and leaves this
                  row behind. The row is therefore checked again every OWNER_CHECK_MS
    reservation   covers the pages of a change that is too large for one command, and is *staged* in several. The last
                  command switches the root and ends the reservation. Otherwise, its pages become garbage at a deadline
    garbage       an entry in the deadline index, for all addresses with a prefix, or for a page and all pages below it

The constants affect the replicated state, and change only with the command format.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from vaultdb import limits
from vaultdb.btree.links import NAME_BYTES, unpack_page
from vaultdb.kv import rows
from vaultdb.kv.commands import PagesOp, end_of_prefix
from vaultdb.kv.deadlines import DeadlineEntry, DeadlineIndex
from vaultdb.kv.failures import RESERVATION_ENDED, CommandFailed
from vaultdb.kv.pages import ID_BYTES, has_pages, split_names
from vaultdb.kv.state import READ_KEYS, ReplicatedState
from vaultdb.kv.store import Versioned, root_of, stored_bytes

OWNER_CHECK_MS = 600_000
RESERVATION_MS = 60_000
"""The time that may pass between two commands of a staged change."""
_STEP_OWNERS = 64
STEP_PAGES = 64
_STEP_BYTES = 2 * limits.MIB
_STEP_MS = 10
"""One entry removes about STEP_PAGES or _STEP_BYTES of garbage. The rest is due this much later."""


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

    def write(self, op: PagesOp) -> None:
        """Apply an operation that `check` has accepted."""
        state, prefix, reserved = self._state, rows.page(op.collection), op.collection + op.stamp
        state.set_rows(zip([prefix + name for name in op.pages[::2]], op.pages[1::2], strict=True))
        state.remove_rows([prefix + name for name in split_names(op.freed)])
        for name in split_names(op.detached):
            self._discard(op.collection + name)
        if op.staged:
            self._end_reservation(reserved, self._reservation(reserved)[0])
        if op.stages:
            deadline_ms, count = state.clock_ms + RESERVATION_MS, op.staged + len(op.pages) // 2
            state.set_row(rows.reservation(reserved), rows.number(deadline_ms) + rows.number(count))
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
                    self._discard(row[:ID_BYTES])
            if has_pages(root):
                self._set_owner(key, root[:ID_BYTES])

    def release(self, keys: Iterable[bytes]) -> None:
        """Record that these keys are being removed."""
        if self._deadlines.has(rows.OWNERS):
            self.update_owners(dict.fromkeys(keys))

    def expire(self) -> None:
        """Do one bounded step of the work that is due."""
        read_bytes = 0
        for deadline_ms, _, key, _ in self._deadlines.due(_STEP_OWNERS, (rows.OWNERS,)):
            self._deadlines.remove(rows.OWNERS, deadline_ms, key)
            found = self._state.read(key)
            self.update_owners({key: found})
            if (row := self._state.row(rows.owner(key))) is not None:
                self._set_owner(key, row[:ID_BYTES])
            read_bytes += 0 if found is None else stored_bytes(found)
            if read_bytes > _STEP_BYTES:
                break
        for deadline_ms, _, reserved, _ in self._deadlines.due(READ_KEYS, (rows.RESERVATIONS,)):
            self._end_reservation(reserved, deadline_ms)
            self._discard(reserved)
        self._collect(self._deadlines.due(READ_KEYS, (rows.GARBAGE,)))

    def collect_now(self, key: bytes) -> bool:
        """Check the owner row of `key`, and remove some garbage even if it is not due. Return whether any is left."""
        self.update_owners({key: self._state.read(key)})
        self._collect(self._deadlines.oldest(rows.GARBAGE, STEP_PAGES))
        return bool(self._deadlines.oldest(rows.GARBAGE, 1))

    def _set_owner(self, key: bytes, collection: bytes) -> None:
        # All checks are due at the same times, so that they rarely wake an idle cluster.
        deadline_ms = (self._state.clock_ms // OWNER_CHECK_MS + 1) * OWNER_CHECK_MS
        self._state.set_row(rows.owner(key), collection + rows.number(deadline_ms))
        self._deadlines.add(rows.OWNERS, deadline_ms, key)

    def _reservation(self, reserved: bytes) -> tuple[int, int]:
        """Return the deadline of a reservation and its number of pages, or zeros if it does not exist."""
        row = self._state.row(rows.reservation(reserved)) or b""
        return rows.parse_number(row[: rows.NUMBER_BYTES]), rows.parse_number(row[rows.NUMBER_BYTES :])

    def _end_reservation(self, reserved: bytes, deadline_ms: int) -> None:
        self._state.set_row(rows.reservation(reserved), None)
        self._deadlines.remove(rows.RESERVATIONS, deadline_ms, reserved)

    def _discard(self, address_or_prefix: bytes) -> None:
        self._deadlines.add(rows.GARBAGE, self._state.clock_ms + _STEP_MS, address_or_prefix)

    def _collect(self, garbage: list[DeadlineEntry]) -> None:
        """Remove pages until the step is used up. An unfinished entry records its progress in its note."""
        self._pages_left, self._bytes_left = STEP_PAGES, _STEP_BYTES
        for deadline_ms, _, name, note in garbage:
            if not self._may_continue:
                break
            remove = self._remove_tree if len(name) == ID_BYTES + NAME_BYTES else self._remove_prefix
            self._deadlines.remove(rows.GARBAGE, deadline_ms, name)
            if rest := remove(name, note):
                self._deadlines.add(rows.GARBAGE, deadline_ms + _STEP_MS, name, rest)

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
