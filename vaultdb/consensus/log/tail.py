"""Appends records to the write-ahead log. This is the writer's half of the design that wal.py describes.

Two things are written after the last record. They are not part of the log, and never cause a sync.

Zero fill: a record that reaches past the zeros is written with FILL_BYTES of new ones, so that the following records
land in blocks that are already written. Syncing those does not change the file size, and needs no commit of the file
system's journal. That is one disk flush instead of two, and about 50 % more syncs per second with five writers.
fallocate does not achieve this, because the first write to a block still changes
metadata. Recycling old segments would, but only once the log has been cut, and it requires renaming files.

The mark: an empty WRITE record follows the last record, and is overwritten by the next one. It is written after the
sync, so it proves that the record before it was durable, and damage to that record is not mistaken for a torn tail.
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
from vaultdb.raft.messages import MEMBERSHIP, Entry
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.runtime.disks import write_all
from vaultdb.runtime.failpoints import reach

FILL_BYTES = 256 * limits.KIB
_RECORD_BYTES_FILLED_FOR = FILL_BYTES // 4
"""The file is extended with zeros, which makes the next syncs cheaper, only after records up to this size.

For larger records, writing every block twice would cost more than the file system's journal commit that it saves.
"""


class WrittenRecord(NamedTuple):
    """Describes a WRITE record that has become durable."""

    segment: int
    end: int
    """The offset at which the record ends in its segment."""
    first_index: int
    entries: list[fmt.Location]
    memberships: list[tuple[int, Membership]]
    """The membership entries among `entries`, with their indexes."""
    new_segment: SegmentHeader | None
    """The segment's header if this is the first record in a new segment, and otherwise None.

    If the header has `begins` set, all earlier segments are obsolete.
    """


class LogTail:
    """The open segment at the end of the log. It belongs to the log writer."""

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
        # Recovery has removed the zeros. Extend the file, so that `is_uninitialized` sees that the segment was in use.
        os.ftruncate(self._fd, max(size, fmt.HEADER_BYTES_MAX + 1))
        self._size = size
        """The offset of the next record."""
        self._filled = size
        """The offset up to which the file is filled with zeros."""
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
        """Append one record and sync it. With `snapshot`, first start a new segment that begins the log at that
        snapshot.

        Raises CorruptData for an entry that recovery could not read back. Raises IoFailed, after which nothing may be
        written: the process must exit and recover from the disk, because a failed fsync must not be retried (Rebello et
        al., ATC 2020).
        """
        changes = [(e.index, membership.decode(e.payload)) for e in entries if e.kind == MEMBERSHIP]
        try:
            new_segment = self._begin_segment() if snapshot is None and self._size >= segment_bytes else None
            self._hard_state = hard_state or self._hard_state
            self._notes = notes or self._notes
            if snapshot is not None:
                new_segment = self._begin_log(snapshot)
            if entries:
                if changes or entries[0].index <= self._last_index:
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
        """Write and sync `record`. If it extends the file, zeros may be written after it to make the next syncs
        cheaper.
        """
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
        """Write an empty record after the last one. Recovery takes it as proof that the last record was durable."""
        write_all(self._fd, fmt.encode_mark(self._hard_state, self._header.number, self._size), self._size)

    def _close_segment(self) -> None:
        """Truncate the segment to its last record and sync it, so that extra bytes in a closed segment always mean
        damage.
        """
        os.ftruncate(self._fd, self._size)
        os.fsync(self._fd)
        reach("log.segment.closed")

    def _begin_log(self, snapshot: Snapshot) -> SegmentHeader:
        self._last_index, self._last_term = snapshot.index, snapshot.term
        self._memberships = MembershipHistory(snapshot.index, snapshot.membership)
        return self._begin_segment(begins=True)

    def _begin_segment(self, *, begins: bool = False) -> SegmentHeader:
        """Start a new segment, in the format version that the cluster uses.

        The commit index may refer to entries of the current write, which are not durable yet, so the header caps it.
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
