"""The wrapper around RocksDB, and the only place that translates its errors.

See layout.py for the keys, and tuning.py for the options.

RocksDB's own write-ahead log is off, because the Raft log serves that purpose. Every write is one batch in one column
family, and stores the log position with the data. After a crash, RocksDB therefore holds a state that really existed,
and the index from which to replay.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import NamedTuple

import rocksdict

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import BrokenInvariant, CorruptData, Fatal, IoFailed
from vaultdb.kv.encoding.rows import parse_formats
from vaultdb.kv.machine import AppliedPosition, Changes, Event, Versioned
from vaultdb.kv.store import NO_ROWS, PLAIN_FIELDS, REVISION_FIELD, VALUE_FIELD
from vaultdb.runtime.checkpoint import sync_directory, write_durably
from vaultdb.storage.db import statistics, tuning
from vaultdb.storage.db.event_history import EventHistory
from vaultdb.storage.db.iterators import DatabaseView, IteratorSource, RawRow, ViewCursor, key_after
from vaultdb.storage.db.key_count import KeyCount
from vaultdb.storage.db.layout import (
    BOOKKEEPING,
    DATA,
    FORMAT,
    FORMAT_KEY,
    FORMAT_VERSION,
    FORMATS_READ,
    HEADER_BYTES,
    HISTORY_EXTENT,
    HISTORY_EXTENT_WITH_PARTS,
    HISTORY_KEY,
    POSITION,
    POSITION_KEY,
    PURGES_KEY,
    REVISION_MAX,
    STATE_END,
    TIME_SAMPLES_END,
    data_range,
    decode,
    encode,
)
from vaultdb.storage.db.purge import PurgeRequest, find_purges, record_rows
from vaultdb.storage.db.retention import RetentionStore
from vaultdb.versions import Versions
from vaultdb.wire.codec import pack, unpack

_EVERYTHING_END = b"\xff"
_NO_LIMIT = 1 << 62
_UNREADABLE = re.compile(r"While (pread|reading).*: Input/output error", re.DOTALL)
"""Matches RocksDB's error message for an unreadable disk sector."""
_CANCELLED = "Shutdown in progress"
"""The error of closing after `cancel_background_work`, which has already flushed. The database is closed anyway."""
_MODE_FILE = "rocksdict-config.json"
_MODE = {"raw_mode": True, "prefix_extractors": {}}


class TableFile(NamedTuple):
    """One of RocksDB's table files. `first` and `last` are raw keys."""

    first: bytes
    path: Path
    last: bytes
    level: int
    size_bytes: int
    tombstone_bytes: int
    """An estimate of how much of `size_bytes` is taken by tombstones (RocksDB's deletion markers), assuming that they
    are as large as the other records.
    """


