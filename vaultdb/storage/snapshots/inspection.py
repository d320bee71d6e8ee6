"""Reads a database that is not in use, such as a backup, without changing any of its files."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import IoFailed
from vaultdb.kv.encoding import rows as kv_rows
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime import disks
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import DATA, KEYSPACE_END, RETAINED, STATE_END, TIME_SAMPLES_END
from vaultdb.storage.integrity.digest import StateDigest

_TABLE_SUFFIX = ".sst"


class DatabaseSummary(NamedTuple):
    position: AppliedPosition
    keys: int
    digest: str
    """The state hash (integrity/digest.py)."""
    missing_retained: int
    """The number of records that the retention rules have written and not pruned, but that were not found."""


@contextmanager
def open_read_only(directory: Path) -> Iterator[Engine]:
    """Open the database in `directory` read-only. Raises CorruptData or IoFailed.

    Opening a database always writes a few small files. It is therefore opened in a temporary directory, with links to
    the tables and copies of the other files.
    """
    with tempfile.TemporaryDirectory(prefix="vaultdb-view-") as name:
        view = Path(name)
        link_database(directory, view)
        engine = Engine(view, StorageSettings(), read_only=True)
        try:
            yield engine
        finally:
            engine.close()


def link_database(directory: Path, view: Path) -> None:
    """Fill the empty directory `view` with a modifiable copy of the database, whose tables are links. Raises
    IoFailed.
    """
    try:
        for path in directory.resolve().iterdir():
            if path.suffix == _TABLE_SUFFIX:
                (view / path.name).symlink_to(path)
            elif path.name != disks.LOST_AND_FOUND:
                shutil.copyfile(path, view / path.name)
    except OSError as error:
        raise IoFailed(f"{directory} cannot be read: {error.strerror}") from error


def inspect(directory: Path, on_keys: Callable[[int], None]) -> DatabaseSummary:
    """Read the whole database, including the history, and summarise it. Raises CorruptData or IoFailed.

    `on_keys` reports progress: it is called repeatedly with the number of keys read since its last call.
    """
    with open_read_only(directory) as engine:
        digest = StateDigest(engine)
        try:
            reported, done = 0, False
            while not done:
                done = digest.advance()
                on_keys(digest.keys - reported)
                reported = digest.keys
        finally:
            digest.close()
        # The state hash does not cover these ranges. Reading them verifies their checksums.
        others = chain(engine.iterate(b"", DATA), engine.iterate(STATE_END, KEYSPACE_END))
        missing = engine.retention.extent.rows - sum(RETAINED <= key < TIME_SAMPLES_END for key, _ in others)
        return DatabaseSummary(digest.position, digest.keys, digest.hexdigest(), max(0, missing))


def has_tapes(engine: Engine) -> bool:
    """Return whether anything was ever appended to a tape."""
    return bool(engine.rows_in(kv_rows.tape(b""), kv_rows.tape(limits.KEYS_END), 1))


def recorded_ms(directory: Path) -> int:
    """Return the wall-clock time of the last log entry that the database has applied. If the cluster recorded no
    wall-clock times, return that entry's timestamp on the replicated clock.
    """
    with open_read_only(directory) as engine:
        clock_ms, (stored,) = engine.position().clock_ms, engine.rows((kv_rows.TIME,))
    return clock_ms if stored is None else kv_rows.parse_time(stored).recorded_ms(clock_ms)
