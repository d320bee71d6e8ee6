"""The layout of keys and values in RocksDB, format 2. The first byte of a RocksDB key is its kind:

    ====  ============  ============================  =================================================================
    byte  kind          rest of the key               value
    ====  ============  ============================  =================================================================
    0x00  meta          "format"                      version, 4 bytes; or the formats in use (kv/encoding/rows.py)
    0x00  meta          "position"                    applied index, revision, clock in ms, 8 bytes each
    0x00  meta          "history"                     oldest stored revision, total size of the history rows, their
                                                      number, 8 bytes each; missing while there is no history. If it has
                                                      parts, their total size follows, 8 bytes
    0x00  meta          "kept"                        number of rows of the kinds 0x05 and 0x06, and their total size, 8
                                                      bytes each; missing while there are none
    0x00  meta          "complete"                    msgpack {prefix: revision | nil} of the retention rules. From that
                                                      revision on, the 0x05 rows have every change of the keys whose
                                                      longest prefix it is; nil while their values are being copied.
                                                      It may have the prefixes of removed rules (retention.py)
    0x00  meta          "indexed"                     the revision, and the numbers in "kept", at which the 0x07 rows
                                                      were complete, 8 bytes each; missing while they are being built
    0x00  meta          "gaps"                        msgpack [[backup revision, restored revision, restored_ms], ...]:
                                                      restores (history/key_history.py); missing while there are none
    0x00  meta          "purges"                      msgpack [[key, until, kept revision], ...]: the purges that are
                                                      not finished yet (purge.py)
    0x00  meta          "purged", the SHA-256 of a    msgpack [clock_ms, author | nil]: the record of a purge
                        key, and the complement of
                        the purge's revision
    0x01  data          the key                       flags, 1 byte; revision, 7 bytes; with flag 1 a deadline (log
                                                      time, ms), 8 bytes; with flag 2 a lease, 8 bytes; with flag 4
                                                      (command format 7) the size of a collection's root, 4 bytes, and
                                                      the root (kv/encoding/pages.py) or a string's mark (kv/store.py);
                                                      the value
    0x02  bookkeeping   see kv/encoding/rows.py       sessions, stored results, idempotency keys, leases, pages
    0x03  expiry index  see kv/encoding/rows.py       the deadlines of keys, leases and sessions
    0x04  history       its first revision, 8 bytes   msgpack [event, ...] (kv/store.py)
    0x04  history part  a revision, 8 bytes; the      msgpack [event] with some of the changes of a large revision
                        part's number, 2 bytes        (command format 8)
    0x05  retained      the key, with 0x00 escaped    msgpack [clock_ms, value | nil], followed by the event's author if
          change        as 0x00 0x01; 0x00 0x00; the  it has one, or by author | nil and true if the value has a TTL or
                        complement of the revision,   lease. nil alone: the key's state is unknown from this revision
                        8 bytes, so newest first      until its next row. With revision 0, older rows were removed;
                                                      with any other, values were purged. A marked string (command
                                                      format 8) is [clock_ms, value, author | nil, has a TTL, true]
    0x06  time sample   a revision, 8 bytes           its log time in ms, 8 bytes. The revisions up to the next sample
                                                      are less than a second later
    0x07  index of the  the length of a rule's        nothing. With revision 0: the last revision that was removed from
          0x05 rows     prefix, 2 bytes; the prefix;  the key's changes, 8 bytes (revision_index.py)
                        revision, 8 bytes; the key
    ====  ============  ============================  =================================================================

All numbers are big-endian. Kinds 0x01 to 0x03 are the replicated state, which the state hash covers. The kinds from
0x04 on are local: replicas may group events into rows differently, and keep different amounts of them.

Format 1 had no kinds 0x02 to 0x04, and no flags: that byte was the highest of the revision, and always 0. A database of
format 1 is therefore a valid one of format 2 without bookkeeping and history.
"""

