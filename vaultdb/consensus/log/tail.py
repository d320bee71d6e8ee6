"""The write-ahead log's growing end: the log writer's half of what wal.py describes.

Two things here are not in the log, but beside it, and never synced for their own sake.

Zeros ahead: a record that reaches past the zeros takes FILL_BYTES of new ones along, so that the records after it lie
in blocks that are written already. Their sync then moves no end of file and needs no commit of the file system's
journal: one flush of the disk instead of two, some 50 % more syncs a second with five writers (docs/log.md).
fallocate does not do it: the first write of a block is a change of metadata too.

The mark: behind the last record stands an empty WRITE, over which the next record is written. It is written after the
sync, so it tells that the record before it was durable, and damage in that one is not taken for a torn tail.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.files import create_segment, segment_path
from vaultdb.consensus.log.format import SegmentHeader
from vaultdb.consensus.log.memberships import MembershipHistory
from vaultdb.consensus.peers import roster as rosters
from vaultdb.errors import IoFailed
from vaultdb.raft import membership
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.runtime.disks import write_all
from vaultdb.runtime.failpoints import reach

FILL_BYTES = 256 * limits.KIB
_RECORD_BYTES_FILLED_FOR = FILL_BYTES // 4
"""Longer records are so few that twice the bytes cost more than the journal."""


class WrittenRecord(NamedTuple):
    """One durable WRITE record."""

    segment: int
    end: int
    """Where the record ends in its segment."""
    first_index: int
    entries: list[fmt.Location]
    memberships: list[tuple[int, Membership]]
    """Those among `entries`, with their index."""
    new_segment: SegmentHeader | None
    """Set when the record is the first of a new segment. If that segment `begins` the log, all before it is void."""


class LogTail:
    """The growing end. Owned by the log writer's thread."""

    def __init__(
        self,
        directory: Path,
        header: SegmentHeader,
        size: int,
        *,
        last_index: int,
        last_term: int,
        hard_state: HardState,
        notes: bytes,
        memberships: MembershipHistory,
    ) -> None:
        self._directory = directory
        self._header = header
        self._fd = os.open(segment_path(directory, header.number), os.O_WRONLY | os.O_CLOEXEC)
        # Recovery has cut the zeros. is_unborn sees by the length that the segment was in use.
        os.ftruncate(self._fd, max(size, fmt.HEADER_BYTES_MAX + 1))
        self._size = size
        """Where the next record will stand."""
        self._filled = size
        """The file holds zeros up to here."""
        self._last_index, self._last_term = last_index, last_term
        self._hard_state = hard_state
        self._notes = notes
        self._memberships = memberships
        self._write_mark()

    def write(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        segment_bytes: int,
        *,
        snapshot: Snapshot | None = None,
        notes: bytes = b"",
    ) -> WrittenRecord:
        """Append one record and make it durable. With `snapshot` it stands in a segment that begins the log after it.

        Raises CorruptData on an entry that could not be recovered. Raises IoFailed, after which nothing may be written:
        the process must end and read the disk again (a failed fsync must not be retried, Rebello et al., ATC 2020).
        """
        changes = [(e.index, membership.decode(e.payload)) for e in entries if e.kind == EntryKind.MEMBERSHIP]
        try:
            new_segment = self._begin_segment() if snapshot is None and self._size >= segment_bytes else None
            self._hard_state = hard_state or self._hard_state
            self._notes = notes or self._notes
            if snapshot is not None:
                new_segment = self._begin_log(snapshot)
            if entries:
                self._memberships.replace(entries[0].index, changes)
                self._last_index, self._last_term = entries[-1].index, entries[-1].term
            record, locations = fmt.encode_write(self._hard_state, entries, notes, self._header.number, self._size)
            self._write_record(record, segment_bytes)
        except OSError as error:
            raise IoFailed(f"log segment {self._header.number} cannot be written: {error.strerror}") from error
        if snapshot is not None:
            reach("log.anew.durable")
        return WrittenRecord(
            self._header.number, self._size, entries[0].index if entries else 0, locations, changes, new_segment
        )

    def close(self) -> None:
        os.close(self._fd)

    def _write_record(self, record: bytes, segment_bytes: int) -> None:
        """Make `record` durable."""
        end = self._size + len(record)
        zeros = b""
        if end > self._filled and len(record) <= _RECORD_BYTES_FILLED_FOR:
            zeros = bytes(max(0, min(FILL_BYTES, segment_bytes - end)))
            self._filled = end + len(zeros)
        write_all(self._fd, record + zeros, self._size)
        os.fdatasync(self._fd)
        self._size = end
        self._write_mark()

    def _write_mark(self) -> None:
        """The last record is durable."""
        mark, _ = fmt.encode_write(self._hard_state, (), b"", self._header.number, self._size)
        write_all(self._fd, mark, self._size)

    def _close_segment(self) -> None:
        """It ends with its last record, durably, before there is another segment: anything else there is damage."""
        os.ftruncate(self._fd, self._size)
        os.fsync(self._fd)
        reach("log.segment.closed")

    def _begin_log(self, snapshot: Snapshot) -> SegmentHeader:
        self._last_index, self._last_term = snapshot.index, snapshot.term
        self._memberships = MembershipHistory(snapshot.index, snapshot.membership)
        return self._begin_segment(begins=True)

    def _begin_segment(self, *, begins: bool = False) -> SegmentHeader:
        """Begin a segment of the version in use. The commit index may name entries of the same write: the header must
        not vouch for them.
        """
        term, vote, commit = self._hard_state
        commit = min(commit, self._last_index)
        self._memberships.rebase(commit)
        header = self._header._replace(
            version=rosters.versions_of(self._memberships.oldest.context).log,
            number=self._header.number + 1,
            base_index=self._last_index,
            base_term=self._last_term,
            term=term,
            vote=vote,
            commit=commit,
            membership=membership.encode(self._memberships.newest),
            notes=self._notes,
            begins=begins,
        )
        self._close_segment()
        self._size = self._filled = create_segment(self._directory, header)
        os.close(self._fd)
        self._fd = os.open(segment_path(self._directory, header.number), os.O_WRONLY | os.O_CLOEXEC)
        self._header = header
        return header
