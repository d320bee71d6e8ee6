"""The formats of the bookkeeping rows that the state machine stores beside the data.

Numbers are unsigned, big-endian and 8 bytes long, so keys sort by them. The first byte of a key is its kind.

    =====================================  ===========================================================================
    key                                    value
    =====================================  ===========================================================================
    0x00 "format"                          the formats in use; see below
    0x02 "a" length(1) session sequence    fingerprint (16 bytes), answer: the result of one command of a session
    0x02 "b" key                           deadline, lease (one of them is 0): identifies the key's index row
    0x02 "c" letter                        the number of "k", "l" or "s" rows. A "k" with a large answer counts more
    0x02 "cj"                              the number of large transactions that have been assembled
    0x02 "e" instance number               the deadline of a hold that has deferred expiries (kv/execution/expiry.py)
    0x02 "e" instance number key           empty: a key whose expiry it has deferred
    0x02 "h" key hash, address or prefix   the deadline and the value of its 0x03 "h" row
    0x02 "k" idempotency key               fingerprint (16 bytes), deadline, answer
    0x02 "l" lease                         TTL in ms, deadline, member rows, bytes of their keys, bytes of their values
    0x02 "m" lease key                     the size of the value. The key is a member only if its value names the lease
    0x02 "n" prefix                        the last number of a tape (kv/execution/tapes.py)
    0x02 "o" key                           the id of the key's collection, and when to check it
                                           (kv/execution/page_table.py)
    0x02 "p" collection name               a page (kv/encoding/pages.py)
    0x02 "q"                               for each ticket in the waiting line (kv/waiting/turns.py): instance id,
                                           number, deadline, length of its turn in ms (4), size (4) and hashes of its
                                           keys
    0x02 "r" collection stamp              deadline, number of pages: the reservation of a staged change. Since
                                           version 8, the hash of its key (4 bytes) follows
    0x02 "s" session                       TTL in ms, last use, lowest unacknowledged sequence number
    0x02 "t" revision                      how far log time is behind the wall clock, in ms (signed), and the earliest
                                           recorded time, for the revisions from this one on (kv/state/recorded_time.py)
    0x02 "u" upload                        deadline, number of pieces, the value of "cj" at its last command
    0x02 "v" upload number                 a piece of a large transaction (kv/execution/pieces.py)
    0x02 "w"                               the same for the next revision
    0x02 "x" instance number               a blocked pop, in msgpack: the fields of `Waiter` (kv/waiting/waiters.py)
    0x03 letter deadline name              empty, the weight of a "k" if it is above 1, or the hold that has deferred a
                                           "d". `name`, of the kind "d" (data), "e", "k", "l", "o", "r", "s" or "u", may
                                           be due at the deadline
    0x03 "g" deadline address or prefix    garbage pages: empty, or the point at which their removal continues
    0x03 "h" deadline key hash, address    the same since version 8, with the hash of the key that had the pages
             or prefix
    =====================================  ===========================================================================

Deadlines and times of use are in ms of log time. An answer is [outcome, revision, count, body], where the body of a
failure is only its code. It is encoded with these tags:

    "n" | "t" | "f"                        nil, true, false
    "i" number                             an integer, in two's complement
    "b" length(4) bytes   "u" length(4) UTF-8   "l" length(4) values

The "format" row is older than the others and is not part of the state hash. A program reads it before anything else.
While every format is in its first version, it holds the database version in 4 bytes, which the first release
understands. Later it holds a JSON object of the newer formats, which the first release refuses.

The parsers raise CorruptData. Rows come from a checksummed database, so an unreadable row was never written by this
code.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import repeat
from struct import Struct
from typing import Any, NamedTuple

from vaultdb import versions
from vaultdb.errors import CorruptData
from vaultdb.limits import FINGERPRINT_BYTES
from vaultdb.versions import FIRST, Versions

NUMBER_BYTES = 8
FORMAT = b"\x00format"
_FORMAT_BYTES = 4

IDEMPOTENCY_KEYS = b"k"
LEASES = b"l"
SESSIONS = b"s"
DATA = b"d"
HOLDS = b"e"
OWNERS = b"o"
RESERVATIONS = b"r"
GARBAGE = b"g"
KEYED_GARBAGE = b"h"
UPLOADS = b"u"
ASSEMBLIES = b"j"
DEFERRALS = b"\x02e"
PAGES = b"\x02p"
PAGES_END = b"\x02q"
PIECES = b"\x02v"
PIECES_END = b"\x02w"
WAITING_LINE = b"\x02q"
WAITERS = b"\x02x"
TIMES = b"t"
TIME = b"\x02w"
TIMES_END = b"\x02u"
"""The first storage key after all those that `time_from` returns."""


class LeaseRow(NamedTuple):
    """A stored lease, with the number of keys that are attached to it and the total sizes of their names and values."""

    ttl_ms: int
    deadline_ms: int
    keys: int = 0
    key_bytes: int = 0
    value_bytes: int = 0

    def packed(self) -> bytes:
        return b"".join(map(number, self))


class SessionRow(NamedTuple):
    """A stored session. `lowest` is its lowest unacknowledged sequence number."""

    ttl_ms: int
    used_ms: int
    lowest: int = 1

    def packed(self) -> bytes:
        return b"".join(map(number, self))


class TimeRow(NamedTuple):
    """Converts the timestamps in the log to wall-clock time, for a range of revisions."""

    behind_ms: int
    minimum_ms: int

    def recorded_ms(self, clock_ms: int) -> int:
        """Return the wall-clock time for the log's timestamp `clock_ms`. The result is never below `minimum_ms`."""
        return max(clock_ms + self.behind_ms, self.minimum_ms)

    def packed(self) -> bytes:
        return self.behind_ms.to_bytes(NUMBER_BYTES, "big", signed=True) + number(self.minimum_ms)


