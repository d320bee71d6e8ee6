"""Tests that damage to any byte of a log never yields a wrong payload or silently loses acknowledged data."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.consensus.log_harness import Harness, change, entry, image_of, open_log
from tests.consensus.power_cuts import restore
from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.files import has_been_written, read_header, segment_path
from vaultdb.consensus.log.scrub import LogScrub, check_segment
from vaultdb.consensus.offline_log import open_offline_log
from vaultdb.errors import CorruptData, IoFailed
from vaultdb.raft.membership import Membership
from vaultdb.raft.state import HardState

GROWN = Membership((1, 2, 3, 4), context='{"size": "four"}')


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    """Yield a log of at least three segments, the newest of which ends with the mark and zeros."""
    harness = Harness(tmp_path / "log")
    harness.append(change(1, GROWN), hard_state=HardState(1, 2, 0), notes=b"notes")
    for index in range(2, 12):
        harness.append(entry(index), hard_state=HardState(1, 2, index - 1))
    assert harness.log.segments >= 3
    yield harness
    harness.close()


def flipped(data: bytes, position: int) -> bytes:
    return data[:position] + bytes([data[position] ^ (1 << position % 8)]) + data[position + 1 :]


@pytest.mark.long
def test_recovery_misses_no_flipped_byte(harness: Harness, tmp_path: Path) -> None:
    """Flips a bit in every byte of every file. The log must either have all acknowledged data or refuse to open.

    It opens only if the flip is after the last record, in the mark or the zeros, which hold no acknowledged data.

    Planted bugs: no mark, so that damage to the last record looks like a torn tail; zeros left at the end of a closed
    segment.
    """
    end = harness.log.size_bytes - sum(path.stat().st_size for path in harness.files[:-1])
    newest = harness.files[-1]
    whole = {path.name: path.read_bytes() for path in harness.files}
    harness.reopen()
    expected = image_of(harness.log)
    for name, data in whole.items():
        for position in range(len(data)):
            directory = restore(whole | {name: flipped(data, position)}, tmp_path / "flipped")
            if name == newest.name and position >= end:
                log = open_log(directory)
                assert image_of(log) == expected
                log.close()
            else:
                with pytest.raises(CorruptData):
                    open_log(directory)


def test_no_flipped_byte_is_read_back(harness: Harness) -> None:
    """If the files are damaged while the log is open, reading an entry either returns it intact or fails.

    Planted bug: payloads are read back without verifying a checksum, and passed to followers and storage.
    """
    expected = harness.read_all()
    refused = 0
    for path in harness.files:
        data = path.read_bytes()
        for position in range(len(data)):
            with path.open("r+b", buffering=0) as file:
                file.write(flipped(data, position))
            try:
                assert harness.read_all() == expected
            except CorruptData:
                refused += 1
            with path.open("r+b", buffering=0) as file:
                file.write(data)
    assert refused == sum(len(one.payload) for one in expected)


@pytest.mark.sources
def test_a_sector_that_cannot_be_read_is_damage(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """This applies to reading an entry, to the scrub and to recovery.

    Caught: the error was treated like a temporarily full disk, and the process was restarted forever.
    """

    def failing(_fd: int, _length: int, _offset: int) -> bytes:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", failing)
        with pytest.raises(CorruptData, match="cannot be read"):
            harness.read_all()
    unreadable = harness.files[0]
    unreadable.unlink()
    unreadable.symlink_to("/proc/self/mem")  # reading its first bytes fails with EIO
    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", lambda _fd: SimpleNamespace(st_size=1_000))
        with pytest.raises(CorruptData, match=unreadable.name):
            list(check_segment(unreadable, 1))
    with pytest.raises(CorruptData, match=unreadable.name):
        open_log(harness.directory)


@pytest.mark.long
def test_every_flipped_byte_of_a_closed_segment_is_found_by_the_scrub(harness: Harness) -> None:
    """The scrub also reports no damage in an intact segment."""
    for number, path in enumerate(harness.files[:-1], start=1):
        data = path.read_bytes()
        assert sum(check_segment(path, number)) == len(data)
        for position in range(len(data)):
            path.write_bytes(flipped(data, position))
            with pytest.raises(CorruptData, match=path.name):
                list(check_segment(path, number))
        path.write_bytes(data[:-1])
        with pytest.raises(CorruptData, match=path.name):
            list(check_segment(path, number))
        path.write_bytes(data)


def test_the_scrub_reads_large_records_in_pieces(tmp_path: Path) -> None:
    """The scrub's memory use is bounded, regardless of the record size."""
    harness = Harness(tmp_path / "log", segment_bytes=1 << 20)
    harness.append(entry(1, size=3 << 20))
    harness.append(entry(2))
    counts = list(check_segment(harness.files[0], 1))
    assert sum(counts) == harness.files[0].stat().st_size
    assert max(counts) <= 130 * 1024
    harness.close()


def scrub_until(scrub: LogScrub, ended: str) -> None:
    """Wait until a pass has finished or, if `ended` is "failure", until the thread has exited."""
    scrub._worker.join(0 if ended == "pass" else 10)
    deadline = 2_000
    while ended == "pass" and not scrub.passes_total and deadline:
        scrub._closing.wait(0.005)
        deadline -= 1
    assert ended == "failure" or scrub.passes_total, "no pass came to its end within 10 s"


def test_the_scrub_goes_over_all_closed_segments(harness: Harness) -> None:
    scrub = LogScrub(harness.directory, 1 << 30)
    scrub_until(scrub, "pass")
    scrub.check()
    assert scrub.stats()["bytes_total"] == sum(path.stat().st_size for path in harness.files[:-1])
    assert scrub.stats()["finished_ms"] > 0
    scrub.close()


