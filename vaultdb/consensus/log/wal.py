"""The write-ahead log: recovery, reading and cutting.

Two threads share the log without a lock, because each owns one half. The *tail* (tail.py: the open segment, its size,
the last position and the membership there) belongs to the writer thread. The *index* (this module: the term and
location of every entry, and the memberships) belongs to the event loop, which learns of each completed write from a
`WrittenRecord`.

The tail creates files. The index deletes them, because it alone reads the older ones. So a segment that restarts the
log after a snapshot is durable by the time the loop learns of it, and only then are the earlier segments deleted. After
a crash in between, recovery deletes them.

Recovery rewrites and syncs the last record, which a failed sync may have left only in the page cache. Entries are
verified again whenever they are read back. The log id is lost along with the node's votes, which lets its peers detect
a replaced disk.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from pathlib import Path

from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.files import (
    create_segment,
    holds_log,
    is_uninitialized,
    make_directory,
    make_durable,
    read_header,
    read_into,
    remove_segment,
    segment_numbers,
    segment_path,
    translate_read_errors,
)
from vaultdb.consensus.log.format import SegmentHeader
from vaultdb.consensus.log.index import LogIndex
from vaultdb.consensus.log.memberships import MembershipHistory
from vaultdb.consensus.log.tail import LogTail, WrittenRecord
from vaultdb.errors import CorruptData, Fatal, IoFailed, WrongIdentity
from vaultdb.raft import membership
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NOBODY, Entry, EntryKind
from vaultdb.raft.state import HardState, RestoredState
from vaultdb.runtime.disks import file_id, sync_directory
from vaultdb.runtime.failpoints import reach
from vaultdb.runtime.loop_timer import LOOP_TIMER
from vaultdb.runtime.supervisor_link import check_in_place

_LOG_ID_BYTES = 8


def random_log_id() -> int:
    """Return a new log id of 64 random bits."""
    return int.from_bytes(os.urandom(_LOG_ID_BYTES))


class _ReachesBelowBase(CorruptData):
    """Raised during recovery if a record overwrites entries that lie before the log's first entry."""


@dataclass(slots=True)
class Segment:
    """What the event loop knows about one segment file of the log."""

    header: SegmentHeader
    size: int
    """The offset at which the last record that is known to be durable ends."""
    overwrites_base: bool = False
    """Whether the segment replaces entries of earlier segments, in which case the log cannot begin with it."""