def number(value: int) -> bytes:
    """Encode a number as 8 big-endian bytes, so that storage keys which contain it sort numerically."""
    return value.to_bytes(NUMBER_BYTES, "big")


def count(letter: bytes) -> bytes:
    """Return the storage key of the counter for one kind of internal record, such as LEASES."""
    return b"\x02c" + letter


def binding(key: bytes) -> bytes:
    """Return the storage key of the internal record that holds the deadline or lease of the data key `key`."""
    return b"\x02b" + key


BINDING_KEY_AT = len(binding(b""))


def idempotency_key(name: bytes) -> bytes:
    """Return the storage key of the result that is kept for the idempotency key `name`."""
    return b"\x02k" + name


def lease(name: int) -> bytes:
    """Return the storage key of the lease with the id `name`."""
    return b"\x02l" + number(name)


def member(lease_name: int, key: bytes) -> bytes:
    """Return the storage key of the record that lists `key` as attached to a lease.

    An empty `key` gives the prefix of all such records of that lease.
    """
    return b"\x02m" + number(lease_name) + key


MEMBER_KEY_AT = len(member(0, b""))


def tape(prefix: bytes) -> bytes:
    """Return the storage key of the counter that holds the last number used in a tape, which is a sequence of numbered
    keys that start with `prefix`.
    """
    return b"\x02n" + prefix


def owner(key: bytes) -> bytes:
    """Return the storage key of the record that names the collection whose pages belong to `key`."""
    return b"\x02o" + key


def keyed_garbage(name: bytes) -> bytes:
    """Return the storage key of the record by which a purge finds garbage. `name` begins with the hash of a key."""
    return b"\x02h" + name


def page(address: bytes) -> bytes:
    """Return the storage key of a collection's page."""
    return PAGES + address


def reservation(prefix: bytes) -> bytes:
    """Return the storage key of the record that reserves the page addresses with this prefix."""
    return b"\x02r" + prefix


def upload(name: bytes) -> bytes:
    """Return the storage key of the record that accounts for the pieces of a large transaction."""
    return b"\x02u" + name


def piece(upload_name: bytes, position: int) -> bytes:
    """Return the storage key of one piece of a large transaction."""
    return PIECES + upload_name + number(position)


def time_from(revision: int) -> bytes:
    """Return the storage key of the wall-clock offset (a TimeRow) that applies from `revision` on."""
    return b"\x02t" + number(revision)