def test_the_scrub_reports_damage_to_the_loop(harness: Harness) -> None:
    """Planted bug: the thread exits without reporting the error."""
    path = harness.files[1]
    path.write_bytes(flipped(path.read_bytes(), 200))
    scrub = LogScrub(harness.directory, 1 << 30)
    scrub_until(scrub, "failure")
    with pytest.raises(CorruptData, match=path.name):
        scrub.check()
    scrub.close()


def test_the_scrub_tolerates_segments_being_removed_meanwhile(harness: Harness) -> None:
    """A segment may be deleted before or while the scrub reads it. Planted bug: reporting a deleted file as damage."""
    reading = check_segment(harness.files[0], 1)
    numbers = len(harness.files)
    assert harness.cut(harness.log.last_index) > 0
    assert len(harness.files) < numbers
    with pytest.raises(FileNotFoundError):
        next(reading)
    scrub = LogScrub(harness.directory, 1 << 30)
    scrub_until(scrub, "pass")
    scrub.check()
    scrub.close()


def test_a_rate_of_zero_disables_the_scrub(harness: Harness) -> None:
    scrub = LogScrub(harness.directory, 0)
    assert not scrub._worker.is_alive()
    scrub.check()
    scrub.close()


def test_the_scrub_respects_its_rate(harness: Harness) -> None:
    """Reading about 1,000 bytes at one byte a second takes many minutes, and `close` does not wait for it."""
    scrub = LogScrub(harness.directory, 1)
    assert scrub.passes_total == 0
    scrub.close()
    assert scrub.passes_total == 0


def test_damage_in_a_header_without_records_behind_it_is_found_once_the_node_was_started(harness: Harness) -> None:
    """The mark shows that the header was durable. Planted bug: opening the log does not write a mark."""
    newest = harness.files[-1]
    _, end = read_header(harness.directory, len(harness.files))
    os.truncate(newest, end)
    harness.reopen()
    data = newest.read_bytes()
    newest.write_bytes(flipped(data, 20))
    with pytest.raises(CorruptData, match=segment_path(Path(), len(harness.files)).name):
        open_log(harness.directory)


def test_a_log_that_does_not_open_leaves_no_file_open(harness: Harness) -> None:
    damaged = harness.files[-1]
    damaged.write_bytes(flipped(damaged.read_bytes(), 200))
    before = len(os.listdir("/proc/self/fd"))
    for _ in range(3):
        with pytest.raises(CorruptData):
            open_log(harness.directory)
    assert len(os.listdir("/proc/self/fd")) <= before


def test_the_scrub_reports_an_io_error_to_the_loop(tmp_path: Path) -> None:
    scrub = LogScrub(tmp_path / "missing", 1 << 30)
    scrub_until(scrub, "failure")
    with pytest.raises(IoFailed, match="background check of the log failed: FileNotFoundError"):
        scrub.check()


def test_the_scrub_detects_a_segment_that_is_truncated_while_it_is_read(tmp_path: Path) -> None:
    path = segment_path(tmp_path, 1)
    path.write_bytes(fmt.encode_record(fmt.WRITE, bytes(1 << 19), 1, 0))
    reading = check_segment(path, 1)
    next(reading)
    os.truncate(path, 100)
    for check in (reading, check_segment(path, 1)):
        with pytest.raises(CorruptData, match="damaged at offset 0"):
            list(check)


def test_io_errors_name_the_operation_that_failed(harness: Harness, tmp_path: Path) -> None:
    harness.directory.rename(tmp_path / "moved")
    harness.directory.touch()
    with pytest.raises(IoFailed, match="cannot be opened: Not a directory"):
        open_log(harness.directory)
    with pytest.raises(IoFailed, match="cannot be written: Not a directory"):
        harness.log.tail()
    with pytest.raises(IoFailed, match="segment 1 cannot be read: Not a directory"):
        harness.read_all()
    with pytest.raises(IoFailed, match="segment 1 cannot be removed: Not a directory"):
        harness.cut(11)
    with pytest.raises(IoFailed, match="log cannot be read"), open_offline_log(harness.directory, "test", 3, tmp_path):
        pass


def test_a_log_with_a_damaged_header_is_not_taken_for_an_unused_one(harness: Harness) -> None:
    first, *others = harness.files
    for path in others:
        path.unlink()
    first.write_bytes(flipped(first.read_bytes(), 20))
    assert has_been_written(harness.directory)


@pytest.mark.parametrize(("keeps_header", "fault"), [(False, "damaged header"), (True, "segment 3 starts after index")])
def test_a_closed_segment_that_lost_its_records_is_refused(harness: Harness, keeps_header: bool, fault: str) -> None:
    os.truncate(harness.files[1], read_header(harness.directory, 2)[1] if keeps_header else 5)
    with pytest.raises(CorruptData, match=fault):
        open_log(harness.directory)


def test_a_malformed_record_is_refused_although_its_checksum_is_valid(harness: Harness) -> None:
    data = harness.files[0].read_bytes()
    harness.files[0].write_bytes(data + fmt.encode_record(fmt.WRITE, b"short", 1, len(data)))
    with pytest.raises(CorruptData, match=f"damaged at offset {len(data)}"):
        open_log(harness.directory)


@pytest.mark.parametrize("index", [0, 2])
def test_a_record_that_is_out_of_sequence_is_refused_and_kept(tmp_path: Path, index: int) -> None:
    open_log(tmp_path).close()
    path = segment_path(tmp_path, 1)
    data = path.read_bytes()
    data += fmt.encode_write(HardState(1, 2, 0), [entry(index)], b"", 1, len(data))[0]
    path.write_bytes(data)
    with pytest.raises(CorruptData, match=f"out of sequence: found entry {index}"):
        open_log(tmp_path)
    assert path.read_bytes() == data