from __future__ import annotations

import hashlib
import struct
from typing import Final

from vaultdb.kv.encoding import rows
from vaultdb.kv.store import PLAIN_FIELDS, Versioned, root_or_mark

FORMAT_VERSION = 2
FORMATS_READ = (1, 2)

DATA: Final = b"\x01"
BOOKKEEPING = b"\x02"
"""The key prefix of the state machine's internal records (sessions, leases and the like). It is also the first key
after the data.
"""
STATE_END = b"\x04"
HISTORY = b"\x04"
HISTORY_END = b"\x05"
RETAINED = b"\x05"
RETAINED_END = b"\x06"
TIME_SAMPLES = b"\x06"
TIME_SAMPLES_END = b"\x07"
REVISION_INDEX = b"\x07"
KEYSPACE_END = b"\x08"
"""The first key after everything that is stored."""

FORMAT_KEY = rows.FORMAT
POSITION_KEY = b"\x00position"
HISTORY_KEY = b"\x00history"
RETAINED_EXTENT_KEY = b"\x00kept"
COMPLETE_KEY = b"\x00complete"
INDEXED_KEY = b"\x00indexed"
GAPS_KEY = b"\x00gaps"
PURGES_KEY = b"\x00purges"
PURGE_RECORDS = b"\x00purged"
FORMAT = struct.Struct(">I")
POSITION = struct.Struct(">QQQ")
HISTORY_EXTENT = struct.Struct(">QQQ")
HISTORY_EXTENT_WITH_PARTS = struct.Struct(">QQQQ")
RETAINED_EXTENT = struct.Struct(">QQ")
INDEXED = struct.Struct(">QQQ")

RETAINED_CLOCK_MS: Final = 0
RETAINED_VALUE: Final = 1
"""The positions of the fields in an unpacked retained change."""

HEADER_BYTES: Final = 8
_DEADLINE = 1
_LEASE = 2
_COLLECTION = 4
_ROOT_SIZE_BYTES = 4
_FLAGS_SHIFT = 56
REVISION_MAX = (1 << _FLAGS_SHIFT) - 1
_BOUND_BYTES = 8
_COMPLEMENT = (1 << 64) - 1
_NUMBER_BYTES = 8
_PREFIX_LENGTH_BYTES = 2
_RETAINED_SUFFIX = struct.Struct(">HQ")
"""The end of the RocksDB key of a retained change: 0x00 0x00, and the bitwise complement of the revision."""