TIME_REVISION_AT = len(time_from(0)) - NUMBER_BYTES


def session(name: bytes) -> bytes:
    """Return the storage key of the session with the id `name`."""
    return b"\x02s" + name


def answers_prefix(session_name: bytes) -> bytes:
    """Return the prefix of the storage keys of a session's results. The sequence number follows it."""
    return b"\x02a" + bytes([len(session_name)]) + session_name


def numbered_keys(prefix: bytes, numbers: Iterable[int]) -> Iterator[bytes]:
    """Return an iterator over the storage keys that consist of `prefix` and each of the numbers."""
    return map(_numbered_key_struct(len(prefix)).pack, repeat(prefix), numbers)


@cache
def _numbered_key_struct(prefix_bytes: int) -> Struct:
    return Struct(f">{prefix_bytes}sQ")


def answer(session_name: bytes, sequence: int) -> bytes:
    """Return the storage key of the result that is kept for one command of a session."""
    return answers_prefix(session_name) + number(sequence)


def expiry(letter: bytes, deadline_ms: int, name: bytes) -> bytes:
    """Return the storage key that says that `name`, of the kind `letter` (such as LEASES), expires at `deadline_ms`.

    An empty `name` gives the prefix of all keys with that kind and deadline.
    """
    return b"\x03" + letter + number(deadline_ms) + name


def parse_expiry(key: bytes) -> tuple[int, bytes]:
    """Return the deadline in ms and the name from a storage key that `expiry` has built."""
    return int.from_bytes(key[2:10], "big"), key[10:]


def formats(in_use: Versions) -> bytes:
    """Encode the format versions `in_use`, as they are stored under the key FORMAT."""
    newer = versions.to_dict(in_use)
    return json.dumps(newer, sort_keys=True).encode() if newer else FIRST.database.to_bytes(_FORMAT_BYTES, "big")


def parse_formats(value: bytes | None) -> Versions:
    """Return the formats in use. Raise WrongRelease if this program does not support one of them."""
    if value is None or len(value) == _FORMAT_BYTES:
        return FIRST
    try:
        return versions.in_use(json.loads(value))
    except ValueError as error:
        raise CorruptData("the database is damaged: its format version record is unreadable") from error


def parse_number(value: bytes | None) -> int:
    """Decode a stored number. Return 0 if `value` is None or empty."""
    return int.from_bytes(value, "big") if value else 0


def parse_lease(value: bytes) -> LeaseRow:
    return LeaseRow._make(parse_numbers(value, 5))


def parse_session(value: bytes) -> SessionRow:
    return SessionRow._make(parse_numbers(value, 3))


def parse_time(value: bytes) -> TimeRow:
    behind_ms, minimum_ms = parse_numbers(value, 2)
    return TimeRow(behind_ms - (behind_ms >> 63 << 64), minimum_ms)


def pack_binding(bound_to: tuple[int, int]) -> bytes:
    return b"".join(map(number, bound_to))


def parse_binding(value: bytes) -> tuple[int, int]:
    """Decode the stored (deadline_ms, lease) of a key."""
    deadline_ms, lease_name = parse_numbers(value, 2)
    return deadline_ms, lease_name


def pack_answer(fingerprint: bytes, result: list[Any], deadline_ms: int | None = None) -> bytes:
    """Encode a result for storage. Only the results of idempotency keys have a deadline."""
    pieces = [fingerprint]
    if deadline_ms is not None:
        pieces.append(number(deadline_ms))
    _pack(result, pieces)
    return b"".join(pieces)


_DONE_PREFIX = b"l" + (4).to_bytes(4, "big") + b"i" + bytes(NUMBER_BYTES) + b"i"
_ONE_KEY_SUFFIX = b"i" + number(1) + b"n"
_ONE_KEY = Struct(f">{FINGERPRINT_BYTES}s{len(_DONE_PREFIX)}sQ{len(_ONE_KEY_SUFFIX)}s")
_APPENDED_INFIX = b"i" + number(1) + b"i"
_APPENDED = Struct(f">{FINGERPRINT_BYTES}s{len(_DONE_PREFIX)}sQ{len(_APPENDED_INFIX)}sQ")


