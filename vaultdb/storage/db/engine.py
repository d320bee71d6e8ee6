"""RocksDB as VaultDB uses it, and the only translation of its errors. What lies where in it: layout.py; how it is set
up: tuning.py.

RocksDB's own write-ahead log is off: the Raft log is its log. Every write is one batch that holds the position beside
the data, in one column family, so whatever RocksDB has on disk after a crash is a state that existed, and names the
index from which to replay.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType

import rocksdict

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import BrokenInvariant, CorruptData, Fatal, IoFailed
from vaultdb.kv.machine import AppliedPosition, Changes, Event, Versioned
from vaultdb.kv.rows import parse_formats
from vaultdb.kv.store import NO_ROWS
from vaultdb.runtime.checkpoint import sync_directory, write_durably
from vaultdb.storage.db import statistics, tuning
from vaultdb.storage.db.event_history import EventHistory
from vaultdb.storage.db.iterators import DatabaseView, RawRow, ViewCursor, take, take_keys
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
    HISTORY_KEY,
    KEYSPACE_END,
    POSITION,
    POSITION_KEY,
    PURGES_KEY,
    REVISION_MAX,
    STATE_END,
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
"""RocksDB's words for a sector that the disk does not give back."""
_MODE_FILE = "rocksdict-config.json"
_MODE = {"raw_mode": True, "prefix_extractors": {}}


