"""A look into a database that lies still, such as a backup, without a change to any of its files."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.errors import IoFailed
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime import disks
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import DATA, KEYSPACE_END, STATE_END
from vaultdb.storage.integrity.digest import StateDigest

_TABLE_SUFFIX = ".sst"
_META_KEYS = 2
_SLICE_ROWS_MAX = 1_000


class DatabaseSummary(NamedTuple):
    position: AppliedPosition
    keys: int
    digest: str
    """The state hash (storage/integrity/digest.py)."""


@contextmanager
def open_read_only(directory: Path) -> Iterator[Engine]:
    """The database of `directory`, read-only. Raises CorruptData or IoFailed.

    Whoever opens a database writes a small file or two. So it is opened in a temporary directory, which has links to
    the tables and copies of the rest.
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
    """Make the database of `directory` in the empty directory `view`, where it may be changed. Raises IoFailed."""
    try:
        for path in directory.resolve().iterdir():
            if path.suffix == _TABLE_SUFFIX:
                (view / path.name).symlink_to(path)
            elif path.name != disks.LOST_AND_FOUND:
                shutil.copyfile(path, view / path.name)
    except OSError as error:
        raise IoFailed(f"{directory} cannot be read: {error.strerror}") from error


def inspect(directory: Path, on_keys: Callable[[int], None]) -> DatabaseSummary:
    """Read everything, history included. `on_keys` is told how many keys were read, piece by piece. Raises CorruptData
    or IoFailed.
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
        _read(engine, b"", DATA)
        _read(engine, STATE_END, KEYSPACE_END)
        return DatabaseSummary(digest.position, digest.keys, digest.hexdigest())


def _read(engine: Engine, low: bytes, high: bytes) -> None:
    """Rows that the state hash leaves out."""
    is_all = False
    while not is_all:
        rows, is_all = engine.take(low, high, _SLICE_ROWS_MAX, limits.MIB)
        low = rows[-1][0] + b"\x00" if rows else high


def keys_estimate(directory: Path) -> int:
    """Without reading them: exact, as long as no key was written twice or deleted since its tables were compacted."""
    with open_read_only(directory) as engine:
        return max(0, engine.keys_estimate() - _META_KEYS)
