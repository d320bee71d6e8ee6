"""Tests of the write-ahead log: durable data is recovered, a torn tail is truncated, and damage is never skipped."""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest

from tests.consensus.log_harness import LOG_ID, VOTERS, Harness, change, entry, open_log
from tests.raft.disk import fresh
from vaultdb import limits
from vaultdb.consensus.log import files as log_files
from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.files import segment_path
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.errors import BrokenInvariant, CorruptData, WrongIdentity
from vaultdb.maintenance import loginspect
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.raft.state import HardState, Snapshot

GROWN = Membership((1, 2, 3, 4), context='{"size": "four"}')
SHRUNK = Membership((1, 2), context='{"size": "two"}')


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(tmp_path / "log")
    yield harness
    harness.close()


def test_a_fresh_log_is_empty(harness: Harness) -> None:
    assert harness.log.restored == fresh(VOTERS.voters)


def test_entries_and_hard_state_survive_reopening_over_many_segments(harness: Harness) -> None:
    for index in range(1, 41):
        harness.append(entry(index), hard_state=HardState(1, 2, index - 1))
    written = harness.read_all()
    assert len(harness.files) > 3
    harness.reopen()
    assert harness.read_all() == written == [entry(index) for index in range(1, 41)]
    assert harness.log.hard_state == HardState(1, 2, 39)


def test_any_number_of_segments_takes_one_descriptor(harness: Harness) -> None:
    """Only the segment being written stays open, because the limit on open files may be as low as about 1,000."""

    def open_files() -> list[str]:
        return [file.path for file in psutil.Process().open_files() if Path(file.path).parent == harness.directory]

    for index in range(1, 41):
        harness.append(entry(index))
    assert open_files() == [str(harness.files[-1])]
    harness.reopen()
    harness.cut(20)
    assert len(harness.read_all()) >= 20
    assert open_files() == [str(harness.files[-1])]


def test_hard_state_alone_survives(harness: Harness) -> None:
    harness.append(hard_state=HardState(7, 4, 0))
    harness.reopen()
    assert harness.log.hard_state == HardState(7, 4, 0)


def test_a_conflict_replaces_the_whole_tail(harness: Harness) -> None:
    """The entries after the conflict must not reappear when the log is reopened."""
    harness.append(*[entry(index) for index in range(1, 20)])
    harness.append(entry(5, term=2), hard_state=HardState(2, -1, 4))
    assert harness.log.last_index == 5
    harness.reopen()
    assert harness.read_all() == [*[entry(index) for index in range(1, 5)], entry(5, term=2)]
    assert harness.log.term(5) == 2


def test_reads_are_bounded_by_bytes_and_return_at_least_one(harness: Harness) -> None:
    harness.append(*[entry(index) for index in range(1, 11)])
    assert [e.index for e in harness.log.entries(3, 9, 1)] == [3]
    assert [e.index for e in harness.log.entries(3, 9, 100)] == [3, 4]
    assert [e.index for e in harness.log.entries(3, 9, 10_000)] == list(range(3, 10))


def test_reading_outside_the_log_is_reported_as_a_bug(harness: Harness) -> None:
    harness.append(entry(1))
    with pytest.raises(BrokenInvariant, match=r"index 2 is outside the log, which holds entries 1 to 1"):
        harness.log.entries(2, 2, 100)


def test_cut_drops_whole_segments_below_and_keeps_the_rest(harness: Harness) -> None:
    for index in range(1, 41):
        harness.append(entry(index))
    files_before = len(harness.files)
    base = harness.cut(20)
    assert 0 < base <= 20
    assert len(harness.files) < files_before
    assert harness.log.term(base) == 1
    kept = harness.read_all()
    assert [e.index for e in kept] == list(range(base + 1, 41))
    harness.reopen()
    assert (harness.log.base_index, harness.log.base_term) == (base, 1)
    assert harness.read_all() == kept
    harness.append(entry(41))
    assert harness.log.last_index == 41