def data_range(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the RocksDB key range of the data keys in [start, end). An `end` of b"" is no upper bound."""
    return DATA + start, DATA + end if end else BOOKKEEPING


def history_key(first_revision: int) -> bytes:
    return HISTORY + first_revision.to_bytes(8, "big")


def history_part_key(revision: int, part: int) -> bytes:
    return history_key(revision) + part.to_bytes(2, "big")


def history_revision(key: bytes) -> int:
    """Return the first revision in the history record with this key."""
    return int.from_bytes(key[len(HISTORY) : len(HISTORY) + _NUMBER_BYTES], "big")


def is_history_part(key: bytes) -> bool:
    return len(key) > len(HISTORY) + _NUMBER_BYTES


def retained_start(key: bytes) -> bytes:
    """Return the RocksDB key at which the retained changes of `key` and of all greater keys begin."""
    return RETAINED + key.replace(b"\x00", b"\x00\x01")


def retained_range(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the RocksDB key range of the retained changes of the keys in [start, end). An `end` of b"" is no bound."""
    return retained_start(start), retained_start(end) if end else RETAINED_END


def retained_key(key: bytes, revision: int) -> bytes:
    if b"\x00" in key:
        key = key.replace(b"\x00", b"\x00\x01")
    return RETAINED + key + _RETAINED_SUFFIX.pack(0, _COMPLEMENT - revision)


def parse_retained_key(row: bytes) -> tuple[bytes, int]:
    """Return the data key and the revision in `row`, the RocksDB key of a change that a retention rule keeps."""
    key = row[len(RETAINED) : -_RETAINED_SUFFIX.size].replace(b"\x00\x01", b"\x00")
    return key, _COMPLEMENT - int.from_bytes(row[-_NUMBER_BYTES:], "big")


def retained_revision(row: bytes) -> int:
    """Return the revision that is encoded in `row`, the RocksDB key of a change that a retention rule keeps."""
    return _COMPLEMENT - int.from_bytes(row[-_NUMBER_BYTES:], "big")


def index_section(prefix: bytes) -> bytes:
    """Return the common prefix of the RocksDB keys that index, by revision, the changes kept by the retention rule for
    `prefix`.
    """
    return REVISION_INDEX + len(prefix).to_bytes(_PREFIX_LENGTH_BYTES, "big") + prefix


def parse_index_section(row: bytes) -> bytes:
    """Return the prefix of the retention rule to which `row`, a RocksDB key of the index by revision, belongs."""
    at = len(REVISION_INDEX) + _PREFIX_LENGTH_BYTES
    return row[at : at + int.from_bytes(row[len(REVISION_INDEX) : at], "big")]


def index_key(section: bytes, revision: int, key: bytes) -> bytes:
    return section + revision.to_bytes(_NUMBER_BYTES, "big") + key


def time_sample_key(revision: int) -> bytes:
    return TIME_SAMPLES + revision.to_bytes(_NUMBER_BYTES, "big")


def purge_record_key(key: bytes, revision: int) -> bytes:
    """Return the RocksDB key under which a purge of `key` is recorded. The records of one key sort newest first.

    These records are kept after `key` has been deleted, so they contain its hash instead of its name.
    """
    return PURGE_RECORDS + hashlib.sha256(key).digest() + (_COMPLEMENT - revision).to_bytes(_NUMBER_BYTES, "big")


def purge_record_revision(row: bytes) -> int:
    return _COMPLEMENT - int.from_bytes(row[-_NUMBER_BYTES:], "big")


def encode(versioned: Versioned) -> bytes:
    """Encode a value, with its revision and any deadline, lease and root, as the bytes to store in RocksDB."""
    if len(versioned) == PLAIN_FIELDS:
        value, revision = versioned
        return revision.to_bytes(HEADER_BYTES, "big") + value
    value, revision, deadline_ms, lease = versioned[:4]
    root = root_or_mark(versioned)
    flags = (_DEADLINE if deadline_ms else 0) | (_LEASE if lease else 0) | (_COLLECTION if root else 0)
    parts = [(flags << _FLAGS_SHIFT | revision).to_bytes(HEADER_BYTES, "big")]
    parts += [bound.to_bytes(_BOUND_BYTES, "big") for bound in (deadline_ms, lease) if bound]
    if root:
        parts += len(root).to_bytes(_ROOT_SIZE_BYTES, "big"), root
    return b"".join((*parts, value))


def decode(stored: bytes) -> Versioned:
    """Decode the stored bytes of a data key."""
    header = int.from_bytes(stored[:HEADER_BYTES], "big")
    if header <= REVISION_MAX:
        return stored[HEADER_BYTES:], header
    at, bounds = HEADER_BYTES, [0, 0]
    for place, flag in enumerate((_DEADLINE, _LEASE)):
        if header >> _FLAGS_SHIFT & flag:
            bounds[place] = int.from_bytes(stored[at : at + _BOUND_BYTES], "big")
            at += _BOUND_BYTES
    if header >> _FLAGS_SHIFT & _COLLECTION:
        root_at = at + _ROOT_SIZE_BYTES
        at = root_at + int.from_bytes(stored[at:root_at], "big")
        return stored[at:], header & REVISION_MAX, bounds[0], bounds[1], stored[root_at:at]
    return stored[at:], header & REVISION_MAX, bounds[0], bounds[1]