def pack_done(fingerprints: Iterable[bytes], revisions: Iterable[int]) -> Iterator[bytes]:
    """Encode [DONE, revision, 1, None], the result of almost every write, as `pack_answer` does but faster."""
    return map(_ONE_KEY.pack, fingerprints, repeat(_DONE_PREFIX), revisions, repeat(_ONE_KEY_SUFFIX))


def pack_appended(fingerprints: Iterable[bytes], revisions: Iterable[int], numbers: Iterable[int]) -> Iterator[bytes]:
    """Encode [DONE, revision, 1, number], the result of an append, as `pack_answer` does but faster."""
    return map(_APPENDED.pack, fingerprints, repeat(_DONE_PREFIX), revisions, repeat(_APPENDED_INFIX), numbers)


def parse_answer(value: bytes, *, has_deadline: bool) -> tuple[bytes, int, list[Any]]:
    """Decode a stored result into (fingerprint, deadline_ms or 0, result)."""
    offset = FINGERPRINT_BYTES + (NUMBER_BYTES if has_deadline else 0)
    result, end = _parse(value, offset)
    if end != len(value) or type(result) is not list:
        raise CorruptData(f"a database record is damaged: expected {end} bytes, but found {len(value)}")
    return value[:FINGERPRINT_BYTES], int.from_bytes(value[FINGERPRINT_BYTES:offset], "big"), result


def parse_numbers(value: bytes, expected: int) -> list[int]:
    if len(value) != expected * NUMBER_BYTES:
        raise CorruptData(
            f"an internal database record is damaged: expected {expected * NUMBER_BYTES} bytes, but found {len(value)}"
            " bytes"
        )
    return [
        int.from_bytes(value[offset : offset + NUMBER_BYTES], "big") for offset in range(0, len(value), NUMBER_BYTES)
    ]


_pack_integer, _pack_length = Struct(">cq").pack, Struct(">cI").pack


def _pack(item: Any, pieces: list[bytes]) -> None:
    if item is None:
        pieces.append(b"n")
    elif item is True:
        pieces.append(b"t")
    elif item is False:
        pieces.append(b"f")
    elif type(item) is int:
        pieces.append(_pack_integer(b"i", item))
    elif type(item) is bytes:
        pieces += (_pack_length(b"b", len(item)), item)
    elif type(item) is str:
        encoded = item.encode()
        pieces += (_pack_length(b"u", len(encoded)), encoded)
    else:
        pieces.append(_pack_length(b"l", len(item)))
        if item.count(None) == len(item):  # the results of a transaction of puts
            pieces.append(b"n" * len(item))
            return
        for member_ in item:
            _pack(member_, pieces)


_CONSTANTS = {b"n": None, b"t": True, b"f": False}


def _parse(data: bytes, offset: int) -> tuple[Any, int]:
    """Decode the value that starts at `offset`. Return it and the offset of its end."""
    tag, offset = data[offset : offset + 1], offset + 1
    if tag in _CONSTANTS:
        return _CONSTANTS[tag], offset
    end = offset + (NUMBER_BYTES if tag == b"i" else 4)
    if tag not in b"ibul" or not tag or end > len(data):
        raise CorruptData(f"a database record is damaged: invalid data at byte {offset - 1} of {len(data)}")
    if tag == b"i":
        return int.from_bytes(data[offset:end], "big", signed=True), end
    length, offset = int.from_bytes(data[offset:end], "big"), end
    if tag == b"l":
        items = []
        for _ in range(length):
            item, offset = _parse(data, offset)
            items.append(item)
        return items, offset
    end = offset + length
    if end > len(data):
        raise CorruptData(f"a database record is damaged: {end - len(data)} bytes are missing")
    if tag == b"b":
        return data[offset:end], end
    try:
        return data[offset:end].decode(), end
    except UnicodeDecodeError as error:
        raise CorruptData(f"a database record is damaged: invalid UTF-8 at byte {offset}") from error