class WriteAheadLog:
    """The write-ahead log on disk. It recovers the log, reads entries for the Raft core, and deletes old segments.

    It belongs to the event loop. Records are appended through the LogTail that `tail` returns.
    """

    def __init__(
        self,
        directory: Path,
        cluster: str,
        node: int,
        first_membership: Membership,
        *,
        new_log_id: Callable[[], int] = random_log_id,
        heartbeat: Callable[[], None] = lambda: None,
    ) -> None:
        """Open or create the log in `directory`. Raises CorruptData, WrongIdentity or IoFailed.

        Recovery may take minutes, and calls `heartbeat` after every record. A new log gets `first_membership` at index
        0, and an id from `new_log_id`.
        """
        self._directory = directory
        self._cluster, self._node = cluster, node
        self._heartbeat = heartbeat
        self._segments: list[Segment] = []
        self._tail_id: int | None = None
        """The `file_id` of the last segment, once it is open for writing."""
        self._index = LogIndex()
        self._memberships = MembershipHistory(0, first_membership)
        self.hard_state = HardState(0, NOBODY, 0)
        """The hard state that recovery found. Later writes do not update it."""
        self.notes = b""
        """The opaque data that the driver last stored with the hard state, as recovery found it."""
        self.log_id = 0
        """A random id that distinguishes this log from earlier logs of the same node."""
        self.cut_bytes = 0
        """The size of the torn, unacknowledged tail that recovery removed."""
        try:
            self._recover(new_log_id)
        except Fatal:
            self.close()
            raise
        except OSError as error:
            self.close()
            raise IoFailed(f"the log in {directory} cannot be opened: {error.strerror}") from error

    @property
    def base_index(self) -> int:
        return self._index.base_index

    @property
    def base_term(self) -> int:
        return self._index.base_term

    @property
    def last_index(self) -> int:
        return self._index.last_index

    @property
    def last_term(self) -> int:
        return self._index.last_term

    @property
    def memberships(self) -> tuple[tuple[int, Membership], ...]:
        """The membership at the base index, followed by all later ones, as (index, membership) in ascending order."""
        return self._memberships.all()

    @property
    def is_blank(self) -> bool:
        """Whether recovery found no entry, no vote and no members."""
        is_untouched = self.last_index == 0 and self.hard_state == HardState(0, NOBODY, 0)
        return is_untouched and self._memberships.newest == membership.NOBODY_YET

    @property
    def restored(self) -> RestoredState:
        return RestoredState(
            self.hard_state, self.base_index, self.base_term, self.last_index, self.last_term, self.memberships
        )

    @property
    def segments(self) -> int:
        return len(self._segments)

    @property
    def size_bytes(self) -> int:
        """The total size of all segments. On disk, the newest takes up to tail.FILL_BYTES more."""
        return sum(segment.size for segment in self._segments)

    def index_below(self, size_bytes: int) -> int:
        """Return the highest index that can be passed to `cut` while keeping at least `size_bytes` of the log.

        If the whole log is smaller, return `base_index`.
        """
        kept = 0
        index = self.last_index
        for segment in reversed(self._segments):
            kept += segment.size
            if kept >= size_bytes:
                return index
            index = max(self.base_index, min(index, segment.header.base_index - 1))
        return self.base_index

    @property
    def highest_cut_index(self) -> int:
        """The highest index up to which `cut` could delete entries now. To delete more, a new segment must be started
        first.
        """
        newest = self._segments[-1]
        return self.base_index if newest.overwrites_base else newest.header.base_index

    def tail(self) -> LogTail:
        """Return the LogTail with which the writer thread appends to the log. Raises IoFailed.

        Call this once, before anything is written.
        """
        try:
            tail = LogTail(
                self._directory,
                self._segments[-1].header,
                self._segments[-1].size,
                last_index=self.last_index,
                last_term=self.last_term,
                hard_state=self.hard_state,
                notes=self.notes,
                memberships=self._memberships.copy(),
            )
            self._tail_id = file_id(segment_path(self._directory, self._segments[-1].header.number))
            return tail
        except OSError as error:
            raise IoFailed(f"the log in {self._directory} cannot be written: {error.strerror}") from error

    def term(self, index: int) -> int:
        return self._index.term(index)

    def entries(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        """Read the entries from `first` to `last` from the disk. Raises CorruptData or IoFailed.

        The list ends before its payloads would exceed `bytes_max`, but has at least one entry.
        """
        found: list[Entry] = []
        for number, locations in groupby(self._index.locations(first, last, bytes_max), key=itemgetter(0)):
            try:
                with (
                    translate_read_errors(number),
                    segment_path(self._directory, number).open("rb", buffering=0) as file,
                ):
                    for _, (term, kind, offset, length, crc) in locations:
                        payload = os.pread(file.fileno(), length, offset)
                        if len(payload) != length or fmt.crc_of(payload) != crc:
                            fault = "the record differs from what was written"
                            raise CorruptData(f"log segment {number} is damaged at offset {offset}: {fault}")
                        found.append(Entry(term, first + len(found), kind, payload))
            except OSError as error:
                raise IoFailed(f"log segment {number} cannot be read: {error.strerror}") from error
        return found

    def check_files(self) -> None:
        """Raise CorruptData if a segment is gone. Writes to the open one would succeed, but not survive a restart."""
        for segment in self._segments:
            path = segment_path(self._directory, segment.header.number)
            # A closed segment need only exist, because some file systems renumber files that are not open.
            check_in_place(path, self._tail_id if segment is self._segments[-1] else None)

    def written(self, record: WrittenRecord) -> None:
        """Add a durable record to the index, and delete the segments that it made obsolete."""
        if record.new_segment is not None:
            self._tail_id = file_id(segment_path(self._directory, record.new_segment.number))
            if record.new_segment.begins:
                obsolete = [segment.header.number for segment in self._segments]
                self.close()
                self._begin_with(record.new_segment)
                self._delete_obsolete(obsolete)
            else:
                self._add_segment(record.new_segment)
        self._segments[-1].size = record.end
        self._index_entries(record.first_index, record.entries, record.memberships)

    def cut(self, index: int) -> int:
        """Delete the oldest segment if it holds nothing above `index`, and return the new base index. Raises IoFailed.

        One call deletes several segments only if a later segment overwrites their entries, so that they must go
        together. Each deletion needs a sync, because recovery does not accept gaps, and that blocks the caller's loop.
        Call this repeatedly until the base index stops moving.
        """
        keep = self._first_that_can_begin(index)
        if keep is None:
            return self.base_index
        LOOP_TIMER.enter("deleting old log segments")
        self._index.rebase(self._segments[keep].header.base_index)
        self._memberships.rebase(self.base_index)
        try:
            for _ in range(keep):
                segment = self._segments.pop(0)
                remove_segment(self._directory, segment.header.number)
                reach("log.cut.removed")
        except OSError as error:
            raise IoFailed(f"log segment {segment.header.number} cannot be removed: {error.strerror}") from error
        return self.base_index

    def _first_that_can_begin(self, index: int) -> int | None:
        """Return the position in `_segments` of the segment that becomes the oldest after the next deletion.

        Only entries up to `index` may be deleted. Return None if no segment can be deleted.
        """
        last_overwriting = max((at for at, found in enumerate(self._segments) if found.overwrites_base), default=0)
        for at in range(max(1, last_overwriting + 1), len(self._segments)):
            if self._segments[at].header.base_index <= index:
                return at
        return None

    def close(self) -> None:
        """Forget the segments. There is nothing to close, because files are open only while they are read."""
        self._segments.clear()

    def _index_entries(
        self, first_index: int, entries: list[fmt.Location], memberships: list[tuple[int, Membership]]
    ) -> None:
        """Add entries of the last segment to the index."""
        if not entries:
            return
        segment, last_index = self._segments[-1], self._index.last_index
        if not self._index.base_index < first_index <= last_index + 1:
            fault = _ReachesBelowBase if first_index <= self.base_index else CorruptData
            raise fault(
                f"log segment {segment.header.number} is out of sequence: found entry {first_index}, but expected an"
                f" entry between {self.base_index + 1} and {self.last_index + 1}"
            )
        if first_index <= segment.header.base_index:
            segment.overwrites_base = True
        if memberships or first_index <= last_index:
            self._memberships.replace(first_index, memberships)
        self._index.replace(first_index, segment.header.number, entries)

    def _begin_with(self, header: SegmentHeader) -> None:
        """Empty the in-memory index of the log, and register the segment with `header` as the log's first segment."""
        self._index.reset(header.base_index, header.base_term)
        self._memberships = MembershipHistory(self.base_index, membership.decode(header.membership))
        self._add_segment(header)

    def _add_segment(self, header: SegmentHeader) -> None:
        """Register a segment with size 0. The caller sets the real size."""
        self._segments.append(Segment(header, 0))

    def _begin_segment(self, number: int) -> None:
        """Create segment `number` after the recovered segments. It gets the format version of the previous segment, but
        at least fmt.VERSION.
        """
        header = SegmentHeader(
            max([fmt.VERSION, *(segment.header.version for segment in self._segments[-1:])]),
            self._cluster,
            self._node,
            self.log_id,
            number,
            self.last_index,
            self.last_term,
            *self.hard_state,
            membership.encode(self._memberships.newest),
            self.notes,
            False,
        )
        size = create_segment(self._directory, header)
        self._add_segment(header)
        self._segments[-1].size = size

    def _delete_obsolete(self, numbers: list[int]) -> None:
        """Delete obsolete segments without a sync. If one reappears after a crash, recovery deletes it again."""
        for number in numbers:
            segment_path(self._directory, number).unlink()
            reach("log.void.removed")

    def _recover(self, new_log_id: Callable[[], int]) -> None:
        """Rebuild the index from the segment files, or create the log if there is none."""
        numbers = segment_numbers(self._directory) if self._directory.exists() else []
        if len(numbers) > 1 and is_uninitialized(self._directory, numbers[-1]):
            segment_path(self._directory, numbers.pop()).unlink()
        if not holds_log(self._directory):
            make_directory(self._directory)
            self.log_id = new_log_id()
            self._begin_segment(1)
            return
        headers = self._read_headers(numbers)
        log_ids = {header.log_id for header, _ in headers.values()}
        if len(log_ids) > 1:
            raise CorruptData(
                f"the log in {self._directory} mixes segment files from {len(log_ids)} different logs, possibly because"
                " old files were copied into it; run `vaultdb rebuild` to recover this node"
            )
        self.log_id = log_ids.pop()
        self._read_segments(headers)
        if self.hard_state.commit > self.last_index:
            raise CorruptData(
                f"the log in {self._directory} is incomplete: it ends at index {self.last_index}, but entries up to"
                f" {self.hard_state.commit} were committed"
            )
        obsolete = [number for number in numbers if number < min(headers)]
        last = self._segments[-1].header
        if last.begins and obsolete:
            self._begin_segment(last.number + 1)
        self._delete_obsolete(obsolete)

    def _read_headers(self, numbers: list[int]) -> dict[int, tuple[SegmentHeader, int]]:
        """Return (header, end offset) by segment number, from the last segment back to the one that begins the log."""
        headers = {}
        for number in reversed(numbers):
            header, end = read_header(self._directory, number)
            if (header.cluster, header.node) != (self._cluster, self._node):
                raise WrongIdentity(
                    f"the log in {self._directory} belongs to node {header.node} of cluster {header.cluster!r},"
                    f" not to node {self._node} of cluster {self._cluster!r}; check the data directory setting"
                )
            headers[number] = header, end
            if header.begins:
                break
        return headers

    def _read_segments(self, headers: dict[int, tuple[SegmentHeader, int]]) -> None:
        """Recover the segments in order, holding one whole file in memory at a time."""
        numbers = sorted(headers)
        if numbers != list(range(numbers[0], numbers[0] + len(numbers))):
            found = ", ".join(map(str, numbers))
            raise CorruptData(f"log segments are missing in {self._directory}: found only segments {found}")
        buffer = bytearray(max(segment_path(self._directory, number).stat().st_size for number in numbers))
        while True:
            try:
                for number in numbers:
                    data = read_into(self._directory, number, buffer, self._heartbeat)
                    self._recover_segment(*headers[number], data, is_last=number == numbers[-1])
                return
            except _ReachesBelowBase as error:
                if len(numbers) == 1 or headers[numbers[0]][0].begins:
                    raise CorruptData(str(error)) from error
                self._finish_cut(numbers.pop(0))

    def _finish_cut(self, number: int) -> None:
        """Delete the oldest segment, `number`, to finish a `cut` that a crash has interrupted.

        Only such a crash can leave a log in which a record replaces entries from before the log's beginning.
        """
        self.close()
        segment_path(self._directory, number).unlink()
        sync_directory(self._directory)

    def _recover_segment(self, header: SegmentHeader, offset: int, data: memoryview, *, is_last: bool) -> None:
        path = segment_path(self._directory, header.number)
        self._recover_header(header)
        last, end = 0, offset
        for start, after, record in fmt.decode_writes(data, header, offset):
            self.hard_state = record.hard_state
            self.notes = record.notes or self.notes
            self._index_entries(record.first_index, record.entries, _memberships_in(record, data))
            last, end = start, after
            self._heartbeat()
        if end < len(data) and (not is_last or self._has_later_record(data, header, end)):
            raise CorruptData(
                f"log segment {path.name} is damaged at offset {end}, in data that was already synced to disk"
            )
        if is_last:
            self.cut_bytes = len(bytes(data[end:]).rstrip(b"\0"))
            make_durable(path, bytes(data[last:end]), last)
        self._segments[-1].size = end

    def _recover_header(self, header: SegmentHeader) -> None:
        if not self._segments:
            self._begin_with(header)
        elif header.base_index > self.last_index:
            raise CorruptData(
                f"the log is inconsistent: log segment {header.number} starts after index {header.base_index}, but the"
                f" preceding segments end at index {self.last_index}"
            )
        else:
            self._add_segment(header)
        self.hard_state = HardState(header.term, header.vote, header.commit)
        self.notes = header.notes

    def _has_later_record(self, data: memoryview, header: SegmentHeader, end: int) -> bool:
        """Return whether a valid record follows the invalid one at `end`."""
        return fmt.has_valid_record(data, header.number, fmt.offset_after_torn(data, end), self._heartbeat)


def _memberships_in(record: fmt.WriteRecord, data: memoryview) -> list[tuple[int, Membership]]:
    return [
        (record.first_index + at, membership.decode(bytes(data[entry.offset : entry.offset + entry.length])))
        for at, entry in enumerate(record.entries)
        if entry.kind == EntryKind.MEMBERSHIP
    ]
