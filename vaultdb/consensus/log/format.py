"""The write-ahead log on disk, format version 2.

A log is a run of segment files, `0000000000000001.log` and so on, numbered without gaps. A segment is a run of
records. Integers are little-endian.

    record    magic 4 | length 4 | crc 4 | kind 1 | payload (length bytes)
              magic: b"VLR1". crc: CRC32C of segment number 8, offset of the record 8, kind 1 and the payload, so a copy
              of a record that is stored inside a value is not a valid record there.

    SEGMENT   (kind 1) the first record of every file, synced before any other is written:
              msgpack [version, cluster name, node id, log id, number, base index, base term, term, vote, commit,
              membership, notes, begins]
              log id: 64 random bits, chosen when the log was created, the same in all its segments.
              base: the log's last position when the segment was begun. term, vote, commit: the hard state then.
              membership: the one in force at the base then, as raft/membership.py encodes it. notes: the newest then.
              begins: the log begins here, at base, the position of a snapshot. Segments before this one are
              obsolete, whatever they hold and however many of them still exist.

    WRITE     (kind 2) everything that one fdatasync made durable:
              term 8 | vote 8 signed | commit 8 | first index 8 | count 4 | notes length 4
              count × (term 8 | kind 1 | length 4)
              count × payload
              notes
              The entries replace whatever the log held from first index on: a conflict truncates by being overwritten.
              count 0: the hard state alone; first index is then 0.
              notes: opaque bytes of the driver; the last ones that are not empty apply.

One record is one sync, and a record is written only after the one before it is durable. Hence the rule of recovery:
an invalid record that is followed by a valid one, or is in any but the last segment, was once durable. The disk has
then lost data that this node acknowledged, and recovery raises `CorruptData`. An invalid record with nothing valid
after it was never acknowledged, and the tail is cut there.

In the newest segment, the last record is followed by a *mark* and then by zeros (tail.py). The mark is an empty WRITE
that is written once that record is durable, and is overwritten by the next record. Neither causes a sync. A segment is
durably truncated to its last record before the next one is begun, so all other segments end exactly with a record.

A segment that begins the log is followed by a WRITE, even an empty one, or by another segment, before it is reported as
durable and before anything older is deleted. So its header, if damaged, is never mistaken for one that was incomplete.

Worked example, node 3 in term 2 (vote for 3, commit 7) appending (term 2, index 8, command, b"hi") with notes b"ok", at
offset 100 of segment 1:

    564c5231 39000000 bb79d781 02                            magic, 57 bytes, crc, WRITE
    0200000000000000 0300000000000000 0700000000000000       term 2, vote 3, commit 7
    0800000000000000 01000000 02000000                       first index 8, one entry, 2 bytes of notes
    0200000000000000 01 02000000                             term 2, COMMAND, 2 bytes
    6869                                                     b"hi"
    6f6b                                                     b"ok"
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import crc32c

from vaultdb import limits, versions
from vaultdb.consensus.log.crc_ranges import RangeChecksums
from vaultdb.errors import BadRequest, WrongRelease
from vaultdb.raft.messages import Entry
from vaultdb.raft.state import HardState
from vaultdb.wire.codec import unpack

VERSION = 2
"""The oldest version of the log format that this program reads and writes. A later version is written once the
cluster has activated it (vaultdb/versions.py).
"""
MAGIC = b"VLR1"
SEGMENT = 1
WRITE = 2

_FRAME = struct.Struct("<4sIIB")
_CRC_PREFIX = struct.Struct("<QQB")
_WRITE = struct.Struct("<QqQQII")
_ENTRY = struct.Struct("<QBI")

FRAME_BYTES = _FRAME.size
_ENTRY_TABLE_AT = FRAME_BYTES + _WRITE.size
HEADER_BYTES_MAX = 48 * limits.KIB
"""The maximum size of a segment's header record. The details of a hundred members take 30 KiB of it.

