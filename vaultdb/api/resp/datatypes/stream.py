"""A stream with its consumer groups, as five trees:

    entries     id                    -> [field, value, ...]
    groups      name                  -> [last delivered id, entries read]
    consumers   group, name           -> the time of its last read or claim
    pending     group, id             -> [consumer, time of delivery, number of deliveries]
    owned       group, consumer, id   -> nothing

Values are msgpack. In a key, a group or consumer that is followed by another part begins with its length. An id is a
128-bit number, with the milliseconds in its upper half. Functions raise CommandError.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

from msgpack import packb, unpackb

from vaultdb import limits
from vaultdb.api.resp.arguments import shown
from vaultdb.api.resp.datatypes.access import (
    ELEMENT_TOO_LARGE,
    check_work,
    delete_keys,
    end_range,
    open_collection,
    read_items,
)
from vaultdb.api.resp.replies import CommandError, LimitExceeded, NoGroup, Reply, ReplyLimit
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.tree import Tree
from vaultdb.kv.commands import INTEGER_MAX, end_of_prefix

SEQUENCES = 1 << 64
ID_MAX = SEQUENCES * SEQUENCES - 1
INVALID_ID = "ERR Invalid stream ID specified as stream command argument"
_ID_BYTES = 16
_ID_TEXT = re.compile(rb"\s*\+?(\d{1,127})(?:-\s*\+?(\d{1,127}))?")
_META = struct.Struct(">16s16sQ")


def parse_id(text: bytes, default_sequence: int = 0) -> int:
    if found := _ID_TEXT.fullmatch(text):
        time_ms, sequence = int(found[1]), int(found[2] or default_sequence)
        if max(time_ms, sequence) < SEQUENCES:
            return time_ms * SEQUENCES + sequence
    raise CommandError(INVALID_ID)


def parse_position(text: bytes, default_sequence: int = 0) -> int:
    """Parse an id, `-` or `+`."""
    return 0 if text == b"-" else ID_MAX if text == b"+" else parse_id(text, default_sequence)


def parse_bound(text: bytes, *, is_end: bool = False) -> int:
    """Parse one end of an interval, which `(` makes exclusive, and return the first or last id within it."""
    sequence = SEQUENCES - 1 if is_end else 0
    if not text.startswith(b"("):
        return parse_position(text, sequence)
    bound = parse_id(text[1:], sequence) + (-1 if is_end else 1)
    if not 0 <= bound <= ID_MAX:
        raise CommandError(f"ERR invalid {'end' if is_end else 'start'} ID for the interval")
    return bound


def format_id(entry_id: int) -> bytes:
    return b"%d-%d" % divmod(entry_id, SEQUENCES)


def id_key(entry_id: int) -> bytes:
    return entry_id.to_bytes(_ID_BYTES)


def _id_of(key: bytes) -> int:
    return int.from_bytes(key[-_ID_BYTES:])


def _id_range(tree: Tree, prefix: bytes, first: int = 0, last: int = ID_MAX) -> tuple[int, int]:
    """Return the ranks of the keys that consist of the prefix and an id from `first` to `last`."""
    if first > last:
        return 0, 0
    return tree.rank(prefix + id_key(first)), tree.rank(prefix + id_key(last) + b"\0")


def _prefix_range(tree: Tree, prefix: bytes) -> tuple[int, int]:
    return tree.rank(prefix), tree.rank(end_of_prefix(prefix))


def _prefix(name: bytes) -> bytes:
    if len(name) > limits.KEY_BYTES_MAX:
        raise LimitExceeded(
            f"ERR the name of a group or consumer exceeds the limit of {limits.KEY_BYTES_MAX} bytes; use a shorter name"
        )
    return len(name).to_bytes(2) + name


class Stream:
    """The stream at a key, which is empty if the key is missing. Changes take effect with `save`."""

    def __init__(self, buffer: TxnBuffer, key: bytes) -> None:
        self._buffer, self.key = buffer, key
        self._collection = open_collection(buffer, key, "stream")
        self.entries, self.groups, self.consumers, self.pending, self.owned = self._collection.trees
        self.exists = bool(self._collection.meta)
        last, deleted, added = _META.unpack(self._collection.meta or bytes(_META.size))
        self.last_id, self.max_deleted_id = int.from_bytes(last), int.from_bytes(deleted)
        self.entries_added: int = added

    def save(self) -> None:
        self._collection.meta = _META.pack(id_key(self.last_id), id_key(self.max_deleted_id), self.entries_added)
        self._buffer.put_collection(self.key, self._collection)

    @property
    def unstored_bytes(self) -> int:
        return self._collection.unstored_bytes

    def id_at(self, rank: int) -> int:
        return _id_of(self.entries.at(rank)[0])

    @cached_property
    def first_id(self) -> int:
        return self.id_at(0) if self.entries else 0

    def add(self, entry_id: int, fields: list[bytes]) -> None:
        if sum(map(len, fields)) + fields.count(b"") > limits.VALUE_BYTES_MAX:  # An empty field takes space too.
            raise LimitExceeded(ELEMENT_TOO_LARGE)
        self.entries.put(id_key(entry_id), packb(fields))
        self.last_id = entry_id
        self.entries_added += 1

    def fields(self, entry_id: int) -> list[bytes] | None:
        value = self.entries.get(id_key(entry_id))
        return None if value is None else unpackb(value)

    def read(self, first: int = 0, last: int = ID_MAX, count: int = 0, reverse: bool = False) -> list[Reply]:
        """Return the entries from `first` to `last` as a reply. A `count` of 0 means all of them."""
        return [*map(ReplyLimit().check, self.entries_from(first, last, count, reverse))]

    def entries_from(self, first: int, last: int = ID_MAX, count: int = 0, reverse: bool = False) -> Iterator[Reply]:
        """Like `read`, but decode one entry at a time. The caller must limit their total size."""
        start, stop = _id_range(self.entries, b"", first, min(last, self.last_id))
        low, high = end_range(stop - start, count or stop, reverse)
        items = read_items(self.entries, start + low, start + high, reverse)
        return ([format_id(int.from_bytes(key)), unpackb(value)] for key, value in items)

    def group(self, name: bytes) -> Group | None:
        value = self.groups.get(name)
        if value is None:
            return None
        last, entries_read = unpackb(value)
        return Group(self, name, _id_of(last), entries_read)

    def has_gaps_from(self, entry_id: int) -> bool:
        """Return whether XDEL may have removed this entry or a later one from the middle of the stream."""
        return max(1, entry_id) <= self.max_deleted_id and 0 < self.first_id <= self.max_deleted_id

    def added_up_to(self, entry_id: int) -> int | None:
        """Return how many entries were ever added with this id or a lower one, or None where Redis cannot tell."""
        if not self.entries_added or entry_id == self.last_id or (entry_id < self.last_id and not self.entries):
            return self.entries_added
        if entry_id <= self.first_id and self.max_deleted_id < self.first_id:
            return self.entries_added - len(self.entries) + (entry_id == self.first_id)
        return None


class Delivery(NamedTuple):
    """The state of an entry that was delivered and has not been acknowledged."""

    consumer: bytes
    time_ms: int
    attempts: int


class Group:
    """A consumer group. `save` stores it together with its stream."""

    def __init__(self, stream: Stream, name: bytes, last_id: int, entries_read: int | None) -> None:
        self.stream, self.name, self.last_id, self.entries_read = stream, name, last_id, entries_read
        self._prefix = _prefix(name)

    def save(self) -> None:
        self.stream.groups.put(self.name, packb([id_key(self.last_id), self.entries_read]))
        self.stream.save()

    @property
    def unread(self) -> int:
        """The number of entries that have yet to be delivered."""
        return len(self.stream.entries) - self.stream.entries.rank(id_key(self.last_id) + b"\0")

    def destroy(self) -> None:
        self.stream.groups.delete(self.name)
        for tree in (self.stream.consumers, self.stream.pending, self.stream.owned):
            tree.remove(*_prefix_range(tree, self._prefix))

    def advance(self, entry_id: int) -> None:
        """Record that the next entry was delivered."""
        if self.entries_read is not None and not self.stream.has_gaps_from(entry_id):
            self.entries_read += 1
        else:
            self.entries_read = self.stream.added_up_to(entry_id)
        self.last_id = entry_id

    def lag(self) -> int | None:
        """Return the number of entries that have not been delivered yet, or None if it is unknown."""
        stream, read = self.stream, self.entries_read
        if read is None or not stream.entries_added or stream.has_gaps_from(self.last_id):
            read = stream.added_up_to(self.last_id)
        return None if read is None else stream.entries_added - read

    def consumers(self) -> list[tuple[bytes, int]]:
        """Return the name of each consumer, and the time at which it was last seen."""
        items, limit = self.stream.consumers.items(*_prefix_range(self.stream.consumers, self._prefix)), ReplyLimit()
        return [(limit.check(key[len(self._prefix) :]), unpackb(value)) for key, value in items]

    def count_consumers(self) -> int:
        start, stop = _prefix_range(self.stream.consumers, self._prefix)
        return stop - start

    def has_consumer(self, name: bytes) -> bool:
        return self.stream.consumers.get(self._prefix + name) is not None

    def touch_consumer(self, name: bytes, now_ms: int) -> None:
        """Create a consumer, or record that it was seen."""
        _prefix(name)
        self.stream.consumers.put(self._prefix + name, packb(now_ms))

    def delete_consumer(self, name: bytes) -> int:
        """Delete a consumer with its pending entries, and return their number."""
        tree, start, stop = self._pending_range(name)
        check_work(stop - start, (stop - start) * (len(self._prefix) + _ID_BYTES))
        delete_keys(self.stream.pending, [self._prefix + key[-_ID_BYTES:] for key, _ in tree.items(start, stop)])
        tree.remove(start, stop)
        self.stream.consumers.delete(self._prefix + name)
        return stop - start

    def _pending_range(self, consumer: bytes | None, first: int = 0, last: int = ID_MAX) -> tuple[Tree, int, int]:
        if consumer is None:
            return self.stream.pending, *_id_range(self.stream.pending, self._prefix, first, last)
        return self.stream.owned, *_id_range(self.stream.owned, self._prefix + _prefix(consumer), first, last)

    def count_pending(self, consumer: bytes | None = None) -> int:
        _, start, stop = self._pending_range(consumer)
        return stop - start

    def pending(
        self, consumer: bytes | None = None, first: int = 0, last: int = ID_MAX, *, reverse: bool = False
    ) -> Iterator[tuple[int, Delivery]]:
        """Yield the pending entries of the group or of one consumer."""
        tree, start, stop = self._pending_range(consumer, first, last)
        for key, value in tree.items(start, stop, reverse):
            yield _id_of(key), Delivery(*unpackb(value or self.stream.pending.get(self._prefix + key[-_ID_BYTES:])))

    def delivery(self, entry_id: int) -> Delivery | None:
        value = self.stream.pending.get(self._prefix + id_key(entry_id))
        return None if value is None else Delivery(*unpackb(value))

    def deliver(self, entry_id: int, delivery: Delivery) -> None:
        """Make an entry pending, and take it from any other consumer."""
        key, value = id_key(entry_id), packb([*delivery[:2], min(delivery.attempts, INTEGER_MAX)])
        self._disown(key, self.stream.pending.put(self._prefix + key, value))
        self.stream.owned.put(self._prefix + _prefix(delivery.consumer) + key)

    def acknowledge(self, entry_id: int) -> bool:
        """Remove an entry from the pending ones, and return whether it was among them."""
        key = id_key(entry_id)
        return self._disown(key, self.stream.pending.delete(self._prefix + key))

    def _disown(self, key: bytes, delivery: bytes | None) -> bool:
        self.stream.owned.source.checkpoint()
        if delivery is not None:
            self.stream.owned.delete(self._prefix + _prefix(Delivery(*unpackb(delivery)).consumer) + key)
        return delivery is not None


def open_group(buffer: TxnBuffer, key: bytes, name: bytes, context: str = "") -> Group:
    """Return a group that must exist. `context` ends the error message."""
    if (group := Stream(buffer, key).group(name)) is None:
        raise NoGroup(f"NOGROUP No such key '{shown(key)}' or consumer group '{shown(name)}'{context}")
    return group