class Engine:
    """One open database. Owns its lock. For one thread, except that `flush` may run in another while this one reads
    and writes.

    Opening raises WrongRelease when the state is of a cluster that used newer formats than this program knows.
    Any method raises CorruptData (a checksum or a format is wrong, or the disk cannot read it) or IoFailed (disk full,
    failed write);
    after a failed write, of which nothing is there, the engine takes no more: it can be read until it is opened anew.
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
        """Open the database at `path`, or make a new one. Call it after the fork. `read_only`: nothing is compacted, no
        file of RocksDB's is changed or deleted, and `write` fails. Not `auto_compaction`: only from
        `set_auto_compaction` on. `in_memory`: the database is a new one, ends with this object, and needs `path` only
        until it is open.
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
        try:
            with self._translate_errors:
                self._db = rocksdict.Rdict(str(path), self._options, access_type=_access(read_only))
        except (BrokenInvariant, IoFailed) as error:
            # The options are always the same, so what they do not fit is not what was written.
            if isinstance(error, BrokenInvariant) or "No such file" in str(error):
                raise CorruptData(f"the database {path} cannot be opened: {error}") from error
            raise
        self._write_options = rocksdict.WriteOptions()
        self._write_options.disable_wal = True  # type: ignore[method-assign, assignment]  # an attribute, whatever its stub says
        self.written_bytes = 0
        """Handed to RocksDB since it was opened, keys and framing included."""
        self.key_count = KeyCount(is_complete=False)
        try:
            self._check_format(path, may_upgrade=not read_only)
            self._position = self._load_position(path)
            self._history = self._load_history(path, settings)
            (rules,) = self.read((limits.RETENTION_KEY,))
            self._retention = RetentionStore(self, None if rules is None else rules[0])
            (purges,) = self.rows((PURGES_KEY,))
            self.purges = tuple(PurgeRequest(*one) for one in unpack(purges)) if purges else ()
            """Orders that are still to be carried out."""
        except Fatal:
            self.close()
            raise

    def position(self) -> AppliedPosition:
        """As of the last write."""
        return self._position

    def in_use(self) -> Versions:
        """The shared formats that were in use at that position."""
        return parse_formats(self.rows((FORMAT_KEY,))[0])

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        """The stored values in the order asked, from one MultiGet; None where there is no value."""
        return [None if stored is None else decode(stored) for stored in self._get(keys)]

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        """Those of `keys` that hold a value, in the order asked."""
        return [key for key, stored in zip(keys, self._get(keys), strict=True) if stored is not None]

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        """The first `limit` data keys from `start` to before `end`, in key order; b"" is no end."""
        with self._translate_errors:
            found, _ = take_keys(self._db, *data_range(start, end), limit)
        return [key[len(DATA) :] for key in found]

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Bookkeeping rows in the order asked."""
        if not keys:
            return []
        with self._translate_errors:
            return self._db.get(list(keys))  # type: ignore[return-value]  # a list for a list

    def rows_in(self, start: bytes, end: bytes, limit: int) -> list[RawRow]:
        """The first `limit` bookkeeping rows from `start` to before `end`, in key order; b"" is no end."""
        return self.take(max(start, BOOKKEEPING), min(end or STATE_END, STATE_END), limit, _NO_LIMIT)[0]

    def write(
        self,
        changes: Changes,
        position: AppliedPosition,
        rows: Mapping[bytes, bytes | None] = NO_ROWS,
        events: Sequence[Event] = (),
    ) -> None:
        """Apply `changes` and `rows`, move to `position`, and add `events` to the history, in one batch. Readable at
        once, durable after the next `flush`. Without the events of all revisions that are new, the history ends.
        """
        if position.revision > REVISION_MAX:
            raise BrokenInvariant(f"revision {position.revision} is above {REVISION_MAX}, the last one")
        batch = rocksdict.WriteBatch(raw_mode=True)
        put, delete = batch.put, batch.delete
        revision, header = -1, b""
        for key, versioned in changes.items():
            if versioned is None:
                delete(DATA + key)
            elif len(versioned) == 2:
                if versioned[1] != revision:
                    revision = versioned[1]
                    header = revision.to_bytes(HEADER_BYTES, "big")
                put(DATA + key, header + versioned[0])
            else:
                put(DATA + key, encode(versioned))
        history_update = self._history.prepare(events, self._position.revision, position.revision)
        retention_update = None
        if self._retention.prefixes or limits.RETENTION_KEY in changes:
            retention_update = self._retention.prepare(changes, events)
        for row_changes in (
            rows,
            {} if history_update is None else history_update.rows,
            {} if retention_update is None else retention_update.rows,
        ):
            for key, row in row_changes.items():
                if row is None:
                    delete(key)
                else:
                    put(key, row)
        purges = self.purges
        if limits.PURGE_KEY in changes:
            purges = (*purges, *find_purges(events, self._revision_of))
            put(PURGES_KEY, pack(purges))
            for key, record in record_rows(events):
                put(key, record)
        put(POSITION_KEY, POSITION.pack(*position))
        size_bytes = batch.size_in_bytes()
        with self._translate_errors:
            self._db.write(batch, self._write_options)
        self.written_bytes += size_bytes
        self._position, self.purges = position, purges
        self.key_count.record_write(changes)
        if history_update is not None:
            self._history.commit(history_update)
        if retention_update is not None:
            self._retention.commit(retention_update)

    def finish_purge(self, purge: PurgeRequest) -> None:
        """The order is carried out."""
        purges = tuple(one for one in self.purges if one != purge)
        self.amend({PURGES_KEY: pack(purges) if purges else None})
        self.purges = purges

    def amend(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Change rows that are no part of the replicated state, in one batch, at the same position."""
        batch = rocksdict.WriteBatch(raw_mode=True)
        for key, row in rows.items():
            if row is None:
                batch.delete(key)
            else:
                batch.put(key, row)
        size_bytes = batch.size_in_bytes()
        with self._translate_errors:
            self._db.write(batch, self._write_options)
        self.written_bytes += size_bytes

    def flush(self) -> None:
        """Make everything written before the call durable. Blocks this thread, and no other."""
        with self._translate_errors:
            self._db.flush()

    def checkpoint(self, path: Path) -> AppliedPosition:
        """Make a copy of the database, of hard links where it can, at `path`, which must not be there. Returns the
        position that it holds, which is the current one.

        Freezes the whole process for as long as it takes to flush what is not flushed yet, and some milliseconds.
        After IoFailed the engine may be used if it can still write; a part of the copy may be at `path`.
        """
        with self._translate_errors:
            rocksdict.Checkpoint(self._db).create_checkpoint(str(path))
        return self._position

    def set_auto_compaction(self, enabled: bool) -> None:
        """Whether compactions may begin; one that is under way goes on. Takes some milliseconds."""
        # It holds at once; what fails without room is writing RocksDB's OPTIONS file, which nothing depends on.
        with contextlib.suppress(IoFailed), self._translate_errors:
            self._db.set_options({"disable_auto_compactions": "false" if enabled else "true"})
        self.auto_compaction = enabled

    def view(self) -> DatabaseView:
        """The data as it is now, for as long as the view is held."""
        return self._view(BOOKKEEPING)

    def view_with_history(self) -> DatabaseView:
        """Everything as it is now, for as long as the view is held."""
        return self._view(KEYSPACE_END)

    def scan(self) -> ViewCursor:
        """All data in key order, as it is now: later writes do not show."""
        return ViewCursor(self.view(), DATA, BOOKKEEPING, kind_bytes=len(DATA))

    def scan_state(self) -> ViewCursor:
        """The replicated state, bookkeeping included, as it is now; the keys are RocksDB's own."""
        return ViewCursor(self._view(STATE_END), DATA, STATE_END, kind_bytes=0)

    def scan_all(self, after: bytes | None) -> ViewCursor:
        """Everything stored, meta included, behind the key `after`; the keys are RocksDB's own."""
        low = b"" if after is None else after + b"\x00"
        return ViewCursor(self._view(_EVERYTHING_END), low, _EVERYTHING_END, kind_bytes=0)

    def tables(self) -> list[tuple[bytes, Path]]:
        """The first of RocksDB's keys in each file of the database, and the file; in the order of the keys."""
        with self._translate_errors:
            files = self._db.live_files()
        return sorted((file["start_key"], self._translate_errors.path / file["name"].lstrip("/")) for file in files)

    def _view(self, high: bytes) -> DatabaseView:
        return DatabaseView(self._db, high, self._position, self._translate_errors)

    @property
    def pinned_bytes(self) -> int:
        """Memtables that are flushed, and kept in memory for views."""
        property_ = self._db.property_int_value
        all_bytes, unflushed = property_("rocksdb.size-all-mem-tables"), property_("rocksdb.cur-size-all-mem-tables")
        return max(0, (all_bytes or 0) - (unflushed or 0))

    def take(self, low: bytes, high: bytes, keys_max: int, bytes_max: int) -> tuple[list[RawRow], bool]:
        """The rows from `low` to before `high`, RocksDB's keys, and whether that is all (iterators.py)."""
        with self._translate_errors:
            return take(self._db, low, high, keys_max, bytes_max)

    def floor(self, key: bytes) -> bytes | None:
        """The last of RocksDB's keys at or before `key`."""
        with self._translate_errors:
            iterator = self._db.iter()
            iterator.seek_for_prev(key)
            iterator.status()
            return bytes(iterator.key()) if iterator.valid() else None

    @property
    def history(self) -> EventHistory:
        return self._history

    @property
    def retention(self) -> RetentionStore:
        return self._retention

    @property
    def memtable_bytes(self) -> int:
        """Memory that is taken by writes that were not flushed yet."""
        return self._db.property_int_value("rocksdb.cur-size-all-mem-tables") or 0

    @property
    def would_stall_writes(self) -> bool:
        """The next write would have to wait for a flush or compaction, and freeze the process meanwhile, or for ever if
        that fails for want of room; or there are so many flushed files that it would, if compactions were let.
        """

        # A flush may add a file before the next write. A write may be the one that replaces a full memtable, and waits.
        return (
            self._property("is-write-stopped") > 0
            or self._property("num-files-at-level0") >= tuning.LEVEL0_FILES_STOP - 1
            or (
                self._property("num-immutable-mem-table") >= tuning.WRITE_BUFFERS_MAX - 1
                and self._property("cur-size-active-mem-table") >= self._memtable_bytes
            )
        )

    @property
    def would_stall_checkpoint(self) -> bool:
        """One would freeze the process until compactions have made room for another flushed file."""
        return self.auto_compaction and self._property("num-files-at-level0") >= tuning.LEVEL0_FILES_SLOW - 1

    @property
    def write_bytes_per_s(self) -> int | None:
        """RocksDB slows writes down to this, sleeping within `write`, so that compactions catch up; or None."""
        return self._db.property_int_value("rocksdb.actual-delayed-write-rate") or None

    @property
    def compaction_bytes(self) -> int:
        """DiskSpace that the next compaction may need until the files that it reads are deleted, at most about."""
        levels = statistics.level_bytes(self._db.property_value("rocksdb.levelstats") or "")
        base = self._db.property_int_value("rocksdb.base-level") or 1
        return min(sum(levels), max(levels[0] + levels[base], tuning.MERGE_BYTES))

    @property
    def is_compacting(self) -> bool:
        return bool(self._db.property_int_value("rocksdb.num-running-compactions"))

    @property
    def has_failed_in_background(self) -> bool:
        """A flush or compaction failed. Only opening the database anew makes it take writes again for certain."""
        return bool(self._db.property_int_value("rocksdb.background-errors"))

    def keys_estimate(self) -> int:
        """Until the keys are counted (key_count.py), as RocksDB estimates them: without the past, but with the
        bookkeeping of the state machine, and again for each time that they were overwritten lately.
        """
        if self.key_count.is_complete:
            return len(self.key_count)
        rows = self._history.extent.rows + self._retention.extent.rows
        estimate = self._db.property_int_value("rocksdb.estimate-num-keys") or 0
        return max(0, estimate - rows - (rows > 0))

    def statistics(self) -> dict[str, int | float]:
        return statistics.collect(self._db.property_int_value, self._options.get_statistics() or "", self.written_bytes)

    def close(self) -> None:
        """Give the database and its lock back. No other call may be under way or follow.

        RocksDB may flush on the way, and tells nobody if that fails: call `flush` first to be sure.
        """
        with self._translate_errors:
            self._db.close()

    def _revision_of(self, key: bytes) -> int:
        """Of its value; 0: it has none."""
        (found,) = self.read((key,))
        return 0 if found is None else found[1]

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
        """An empty database becomes ours; one that holds anything must already be, and becomes one of this format."""
        with self._translate_errors:
            stored = self._db.get(FORMAT_KEY)
            if stored is None:
                everything = self._db.iter()
                everything.seek_to_first()
                everything.status()
                if everything.valid():
                    raise CorruptData(f"the database {path} names no format version; this is not VaultDB's data")
                self._put_format()
                self.key_count.is_complete = True
                return
        if len(stored) != FORMAT.size:
            parse_formats(stored)
            return
        version = FORMAT.unpack(stored)[0]
        if version not in FORMATS_READ:
            raise CorruptData(f"the database {path} has format version {version}; this program knows {FORMAT_VERSION}")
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
                f"the database {path} has a position of {len(stored)} bytes; it should be {POSITION.size}"
            )
        return AppliedPosition(*POSITION.unpack(stored))

    def _load_history(self, path: Path, settings: StorageSettings) -> EventHistory:
        with self._translate_errors:
            stored = self._db.get(HISTORY_KEY)
        if stored is not None and len(stored) != HISTORY_EXTENT.size:
            raise CorruptData(
                f"the database {path} describes its history in {len(stored)} bytes; it should be {HISTORY_EXTENT.size}"
            )
        return EventHistory(settings, self, stored, self._position.revision)