A segment file to which a write was attempted is always longer than this, because the first write also appends zeros.
"""


class SegmentHeader(NamedTuple):
    """The first record of a segment."""

    version: int
    cluster: str
    node: int
    log_id: int
    number: int
    base_index: int
    base_term: int
    term: int
    vote: int
    commit: int
    membership: bytes
    notes: bytes
    begins: bool


class RecordHeader(NamedTuple):
    """The fields that precede the payload of a record."""

    length: int
    crc: int
    kind: int


class Location(NamedTuple):
    """The term and kind of an entry, and the position of its payload in its segment."""

    term: int
    kind: int
    offset: int
    length: int
    crc: int
    """The CRC32C of the payload alone. It is not stored on disk, but computed when the entry is written or
    recovered.
    """


class WriteRecord(NamedTuple):
    """A decoded WRITE record, without the payloads of its entries."""

    hard_state: HardState
    first_index: int
    entries: list[Location]
    notes: bytes


crc_of = crc32c.crc32c
"""Returns the checksum of some bytes. A second argument is the checksum of the preceding bytes."""


def crc_seed(segment: int, offset: int, kind: int) -> int:
    """Return the checksum of a record's position and kind, from which the checksum of its payload continues."""
    return crc_of(_CRC_PREFIX.pack(segment, offset, kind))


def encode_record(kind: int, payload: bytes, segment: int, offset: int) -> bytes:
    """Encode a record for position `offset` of `segment`."""
    crc = crc_of(payload, crc_seed(segment, offset, kind))
    return _FRAME.pack(MAGIC, len(payload), crc, kind) + payload


def encode_write(
    hard_state: HardState, entries: Sequence[Entry], notes: bytes, segment: int, start: int
) -> tuple[bytes, list[Location]]:
    """Encode a WRITE record for position `start` of `segment`. Return it and the location of each payload."""
    first_index = entries[0].index if entries else 0
    head = [_WRITE.pack(*hard_state, first_index, len(entries), len(notes))]
    offset = start + _ENTRY_TABLE_AT + _ENTRY.size * len(entries)
    payloads, locations = [], []
    for entry in entries:
        payload, length = entry.payload, len(entry.payload)
        head.append(_ENTRY.pack(entry.term, entry.kind, length))
        payloads.append(payload)
        locations.append(Location(entry.term, entry.kind, offset, length, crc_of(payload)))
        offset += length
    return encode_record(WRITE, b"".join([*head, *payloads, notes]), segment, start), locations


def encode_mark(hard_state: HardState, segment: int, start: int) -> bytes:
    """Encode a WRITE record without entries or notes."""
    return encode_record(WRITE, _WRITE.pack(*hard_state, 0, 0, 0), segment, start)


def record_bytes(frame: bytes) -> int:
    """Return the total length that a record claims in its header `frame`, which may be truncated or damaged."""
    return FRAME_BYTES + (_FRAME.unpack_from(frame)[1] if len(frame) >= FRAME_BYTES else 0)


def decode_frame(frame: bytes) -> RecordHeader | None:
    """Decode a record header. Return None if it is truncated or lacks the magic number."""
    if len(frame) < FRAME_BYTES:
        return None
    magic, length, crc, kind = _FRAME.unpack_from(frame)
    return RecordHeader(length, crc, kind) if magic == MAGIC else None


def decode_record(data: bytes | memoryview, segment: int, offset: int) -> tuple[int, memoryview] | None:
    """Return (kind, payload) of the record at `offset` of `segment`, or None if there is no valid record."""
    view = memoryview(data)
    if len(view) - offset < FRAME_BYTES:
        return None
    magic, length, crc, kind = _FRAME.unpack_from(view, offset)
    payload = view[offset + FRAME_BYTES : offset + FRAME_BYTES + length]
    if magic != MAGIC or len(payload) != length:
        return None
    if crc32c.crc32c(payload, crc32c.crc32c(_CRC_PREFIX.pack(segment, offset, kind))) != crc:
        return None
    return kind, payload


