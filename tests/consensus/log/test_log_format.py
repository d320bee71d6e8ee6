"""Tests that the log format matches the specification in its module docstring, byte for byte."""

from __future__ import annotations

import ast
import itertools
import random
import struct
from pathlib import Path
from types import SimpleNamespace

import crc32c
import pytest

from vaultdb import limits
from vaultdb.consensus.log import crc_ranges
from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.crc_ranges import RangeChecksums
from vaultdb.errors import WrongRelease
from vaultdb.raft.membership import Membership, encode
from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.raft.state import HardState
from vaultdb.wire.codec import pack

SOURCE = Path(__file__).parents[3] / "vaultdb/consensus/log/format.py"
SPECIFICATION = ast.get_docstring(ast.parse(SOURCE.read_bytes())) or ""


def worked_example() -> bytes:
    """Return the bytes that the specification shows."""
    rows = SPECIFICATION.split("Worked example")[1].splitlines()
    digits = "".join(row.split("      ")[0] for row in rows if row.startswith("    "))
    return bytes.fromhex(digits.replace(" ", ""))


def decode_example(record: bytes) -> tuple[int, memoryview] | None:
    """Decode `record` at the segment and offset of the worked example."""
    return fmt.decode_record(bytes(100) + record, 1, 100)


def test_worked_example_is_what_the_code_writes() -> None:
    """Golden bytes: a change of the format needs a new specification and version."""
    record, locations = fmt.encode_write(
        HardState(2, 3, 7), [Entry(2, 8, EntryKind.COMMAND, b"hi")], b"ok", segment=1, start=100
    )
    assert record == worked_example()
    assert locations == [fmt.Location(2, EntryKind.COMMAND, 100 + len(record) - 4, 2, fmt.crc_of(b"hi"))]


def test_a_record_round_trips() -> None:
    entries = [Entry(3, 9, EntryKind.NOOP, b""), Entry(3, 10, EntryKind.COMMAND, b"x" * 1000)]
    record, locations = fmt.encode_write(HardState(3, -1, 8), entries, b"notes", segment=5, start=7)
    framed = fmt.decode_record(b"1234567" + record, 5, 7)
    assert framed is not None
    assert framed[0] == fmt.WRITE
    assert fmt.decode_write(framed[1], 7) == fmt.WriteRecord(HardState(3, -1, 8), 9, locations, b"notes")


@pytest.mark.parametrize("position", range(len(worked_example())))
def test_every_flipped_byte_is_noticed(position: int) -> None:
    """Planted bug: leaving the kind out of the checksum lets position 12 pass."""
    damaged = bytearray(worked_example())
    damaged[position] ^= 0x41
    assert decode_example(bytes(damaged)) is None


@pytest.mark.parametrize(("segment", "offset"), [(2, 100), (1, 99), (1, 101)])
def test_a_record_is_valid_only_where_it_was_written(segment: int, offset: int) -> None:
    """This keeps log bytes that a client stores as a value from counting as a valid record after a torn one."""
    assert fmt.decode_record(bytes(offset) + worked_example(), segment, offset) is None


@pytest.mark.parametrize("length", range(len(worked_example())))
def test_every_truncation_is_noticed(length: int) -> None:
    assert decode_example(worked_example()[:length]) is None


def test_inconsistent_counts_are_refused() -> None:
    """A record with a valid checksum but inconsistent contents comes from a bug, not from a torn write."""
    record, _ = fmt.encode_write(HardState(2, 3, 7), [Entry(2, 8, EntryKind.COMMAND, b"hi")], b"ok", segment=1, start=0)
    for position, count in ((32, 9), (36, 3), (36, 1)):
        payload = bytearray(record[fmt.FRAME_BYTES :])
        payload[position] = count
        assert fmt.decode_write(memoryview(payload), 0) is None
    assert fmt.decode_write(memoryview(b"short"), 0) is None


def forged_value(size: int, offset: int) -> bytes:
    """Return a value to be stored at `offset`, with a fake record header every 17 bytes.

    Each header claims to extend to the end of the value, and has an invalid checksum.
    """
    data = bytearray(size)
    for at in range(0, size - 17, 17):
        data[at : at + 13] = struct.pack("<4sIIB", fmt.MAGIC, size - at - 13, offset, fmt.WRITE)
    return bytes(data)


