"""The keys of RocksDB and what lies under them, format 2. The first byte of a RocksDB key is its kind:

    ====  ============  ============================  =================================================================
    byte  kind          rest of the key               value
    ====  ============  ============================  =================================================================
    0x00  meta          "format"                      version, 4 bytes; or the formats in use (kv/rows.py)
    0x00  meta          "position"                    applied index, revision, clock in ms, 8 bytes each
    0x00  meta          "history"                     oldest revision that is kept, bytes of all history rows, their
                                                      number, 8 bytes each; missing while there is no history
    0x00  meta          "kept"                        number of all rows of the kinds 0x05 and 0x06, and their bytes, 8
                                                      bytes each; missing while there are none
    0x00  meta          "complete"                    msgpack {prefix: revision | nil} of the rules of retention: from
                                                      there on the rows of the kind 0x05 have every change of the keys
                                                      for which it is the longest; nil while these are being copied.
                                                      It may have the prefixes of removed rules (retention.py)
    0x00  meta          "gaps"                        msgpack [[last, next, restored_ms], ...]: restored backups
                                                      (storage/history/key_history.py); missing while there are none
    0x00  meta          "purges"                      msgpack [[key, until, last], ...]: orders to erase the past of a
                                                      key that are not carried out yet (purge.py)
    0x00  meta          "purged", the SHA-256 of a    msgpack [clock_ms, by | nil]: the record of a purge
                        key, and the complement of
                        the purge's revision
    0x01  data          the key                       flags, 1 byte; revision, 7 bytes; with flag 1 a deadline (log
                                                      time, ms), 8 bytes; with flag 2 a lease, 8 bytes; the value
    0x02  bookkeeping   as the state machine says     sessions, answers, idempotency keys, leases (kv/rows.py)
    0x03  expiry index  as the state machine says     what is due when (kv/rows.py)
    0x04  history       its first revision, 8 bytes   msgpack [event, ...] (kv/store.py)
    0x05  kept change   the key, in which 0x00 is     msgpack [clock_ms, value | nil, ...]: what followed the keys in
                        0x00 0x01; 0x00 0x00; the     its event comes last. nil alone: the key's state is unknown from
                        complement of its revision,   this revision until its next row. With revision 0, older rows
                        8 bytes: the last comes first were removed; with another one, values were purged
    0x06  moment        a revision, 8 bytes           its log time in ms, 8 bytes. The revisions up to the next
                                                      moment are less than a second later
    ====  ============  ============================  =================================================================

All numbers are big-endian. Kinds 0x01 to 0x03 are the replicated state, which the state hash covers. The kinds from
0x04 on are no part of it: how many events are in a row, and how far back rows are kept, is each replica's own affair.

Format 1 had neither flags, which were the highest byte of the revision and 0, nor kinds 0x02 to 0x04: a database of
format 1 is one of format 2 without bookkeeping and history.
"""

from __future__ import annotations

import hashlib
import struct

from vaultdb.kv import rows
from vaultdb.kv.machine import Versioned

FORMAT_VERSION = 2
FORMATS_READ = (1, 2)

DATA = b"\x01"
BOOKKEEPING = b"\x02"
"""The first key behind the data, too."""
STATE_END = b"\x04"
HISTORY = b"\x04"
HISTORY_END = b"\x05"
RETAINED = b"\x05"
RETAINED_END = b"\x06"
TIME_SAMPLES = b"\x06"
KEYSPACE_END = b"\x07"
"""Behind everything that is stored."""

FORMAT_KEY = rows.FORMAT
POSITION_KEY = b"\x00position"
HISTORY_KEY = b"\x00history"
RETAINED_EXTENT_KEY = b"\x00kept"
COMPLETE_KEY = b"\x00complete"
GAPS_KEY = b"\x00gaps"
PURGES_KEY = b"\x00purges"
FORMAT = struct.Struct(">I")
POSITION = struct.Struct(">QQQ")
HISTORY_EXTENT = struct.Struct(">QQQ")
RETAINED_EXTENT = struct.Struct(">QQ")

HEADER_BYTES = 8
_DEADLINE = 1
_LEASE = 2
_FLAGS_SHIFT = 56
REVISION_MAX = (1 << _FLAGS_SHIFT) - 1
_BOUND_BYTES = 8
_COMPLEMENT = (1 << 64) - 1
_NUMBER_BYTES = 8
_RETAINED_SUFFIX = struct.Struct(">HQ")
"""Behind the key: 0x00 0x00, and the complement of the revision."""


def data_range(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The RocksDB keys of the data from `start` to before `end`; b"" is no end."""
    return DATA + start, DATA + end if end else BOOKKEEPING


def history_key(first_revision: int) -> bytes:
    return HISTORY + first_revision.to_bytes(8, "big")


def retained_start(key: bytes) -> bytes:
    """Before the kept changes of `key` and of all keys behind it, and behind those of all others."""
    return RETAINED + key.replace(b"\x00", b"\x00\x01")


def retained_range(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The RocksDB keys of the kept changes of the keys from `start` to before `end`; b"" is no end."""
    return retained_start(start), retained_start(end) if end else RETAINED_END


def retained_key(key: bytes, revision: int) -> bytes:
    if b"\x00" in key:
        key = key.replace(b"\x00", b"\x00\x01")
    return RETAINED + key + _RETAINED_SUFFIX.pack(0, _COMPLEMENT - revision)


def parse_retained_key(row: bytes) -> tuple[bytes, int]:
    """(key, revision)"""
    key = row[len(RETAINED) : -_RETAINED_SUFFIX.size].replace(b"\x00\x01", b"\x00")
    return key, _COMPLEMENT - int.from_bytes(row[-_NUMBER_BYTES:], "big")


def time_sample_key(revision: int) -> bytes:
    return TIME_SAMPLES + revision.to_bytes(_NUMBER_BYTES, "big")


def purge_record_key(key: bytes, revision: int) -> bytes:
    """The records of one key sort newest first. They outlive the key, so they do not contain its name."""
    return b"\x00purged" + hashlib.sha256(key).digest() + (_COMPLEMENT - revision).to_bytes(_NUMBER_BYTES, "big")


def purge_record_revision(row: bytes) -> int:
    return _COMPLEMENT - int.from_bytes(row[-_NUMBER_BYTES:], "big")


def encode(versioned: Versioned) -> bytes:
    """The data row of a value."""
    if len(versioned) == 2:
        value, revision = versioned
        return revision.to_bytes(HEADER_BYTES, "big") + value
    value, revision, deadline_ms, lease = versioned
    flags = (_DEADLINE if deadline_ms else 0) | (_LEASE if lease else 0)
    parts = [(flags << _FLAGS_SHIFT | revision).to_bytes(HEADER_BYTES, "big")]
    parts += [bound.to_bytes(_BOUND_BYTES, "big") for bound in (deadline_ms, lease) if bound]
    return b"".join((*parts, value))


def decode(stored: bytes) -> Versioned:
    """The value of a data row."""
    header = int.from_bytes(stored[:HEADER_BYTES], "big")
    if header <= REVISION_MAX:
        return stored[HEADER_BYTES:], header
    at, bounds = HEADER_BYTES, [0, 0]
    for place, flag in enumerate((_DEADLINE, _LEASE)):
        if header >> _FLAGS_SHIFT & flag:
            bounds[place] = int.from_bytes(stored[at : at + _BOUND_BYTES], "big")
            at += _BOUND_BYTES
    return stored[at:], header & REVISION_MAX, bounds[0], bounds[1]