@pytest.mark.sources
def test_the_values_in_a_torn_record_are_not_searched_for_records(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A crash tears the last record, whose contents a client controls.

    Planted bug: searching for valid records from the torn record's second byte.
    """
    harness.append(entry(1))
    end = harness.log.size_bytes
    harness.append(entry(2, size=5_000))
    length = harness.log.size_bytes - end
    path = harness.files[-1]
    harness.close()
    path.write_bytes(path.read_bytes()[: end + length // 2])
    searched = []

    def search(_data: memoryview, _segment: int, offset: int, _beat: object) -> bool:
        searched.append(offset)
        return False

    monkeypatch.setattr(fmt, "has_valid_record", search)
    harness.open()
    assert searched == [end + length]
    assert harness.log.last_index == 1


def test_one_call_removes_one_segment(harness: Harness) -> None:
    """Each removal blocks the event loop for a sync.

    Planted bug: removing all obsolete segments in one call. After a long retention hold, that takes as long as an
    election.
    """
    for index in range(1, 41):
        harness.append(entry(index))
    before, base = harness.log.segments, 0
    assert before >= 6
    for gone in range(1, before):
        assert harness.log.cut(40) > base, "each call goes on"
        base = harness.log.base_index
        assert harness.log.segments == before - gone
    assert harness.log.cut(40) == base


def test_cut_never_goes_above_the_index_asked_for(harness: Harness) -> None:
    for index in range(1, 41):
        harness.append(entry(index))
    for index in range(41):
        assert harness.cut(index) <= index


def test_cut_does_not_begin_the_log_with_a_segment_that_overwrites_its_base(harness: Harness) -> None:
    """A segment that overwrote entries below its own base does not record the term that precedes them.

    Planted bug: ignoring `overwrites_base` makes that segment the first one, and the log can no longer be opened.
    """
    for index in range(1, 11):
        harness.append(entry(index))
    segments = harness.log.segments
    while harness.log.segments == segments:
        harness.append(entry(harness.log.last_index + 1))
    base_of_newest = harness.log.last_index - 1
    harness.append(*[entry(index, term=2) for index in range(4, 41)])
    assert harness.log.segments == segments + 1
    assert harness.cut(base_of_newest) < base_of_newest
    harness.reopen()
    assert harness.log.term(base_of_newest) == 2
    assert [e.index for e in harness.read_all()] == list(range(harness.log.base_index + 1, 41))


def test_a_crash_in_the_middle_of_a_cut_leaves_a_log_that_opens(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only an interrupted cut leaves an oldest segment that overwrites its base. Opening the log completes the cut."""
    for index in range(1, 11):
        harness.append(entry(index))
    segments = harness.log.segments
    while harness.log.segments == segments:
        harness.append(entry(harness.log.last_index + 1))
    overwriting = segment_path(harness.directory, harness.log.segments)
    harness.append(*[entry(index, term=2) for index in range(4, 20)])
    while harness.log.segments < segments + 4:
        harness.append(entry(harness.log.last_index + 1, term=2))
    written = harness.read_all()
    unlink = Path.unlink

    def crashing(path: Path, missing_ok: bool = False) -> None:
        if path == overwriting:
            raise KeyboardInterrupt
        unlink(path, missing_ok=missing_ok)

    monkeypatch.setattr(Path, "unlink", crashing)
    with pytest.raises(KeyboardInterrupt):
        harness.cut(harness.log.last_index)
    monkeypatch.undo()
    assert harness.files[0] == overwriting
    harness.tail.close()
    harness.open()
    assert not overwriting.exists()
    assert harness.read_all() == written[-len(harness.read_all()) :]
    assert harness.log.last_index == written[-1].index


def test_recovery_writes_the_last_record_again_and_syncs_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The previous process may have failed to sync its last record, which then exists only in the page cache.

    Planted bug: trusting the data that was read. Only a power cut could show that the bytes reach the disk, so this
    test checks that a write and then a sync are issued before the log is used.
    """
    harness = Harness(tmp_path / "log")
    harness.append(entry(1))
    harness.append(entry(2))
    harness.close()
    calls: list[str] = []
    write, fsync = os.pwrite, os.fsync

    def recording_write(fd: int, data: bytes, offset: int) -> int:
        calls.append("write")
        return write(fd, data, offset)

    def recording_fsync(fd: int) -> None:
        calls.append("sync")
        fsync(fd)

    monkeypatch.setattr(os, "pwrite", recording_write)
    monkeypatch.setattr(os, "fsync", recording_fsync)
    harness.open()
    monkeypatch.undo()
    assert calls == ["write", "sync", "sync", "write"], "the record, the file, the directory; then the mark"
    assert harness.read_all() == [entry(1), entry(2)]
    harness.close()


def test_a_torn_record_whose_value_holds_a_record_is_still_a_torn_tail(tmp_path: Path) -> None:
    """A client may store a copy of a log as a value. Planted bug: the checksum does not cover the record's position."""
    harness = Harness(tmp_path / "log", segment_bytes=1 << 20)
    harness.append(entry(1))
    stored = segment_path(harness.directory, 1).read_bytes()
    harness.append(Entry(1, 2, EntryKind.COMMAND, stored + bytes(5000)))
    harness.close()
    path = segment_path(harness.directory, 1)
    os.truncate(path, path.stat().st_size - 1000)
    harness.open()
    assert harness.read_all() == [entry(1)]
    harness.close()


def test_a_vote_survives_a_crash_right_after_a_segment_was_begun(harness: Harness) -> None:
    """Planted bug: a new segment's header omits the hard state, so the vote is lost."""
    segments = harness.log.segments
    while harness.log.segments == segments:
        harness.append(entry(harness.log.last_index + 1), hard_state=HardState(4, 2, 0))
    newest = segment_path(harness.directory, harness.log.segments)
    record = fmt.decode_record(newest.read_bytes(), harness.log.segments, 0)
    assert record is not None
    os.truncate(newest, fmt.FRAME_BYTES + len(record[1]))
    harness.reopen()
    assert harness.log.hard_state == HardState(4, 2, 0)


def test_every_torn_tail_is_cut_to_the_last_durable_record(tmp_path: Path) -> None:
    """Earlier records survive, however much of the unsynced record reached the disk."""
    harness = Harness(tmp_path / "log", segment_bytes=1 << 20)
    harness.append(entry(1), entry(2), hard_state=HardState(1, 2, 0))
    path = segment_path(harness.directory, 1)
    durable = harness.log.size_bytes
    harness.append(entry(3), hard_state=HardState(2, 2, 2))
    whole = path.read_bytes()[: harness.log.size_bytes]
    harness.close()
    for length, zeros in product(range(durable, len(whole)), (0, 100)):
        path.write_bytes(whole[:length] + bytes(zeros))
        harness.open()
        assert harness.read_all() == [entry(1), entry(2)]
        assert harness.log.hard_state == HardState(1, 2, 0)
        assert harness.log.cut_bytes == len(whole[durable:length].rstrip(b"\0"))
        assert harness.log.size_bytes == durable
        harness.close()


def test_a_torn_tail_with_a_hole_is_cut(tmp_path: Path) -> None:
    """The pages of one write can reach the disk in any order, so the end may be present without the middle."""
    harness = Harness(tmp_path / "log", segment_bytes=1 << 20)
    harness.append(entry(1))
    path = segment_path(harness.directory, 1)
    durable = harness.log.size_bytes
    harness.append(*[entry(index, size=4000) for index in range(2, 5)])
    torn_at = harness.log.size_bytes
    harness.close()
    data = bytearray(path.read_bytes()[:torn_at])
    data[durable + 4096 : durable + 8192] = bytes(4096)
    path.write_bytes(data)
    harness.open()
    assert harness.read_all() == [entry(1)]
    harness.close()


@pytest.mark.repeats("step")
@pytest.mark.parametrize("step", [1, 7])
def test_damage_in_durable_data_is_refused(tmp_path: Path, step: int) -> None:
    """A flipped byte in any record is detected, and never skipped.

    Planted bugs: truncating at the first invalid record without searching for a valid one after it; writing no mark
    after the last record, so that damage to that record looks like a torn tail.
    """
    harness = Harness(tmp_path / "log", segment_bytes=1 << 20)
    for index in range(1, 4):
        harness.append(entry(index), hard_state=HardState(1, 2, index - 1))
    path = segment_path(harness.directory, 1)
    harness.append(entry(4))
    durable = harness.log.size_bytes
    harness.close()
    whole = path.read_bytes()
    for position in range(step // 2, durable, step):
        damaged = bytearray(whole)
        damaged[position] ^= 0x10
        path.write_bytes(damaged)
        with pytest.raises(CorruptData):
            WriteAheadLog(harness.directory, "test", 3, VOTERS)
    path.write_bytes(whole)
    harness.open()
    assert len(harness.read_all()) == 4
    harness.close()


def test_damage_in_an_older_segment_is_refused_even_at_its_end(harness: Harness) -> None:
    for index in range(1, 41):
        harness.append(entry(index))
    first = harness.files[0]
    data = bytearray(first.read_bytes())
    data[-1] ^= 1
    first.write_bytes(data)
    with pytest.raises(CorruptData, match=first.name):
        WriteAheadLog(harness.directory, "test", 3, VOTERS)


def test_a_missing_segment_is_refused(harness: Harness) -> None:
    for index in range(1, 41):
        harness.append(entry(index))
    harness.files[1].unlink()
    with pytest.raises(CorruptData, match="missing"):
        WriteAheadLog(harness.directory, "test", 3, VOTERS)


def test_a_log_shorter_than_its_commit_is_refused(tmp_path: Path) -> None:
    """A node whose log has lost committed entries must not vote. Here, the commit index is past the last entry."""
    harness = Harness(tmp_path / "log")
    harness.append(entry(1), hard_state=HardState(1, 2, 5))
    harness.close()
    with pytest.raises(CorruptData, match="ends at index 1, but entries up to 5 were committed"):
        WriteAheadLog(tmp_path / "log", "test", 3, VOTERS)


@pytest.mark.parametrize("length", [0, 1, 12, 20])
def test_a_crash_while_a_segment_is_begun_leaves_the_log_whole(harness: Harness, length: int) -> None:
    """The new file's header was never synced, so nothing was written after it, and recovery deletes the file."""
    for index in range(1, 11):
        harness.append(entry(index))
    number = harness.log.segments
    newest = segment_path(harness.directory, number)
    incomplete = segment_path(harness.directory, number + 1)
    incomplete.write_bytes(newest.read_bytes()[:length])
    harness.reopen()
    assert not incomplete.exists()
    assert [e.index for e in harness.read_all()] == list(range(1, 11))


@pytest.mark.parametrize("is_reopened", [False, True])
@pytest.mark.parametrize("segments", [1, 3])
def test_a_newest_segment_of_zeros_is_damage_if_it_held_records(
    tmp_path: Path, segments: int, is_reopened: bool
) -> None:
    """A disk may return zeros for data that it has lost.

    Caught: the file was mistaken for an incomplete new segment and deleted, along with acknowledged entries. This also
    happened after a restart had truncated the file to its last record.
    """
    harness = Harness(tmp_path / "log", segment_bytes=64 * limits.KIB)
    while harness.log.segments < segments:
        harness.append(entry(harness.log.last_index + 1, size=20_000))
    harness.append(entry(harness.log.last_index + 1))
    if is_reopened:
        harness.reopen()
    harness.close()
    newest = harness.files[-1]
    newest.write_bytes(bytes(newest.stat().st_size))
    with pytest.raises(CorruptData, match=newest.name):
        open_log(harness.directory)
    assert not loginspect.verify(harness.directory).is_clean


def test_opening_a_log_sends_a_heartbeat_at_every_record_and_chunk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The supervisor kills a process that sends no heartbeats.

    Caught: no heartbeat was sent until the whole log had been read, so a node with 1 GiB of small writes could never
    start.
    """
    monkeypatch.setattr(log_files, "_CHUNK_BYTES", 1_000)
    harness = Harness(tmp_path / "log", segment_bytes=64 * limits.KIB)
    for index in range(1, 101):
        harness.append(entry(index))
    harness.close()
    beats: list[int] = []
    WriteAheadLog(harness.directory, "test", 3, VOTERS, heartbeat=lambda: beats.append(1)).close()
    assert len(beats) >= 100 + harness.files[0].stat().st_size // 1_000


def test_a_crash_while_the_very_first_segment_is_begun(tmp_path: Path) -> None:
    directory = tmp_path / "log"
    directory.mkdir()
    segment_path(directory, 1).write_bytes(b"VL")
    harness = Harness(directory)
    harness.append(entry(1))
    harness.reopen()
    assert harness.read_all() == [entry(1)]
    harness.close()


@pytest.mark.parametrize(("cluster", "node"), [("other", 3), ("test", 4)])
def test_another_nodes_log_is_refused(harness: Harness, cluster: str, node: int) -> None:
    with pytest.raises(WrongIdentity, match="belongs to node 3 of cluster 'test'"):
        WriteAheadLog(harness.directory, cluster, node, VOTERS)


# Memberships.


def test_memberships_are_recovered_in_their_place(harness: Harness) -> None:
    """Memberships are tracked across segments, and kept current while the log is written.

    Planted bug: recovery ignores the membership entries.
    """
    harness.append(entry(1), change(2, GROWN), entry(3))
    harness.begin_segment()
    last = harness.log.last_index
    harness.append(change(last + 1, SHRUNK))
    expected = ((0, VOTERS), (2, GROWN), (last + 1, SHRUNK))
    assert harness.log.memberships == expected
    harness.reopen()
    assert harness.log.restored.memberships == expected


def test_an_overwritten_membership_is_rolled_back(harness: Harness) -> None:
    """Overwriting a membership entry reverts the membership (paper §6). Planted bug: keeping the overwritten one."""
    harness.append(entry(1), change(2, GROWN), entry(3), change(4, SHRUNK))
    harness.append(entry(3, term=2))
    assert harness.log.memberships == ((0, VOTERS), (2, GROWN))
    harness.reopen()
    assert harness.log.memberships == ((0, VOTERS), (2, GROWN))
    harness.append(change(2, SHRUNK, term=3))
    assert harness.log.memberships == ((0, VOTERS), (2, SHRUNK))
    harness.reopen()
    assert harness.log.memberships == ((0, VOTERS), (2, SHRUNK))


@pytest.mark.parametrize("reopened", [False, True])
def test_a_new_segments_header_holds_the_membership_at_its_base(harness: Harness, *, reopened: bool) -> None:
    """A log that is compacted up to this segment needs that membership.

    Planted bug: the tail does not revert an overwritten membership.
    """
    harness.append(entry(1), change(2, GROWN))
    harness.append(entry(3), change(4, SHRUNK))
    harness.append(entry(4, term=2))
    if reopened:
        harness.reopen()
    harness.begin_segment()
    harness.begin_segment()
    base = harness.cut(harness.log.last_index)
    assert base > 4
    assert harness.log.memberships == ((base, GROWN),)
    harness.reopen()
    assert harness.log.memberships == ((base, GROWN),)


def test_cut_keeps_the_membership_in_force_at_the_new_base(harness: Harness) -> None:
    harness.append(change(1, GROWN))
    harness.begin_segment()
    harness.append(change(harness.log.last_index + 1, SHRUNK))
    above = harness.log.last_index
    harness.begin_segment()
    base = harness.cut(above - 1)
    assert 1 <= base < above
    assert harness.log.memberships == ((base, GROWN), (above, SHRUNK))
    harness.reopen()
    assert harness.log.memberships == ((base, GROWN), (above, SHRUNK))


def test_a_segment_begun_over_a_rolled_back_membership_never_starts_the_log(harness: Harness) -> None:
    """The segment's header names a membership that is not in the log. Planted bug: ignoring `overwrites_base`."""
    harness.append(entry(1), entry(2), change(3, SHRUNK))
    harness.begin_segment()
    begun_at = harness.log.last_index - 1
    harness.append(change(2, GROWN, term=2), *[entry(index, term=2) for index in range(3, 20)])
    assert harness.cut(begun_at) < 2
    assert harness.log.restored.memberships == ((0, VOTERS), (2, GROWN))
    harness.begin_segment()
    base = harness.cut(harness.log.last_index)
    assert base >= 19
    harness.reopen()
    assert harness.log.memberships == ((base, GROWN),)


def test_an_invalid_membership_entry_is_refused_before_it_is_written(harness: Harness) -> None:
    """If the entry were written, the log could no longer be opened."""
    with pytest.raises(CorruptData, match="a membership entry"):
        harness.append(Entry(1, 1, EntryKind.MEMBERSHIP, b"{}"))
    harness.reopen()
    assert harness.log.last_index == 0


def test_replacing_committed_entries_is_reported_as_a_bug(harness: Harness) -> None:
    """The tail does not track memberships below the commit index, so it could not revert one."""
    harness.append(change(1, GROWN), entry(2), entry(3), hard_state=HardState(1, 1, 3))
    harness.begin_segment()
    with pytest.raises(BrokenInvariant, match="from index 2: the membership at index 3 is already"):
        harness.append(entry(2, term=2))


# Notes and log id.


def test_the_newest_notes_survive_new_segments_and_cuts(harness: Harness) -> None:
    """Planted bug: a new segment's header omits the notes, so they are lost when the older segments are deleted."""
    harness.append(entry(1), notes=b"first")
    harness.append(notes=b"second")
    harness.append(entry(2))
    harness.begin_segment()
    harness.reopen()
    assert harness.log.notes == b"second"
    harness.begin_segment()
    harness.begin_segment()
    assert harness.cut(harness.log.last_index) > 2
    harness.reopen()
    assert harness.log.notes == b"second"


def test_the_log_id_is_generated_once_for_all_segments(harness: Harness) -> None:
    for _ in range(3):
        harness.begin_segment()
    harness.cut(harness.log.last_index)
    harness.close()
    log = open_log(harness.directory, log_id=7)
    assert log.log_id == LOG_ID
    log.close()
    harness.open()


def test_two_logs_get_different_ids(tmp_path: Path) -> None:
    """A wiped node must be distinguishable from the same node before the wipe."""
    first, second = (WriteAheadLog(tmp_path / name, "test", 3, VOTERS) for name in ("a", "b"))
    assert 0 <= first.log_id < 1 << 64
    assert first.log_id != second.log_id
    first.close()
    second.close()


def test_segments_of_two_logs_are_refused(harness: Harness, tmp_path: Path) -> None:
    """A directory that mixes the segments of two logs must not be accepted as valid."""
    harness.begin_segment()
    number = harness.log.segments
    other = open_log(tmp_path / "other", log_id=7)
    tail = other.tail()
    while other.segments < number:
        other.written(tail.write(None, [entry(other.last_index + 1)], harness.segment_bytes))
    tail.close()
    other.close()
    segment_path(harness.directory, number).write_bytes(segment_path(tmp_path / "other", number).read_bytes())
    with pytest.raises(CorruptData, match="from 2 different logs"):
        open_log(harness.directory)


# Snapshots.


def test_a_snapshot_empties_and_restarts_the_log(harness: Harness) -> None:
    """Conflicting entries after the snapshot are discarded too."""
    harness.append(change(1, SHRUNK), hard_state=HardState(1, 2, 1), notes=b"kept")
    for index in range(2, 31):
        harness.append(entry(index))
    harness.append(entry(21, term=4), hard_state=HardState(5, 3, 20), snapshot=Snapshot(20, 4, GROWN))
    assert len(harness.files) == 1, "older segments are deleted"
    for _ in range(2):
        assert (harness.log.base_index, harness.log.base_term) == (20, 4)
        assert harness.read_all() == [entry(21, term=4)]
        assert harness.log.term(20) == 4
        assert harness.log.memberships == ((20, GROWN),)
        harness.reopen()
    assert harness.log.hard_state == HardState(5, 3, 20)
    assert harness.log.notes == b"kept"
    assert harness.log.log_id == LOG_ID
    harness.append(change(22, SHRUNK, term=5))
    harness.reopen()
    assert harness.log.memberships == ((20, GROWN), (22, SHRUNK))


def test_the_log_can_be_appended_to_and_cut_after_a_snapshot(harness: Harness) -> None:
    harness.append(entry(1))
    harness.append(snapshot=Snapshot(20, 4, GROWN))
    harness.append(snapshot=Snapshot(30, 4, SHRUNK))
    harness.begin_segment()
    harness.begin_segment()
    assert harness.cut(harness.log.last_index) > 30
    written = harness.read_all()
    harness.reopen()
    assert harness.read_all() == written
    assert harness.log.memberships == ((harness.log.base_index, SHRUNK),)


@pytest.mark.parametrize("length", [0, 1, 12, 60])
def test_a_torn_segment_that_would_have_begun_the_log_leaves_the_old_one(harness: Harness, length: int) -> None:
    for index in range(1, 11):
        harness.append(entry(index), hard_state=HardState(1, 2, 0))
    harness.append(change(11, GROWN))
    before = harness.read_all()
    kept = {path: path.read_bytes() for path in harness.files}
    number = harness.log.segments + 1
    harness.append(snapshot=Snapshot(20, 4, SHRUNK), hard_state=HardState(4, 1, 20))
    harness.close()
    new_segment = segment_path(harness.directory, number)
    os.truncate(new_segment, length)
    for path, data in kept.items():
        path.write_bytes(data)
    harness.open()
    assert not new_segment.exists()
    assert harness.read_all() == before
    assert harness.log.memberships == ((0, VOTERS), (11, GROWN))
    assert harness.log.hard_state == HardState(1, 2, 0)


def test_segments_before_the_start_of_the_log_are_neither_read_nor_kept(harness: Harness) -> None:
    """Some of the older segments may already have been deleted.

    Planted bug: ignoring `begins`, so that recovery reports missing segments or restores the old entries.
    """
    for index in range(1, 21):
        harness.append(entry(index))
    old = {path: path.read_bytes() for path in harness.files}
    harness.append(snapshot=Snapshot(20, 1, GROWN))
    harness.close()
    for at, (path, data) in enumerate(old.items()):
        if at % 2 == 0:
            path.write_bytes(b"damaged" + data)
    harness.open()
    assert not any(path.exists() for path in old)
    assert (harness.log.base_index, harness.log.last_index) == (20, 20)
    assert harness.log.memberships == ((20, GROWN),)


def test_damage_in_a_header_that_begins_the_log_never_brings_the_old_one_back(harness: Harness) -> None:
    """Recovery finds damage while the old segments are still present.

    Planted bug: recovery deletes them but writes no record after the header. Damage to that header then looks like a
    header that was never synced.
    """
    for index in range(1, 11):
        harness.append(entry(index))
    old = {path: path.read_bytes() for path in harness.files}
    number = harness.log.segments + 1
    harness.append(snapshot=Snapshot(20, 1, GROWN))
    new_segment = segment_path(harness.directory, number)
    harness.close()
    _, _, write = new_segment.read_bytes().rpartition(fmt.MAGIC)
    os.truncate(new_segment, new_segment.stat().st_size - len(fmt.MAGIC) - len(write))
    for path, data in old.items():
        path.write_bytes(data)
    harness.open()
    for path, data in old.items():
        path.write_bytes(data)
    damaged = bytearray(new_segment.read_bytes())
    damaged[30] ^= 1
    new_segment.write_bytes(damaged)
    with pytest.raises(CorruptData, match=new_segment.name):
        open_log(harness.directory)


# Size.


def test_the_size_is_that_of_the_files(harness: Harness) -> None:
    """The size excludes the trailing mark and zeros. It stays correct across writes, cuts, snapshots and reopening."""

    def check_size() -> None:
        ahead = sum(path.stat().st_size for path in harness.files) - harness.log.size_bytes
        assert 0 < ahead < max(harness.segment_bytes, fmt.HEADER_BYTES_MAX + 1)

    for index in range(1, 41):
        harness.append(entry(index), hard_state=HardState(1, 2, index - 1))
        check_size()
    harness.cut(20)
    check_size()
    with harness.files[-1].open("ab") as torn:
        torn.write(b"torn" * 10_000)
    harness.reopen()
    check_size()
    harness.append(snapshot=Snapshot(50, 1, VOTERS))
    check_size()


@pytest.mark.parametrize("overwritten", [False, True])
def test_a_cut_keeps_the_requested_bytes_and_no_extra_segment(harness: Harness, *, overwritten: bool) -> None:
    """Planted bug: too little is kept if an overwritten segment has a higher base index than a later segment."""
    for index in range(1, 31):
        harness.append(entry(index))
    if overwritten:
        harness.append(*[entry(index, term=2) for index in range(22, 26)])
    for index in range(harness.log.last_index + 1, 50):
        harness.append(entry(index, term=2))
    sizes = [path.stat().st_size for path in harness.files[:-1]]
    sizes.append(harness.log.size_bytes - sum(sizes))
    assert harness.log.index_below(sum(sizes) + 1) == harness.log.base_index
    assert harness.log.index_below(0) == harness.log.last_index
    for keep in sorted({sum(sizes[at:]) + more for at in range(len(sizes)) for more in (-1, 0, 1)}, reverse=True):
        harness.cut(harness.log.index_below(keep))
        left = harness.log.size_bytes
        assert left >= min(keep, sum(sizes))
        if not overwritten and keep <= sum(sizes):
            assert left - harness.files[0].stat().st_size < keep


def test_a_thread_frees_the_space_of_a_removed_segment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_files, "Thread", thread := Mock())
    log_files.segment_path(tmp_path, 1).write_bytes(b"entries")
    log_files.remove_segment(tmp_path, 1)
    assert log_files.segment_numbers(tmp_path) == []
    (fd,) = thread.call_args.kwargs["args"]
    with os.fdopen(fd, "rb") as file:
        assert file.read() == b"entries"
    assert (thread.call_args.kwargs["target"], thread.return_value.start.call_count) == (os.close, 1)


def test_nothing_can_be_cut_while_the_newest_segment_overwrites_an_older_one(harness: Harness) -> None:
    harness.begin_segment()
    assert harness.log.highest_cut_index > 1
    harness.append(entry(2, term=2))
    assert harness.log.highest_cut_index == harness.cut(2) == 0
