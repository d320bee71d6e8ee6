"""Naming, creating, reading, syncing and removing the segment files of the log.

All functions may raise OSError. Those that read a segment raise CorruptData if the disk reports a read error.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Thread

from vaultdb import limits
from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.format import SegmentHeader
from vaultdb.errors import CorruptData
from vaultdb.runtime.disks import sync_directory, write_all
from vaultdb.runtime.failpoints import reach
from vaultdb.wire.codec import pack

_SUFFIX = ".log"
_CHUNK_BYTES = 8 * limits.MIB


def segment_path(directory: Path, number: int) -> Path:
    return directory / f"{number:016d}{_SUFFIX}"


def segment_numbers(directory: Path) -> list[int]:
    """Return the numbers of the segment files in ascending order. Other files are ignored."""
    stems = (path.name.removesuffix(_SUFFIX) for path in directory.iterdir() if path.name.endswith(_SUFFIX))
    return sorted(int(stem) for stem in stems if stem.isdigit())


def holds_log(directory: Path) -> bool:
    """Return whether `directory` contains a log. Raises CorruptData if it cannot be read."""
    numbers = segment_numbers(directory) if directory.exists() else []
    return bool(numbers) and not (numbers == [1] and is_uninitialized(directory, 1))


def has_been_written(directory: Path) -> bool:
    """Return whether `directory` has a log that is damaged or contains more than its first segment header.

    A node that is still waiting for its cluster has written only that header.
    """
    numbers = segment_numbers(directory) if directory.exists() else []
    if numbers != [1]:
        return bool(numbers)
    try:
        return (
            not is_uninitialized(directory, 1)
            and segment_path(directory, 1).stat().st_size > read_header(directory, 1)[1]
        )
    except CorruptData:
        return True


@contextlib.contextmanager
def translate_read_errors(number: int) -> Iterator[None]:
    """Turn EIO while reading segment `number` into CorruptData, because a restart does not repair a bad sector."""
    try:
        yield
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        raise CorruptData(f"log segment {segment_path(Path(), number)} cannot be read: {error.strerror}") from error


def make_directory(directory: Path) -> None:
    """Create `directory` and its missing parents durably.

    An earlier process may have created some of them and been killed before syncing, so all parents are synced.
    Unreadable ones are skipped: a process that created something in a directory could also read it.
    """
    directory.mkdir(parents=True, exist_ok=True)
    for parent in directory.absolute().parents:
        with contextlib.suppress(PermissionError):
            sync_directory(parent)
    reach("log.directory.made")


def create_segment(directory: Path, header: SegmentHeader) -> int:
    """Create a segment with `header`, and sync the file and its directory. Return the size of the file."""
    record = fmt.encode_record(fmt.SEGMENT, pack(tuple(header)), header.number, 0)
    fd = os.open(segment_path(directory, header.number), os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        write_all(fd, record, 0)
        os.fsync(fd)
    finally:
        os.close(fd)
    reach("log.segment.written")
    sync_directory(directory)
    reach("log.segment.created")
    return len(record)


def remove_segment(directory: Path, number: int) -> None:
    """Remove a segment durably, and free its space in the background.

    Freeing a large file can take longer than an election timeout. The kernel does it when the last descriptor is
    closed, so a thread closes that descriptor.
    """
    path = segment_path(directory, number)
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        path.unlink()
        sync_directory(directory)
    finally:
        Thread(target=os.close, args=(fd,), name="log-removal", daemon=True).start()


def is_uninitialized(directory: Path, number: int) -> bool:
    """Return whether a crash interrupted the creation of the segment before its header was durable.

    Such a segment has no records. A file that is longer than a header has held records, even if none is left intact.
    """
    path = segment_path(directory, number)
    if path.stat().st_size > fmt.HEADER_BYTES_MAX:
        return False
    with translate_read_errors(number):
        data = memoryview(path.read_bytes())
    return fmt.decode_record(data, number, 0) is None and not fmt.has_valid_record(data, number, 0)


def read_header(directory: Path, number: int) -> tuple[SegmentHeader, int]:
    """Return a segment's header and its end offset. Raises CorruptData if it is damaged or of an unknown version."""
    path = segment_path(directory, number)
    with translate_read_errors(number), path.open("rb") as file:
        data = file.read(fmt.FRAME_BYTES)
        data += file.read(fmt.record_bytes(data) - fmt.FRAME_BYTES)
    framed = fmt.decode_record(data, number, 0)
    header = fmt.decode_segment(framed[1]) if framed is not None and framed[0] == fmt.SEGMENT else None
    if header is None:
        raise CorruptData(f"log segment {path.name} has a damaged header")
    return header, len(data)


def read_into(directory: Path, number: int, buffer: bytearray, heartbeat: Callable[[], None]) -> memoryview:
    """Read a segment into `buffer`, which must be large enough, and call `heartbeat` after each chunk.

    Reusing a buffer costs a quarter of `read_bytes`, for which the kernel must clear fresh memory.
    """
    view = memoryview(buffer)
    size = 0
    with translate_read_errors(number), segment_path(directory, number).open("rb", buffering=0) as file:
        while count := file.readinto(view[size : size + _CHUNK_BYTES]):
            size += count
            heartbeat()
    return view[:size]


def make_durable(path: Path, record: bytes, offset: int) -> None:
    """Truncate the file after its last record, which is `record` at `offset`, and rewrite and sync that record.

    An earlier process may have been killed during its sync, or the sync may have failed. The record is then in the page
    cache, marked clean, but not on the disk. Rewriting it makes the pages dirty, so that the sync takes effect. Earlier
    records were synced before this one was written.
    """
    with path.open("r+b", buffering=0) as file:
        file.truncate(offset + len(record))
        write_all(file.fileno(), record, offset)
        os.fsync(file.fileno())
    sync_directory(path.parent)