def decode_segment(payload: memoryview) -> SegmentHeader | None:
    """Decode a SEGMENT record, or return None if it is malformed. Raises WrongRelease for a newer version."""
    try:
        fields = unpack(payload)
    except BadRequest:
        return None
    if not isinstance(fields, list) or not fields or type(fields[0]) is not int:
        return None
    if fields[0] > versions.NEWEST.log:
        raise WrongRelease(
            f"the log has format version {fields[0]}, but this release supports only versions up to"
            f" {versions.NEWEST.log}; install the release that wrote it"
        )
    if fields[0] >= VERSION and len(fields) == len(SegmentHeader._fields):
        return SegmentHeader(*fields)
    return None


def decode_write(payload: memoryview, start: int) -> WriteRecord | None:
    """Decode the WRITE record at offset `start`, or return None if its lengths are inconsistent."""
    size = len(payload)
    if size < _WRITE.size:
        return None
    term, vote, commit, first_index, count, notes_bytes = _WRITE.unpack_from(payload)
    table_end = _WRITE.size + count * _ENTRY.size
    if size < table_end:
        return None
    at = table_end
    locations = []
    for entry_term, kind, length in _ENTRY.iter_unpack(payload[_WRITE.size : table_end]):
        crc = crc32c.crc32c(payload[at : at + length])
        locations.append(Location(entry_term, kind, start + FRAME_BYTES + at, length, crc))
        at += length
    if at + notes_bytes != size:
        return None
    notes = bytes(payload[size - notes_bytes :]) if notes_bytes else b""
    return WriteRecord(HardState(term, vote, commit), first_index, locations, notes)


def decode_writes(data: memoryview, header: SegmentHeader, offset: int) -> Iterator[tuple[int, int, WriteRecord]]:
    """Yield (start offset, end offset, record) for each WRITE record of the segment `data`, from `offset` until a
    record is invalid.
    """
    while (framed := decode_record(data, header.number, offset)) is not None and framed[0] == WRITE:
        record = decode_write(framed[1], offset)
        if record is None:
            return
        start, offset = offset, offset + FRAME_BYTES + len(framed[1])
        yield start, offset, record


def offset_after_torn(data: memoryview, offset: int) -> int:
    """Return the offset in the segment `data` at which to search for valid records after an invalid record.

    The invalid record starts at `offset`. If its lengths are consistent, the next record can only start at its end. Its
    content is then skipped, because a client's value in it may be crafted to look like records.
    """
    rest = data[offset:]
    frame = decode_frame(bytes(rest[:FRAME_BYTES]))
    if frame is None or frame.kind != WRITE or len(rest) < _ENTRY_TABLE_AT:
        return offset + 1
    _, _, _, _, count, notes_bytes = _WRITE.unpack_from(rest, FRAME_BYTES)
    size = _WRITE.size + count * _ENTRY.size
    table = rest[_ENTRY_TABLE_AT : FRAME_BYTES + size]
    if len(table) != count * _ENTRY.size:
        return offset + 1
    size += sum(length for _, _, length in _ENTRY.iter_unpack(table)) + notes_bytes
    return offset + FRAME_BYTES + size if size == frame.length else offset + 1


def has_valid_record(data: memoryview, segment: int, offset: int, heartbeat: Callable[[], None] = lambda: None) -> bool:
    """Return whether the segment `data` has a valid record at or after `offset`. Calls `heartbeat` regularly.

    A client's value may look like thousands of nested records that all reach to the end. None has a correct checksum,
    but computing each one separately would take minutes.
    """
    rest = bytes(data[offset:])
    sums = RangeChecksums(rest)
    at = rest.find(MAGIC)
    while at >= 0:
        heartbeat()
        frame = decode_frame(rest[at : at + FRAME_BYTES])
        if frame is not None and at + FRAME_BYTES + frame.length <= len(rest):
            start = at + FRAME_BYTES
            seed = crc_seed(segment, offset + at, frame.kind)
            if sums.crc(start, start + frame.length, seed) == frame.crc:
                return True
        at = rest.find(MAGIC, at + 1)
    return False
