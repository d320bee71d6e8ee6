"""Fuzzes the parsers of data on disk: log segments, the commands in their entries, and stored results."""

from __future__ import annotations

import contextlib
from types import SimpleNamespace
from typing import Any

from tests.fuzzing.target import target
from tests.kv import test_malformed
from vaultdb.consensus.log import format as log
from vaultdb.consensus.log.format import SegmentHeader
from vaultdb.consensus.log.segment_reader import SegmentFile, SegmentState
from vaultdb.consensus.requests.log_time import stamp_of
from vaultdb.errors import BadRequest, CorruptData, WrongRelease
from vaultdb.kv.encoding import rows
from vaultdb.limits import FINGERPRINT_BYTES
from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.raft.state import HardState
from vaultdb.storage.apply.entries import decode_entry, decode_in_use
from vaultdb.wire.codec import pack, unpack

_WORDS = (b"VLR1", b"\x01\x00\x00\x00", b"\x02", b"\x91", b"\x92", b"\xc0", b"\xc4\x01a", b"\xdd\xff\xff\xff\xff")


def _segment() -> tuple[bytes, list[bytes]]:
    """Return a valid segment file, and the payloads of its write records."""
    header = SegmentHeader(2, "local", 3, 9, 1, 0, 0, 1, -1, 0, b"", b"", False)
    data, payloads = log.encode_record(log.SEGMENT, pack(tuple(header)), 1, 0), []
    for first, sizes, notes in ((1, (0, 40), b""), (3, (), b"notes"), (3, (60,), b"")):
        entries = [Entry(2, first + place, EntryKind.COMMAND, b"v" * size) for place, size in enumerate(sizes)]
        record, _ = log.encode_write(HardState(2, 3, first), entries, notes, 1, len(data))
        data += record
        payloads.append(record[log.FRAME_BYTES :])
    return data, payloads


_FILE, _WRITES = _segment()


@target([_FILE, _FILE + bytes(64)], _WORDS)
def log_segment(data: bytes) -> None:
    """consensus/log/segment_reader.py: a record is read as it was written, or not at all; and a file counts as torn
    only if no valid record stands behind the damage.
    """
    path: Any = SimpleNamespace(read_bytes=lambda: data)
    try:
        file = SegmentFile(path, 1, is_last=True)
    except WrongRelease:
        return
    end = file.header_bytes
    for start, end, record in file.writes():
        entries = [
            Entry(place.term, record.first_index + number, place.kind, file.payload(place))
            for number, place in enumerate(record.entries)
        ]
        assert log.encode_write(record.hard_state, entries, record.notes, 1, start)[0] == data[start:end]
    if file.ending(end).state in (SegmentState.TORN, SegmentState.WHOLE) and data[end:].find(b"VLR1", 1) < 0:
        assert not any(log.decode_record(data, 1, at) for at in range(end, len(data)))


@target(_WRITES, _WORDS)
def log_write(payload: bytes) -> None:
    """consensus/log/format.py: a record whose checksum would be right is read whole or not at all."""
    record = log.decode_write(memoryview(payload), 0)
    if record is not None:
        assert sum(place.length for place in record.entries) + len(record.notes) <= len(payload)
        assert all(place.offset + place.length <= log.FRAME_BYTES + len(payload) for place in record.entries)


_PROPOSAL = pack([[7, [1, [b"a", b"1"]]], [8, [2, [b"a"]], [0, b"key", b"f" * 16]]])
_ENTRY = pack([1_790_000_000_000, [[0, 5, 6, _PROPOSAL], [3, 5, 7, b""]]])


@target([_ENTRY, pack([9, []]), pack([9, [], -5]), pack([{"peers": 4}]), b""], _WORDS)
def log_entry(payload: bytes) -> None:
    """storage/apply/entries.py: an entry has a stamp and proposals, or CorruptData; and its stamp is the one that a
    leader reads out of it without unpacking.
    """
    with contextlib.suppress(CorruptData, WrongRelease):
        if decode_in_use(1, payload) is None:
            entry = decode_entry(1, payload)
            assert all(type(instance_id) is int for _, instance_id, _, _ in entry.proposals)
            assert payload[:1] not in (b"\x92", b"\x93") or stamp_of(payload) == entry.stamp_ms


@target([pack(request) for request in test_malformed.WHOLE], _WORDS, weight=2)
def log_command(packed: bytes) -> None:
    """kv: whatever a client has brought into the log, every replica does the same with it, whole or not at all."""
    try:
        request = unpack(packed)
    except BadRequest:
        return
    test_malformed.check(request)


_ANSWER = rows.pack_answer(b"f" * FINGERPRINT_BYTES, [0, 5, 1, [True, None, b"v", "é", False, -1, [None, None]]])


@target([_ANSWER], (b"l\x00\x00\x00\x01", b"n", b"t", b"b\x00\x00\x00\x01a", b"u\x00\x00\x00\x01a"))
def stored_answer(row: bytes) -> None:
    """kv/encoding/rows.py: an answer that is read is the same when it is written again; all else is CorruptData."""
    with contextlib.suppress(CorruptData):
        fingerprint, _, result = rows.parse_answer(row, has_deadline=False)
        assert rows.pack_answer(fingerprint, result) == row
