"""A segment file as it is found, read-only: for tools that look at a log, of a node that runs or does not.

Nothing here is written, synced or locked. A node that runs may be writing at the end of its newest segment, and deletes
old ones: neither is taken for damage.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.format import SegmentHeader, WriteRecord


class SegmentState(Enum):
    """How a segment ends."""

    WHOLE = "whole"
    TORN = "torn"
    """Behind the last record are bytes that were never acknowledged; the node removes them when it starts."""
    UNBORN = "unborn"
    """It was being begun: not even its header was durable. The node removes it when it starts."""
    DAMAGED = "damaged"
    """Records that were durable are missing or damaged. The node refuses to start."""


class SegmentEnd(NamedTuple):
    state: SegmentState
    offset: int
    """Where the last record ends."""
    trailing_bytes: int
    """Bytes behind it that are not zeros at the end."""


class SegmentFile:
    """The content of one file. Raises OSError: FileNotFoundError when it was cut off meanwhile."""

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
        """(start, end, record) of every record up to the first place where none stands."""
        if self.header is None:
            return iter(())
        return fmt.decode_writes(self._data, self.header, self.header_bytes)

    def payload(self, location: fmt.Location) -> bytes:
        return bytes(self._data[location.offset : location.offset + location.length])

    def ending(self, end: int) -> SegmentEnd:
        """How the segment ends behind `end`, where `writes` came to its end.

        Apparent damage in the newest segment is looked at again: a record may have been half written when its place was
        read, and others behind it whole by the time when theirs was.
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
        if not self._is_last or fmt.has_valid_record(
            self._data, self.number, fmt.offset_after_torn(self._data, end, self.header.version)
        ):
            return SegmentEnd(SegmentState.DAMAGED, end, trailing_bytes)
        return SegmentEnd(SegmentState.TORN if trailing_bytes else SegmentState.WHOLE, end, trailing_bytes)
