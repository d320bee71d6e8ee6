"""Read-only access to a segment file, for tools that inspect the log of a running or stopped node.

Nothing is written, synced or locked. A running node may be appending to its newest segment or deleting old ones;
neither is reported as damage.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.format import SegmentHeader, WriteRecord


class SegmentState(Enum):
    """Says whether a segment file is intact, was left incomplete by a crash, or is damaged."""

    WHOLE = "whole"
    TORN = "torn"
    """The last record is followed by bytes that were never acknowledged. The node removes them when it starts."""
    UNBORN = "unborn"
    """Creation was interrupted before the header was durable. The node removes the segment when it starts."""
    DAMAGED = "damaged"
    """Records that were durable are missing or damaged. The node refuses to start."""


class SegmentEnd(NamedTuple):
    """Describes what follows the last valid record of a segment."""

    state: SegmentState
    offset: int
    """The offset at which the last valid record ends."""
    trailing_bytes: int
    """The number of bytes after that offset, not counting trailing zeros."""


class SegmentFile:
    """The content of one segment file. Raises OSError, including FileNotFoundError if it has just been deleted."""

    def __init__(self, path: Path, number: int, *, is_last: bool) -> None:
        self.path = path
        self.number = number
        self._is_last = is_last
        self._read()

    def _read(self) -> None:
        self._data = memoryview(self.path.read_bytes())
        framed = fmt.decode_record(self._data, self.number, 0)
        self.header: SegmentHeader | None = None
        self.header_bytes = 0
        if framed is not None and framed[0] == fmt.SEGMENT:
            self.header = fmt.decode_segment(framed[1])
            self.header_bytes = fmt.FRAME_BYTES + len(framed[1])

    @property
    def size(self) -> int:
        return len(self._data)

    def writes(self) -> Iterator[tuple[int, int, WriteRecord]]:
        """Yield (start, end, record) for each WRITE record up to the first invalid one."""
        if self.header is None:
            return iter(())
        return fmt.decode_writes(self._data, self.header, self.header_bytes)

    def payload(self, location: fmt.Location) -> bytes:
        return bytes(self._data[location.offset : location.offset + location.length])

    def ending(self, end: int) -> SegmentEnd:
        """Classify the rest of the segment after `end`, the offset at which `writes` stopped.

        If the newest segment seems damaged, it is read again. A running node may have been appending during the first
        read, so that a half-written record appeared to be followed by complete records.
        """
        found = self._ending(end)
        if found.state is not SegmentState.DAMAGED or not self._is_last:
            return found
        self._read()
        ends = [after for _, after, _ in self.writes()]
        return self._ending(ends[-1] if ends else self.header_bytes)

    def _ending(self, end: int) -> SegmentEnd:
        trailing_bytes = len(bytes(self._data[end:]).rstrip(b"\0"))
        if self.header is None:
            is_short = self.size <= fmt.HEADER_BYTES_MAX
            is_uninitialized = self._is_last and is_short and not fmt.has_valid_record(self._data, self.number, 0)
            return SegmentEnd(SegmentState.UNBORN if is_uninitialized else SegmentState.DAMAGED, 0, trailing_bytes)
        if end == len(self._data):
            return SegmentEnd(SegmentState.WHOLE, end, 0)
        if not self._is_last or fmt.has_valid_record(self._data, self.number, fmt.offset_after_torn(self._data, end)):
            return SegmentEnd(SegmentState.DAMAGED, end, trailing_bytes)
        return SegmentEnd(SegmentState.TORN if trailing_bytes else SegmentState.WHOLE, end, trailing_bytes)
