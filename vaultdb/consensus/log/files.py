"""The segment files of the log: names, creation, and the syncs that make them last. Everything here raises OSError;
what reads a segment raises CorruptData where the disk cannot.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path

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
    """The numbers of the segment files, ascending. Other files are left alone."""
    stems = (path.name.removesuffix(_SUFFIX) for path in directory.iterdir() if path.name.endswith(_SUFFIX))
    return sorted(int(stem) for stem in stems if stem.isdigit())


def holds_log(directory: Path) -> bool:
    """Whether a log was begun there. Raises CorruptData where the disk cannot tell."""
    numbers = segment_numbers(directory) if directory.exists() else []
    return bool(numbers) and not (numbers == [1] and is_uninitialized(directory, 1))


def has_been_written(directory: Path) -> bool:
    """Whether the log there, if any, is more than begun: a node that waits for its cluster has written nothing to it.
    A damaged log has been written.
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
    """A sector that the disk does not give back is damage: a restart does not cure it."""
    try:
        yield
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        raise CorruptData(f"log segment {segment_path(Path(), number)} cannot be read: {error.strerror}") from error


def make_directory(directory: Path) -> None:
    """Make it and what is missing above it, all of it durable.

    A predecessor may have made some of it and been killed before it was synced, so every directory above is synced,
    but for those that may not be read: whoever made something in one could read it.
    """
    directory.mkdir(parents=True, exist_ok=True)
    for parent in directory.absolute().parents:
        with contextlib.suppress(PermissionError):
            sync_directory(parent)
    reach("log.directory.made")


def create_segment(directory: Path, header: SegmentHeader) -> int:
    """Write a new segment's header, durable with its directory entry; returns the file's size."""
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


def is_uninitialized(directory: Path, number: int) -> bool:
    """Whether the crash came while the segment was begun: no header was durable, so nothing stands behind it.

    A file that is longer than a header has held records, whatever is left of them.
    """
    path = segment_path(directory, number)
    if path.stat().st_size > fmt.HEADER_BYTES_MAX:
        return False
    with translate_read_errors(number):
        data = memoryview(path.read_bytes())
    return fmt.decode_record(data, number, 0) is None and not fmt.has_valid_record(data, number, 0)


def read_header(directory: Path, number: int) -> tuple[SegmentHeader, int]:
    """The header and where it ends. Raises CorruptData when it is damaged or of an unknown version."""
    path = segment_path(directory, number)
    with translate_read_errors(number), path.open("rb") as file:
        data = file.read(fmt.FRAME_BYTES)
        data += file.read(fmt.record_bytes(data) - fmt.FRAME_BYTES)
    framed = fmt.decode_record(data, number, 0)
    header = fmt.decode_segment(framed[1]) if framed is not None and framed[0] == fmt.SEGMENT else None
    if header is None:
        raise CorruptData(f"log segment {path.name} has a damaged or unknown header")
    return header, len(data)


def read_into(directory: Path, number: int, buffer: bytearray, heartbeat: Callable[[], None]) -> memoryview:
    """The segment's content, in the `buffer`, which is long enough; `heartbeat` is called after each piece. To read
    many this way costs a quarter of read_bytes, whose fresh memory the kernel must clear first.
    """
    view = memoryview(buffer)
    size = 0
    with translate_read_errors(number), segment_path(directory, number).open("rb", buffering=0) as file:
        while count := file.readinto(view[size : size + _CHUNK_BYTES]):
            size += count
            heartbeat()
    return view[:size]


def make_durable(path: Path, record: bytes, offset: int) -> None:
    """Cut what follows the last record, and sync that record again.

    A predecessor may have been killed before its sync ended, or have seen it fail: then the record stands in the page
    cache, marked as clean, and not on the disk. Written again it is dirty again, and a sync means something. The
    records before it were synced before it was written.
    """
    with path.open("r+b", buffering=0) as file:
        file.truncate(offset + len(record))
        write_all(file.fileno(), record, offset)
        os.fsync(file.fileno())
    sync_directory(path.parent)