class _ErrorTranslator:
    """A context in which rocksdict's errors, which are bare `Exception`s with a text, become VaultDB's."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __enter__(self) -> None:
        return None

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        if kind is not Exception and kind is not rocksdict.DbClosedError:
            return
        text = str(error)
        if "Corruption" in text:
            raise CorruptData(f"the database {self.path} is damaged: {text}") from error
        if _UNREADABLE.search(text):
            raise CorruptData(f"the database {self.path} cannot be read: {text}") from error
        if "IO error" in text or "No space left" in text:
            raise IoFailed(f"the database {self.path} failed: {text}") from error
        raise BrokenInvariant(f"RocksDB in {self.path} refused a call: {text}") from error


def _is_new(path: Path) -> bool:
    """RocksDB tells by this file alone; without it an old database would look new, and be begun anew."""
    if (path / "CURRENT").exists():
        return False
    if any(path.glob("*.sst")):
        raise CorruptData(f"the database {path} has tables, but lacks its CURRENT file")
    return True


def _access(read_only: bool) -> rocksdict.AccessType:
    return rocksdict.AccessType.read_only() if read_only else rocksdict.AccessType.read_write()


def _ensure_raw_mode(path: Path) -> None:
    """Refuse a database of rocksdict's other key encoding: opened in this one it would look empty.

    rocksdict writes the file that says so at every opening and never syncs it. It says nothing new about a database of
    ours, which the format version proves to be one; so one that cannot be understood is written again.
    """
    mode_file = path / _MODE_FILE
    try:
        content = mode_file.read_bytes() if mode_file.exists() else b""
        try:
            mode = json.loads(content)
        except ValueError:
            mode = None
        if isinstance(mode, dict) and mode.get("raw_mode") is False:
            raise CorruptData(f"the database {path} was not written in raw mode; this is not VaultDB's data")
        if mode != _MODE:
            write_durably(mode_file, json.dumps(_MODE))
    except OSError as error:
        raise IoFailed(f"{mode_file} cannot be used: {error.strerror}") from error
