"""The SQLite file in which the monitor keeps its state across restarts: rows of JSON, each with a kind, a key and a
time.

The event loop only buffers changes in memory (`put`, `drop`). `save` writes them in one transaction, and may block.
Changes that cannot be written, for example on a full disk, stay buffered and are written later. A damaged file is moved
aside, and all readable rows are copied into a new one.
"""

from __future__ import annotations

import contextlib
import sqlite3
import threading
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from pydantic import TypeAdapter, ValidationError
from pydantic_core import to_json

from monitor import limits
from monitor.alerts.threads import start_thread
from vaultdb.runtime.clock import NS_PER_MS, wall_ms
from vaultdb.runtime.logs import logger

_PAGE_BYTES = 4096
_DAMAGED = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_TABLE = (
    "CREATE TABLE IF NOT EXISTS entries"
    " (kind TEXT, key TEXT, at_ms INTEGER, body TEXT, PRIMARY KEY (kind, key)) WITHOUT ROWID"
)
_SELECT = "SELECT key, at_ms, body FROM entries WHERE kind = ? ORDER BY key"

T = TypeVar("T")


class _Row(NamedTuple):
    at_ms: int
    body: str


class MonitorStore:
    """A key-value store with buffered writes.

    `put`, `drop` and `load` are for the event loop, and never wait for the disk. Any thread may call `save`.
    """

    def __init__(self, directory: Path, kept_ms: dict[str, int]) -> None:
        """Read or create the file. Errors are not raised, but recorded in `fault`.

        `kept_ms` maps each kind of entry to its retention time.
        """
        self.fault = ""
        """The reason why the file cannot be written, or empty if it can."""
        self.damage = ""
        """A description of the damage that was found when the file was opened, or empty if the file was intact."""
        self._kept_ms = kept_ms
        self._path = directory / "history.sqlite"
        self._connection: sqlite3.Connection | None = None
        self._loaded: dict[str, dict[str, _Row]] = {}
        self._changes: dict[tuple[str, str], _Row | None] = {}
        """The unsaved changes by (kind, key). None marks a deletion."""
        self._is_urgent = False
        self._due_ns = 0
        self._saver: threading.Thread | None = None
        self._changes_lock = threading.Lock()
        self._save_lock = threading.Lock()
        self._log = logger("monitor")
        self._open()

    def load(self, kind: str, shape: type[T]) -> list[T]:
        """Return the stored entries of one kind, converted to the type `shape` and sorted by key. Expired and invalid
        entries are dropped.
        """
        adapter, loaded, lost = TypeAdapter(shape), [], 0
        now_ms = wall_ms()
        for key, row in self._loaded.pop(kind, {}).items():
            if row.at_ms < now_ms - self._kept_ms[kind]:
                self.drop(kind, key)
                continue
            try:
                loaded.append(adapter.validate_json(row.body))
            except ValidationError:
                self.drop(kind, key)
                lost += 1
        if lost:
            self._log.warning("skipping unreadable history entries", kind=kind, entries=lost)
        return loaded

    def put(self, kind: str, key: str, at_ms: int, value: Any, *, soon: bool = True) -> None:
        """Add or replace an entry. With `soon`, it is saved by the next call of `tick`, without waiting for the next
        periodic save.
        """
        try:
            row = _Row(at_ms, to_json(value).decode())
        except ValueError as error:  # a lone surrogate in a string
            self._log.warning("skipping a history entry that cannot be saved", kind=kind, why=str(error))
            return
        with self._changes_lock:
            self._changes[kind, key] = row
        self._is_urgent |= soon

    def drop(self, kind: str, key: str) -> None:
        with self._changes_lock:
            self._changes[kind, key] = None
        self._is_urgent = True

    def tick(self, now_ns: int) -> None:
        """Start a save in a thread if one is due. Call it several times a second."""
        if (now_ns < self._due_ns and not self._is_urgent) or (self._saver is not None and self._saver.is_alive()):
            return
        self._due_ns, self._is_urgent = now_ns + limits.SAVE_MS * NS_PER_MS, False
        self._saver = start_thread("history", self.save)

    def save(self) -> bool:
        """Write all buffered changes, and return whether that succeeded. If not, they stay buffered and `fault` has the
        reason.
        """
        with self._save_lock:
            with self._changes_lock:
                changes, self._changes = self._changes, {}
            try:
                self._write(changes)
            except (OSError, sqlite3.Error) as error:
                self._requeue(changes)
                self._fail(str(error))
                return False
            if self.fault:
                self._log.info("saving the history has resumed")
            self.fault = ""
            return True

    def close(self) -> None:
        """Save the remaining changes, and close the file."""
        self.save()
        with self._save_lock:
            if self._connection is not None:
                with contextlib.suppress(sqlite3.Error):
                    self._connection.close()
            self._connection = None

    # ------------------------------------------------------------------ the file

    def _open(self) -> None:
        try:
            self._connection = _connect(self._path)
            is_intact = self._read(self._connection)
            self.damage = "" if is_intact else "parts of the history file cannot be read"
        except OSError as error:
            self._fail(str(error))
        except sqlite3.Error as error:
            if not _is_damage(error):
                self._fail(str(error))
                return
            self.damage = str(error)
        if self.damage:
            self._replace_damaged_file()

    def _replace_damaged_file(self) -> None:
        """Move the damaged file aside, and write the entries that could still be read to a new file."""
        path, aside = self._path, self._path.with_suffix(".damaged")
        rows = {(kind, key): row for kind, found in self._loaded.items() for key, row in found.items()}
        self._log.error(
            "the history is damaged; continuing with the readable part",
            why=self.damage, entries=len(rows), moved_to=str(aside),
        )  # fmt: skip
        if self._connection is not None:
            with contextlib.suppress(sqlite3.Error):
                self._connection.close()
        self._connection = None
        try:
            path.replace(aside)
            for rest in ("-wal", "-shm"):
                path.with_name(path.name + rest).unlink(missing_ok=True)
        except OSError as error:
            self._fail(str(error))
            return
        self._changes.update(rows)
        self.save()

    def _read(self, connection: sqlite3.Connection) -> bool:
        """Read all entries, and return whether the file is intact. A damaged table is read from both ends, up to the
        damage.
        """
        is_intact = True
        for kind in self._kept_ms:
            rows: dict[str, _Row] = {}
            for statement in (_SELECT, f"{_SELECT} DESC"):
                try:
                    for key, at_ms, body in connection.execute(statement, (kind,)):
                        if isinstance(at_ms, int) and isinstance(body, str):
                            rows[str(key)] = _Row(at_ms, body)
                    break
                except sqlite3.DatabaseError as error:
                    if not _is_damage(error):
                        raise
                    is_intact = False
            self._loaded[kind] = dict(sorted(rows.items()))
        return is_intact and connection.execute("PRAGMA quick_check(1)").fetchone() == ("ok",)

    def _write(self, changes: dict[tuple[str, str], _Row | None]) -> None:
        if self._connection is None:
            self._connection = _connect(self._path)
        now_ms = wall_ms()
        with self._connection as transaction:
            # Deletions go first: they make room in a full file.
            for kind, kept_ms in self._kept_ms.items():
                transaction.execute("DELETE FROM entries WHERE kind = ? AND at_ms < ?", (kind, now_ms - kept_ms))
            gone = [place for place, row in changes.items() if row is None]
            transaction.executemany("DELETE FROM entries WHERE kind = ? AND key = ?", gone)
            rows = [(*place, *row) for place, row in changes.items() if row is not None]
            transaction.executemany("INSERT OR REPLACE INTO entries VALUES (?, ?, ?, ?)", rows)

    def _requeue(self, changes: dict[tuple[str, str], _Row | None]) -> None:
        """Put changes that could not be written back into the buffer, except those that have expired or that a newer
        change has replaced.
        """
        now_ms = wall_ms()
        with self._changes_lock:
            newer, self._changes = self._changes, {}
            for (kind, key), row in changes.items():
                if row is None or now_ms - row.at_ms <= self._kept_ms[kind]:
                    self._changes[kind, key] = row
            self._changes.update(newer)

    def _fail(self, why: str) -> None:
        if not self.fault:
            self._log.warning(
                "cannot save the history; it will be lost when the monitor stops", why=why, path=str(self._path)
            )
        self.fault = why


def _connect(path: Path) -> sqlite3.Connection:
    """Open the database with an exclusive lock. Raises OSError or sqlite3.Error."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.touch(mode=0o600)  # SQLite gives the files beside it the same mode
    connection = sqlite3.connect(path, timeout=limits.STORE_WAIT_MS / 1000, check_same_thread=False)
    try:
        connection.text_factory = lambda text: text.decode(errors="replace")
        for statement in (
            f"PRAGMA page_size = {_PAGE_BYTES}",
            f"PRAGMA max_page_count = {limits.STORE_BYTES_MAX // _PAGE_BYTES}",
            "PRAGMA locking_mode = EXCLUSIVE",
            "PRAGMA journal_mode = WAL",
            f"PRAGMA journal_size_limit = {limits.STORE_BYTES_MAX // 16}",
            _TABLE,
        ):
            connection.execute(statement)
    except sqlite3.Error:
        connection.close()
        raise
    return connection


def _is_damage(error: sqlite3.Error) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in _DAMAGED