@pytest.mark.long
@pytest.mark.parametrize("is_followed", [False, True])
def test_a_value_full_of_fake_records_is_searched_in_linear_time(
    monkeypatch: pytest.MonkeyPatch, *, is_followed: bool
) -> None:
    """The cost is measured in checksummed bytes. Even a linear search can take seconds, so it must send heartbeats.

    Planted bug: checksumming each candidate separately, which is quadratic. A node whose last write was torn then took
    a minute to start.
    """
    summed = 0
    beats: list[int] = []

    def counting(data: bytes | memoryview, before: int = 0) -> int:
        nonlocal summed
        summed += len(data)
        return crc32c.crc32c(data, before)

    value = forged_value(256 * limits.KIB, 1000)
    last, _ = fmt.encode_write(HardState(1, 1, 1), [], b"", 3, 1000 + len(value))
    data = bytes(1000) + value + (last if is_followed else bytes(len(last)))
    monkeypatch.setattr(fmt, "crc32c", SimpleNamespace(crc32c=counting))
    monkeypatch.setattr(crc_ranges, "crc32c", counting)
    assert fmt.has_valid_record(memoryview(data), 3, 0, lambda: beats.append(1)) is is_followed
    assert len(beats) >= len(value) // 17
    assert summed < len(data) + len(value) // 17 * 3 * 4096


def test_a_range_checksum_equals_the_crc_of_its_bytes() -> None:
    rng = random.Random(5)
    data = rng.randbytes(100_000)
    sums = RangeChecksums(data)
    ends = [0, 1, 4095, 4096, 4097, 8192, 50_000, 99_999, 100_000]
    for start, end in itertools.combinations_with_replacement(ends, 2):
        before = rng.getrandbits(32)
        assert sums.crc(start, end, before) == crc32c.crc32c(data[start:end], before), (start, end)


def test_the_body_of_a_torn_record_is_not_searched() -> None:
    """The search starts after the torn record, unless the record's length may be wrong."""
    record, _ = fmt.encode_write(
        HardState(2, 3, 7), [Entry(2, 8, EntryKind.COMMAND, b"x" * 900)], b"ok", segment=1, start=100
    )
    torn = bytes(100) + record[:500] + bytes(len(record))
    assert fmt.offset_after_torn(memoryview(torn), 100) == 100 + len(record)
    for position in (4, 12, 45, 49, 62):  # length, kind, count, notes length, an entry's length
        damaged = bytearray(torn)
        damaged[100 + position] ^= 1
        assert fmt.offset_after_torn(memoryview(damaged), 100) == 101, position
    for length in range(100, 100 + 13 + 40 + 13):
        assert fmt.offset_after_torn(memoryview(torn[:length]), 100) == 101, length


HEADER = fmt.SegmentHeader(
    2, "local", 0, 0xFEDCBA9876543210, 7, 20, 4, 5, -1, 20, encode(Membership((0, 1, 2))), b"ok", True
)
GOLDEN_HEADER = bytes.fromhex(
    "564c52318000000044f913aa019d02a56c6f63616c00cffedcba987654321007140405ff14c4617b226175746f5f6c65617665223a66616c73"
    "652c22636f6e74657874223a22222c226c6561726e657273223a5b5d2c226c6561726e6572735f6e657874223a5b5d2c226f7574676f696e67"
    "223a5b5d2c22766f74657273223a5b302c312c325d7dc4026f6bc3"
)


def test_a_header_is_what_the_specification_says() -> None:
    """Golden bytes of a segment's header, its membership included."""
    record = fmt.encode_record(fmt.SEGMENT, pack(tuple(HEADER)), HEADER.number, 0)
    assert record.hex() == GOLDEN_HEADER.hex()
    assert fmt.record_bytes(record[: fmt.FRAME_BYTES]) == len(record)
    framed = fmt.decode_record(record, HEADER.number, 0)
    assert framed is not None
    assert framed[0] == fmt.SEGMENT
    assert fmt.decode_segment(framed[1]) == HEADER


@pytest.mark.parametrize(
    "fields",
    [
        ["2", *HEADER[1:]],
        [0, *HEADER[1:]],
        [*HEADER, 1],
        HEADER[:-1],
        [1, *HEADER[1:]],
        [1, "local", 0, 7, 20, 4, 5, -1, 19],
        [2, "local", 0, 7, 20, 4, 5, -1, 19],
        [],
        2,
    ],
)
def test_a_header_of_another_version_is_unknown(fields: object) -> None:
    assert fmt.decode_segment(memoryview(pack(fields))) is None
    assert fmt.decode_segment(memoryview(b"\xc1")) is None


def test_a_header_of_a_later_version_is_not_treated_as_damage() -> None:
    """Planted bug: advising the operator to rebuild a node that merely runs an old release."""
    with pytest.raises(WrongRelease, match=r"format version 99, but .* up to 2; install the release"):
        fmt.decode_segment(memoryview(pack([99, *HEADER[1:], "more"])))