class Engine:
    """An open database, which holds RocksDB's lock. It is for one thread, except for `flush` and `compact`.

    Opening raises WrongRelease if the data uses newer formats than this program knows. Any method may raise CorruptData
    (a wrong checksum or format, or an unreadable disk) or IoFailed (a full disk, or a failed write). A failed write
    leaves nothing behind. The engine can then still be read, but accepts no writes until it is reopened.
    """

    def __init__(
        self,
        path: Path,
        settings: StorageSettings,
        *,
        read_only: bool = False,
        auto_compaction: bool = True,
        in_memory: bool = False,
    ) -> None:
        """Open or create the database at `path`. Call this after the fork.

        With `read_only`, nothing is compacted, no RocksDB file is changed or deleted, and `write` fails. Without
        `auto_compaction`, nothing is compacted until `set_auto_compaction`. With `in_memory`, the database is new,
        lives as long as this object, and needs `path` only while it is being opened.
        """
        self._translate_errors = _ErrorTranslator(path)
        if not in_memory:
            path.mkdir(parents=True, exist_ok=True)
            sync_directory(path.parent)
            _ensure_raw_mode(path)
        may_create = in_memory or _is_new(path)
        self._options = tuning.options(
            settings, may_create=may_create, auto_compaction=auto_compaction, in_memory=in_memory
        )
        self.auto_compaction = auto_compaction
        self._memtable_bytes = settings.memtable_bytes
        self._bulk_flushes = 0
        try:
            with self._translate_errors:
                # Without `column_families`, rocksdict opens an existing database with the options in its OPTIONS file,
                # but with a block cache of 8 MiB and no Bloom filter.
                self._db = rocksdict.Rdict(
                    str(path), self._options, column_families={"default": self._options}, access_type=_access(read_only)
                )
        except (BrokenInvariant, IoFailed) as error:
            # Every release uses compatible options, so a database that does not match them has been damaged.
            if isinstance(error, BrokenInvariant) or "No such file" in str(error):
                raise CorruptData(f"the database {path} cannot be opened: {error.__cause__ or error}") from error
            raise
        self._iterators = IteratorSource(self._db)
        self._write_options = rocksdict.WriteOptions()
        self._write_options.disable_wal = True  # type: ignore[method-assign, assignment]  # an attribute, whatever its stub says
        self.written_bytes = 0
        """The bytes passed to RocksDB since it was opened, including keys and framing."""
        self.key_count = KeyCount(is_complete=False)
        try:
            self._check_format(path, may_upgrade=not read_only)
            self._position = self._load_position(path)
            self._history = self._load_history(path, settings)
            (rules,) = self.read((limits.RETENTION_KEY,))
            self._retention = RetentionStore(self, None if rules is None else rules[VALUE_FIELD])
            (purges,) = self.rows((PURGES_KEY,))
            self.purges = tuple(PurgeRequest(*one) for one in unpack(purges)) if purges else ()
            """The purges that have been requested but not finished."""
        except Fatal:
            self.close()
            raise

    def position(self) -> AppliedPosition:
        """Return the applied log index, revision and clock that were stored with the last write."""
        return self._position

    def in_use(self) -> Versions:
        """Return the format versions that were active at the last write."""
        return parse_formats(self.rows((FORMAT_KEY,))[0])

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        """Return the value of each key, or None for a missing key, with a single MultiGet."""
        return [None if stored is None else decode(stored) for stored in self._get(keys)]

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of `keys` that exist, in the same order."""
        return [key for key, stored in zip(keys, self._get(keys), strict=True) if stored is not None]

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` data keys in [start, end), in key order. An `end` of b"" is no upper bound."""
        low, high = data_range(start, end)
        found, _ = self._view(high).take_keys(low, high, limit)
        return [key[len(DATA) :] for key in found]

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the internal record (of a session, a lease or the like) under each raw RocksDB key, or None where
        there is no record.
        """
        if not keys:
            return []
        with self._translate_errors:
            return self._db.get(list(keys))  # type: ignore[return-value]  # a list for a list

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[RawRow]:
        """Return the first `limit` internal records (of sessions, leases and the like) in [start, end), in key order.
        An `end` of b"" means no upper bound.
        """
        return self.take(max(start, BOOKKEEPING), min(end or STATE_END, STATE_END), limit, _NO_LIMIT)[0]

    def write(
        self,
        changes: Changes,
        position: AppliedPosition,
        rows: Mapping[bytes, bytes | None] = NO_ROWS,
        events: Sequence[Event] = (),
    ) -> None:
        """Store `changes`, the internal records in `rows` and `position`, and append `events` to the history, in one
        atomic batch.

        The batch is readable at once, and durable after the next `flush`. If `events` does not cover every new
        revision, the history is cleared.
        """
        if position.revision > REVISION_MAX:
            raise BrokenInvariant(f"internal error: revision {position.revision} exceeds the maximum of {REVISION_MAX}")
        batch = rocksdict.WriteBatch(raw_mode=True)
        put, delete = batch.put, batch.delete
        for key, versioned in changes.items():
            if versioned is None:
                delete(DATA + key)
            elif len(versioned) == PLAIN_FIELDS:
                value, revision = versioned
                put(DATA + key, revision.to_bytes(HEADER_BYTES, "big") + value)
            else:
                put(DATA + key, encode(versioned))
        history_update = self._history.prepare(
            events, self._position.revision, position.revision, batch.size_in_bytes()
        )
        retention_update = None
        if self._retention.prefixes or limits.RETENTION_KEY in changes:
            retention_update = self._retention.prepare(changes, events, position.revision)
        records = {**rows, POSITION_KEY: POSITION.pack(*position)}
        if history_update is not None:
            records |= history_update.rows
        if retention_update is not None:
            records |= retention_update.rows
        purges = self.purges
        if limits.PURGE_KEY in changes:
            purges = (*purges, *find_purges(events, self._revision_of))
            records[PURGES_KEY] = pack(purges)
            records.update(record_rows(events))
        self._write_batch(batch, records)
        self._iterators.record_write(changes, DATA)
        self._position, self.purges = position, purges
        self.key_count.record_write(changes)
        if history_update is not None:
            self._history.commit(history_update)
        if retention_update is not None:
            self._retention.commit(retention_update)

    def finish_purge(self, purge: PurgeRequest) -> None:
        """Remove a finished purge (a request to erase a key's old values) from the list of pending purges."""
        purges = tuple(one for one in self.purges if one != purge)
        self.amend({PURGES_KEY: pack(purges) if purges else None})
        self.purges = purges

    def amend(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Write RocksDB records that are not part of the replicated state, in one batch. A value of None deletes its
        record. The applied index and revision stay the same.
        """
        self._write_batch(rocksdict.WriteBatch(raw_mode=True), rows)

    def _write_batch(self, batch: rocksdict.WriteBatch, rows: Mapping[bytes, bytes | None]) -> None:
        """Add the raw records `rows` to `batch`, and write it."""
        for key, row in rows.items():
            if row is None:
                batch.delete(key)
            else:
                batch.put(key, row)
        size_bytes = batch.size_in_bytes()
        with self._translate_errors:
            self._db.write(batch, self._write_options)
        self.written_bytes += size_bytes
        self._iterators.record_write(rows)

    def flush(self) -> None:
        """Make all earlier writes durable. This blocks only the calling thread."""
        with self._translate_errors:
            self._db.flush()

    def checkpoint(self, path: Path) -> AppliedPosition:
        """Copy the database to the new directory `path`, with hard links where possible, and return its position.

        This blocks the whole process for a few milliseconds, plus the time to flush unflushed writes. After IoFailed, a
        partial copy may be left at `path`, and the engine remains usable if it can still write.
        """
        with self._translate_errors:
            rocksdict.Checkpoint(self._db).create_checkpoint(str(path))
        return self._position

    def set_auto_compaction(self, enabled: bool) -> None:
        """Allow or prevent new compactions. A running one continues. This takes a few milliseconds."""
        self._set_option("disable_auto_compactions", "false" if enabled else "true")
        self.auto_compaction = enabled

    def resize_base_level(self) -> None:
        """Adapt the compaction of level 0 to the recent writes (tuning.py). Call this before each flush. It takes a few
        milliseconds when a bulk load begins or ends.
        """
        was_bulk_load = self._bulk_flushes >= tuning.BULK_FLUSHES
        is_bulk_flush = tuning.is_bulk_flush(self.memtable_bytes, self._property("num-deletes-active-mem-table"))
        self._bulk_flushes = self._bulk_flushes + 1 if is_bulk_flush else 0
        is_bulk_load = self._bulk_flushes >= tuning.BULK_FLUSHES
        if is_bulk_load != was_bulk_load:
            size_bytes = tuning.base_level_bytes(self._memtable_bytes, is_bulk_load=is_bulk_load)
            self._set_option("max_bytes_for_level_base", str(size_bytes))

    def _set_option(self, name: str, value: str) -> None:
        # The setting takes effect even on a full disk. Only writing RocksDB's OPTIONS file fails, which nothing needs.
        with contextlib.suppress(IoFailed), self._translate_errors:
            self._db.set_options({name: value})

    def view(self, end: bytes = b"") -> DatabaseView:
        """Return a read-only snapshot of the current data below the key `end`, which does not see later writes. An
        `end` of b"" is no upper bound.
        """
        return self._view(data_range(b"", end)[1])

    def view_with_history(self) -> DatabaseView:
        """Return a read-only snapshot of the current data and its history. The snapshot omits the index that orders
        past changes by revision.
        """
        return self._view(TIME_SAMPLES_END)

    def scan(self) -> ViewCursor:
        """Return a cursor over the current data in key order. It does not see later writes."""
        return ViewCursor(self._view(BOOKKEEPING, cached=False), DATA, BOOKKEEPING, kind_bytes=len(DATA))

    def scan_state(self) -> ViewCursor:
        """Return a cursor over the current replicated state, including bookkeeping, with raw RocksDB keys."""
        return ViewCursor(self._view(STATE_END, cached=False), DATA, STATE_END, kind_bytes=0)

    def scan_all(self, after: bytes | None) -> ViewCursor:
        """Return a cursor over everything that is stored after the raw RocksDB key `after`, or from the beginning if
        that is None. The cursor returns raw keys.
        """
        low = b"" if after is None else after + b"\x00"
        return ViewCursor(self._view(_EVERYTHING_END, cached=False), low, _EVERYTHING_END, kind_bytes=0)

    def tables(self) -> list[TableFile]:
        """Return the table files of the current state, sorted by their first key."""
        with self._translate_errors:
            files = self._db.live_files()
        return sorted(
            TableFile(
                file["start_key"],
                self._translate_errors.path / file["name"].lstrip("/"),
                file["end_key"],
                file["level"],
                file["size"],
                file["size"] * file["num_deletions"] // max(1, file["num_entries"]),
            )
            for file in files
        )

    def obsolete_tables(self) -> set[Path]:
        """Return the table files on disk that are not part of the current state. Such a file is either still being
        written, or kept by an open snapshot of the database.
        """
        return {*self._translate_errors.path.glob("*.sst")} - {table.path for table in self.tables()}

    def compact(self, first: bytes, last: bytes) -> None:
        """Rewrite all files that have raw keys from `first` to `last`. This blocks only the calling thread. A failure
        shows in `has_failed_in_background`.
        """
        options = rocksdict.CompactOptions()
        options.set_exclusive_manual_compaction(False)
        options.set_bottommost_level_compaction(rocksdict.BottommostLevelCompaction.force_optimized())
        with self._translate_errors:
            self._db.compact_range(first or None, last, options)

    def cancel_background_work(self) -> None:
        """Make a running `compact` return soon. Only `close` may follow."""
        with self._translate_errors:
            self._db.cancel_all_background(False)

    def _view(self, high: bytes, *, cached: bool = True) -> DatabaseView:
        return DatabaseView(self._iterators, high, self._position, self._translate_errors, cached=cached)

    @property
    def pinned_bytes(self) -> int:
        """The size of the memtables that have been flushed, but that open iterators still keep in memory."""
        property_ = self._db.property_int_value
        all_bytes, unflushed = property_("rocksdb.size-all-mem-tables"), property_("rocksdb.cur-size-all-mem-tables")
        return max(0, (all_bytes or 0) - (unflushed or 0))

    def take(self, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]:
        """Return the first RocksDB (key, value) pairs in [low, high), and whether the range is exhausted. The list has
        at most `keys_max` pairs and `bytes_max` bytes, except that one pair is always allowed.
        """
        return self._view(high).take(low, high, keys_max, bytes_max)

    def iterate(self, low: bytes, high: bytes) -> Iterator[RawRow]:
        """Yield all RocksDB (key, value) pairs in [low, high). Nothing may be written meanwhile."""
        is_all = False
        while not is_all:
            rows, is_all = self.take(low, high, limits.STEP_ROWS, limits.MIB)
            yield from rows
            low = key_after(rows) if rows else high

    def floor(self, key: bytes) -> bytes | None:
        """Return the last raw key at or before `key` that is of the same kind (layout.py), or None."""
        high = key + b"\x00"
        found = self._view(high).last(key[:1], high)
        return None if found is None else found[0]

    @property
    def history(self) -> EventHistory:
        return self._history

    @property
    def retention(self) -> RetentionStore:
        return self._retention

    @property
    def memtable_bytes(self) -> int:
        """The memory used by unflushed writes."""
        return self._db.property_int_value("rocksdb.cur-size-all-mem-tables") or 0

    @property
    def would_stall_writes(self) -> bool:
        """Whether the next write could block the process until a flush or compaction ends.

        On a full disk it would block forever. This is also true if there are so many level 0 files that the write would
        block once compaction is turned on.
        """

        # A flush may add a file before the next write. A write also stalls if it has to replace the last memtable.
        value_of = self._db.property_int_value
        return (
            bool(value_of("rocksdb.is-write-stopped"))
            or (value_of("rocksdb.num-files-at-level0") or 0) >= tuning.LEVEL0_FILES_STOP - 1
            or (
                (value_of("rocksdb.num-immutable-mem-table") or 0) >= tuning.WRITE_BUFFERS_MAX - 1
                and (value_of("rocksdb.cur-size-active-mem-table") or 0) >= self._memtable_bytes
            )
        )

    @property
    def would_stall_checkpoint(self) -> bool:
        """Whether a checkpoint would block the process until compaction has made room for another level 0 file."""
        return self.auto_compaction and self._property("num-files-at-level0") >= tuning.LEVEL0_FILES_SLOW - 1

    @property
    def write_bytes_per_s(self) -> int | None:
        """The rate to which RocksDB throttles writes by sleeping in `write`, or None if it does not throttle them."""
        return self._db.property_int_value("rocksdb.actual-delayed-write-rate") or None

    @property
    def compaction_bytes(self) -> int:
        """An estimate of the most disk space that the next compaction needs before its input files are deleted."""
        levels = statistics.level_bytes(self._db.property_value("rocksdb.levelstats") or "")
        base = self._db.property_int_value("rocksdb.base-level") or 1
        return min(sum(levels), max(levels[0] + levels[base], tuning.MERGE_BYTES))

    @property
    def is_compacting(self) -> bool:
        return bool(self._db.property_int_value("rocksdb.num-running-compactions"))

    @property
    def has_failed_in_background(self) -> bool:
        """Whether a flush or compaction has failed. Only reopening the database reliably makes it writable again."""
        return bool(self._db.property_int_value("rocksdb.background-errors"))

    def keys_estimate(self) -> int:
        """Return the number of keys. Once all keys have been counted, this is the count from key_count.py.

        Until then it is RocksDB's own estimate, minus the records of the history. That estimate includes internal
        records, and counts recently overwritten keys more than once.
        """
        if self.key_count.is_complete:
            return len(self.key_count)
        rows = self._history.extent.rows + 2 * self._retention.extent.rows  # each has a row in the index
        estimate = self._db.property_int_value("rocksdb.estimate-num-keys") or 0
        return max(0, estimate - rows - (rows > 0))

    def statistics(self) -> dict[str, int | float]:
        return statistics.collect(self._db.property_int_value, self._options.get_statistics() or "", self.written_bytes)

    def close(self) -> None:
        """Close the database and release its lock. No other call may be running or follow.

        RocksDB may flush while closing, but does not report a failure. Call `flush` first to be sure.
        """
        try:
            with self._translate_errors:
                self._db.close()
        except BrokenInvariant as error:
            if _CANCELLED not in str(error):
                raise

    def _revision_of(self, key: bytes) -> int:
        """Return the revision of the key's stored value, or 0 if it does not exist."""
        (found,) = self.read((key,))
        return 0 if found is None else found[REVISION_FIELD]

    def _property(self, name: str) -> int:
        return self._db.property_int_value(f"rocksdb.{name}") or 0

    def _get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        if not keys:
            return []
        with self._translate_errors:
            if len(keys) == 1:
                return [self._db.get(DATA + keys[0])]
            return self._db.get([DATA + key for key in keys])  # type: ignore[return-value]  # a list for a list

    def _check_format(self, path: Path, may_upgrade: bool) -> None:
        """Check the format version. An empty database is initialised, and an older format is upgraded if allowed."""
        with self._translate_errors:
            stored = self._db.get(FORMAT_KEY)
            if stored is None:
                everything = self._db.iter()
                everything.seek_to_first()
                everything.status()
                if everything.valid():
                    raise CorruptData(f"the database {path} has no format version; it is not a VaultDB database")
                self._put_format()
                self.key_count.is_complete = True
                return
        if len(stored) != FORMAT.size:
            parse_formats(stored)
            return
        version = FORMAT.unpack(stored)[0]
        if version not in FORMATS_READ:
            raise CorruptData(
                f"the database {path} has format version {version}, but this release uses version {FORMAT_VERSION};"
                " install the release that wrote it"
            )
        if version != FORMAT_VERSION and may_upgrade:
            with self._translate_errors:
                self._put_format()

    def _put_format(self) -> None:
        self._db.put(FORMAT_KEY, FORMAT.pack(FORMAT_VERSION), self._write_options)
        self._db.flush()

    def _load_position(self, path: Path) -> AppliedPosition:
        with self._translate_errors:
            stored = self._db.get(POSITION_KEY)
        if stored is None:
            return AppliedPosition()
        if len(stored) != POSITION.size:
            raise CorruptData(
                f"the database {path} is damaged: the record that stores its log position is {len(stored)} bytes long"
                f" instead of {POSITION.size}"
            )
        return AppliedPosition(*POSITION.unpack(stored))

    def _load_history(self, path: Path, settings: StorageSettings) -> EventHistory:
        with self._translate_errors:
            stored = self._db.get(HISTORY_KEY)
        if stored is not None and len(stored) not in (HISTORY_EXTENT.size, HISTORY_EXTENT_WITH_PARTS.size):
            raise CorruptData(
                f"the database {path} is damaged: its history metadata has {len(stored)} bytes"
                f" instead of {HISTORY_EXTENT.size}"
            )
        return EventHistory(settings, self, stored, self._position.revision)


class _ErrorTranslator:
    """A context manager that converts rocksdict's errors into VaultDB's.

    RocksDB's errors arrive as bare `Exception`s. Errors on rocksdict's own mode file contain "(os error N)". They
    arrive as an `OSError` without `errno` if the file cannot be opened, and as a bare `Exception` if a write fails.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def __enter__(self) -> None:
        return None

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        if kind is not Exception and not isinstance(error, (OSError, rocksdict.DbClosedError)):
            return
        text = str(error)
        if "Corruption" in text:
            raise CorruptData(f"the database {self.path} is damaged: {text}") from error
        if _UNREADABLE.search(text):
            raise CorruptData(f"the database {self.path} cannot be read: {text}") from error
        if "IO error" in text or "No space left" in text or "(os error " in text or isinstance(error, OSError):
            raise IoFailed(f"an I/O operation on the database {self.path} failed: {text}") from error
        raise BrokenInvariant(f"RocksDB returned an unexpected error for the database {self.path}: {text}") from error


def _is_new(path: Path) -> bool:
    """Return whether there is no database at `path`.

    RocksDB checks only for the CURRENT file, and would start afresh over a database that has lost it.
    """
    if (path / "CURRENT").exists():
        return False
    if any(path.glob("*.sst")):
        raise CorruptData(f"the database {path} is damaged: it has table files, but no CURRENT file")
    return True


def _access(read_only: bool) -> rocksdict.AccessType:
    return rocksdict.AccessType.read_only() if read_only else rocksdict.AccessType.read_write()


def _ensure_raw_mode(path: Path) -> None:
    """Refuse a database in rocksdict's other key encoding, which would look empty in raw mode.

    rocksdict rewrites the file that records the mode at every opening, and never syncs it. An unreadable file is
    therefore replaced, which is safe because the format version identifies our databases.
    """
    mode_file = path / _MODE_FILE
    try:
        content = mode_file.read_bytes() if mode_file.exists() else b""
        try:
            mode = json.loads(content)
        except ValueError:
            mode = None
        if isinstance(mode, dict) and mode.get("raw_mode") is False:
            raise CorruptData(
                f"{path} is not a VaultDB database: it was created by another application; check the data_dir setting"
            )
        if mode != _MODE:
            write_durably(mode_file, json.dumps(_MODE))
    except OSError as error:
        raise IoFailed(f"cannot read or write {mode_file}: {error.strerror}") from error
