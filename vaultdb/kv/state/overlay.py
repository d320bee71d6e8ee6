"""The replicated state as commands see and change it: the stored state, overlaid with unwritten changes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from vaultdb.kv.encoding import rows
from vaultdb.kv.state.write_buffer import WriteBuffer
from vaultdb.kv.store import (
    PLAIN_FIELDS,
    STRING_MARK,
    TTL_EXPIRED,
    UNBOUND,
    VALUE_FIELD,
    AppliedPosition,
    Binding,
    Changes,
    Event,
    Store,
    Versioned,
    binding_of,
    root_or_mark,
)
from vaultdb.limits import KEYS_END, TAPE_NUMBER_DIGITS, UNRECORDED_PREFIXES
from vaultdb.versions import COMMANDS_WITH_AUTHORS, COMMANDS_WITH_BOUND_EVENTS, COMMANDS_WITH_UNRECORDED_KEYS, Versions

READ_KEYS = 16
"""The number of keys that are read at a time. It is small because each value may be as large as a MiB."""
_TAPE_ENDS_MAX = 1_024


class ReplicatedState:
    """The state that commands read and change: the stored state, plus changes that are buffered until `write`.

    Its methods keep the data, the internal records ("rows"), the change events and the revision consistent.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._data: WriteBuffer[Versioned] = WriteBuffer()
        self._rows: WriteBuffer[bytes] = WriteBuffer()
        self.changes: Changes = self._data.changes
        self._not_stored: set[bytes] = set()
        """Keys that the store is known not to have. It is valid until the next write."""
        self._unexpectedly_stored = 0
        self._tape_ends: dict[bytes, bytes] = {}
        """A cache for appends to tapes (sequences of numbered keys). It maps a tape's prefix to a key that is at or
        above all of the tape's stored keys.
        """
        self.events: list[Event] = []
        self.applied_index, self.revision, self.clock_ms = store.position()
        self.in_use = rows.parse_formats(self.row(rows.FORMAT))
        """The format versions (vaultdb/versions.py) that are active at the applied index."""
        self.keys_written = 0
        self.keys_deleted = 0

    @property
    def unwritten_count(self) -> int:
        """The number of changed keys and internal records that the next write to the store will contain."""
        return len(self.changes) + len(self._rows.changes)

    def write(self) -> None:
        """Write all buffered changes to the store atomically. If that fails, they stay buffered."""
        position = AppliedPosition(self.applied_index, self.revision, self.clock_ms)
        self._store.write(self._data.changes, position, self._rows.changes, self.events)
        if tape_ends := self._tape_ends:
            for key in self.changes:
                if key > tape_ends.get(prefix := key[:-TAPE_NUMBER_DIGITS], key):
                    tape_ends[prefix] = key
        self._clear_buffers()

    def revert(self) -> None:
        """Discard all buffered changes. `keys_written` and `keys_deleted` are not rolled back."""
        self._clear_buffers()
        self.applied_index, self.revision, self.clock_ms = self._store.position()
        self.in_use = rows.parse_formats(self.row(rows.FORMAT))

    def activate_versions(self, in_use: Versions) -> None:
        """Activate these format versions from the current entry on."""
        if in_use != self.in_use:
            self.in_use = in_use
            self.set_row(rows.FORMAT, rows.formats(in_use))

    def read(self, key: bytes) -> Versioned | None:
        if key in self.changes:
            return self.changes[key]
        return None if key in self._not_stored else self._store.read((key,))[0]

    def prefetch_missing(self, keys: Sequence[bytes]) -> None:
        """Look up keys that are expected to be missing, so that `read` need not look them up one by one.

        Finding a key means reading its value, which no command is charged for. Once READ_KEYS keys have been found,
        prefetching therefore stops until the next write.
        """
        for at in range(0, len(keys), READ_KEYS):
            if self._unexpectedly_stored >= READ_KEYS:
                return
            chunk = keys[at : at + READ_KEYS]
            stored = self._store.existing(chunk)
            self._not_stored.update(chunk)
            self._not_stored.difference_update(stored)
            self._unexpectedly_stored += len(stored)

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of `keys` that exist, in the order of `keys`, so that all replicas get the same result."""
        changes = self.changes
        stored_keys = [key for key in keys if key not in changes]
        found: list[bytes] = []
        for at in range(0, len(stored_keys), READ_KEYS):
            found += self._store.existing(stored_keys[at : at + READ_KEYS])
        if len(stored_keys) == len(keys):
            return found
        stored = set(found)
        return [key for key in keys if changes.get(key) is not None or key in stored]

    def has_entries(self, prefix: bytes, keys: Sequence[bytes]) -> bool:
        """Return whether any of `keys` exists. They must be in ascending order, and belong to one tape, which is a
        sequence of numbered keys that start with `prefix`.

        An append calls this with the keys that it would create. An upper bound of the tape's stored keys is cached, so
        usually only the first call reads the store.
        """
        if prefix not in self._tape_ends:
            if len(self._tape_ends) >= _TAPE_ENDS_MAX:
                self._tape_ends.clear()
            end = prefix + b":"  # the character after "9"
            self._tape_ends[prefix] = end if self._store.keys_in(keys[0], end, 1) else keys[0]
        if keys[0] > self._tape_ends[prefix] and self.changes.keys().isdisjoint(keys):
            return False
        return bool(self.existing(keys))

    def bindings(self, keys: Sequence[bytes]) -> Iterator[Binding | None]:
        """Yield the (deadline, lease) of each key, with None for a missing key."""
        for found in self.iter_values(keys):
            yield None if found is None else binding_of(found)

    def iter_values(self, keys: Sequence[bytes]) -> Iterator[Versioned | None]:
        """Yield the value of each key, or None, while holding only a few values in memory."""
        for at in range(0, len(keys), READ_KEYS):
            part = keys[at : at + READ_KEYS]
            yield from map(self.read_all(part).__getitem__, part)

    def read_all(self, keys: Sequence[bytes]) -> dict[bytes, Versioned | None]:
        """Return the values of at most READ_KEYS keys."""
        changes = self.changes
        stored_keys = [key for key in keys if key not in changes]
        found = dict(zip(stored_keys, self._store.read(stored_keys), strict=True)) if stored_keys else {}
        if len(stored_keys) < len(keys):
            found.update({key: changes[key] for key in keys if key in changes})
        return found

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        found = self._data.merged_range(self._stored_keys_in, start, end, limit)
        return [key for key, _ in found]

    def put(self, flat: list[bytes]) -> int:
        """Write [key, value, ...] as the next revision, without TTL or lease. Return the number of keys.

        To save lookups, it does not remove the keys' old deadlines and leases from the index (leases.py).
        """
        revision = self.revision = self.revision + 1
        written = {key: (value, revision) for key, value in zip(flat[::2], flat[1::2], strict=True)}
        self.changes.update(written)
        count = len(written)
        event: list[bytes | None] = flat  # type: ignore[assignment]  # never modified
        if 2 * count != len(flat):
            event = [part for key, versioned in written.items() for part in (key, versioned[VALUE_FIELD])]
        self.events.append((revision, self.clock_ms, event))
        self.keys_written += count
        return count

    def put_each(self, pairs: list[list[bytes]]) -> range:
        """Like `put` for each [key, value], which gets its own revision. Return the revisions."""
        changes, events, clock_ms, revision = self.changes, self.events, self.clock_ms, self.revision
        for pair in pairs:
            revision += 1
            changes[pair[0]] = (pair[1], revision)
            events.append((revision, clock_ms, pair))
        first, self.revision = self.revision + 1, revision
        self.keys_written += len(pairs)
        return range(first, revision + 1)

    def commit_revision(self, changes: Mapping[bytes, Versioned | None], cause: int = 0) -> None:
        """Apply `changes` as the next revision. They must not be empty, and their values must carry that revision.

        `cause` is the reason, such as TTL_EXPIRED, if keys are removed without a command that names them. Unrecorded
        keys are left out of the revision, and take none if no other key changes.
        """
        if max(changes) > KEYS_END and not (changes := self._apply_unrecorded(changes)):
            return
        self.revision += 1
        self.changes.update(changes)
        flat: list[bytes | None] = []
        bound: list[int] = []
        marked: list[int] = []
        removed = 0
        for key, versioned in changes.items():
            flat.append(key)
            if versioned is None:
                flat.append(None)
                removed += 1
            else:
                if len(versioned) > PLAIN_FIELDS:
                    if versioned[2:4] != UNBOUND:
                        bound.append(len(flat) // 2)
                    if root_or_mark(versioned) == STRING_MARK:
                        marked.append(len(flat) // 2)
                flat.append(versioned[VALUE_FIELD])
        if cause and self.in_use.commands >= COMMANDS_WITH_AUTHORS:
            self.events.append((self.revision, self.clock_ms, flat, cause))
        elif marked:
            self.events.append((self.revision, self.clock_ms, flat, None, bound, marked))
        elif bound and self.in_use.commands >= COMMANDS_WITH_BOUND_EVENTS:
            self.events.append((self.revision, self.clock_ms, flat, None, bound))
        else:
            self.events.append((self.revision, self.clock_ms, flat))
        self.keys_deleted += removed
        self.keys_written += len(changes) - removed

    def remove(self, keys: Sequence[bytes], cause: int = 0) -> int:
        """Remove distinct keys that exist, as the next revision, and return their number.

        `cause` is the reason (store.py) if the keys are removed without a command that names them.
        """
        if keys:
            self.commit_revision(dict.fromkeys(keys), cause)
        return len(keys)

    def update_bindings(self, bound: Mapping[bytes, Versioned]) -> None:
        """Store new deadlines for keys whose values and revisions are unchanged. This creates no revision."""
        self.changes.update(bound)

    def set_author(self, first_event: int, name: str) -> None:
        """Record `name`, the name of a client's token, as the author of the change events from position `first_event`
        on. An expiry has no author.
        """
        events = self.events
        for at in range(first_event, len(events)):
            revision, clock_ms, flat, *rest = events[at]
            if TTL_EXPIRED not in rest:
                events[at] = (revision, clock_ms, flat, [rest[0], name] if rest and rest[0] else name, *rest[1:])

    def row(self, key: bytes) -> bytes | None:
        unwritten = self._rows.changes
        return unwritten[key] if key in unwritten else self._store.rows((key,))[0]

    def has_removed(self, key: bytes) -> bool:
        """Return whether the internal record under `key` has been removed since the last write to the store."""
        return self._rows.changes.get(key, b"") is None

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        unwritten = self._rows.changes
        stored_keys = [key for key in keys if key not in unwritten]
        stored = dict(zip(stored_keys, self._store.rows(stored_keys), strict=True)) if stored_keys else {}
        return [stored[key] if key in stored else unwritten[key] for key in keys]

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return self._rows.merged_range(self._store.rows_in, start, end, limit)

    def set_row(self, key: bytes, value: bytes | None) -> None:
        """Set the internal record under `key`, or remove it if `value` is None."""
        self._rows.changes[key] = value

    def set_rows(self, changes: Iterable[tuple[bytes, bytes]]) -> None:
        self._rows.changes.update(changes)

    def remove_rows(self, keys: Iterable[bytes]) -> None:
        """Remove the internal records under `keys`. Keys that do not exist are ignored."""
        self._rows.changes.update(dict.fromkeys(keys))

    def count(self, letter: bytes) -> int:
        return rows.parse_number(self.row(rows.count(letter)))

    def add_to_count(self, letter: bytes, number: int) -> None:
        self.set_row(rows.count(letter), rows.number(self.count(letter) + number))

    def _apply_unrecorded(self, changes: Mapping[bytes, Versioned | None]) -> Mapping[bytes, Versioned | None]:
        """Apply the changes that the history leaves out, and return the others. The revisions in their values mean
        nothing, and must not be compared.
        """
        if self.in_use.commands < COMMANDS_WITH_UNRECORDED_KEYS:
            return changes
        self.changes.update(changes)
        return {key: new for key, new in changes.items() if not key.startswith(UNRECORDED_PREFIXES)}

    def _stored_keys_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, Versioned]]:
        return [(key, _PRESENT) for key in self._store.keys_in(start, end, limit)]

    def _clear_buffers(self) -> None:
        self._data.take()
        if self._rows.changes:
            self._rows.take()
        self._not_stored.clear()
        self._unexpectedly_stored = 0
        self.changes = self._data.changes
        self.events = []


_PRESENT: Versioned = (b"", 0)
