"""Writes exports. The output goes to a temporary file or directory, which replaces the target once it is complete.

The temporary output is left behind only after SIGKILL.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from vaultdb import limits
from vaultdb.errors import shown
from vaultdb.files import directory, disk_space, jsonlines
from vaultdb.files.csv_writer import CsvWriter
from vaultdb.files.records import ExportedPart, UnreadableFile
from vaultdb.kv.encoding import parts
from vaultdb.runtime import disks

Rows = Iterable[tuple[str, bytes]]


@contextlib.contextmanager
def atomic_file(target: Path) -> Iterator[Path]:
    """Yield a temporary path that replaces `target` when the block succeeds, keeping the old file's permissions.

    After an error, nothing is left. Raises UnreadableFile if `target` was created by something else in the meantime.
    """
    is_new = not target.exists()
    partial = target.with_name(f".{target.name}.{os.getpid()}.partial")
    try:
        with disk_space.report_if_full(target.parent):
            partial.unlink(missing_ok=True)
            partial.touch(0o666 if is_new else 0o600, exist_ok=False)
            yield partial
            with partial.open("rb") as written:
                os.fsync(written.fileno())
        if target.exists():
            if is_new:
                raise UnreadableFile("another process created this file during the export; use --force to replace it")
            _copy_permissions(partial, target.stat())
        partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)


def _copy_permissions(partial: Path, old: os.stat_result) -> None:
    """Give the new file the owner and mode of the old one, without ever widening access."""
    mode = old.st_mode & 0o777
    try:
        os.chown(partial, old.st_uid if os.geteuid() == 0 else -1, old.st_gid)
    except OSError:
        mode &= ~stat.S_IRWXG  # the group could not be kept, so it gets no access
    partial.chmod(mode)


@contextlib.contextmanager
def atomic_directory(target: Path) -> Iterator[Path]:
    """Yield a temporary directory whose files are moved to `target` when the block succeeds. After an error, nothing is
    left.

    An existing `target` is filled rather than replaced, because it may be a mount point or a shell's working directory.
    """
    is_new = not target.exists()
    partial = (
        target.with_name(f".{target.name}.{os.getpid()}.partial")
        if is_new
        else target / directory.PARTIAL_NAME.format(os.getpid())
    )
    try:
        with disk_space.report_if_full(target.parent if is_new else target):
            partial.mkdir()
            yield partial
        if is_new:
            partial.replace(target)
        else:
            _move_up(partial, target)
    finally:
        shutil.rmtree(partial, ignore_errors=True)


def _move_up(partial: Path, target: Path) -> None:
    """Move the contents of `partial` into its parent `target`: all or none, unless the machine crashes. Raises
    UnreadableFile.
    """
    if disks.names_in(target) != {partial.name}:
        raise UnreadableFile("another process wrote to this directory during the export; export to another directory")
    if (partial / disks.LOST_AND_FOUND).exists() and (target / disks.LOST_AND_FOUND).exists():
        raise UnreadableFile(
            f"a key would overwrite the {disks.LOST_AND_FOUND} directory of this disk; export to a subdirectory"
        )
    disks.move_up(partial)


def check_target(target: Path, *, is_directory: bool, is_forced: bool) -> None:
    """Raise UnreadableFile if the export cannot be written to `target`, or would overwrite data."""
    if not target.parent.is_dir():
        raise UnreadableFile(f"the directory {target.parent}/ does not exist")
    if is_directory and not disks.is_empty_or_missing(target):
        if target.is_dir():
            directory.check_complete(target)
        raise UnreadableFile("the destination already exists, and is not an empty directory; choose another")
    if not is_directory and target.is_dir():
        raise UnreadableFile("the destination is a directory; specify a file name, or use --format directory")
    if not is_directory and target.exists() and not is_forced:
        raise UnreadableFile("the file already exists; use --force to replace it")


def without_summaries(rows: Rows) -> Iterator[tuple[str, bytes]]:
    """Yield the rows. Raise UnreadableFile for a collection that has only its summary in place of its parts."""
    for key, value in rows:
        if value.startswith(limits.COLLECTION_MARKER):
            raise _collection_refusal(key)
        yield key, value


class LeasedKeys:
    """Counts the keys that have a lease, which no file can hold, and omits them if `are_omitted`."""

    def __init__(self, rows: Rows, *, are_omitted: bool) -> None:
        self._rows = rows
        self._are_omitted = are_omitted
        self.count = 0

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        for key, value in self._rows:
            if not (isinstance(value, ExportedPart) and value.is_leased):
                yield key, value
                continue
            self.count += not value.more
            if not self._are_omitted:
                part = parts.parse(value)
                is_plain = part.kind == "string" and not part.is_marked
                yield key, part.sections[parts.ELEMENTS][0] if is_plain else value


class PlainValues:
    """Replaces the parts of marked strings with their values, for the formats that cannot hold a type. Iterating raises
    UnreadableFile for a collection.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self.marks_dropped = 0

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        for key, value in self._rows:
            if not isinstance(value, ExportedPart):
                yield key, value
            elif (part := parts.parse(value)).is_marked:
                self.marks_dropped += 1
                yield key, part.sections[parts.ELEMENTS][0]
            else:
                raise _collection_refusal(key)


def _collection_refusal(key: str) -> UnreadableFile:
    return UnreadableFile(
        f"the key {shown(key)} is a Redis collection, whose elements can be exported only as JSON Lines, without --at"
        " or --archive; otherwise, choose a prefix that excludes it"
    )


def without_prefix(rows: Rows, prefix: str) -> Iterator[tuple[str, bytes]]:
    """Yield the (key, value) pairs with `prefix` removed from each key."""
    for key, value in rows:
        if key == prefix:
            raise UnreadableFile(f"the key {shown(key)} would be empty without the prefix; leave out --strip-prefix")
        yield key[len(prefix) :], value


def write_directory(rows: Rows, top: Path, advance: Callable[[int], None]) -> int:
    """Write one file per key, and return the number of keys."""
    count = 0
    for key, value in rows:
        directory.write(top, key, value)
        count += 1
        advance(1)
    return count


def write_json_lines(rows: Rows, stream: BinaryIO, advance: Callable[[int], None]) -> int:
    count = 0
    for key, value in rows:
        stream.write(jsonlines.line_of(key, value).encode())
        if not (isinstance(value, ExportedPart) and value.more):
            count += 1
            advance(1)
    return count


def write_csv(
    rows: Rows,
    stream: BinaryIO,
    writer: CsvWriter,
    encoding: str,
    buffer_dir: Path | None,
    advance: Callable[[int], None],
) -> int:
    """Write the rows as CSV, and return their number. The header depends on the rows, so they are first buffered in a
    temporary file in the directory `buffer_dir`.
    """
    encode = codecs.getincrementalencoder(encoding)().encode
    mark = encode("")
    count = 0
    with disk_space.report_if_full(buffer_dir), tempfile.TemporaryFile(dir=buffer_dir) as body:
        for key, value in rows:
            line = writer.line(key, value)
            try:
                body.write(encode(line))
            except UnicodeEncodeError as error:
                character = error.object[error.start]
                raise UnreadableFile(
                    f"the row for the key {shown(key)} contains {character!r}, which cannot be encoded in {encoding};"
                    " use --encoding utf-8"
                ) from None
            count += 1
            advance(1)
        stream.write(mark + encode(writer.header))
        body.seek(0)
        shutil.copyfileobj(body, stream)
    return count
