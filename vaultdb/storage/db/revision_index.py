"""An index of the changes that retention rules keep (retention.py), so that the changes of a key range can be read in
the order of their revisions.

Each change has one index record, which is written and deleted in the same batch as the change. The index has a section
for each rule, so that a quiet prefix is not read together with a busy prefix. A change is indexed in the section of the
longest prefix that matches its key, and is not moved when the rules change. Readers therefore merge all sections that
overlap their range.

Release 0.2.0 adds and removes changes without updating the index. Each batch therefore also records which state of the
database the index describes. If the database is in another state when it is opened, the index is built again.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import groupby
from typing import Protocol

from vaultdb import limits
from vaultdb.kv.commands import end_of_prefix
from vaultdb.storage.db.iterators import RawRow, key_after
from vaultdb.storage.db.layout import (
    INDEXED_KEY,
    KEYSPACE_END,
    RETAINED,
    RETAINED_END,
    REVISION_INDEX,
    index_key,
    index_section,
    parse_index_section,
    parse_retained_key,
)

_FIRST_TAKE_ROWS = 4
_REVISION_BYTES = 8
_RANGES_CACHED = 32
"""The number of key ranges for which the result of `last_removal` is cached. It exceeds the number of concurrent
history queries.
"""


class _Database(Protocol):
    """The methods of Engine that the index needs."""

    def take(self, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]: ...

    def amend(self, rows: Mapping[bytes, bytes | None]) -> None: ...


@dataclass(slots=True)
class _LastRemoval:
    """The progress of a search in one key range for the newest change that was removed because its key had more changes
    than the retention rule keeps. `revision` is the highest revision of such a change found so far.
    """

    revision: int
    unread: list[tuple[bytes, bytes]]
    """The ranges of RocksDB keys that remain to be searched."""


class RevisionIndex:
    """An index of the changes that retention rules keep, ordered by revision. It builds the RocksDB keys of the index,
    and reads the index from the current state of the database.
    """

    def __init__(self, db: _Database, *, is_current: bool) -> None:
        """`is_current` says whether the stored index matches the retained changes. If it does not, the index cannot be
        read until repeated calls of `rebuild_slice` have rebuilt it.
        """
        self._db = db
        self._sections: dict[bytes, bytes] = {}
        """The index has one section for each retention rule. This maps a rule's prefix to the common prefix of the
        RocksDB keys in its section.
        """
        self._lengths: list[int] = []
        """The distinct lengths of the prefixes in `_sections`, in descending order."""
        self.add_sections(self._stored_prefixes())
        self._rebuild_from = None if is_current else REVISION_INDEX
        """The next RocksDB key that the rebuild examines, or None if the index is complete. The rebuild first goes
        through the old index, and then through the retained changes.
        """
        self._newer_revision = 0
        """The revision of the retained change that the rebuild examined last."""
        self._removals: dict[tuple[bytes, bytes], _LastRemoval] = {}

    @property
    def is_complete(self) -> bool:
        return self._rebuild_from is None

    # Writing.

    def add_sections(self, prefixes: Iterable[bytes]) -> None:
        self._sections |= {prefix: index_section(prefix) for prefix in prefixes}
        self._lengths = sorted({*map(len, self._sections)}, reverse=True)

    def new_row(self, key: bytes, revision: int) -> bytes:
        """Return the RocksDB key under which to index a change. A rule must cover `key`."""
        for length in self._lengths:
            if section := self._sections.get(key[:length]):
                return index_key(section, revision, key)
        raise KeyError(key)

    def possible_rows(self, retained_row: bytes) -> list[bytes]:
        """Return the RocksDB keys under which the change stored at the key `retained_row` may be indexed, one for each
        matching rule prefix. A new change is indexed under the first of them.
        """
        key, revision = parse_retained_key(retained_row)
        sections = (self._sections.get(key[:length]) for length in self._lengths)
        return [index_key(section, revision, key) for section in sections if section]

    def record_removal(self, key: bytes, revision: int) -> None:
        """Record that the changes of `key` up to `revision` are being removed, because the key has more changes than
        its retention rule keeps.
        """
        self._db.amend({self.new_row(key, 0): revision.to_bytes(_REVISION_BYTES, "big")})
        for (start, end), removal in self._removals.items():
            if start <= key < end:
                removal.revision = max(removal.revision, revision)

    def rebuild_slice(self) -> None:
        """Do a limited part of rebuilding the index: delete some records of the outdated index or, once they are all
        gone, index some retained changes.
        """
        low = self._rebuild_from
        assert low is not None
        changes: dict[bytes, bytes | None] = {INDEXED_KEY: None}
        if low >= REVISION_INDEX:
            rows, ended = self._db.take(low, KEYSPACE_END, limits.STEP_ROWS, limits.STEP_BYTES)
            self._db.amend(changes | {row: None for row, _ in rows})
            self._rebuild_from = RETAINED if ended else key_after(rows)
            return
        rows, ended = self._db.take(low, RETAINED_END, limits.STEP_ROWS, limits.STEP_BYTES)
        newer = self._newer_revision
        for row, _ in rows:
            _, revision = parse_retained_key(row)
            for indexed in self.possible_rows(row)[:1]:
                # It is not known which changes were removed, only that they were older than the oldest that is left.
                changes[indexed] = b"" if revision else max(0, newer - 1).to_bytes(_REVISION_BYTES, "big")
            newer = revision
        self._db.amend(changes)
        self._rebuild_from, self._newer_revision = None if ended else key_after(rows), newer

    # Reading.

    def entries(self, start: bytes, end: bytes, after: int, until: int) -> Iterator[tuple[int, bytes]]:
        """Yield (revision, key) for the retained changes with revisions in (after, until], sorted by revision and key.

        The result has all changes of the keys in [start, end). It also has the changes of other keys that were read
        along with them, so that the caller can count that work and limit it. A change may have been removed by the time
        that it is yielded.
        """
        merged = heapq.merge(*(self._read(section, after, until) for section in self._overlapping(start, end)))
        for entry, _ in groupby(merged):
            yield int.from_bytes(entry[:_REVISION_BYTES], "big"), entry[_REVISION_BYTES:]

    def last_removal(self, start: bytes, end: bytes) -> int | None:
        """Return the revision of the newest change in [start, end) that was removed because its key had more changes
        than the retention rule keeps, or 0 if no change was removed.

        The first query for a range has to examine every key that has lost changes. Each call examines a limited number
        of them, and returns None until all have been examined.
        """
        removal = self._removals.pop((start, end), None)
        if removal is None:
            spans = [(index_key(one, 0, start), index_key(one, 0, end)) for one in self._overlapping(start, end)]
            removal = _LastRemoval(0, spans)
        self._removals[start, end] = removal
        if len(self._removals) > _RANGES_CACHED:
            del self._removals[next(iter(self._removals))]
        if removal.unread:
            low, high = removal.unread.pop()
            rows, ended = self._db.take(low, high, limits.STEP_ROWS, limits.STEP_BYTES)
            removal.revision = max([removal.revision, *(int.from_bytes(stored, "big") for _, stored in rows)])
            if not ended:
                removal.unread.append((key_after(rows), high))
        return None if removal.unread else removal.revision

    def _overlapping(self, start: bytes, end: bytes) -> list[bytes]:
        return [
            section
            for prefix, section in self._sections.items()
            if prefix < end and start < (end_of_prefix(prefix) or limits.KEYS_END)
        ]

    def _read(self, section: bytes, after: int, until: int) -> Iterator[bytes]:
        """Yield the changes that one section of the index lists for the revisions in (after, until]. Each is a byte
        string of the revision followed by the key. The first reads are short, because many sections may be read at
        once.
        """
        low, high = index_key(section, after + 1, b""), index_key(section, until + 1, b"")
        rows_max = _FIRST_TAKE_ROWS
        while True:
            rows, ended = self._db.take(low, high, rows_max, limits.STEP_BYTES)
            yield from [row[len(section) :] for row, _ in rows]
            if ended:
                return
            low, rows_max = key_after(rows), min(4 * rows_max, limits.STEP_ROWS)

    def _stored_prefixes(self) -> Iterator[bytes]:
        low = REVISION_INDEX
        while rows := self._db.take(low, KEYSPACE_END, 1, limits.STEP_BYTES)[0]:
            prefix = parse_index_section(rows[0][0])
            yield prefix
            low = index_section(prefix) + b"\xff"
