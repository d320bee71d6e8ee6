"""Combines the engine and the value cache into the Store that the state machine and reads use."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from vaultdb import limits
from vaultdb.kv.encoding.rows import PAGES, PAGES_END
from vaultdb.kv.machine import AppliedPosition, Changes, Event, Versioned
from vaultdb.kv.store import NO_ROWS, stored_bytes
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.engine import Engine
from vaultdb.wire.applied_table import AppliedTable

T = TypeVar("T")

KEYS_AT_ONCE = 100
"""The most keys in one call to RocksDB. With values of a MiB on a slow disk, that call takes a second."""
_FIRST_KEYS = 16
"""The number of keys that `read_within` fetches first. It is small because, if one requested value is large, the others
tend to be large too.
"""
FRAMING_BYTES = 16
"""The overhead of one value in a message."""


class CachedStore:
    """Keeps the cache consistent with the engine: every write goes to the engine first, and then to the cache.

    One command may need 10,000 keys. They are read KEYS_AT_ONCE at a time, with a `heartbeat` in between, so that the
    supervisor does not think that the process hangs.
    """

    def __init__(
        self,
        engine: Engine,
        cache: ValueCache,
        heartbeat: Callable[[], None] = lambda: None,
        applied: AppliedTable | None = None,
    ) -> None:
        """`applied` is the table in shared memory from which the api process learns that the tokens have changed."""
        self._engine = engine
        self._cache = cache
        self._heartbeat = heartbeat
        self._applied = applied
        self.tracked: Changes = {}
        """The values that a read of many keys has collected so far. Every write keeps them up to date."""
        position = engine.position()
        if applied is not None:
            applied.record_tokens_change(position.applied_index)
        cache.begin(position)

    def position(self) -> AppliedPosition:
        return self._engine.position()

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        """Return the value of each key, or None, from the cache where possible. Misses are cached."""
        found, missing = self._cache.lookup(keys)
        if missing:
            missing_keys = keys if len(missing) == len(keys) else [keys[position] for position in missing]
            stored = self._fetch_in_chunks(self._engine.read, missing_keys)
            self._cache.fill(missing_keys, stored)
            if missing_keys is keys:
                return stored
            for position, versioned in zip(missing, stored, strict=True):
                found[position] = versioned
        return found

    def read_within(self, bytes_max: int, keys: Sequence[bytes]) -> list[Versioned | None]:
        """Read for the api: return the values of as many leading keys as fit into `bytes_max`, but at least one."""
        if len(keys) == 1:
            return self.read(keys)
        found: list[Versioned | None] = []
        count = _FIRST_KEYS
        while len(found) < len(keys):
            for versioned in self.read(keys[len(found) : len(found) + count]):
                bytes_max -= FRAMING_BYTES if versioned is None else FRAMING_BYTES + stored_bytes(versioned)
                if bytes_max < 0 and found:
                    return found
                found.append(versioned)
            count = min(2 * count, KEYS_AT_ONCE)
        return found

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        found, missing = self._cache.lookup(keys)
        present = set(self._fetch_in_chunks(self._engine.existing, [keys[position] for position in missing]))
        return [key for key, versioned in zip(keys, found, strict=True) if versioned is not None or key in present]

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        found: list[bytes] = []
        while (wanted := min(KEYS_AT_ONCE, limit - len(found))) > 0:
            self._heartbeat()
            page = self._engine.keys_in(start, end, wanted)
            found += page
            if len(page) < wanted:
                break
            start = page[-1] + b"\x00"
        return found

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return self._fetch_in_chunks(self._engine.rows, keys)

    def cache_pages(self, pages: Sequence[tuple[bytes, bytes]]) -> None:
        """Publish (address, page) pairs that were read for the api."""
        self._cache.add_pages(pages)
        self._cache.fill((), ())

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        self._heartbeat()
        return self._engine.rows_in(start, end, limit)

    def write(
        self,
        changes: Changes,
        position: AppliedPosition,
        rows: Mapping[bytes, bytes | None] = NO_ROWS,
        events: Sequence[Event] = (),
    ) -> None:
        self._engine.write(changes, position, rows, events)
        if self._applied is not None and limits.TOKENS_KEY in changes:
            self._applied.record_tokens_change(position.applied_index)
        if rows and (pages := [row for row in rows if PAGES < row < PAGES_END]):
            self._cache.add_pages([(row[len(PAGES) :], page) for row in pages if (page := rows[row])])
        self._cache.write(changes, position)
        if self.tracked:
            self.tracked.update({key: changes[key] for key in changes.keys() & self.tracked.keys()})

    def _fetch_in_chunks(self, fetch: Callable[[Sequence[bytes]], list[T]], keys: Sequence[bytes]) -> list[T]:
        """Call `fetch` on chunks of `keys`, with heartbeats in between, and concatenate the results."""
        found: list[T] = []
        for at in range(0, len(keys), KEYS_AT_ONCE):
            self._heartbeat()
            found += fetch(keys[at : at + KEYS_AT_ONCE])
        return found
