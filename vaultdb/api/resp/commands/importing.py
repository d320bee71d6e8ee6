"""VAULT.IMPORT, which builds keys from their parts (kv/parts.py).

The parts accumulate under a temporary key, and the last one moves the result into place. A key therefore appears
completely or not at all. A second temporary key says which part of which run must come next.
"""

from __future__ import annotations

from operator import eq
from typing import Any

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, parse_choice, shown
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.datatypes.access import open_collection, paced, put_items
from vaultdb.api.resp.datatypes.sorted_set import SortedSet
from vaultdb.api.resp.datatypes.stream import Delivery, Group, Stream, parse_id
from vaultdb.api.resp.replies import CommandError, Reply, wrong_arity
from vaultdb.api.resp.txn.attempt import reply_or_error
from vaultdb.api.resp.txn.buffer import BufferedValue, TxnBuffer
from vaultdb.btree.collection import Collection
from vaultdb.kv import parts

_STREAM_TREES_WITH_TIMES = (2, 3)
"""Consumers and pending entries. Their times differ slightly each time that they are read from Redis."""


def _import(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    run, mode, *pairs = arguments
    if len(pairs) % 2:
        raise wrong_arity("vault.import")
    replaces = parse_choice(mode, b"NX", b"REPLACE")
    buffer.require_collections()
    return [reply_or_error(_import_part, buffer, run, replaces, *pairs[at : at + 2]) for at in range(0, len(pairs), 2)]


def _import_part(buffer: TxnBuffer, run: bytes, replaces: bool, key: bytes, text: bytes) -> int:
    """Return 1, or 0 if the key keeps a different value."""
    try:
        part = parts.parse(text)
    except ValueError as error:
        raise CommandError(f"ERR {error}") from None
    temporary, progress = parts.temporary_keys(key)
    if not part.number:
        buffer.delete(temporary)
    elif buffer.value(progress) != b"%b %d" % (run, part.number) or not buffer.is_collection(temporary):
        raise CommandError("ERR the earlier parts of the key have expired, or another import has replaced them")
    buffer.delete(progress)
    may_change = replaces or buffer.peek(key) is None
    if part.kind == "string":
        (value,) = part.sections[parts.ELEMENTS]
        if is_stored := may_change or (not buffer.is_collection(key) and buffer.value(key) == value):
            buffer.put(key, BufferedValue(value, part.ttl_ms))
        return int(is_stored)
    try:
        built = _extended(buffer, temporary, part)
    finally:
        buffer.delete(temporary)
    if part.more:
        buffer.put(progress, BufferedValue(b"%b %d" % (run, part.number + 1), limits.IMPORT_PARTS_TTL_MS))
        buffer.put_collection(temporary, built, BufferedValue(b"", limits.IMPORT_PARTS_TTL_MS))
    elif may_change or _is_equal(buffer.collection(key), built):
        buffer.put_collection(key, built, BufferedValue(b"", part.ttl_ms))
    else:
        return 0
    return 1


def _extended(buffer: TxnBuffer, key: bytes, part: parts.Part) -> Collection:
    """Return the key's collection with the rows of the part added."""
    if part.kind == "stream":
        _extend_stream(Stream(buffer, key), part.sections)
    collection, rows = open_collection(buffer, key, part.kind), part.sections.get(parts.ELEMENTS, [])
    tree = collection.trees[0]
    tree.source.checkpoint()
    if part.kind == "list":
        tree.insert(len(tree), rows)
    elif part.kind == "zset":
        SortedSet(collection).update(dict(rows))
    elif part.kind != "stream":
        put_items(tree, dict(rows) if part.kind == "hash" else dict.fromkeys(rows, b""))
    return collection


def _extend_stream(stream: Stream, sections: dict[str, list[Any]]) -> None:
    def rows(section: str) -> Any:
        return paced(stream.entries.source, sections.get(section, ()))

    def group(name: bytes) -> Group:
        if (found := stream.group(name)) is None:
            raise CommandError(f"ERR the stream has no group '{shown(name)}'")
        return found

    for text, fields in rows(parts.ELEMENTS):
        if (entry_id := parse_id(text)) <= stream.last_id:
            raise CommandError(f"ERR the stream id {shown(text)} is not greater than the one before it")
        stream.add(entry_id, fields)
    for last, deleted, added in rows(parts.COUNTERS):
        stream.last_id, stream.max_deleted_id = max(stream.last_id, parse_id(last)), parse_id(deleted)
        stream.entries_added = max(stream.entries_added, added)
    for name, last, entries_read in rows(parts.GROUPS):
        Group(stream, name, parse_id(last), entries_read).save()
    for name, consumer, seen_ms in rows(parts.CONSUMERS):
        group(name).touch_consumer(consumer, seen_ms)
    for name, text, consumer, time_ms, attempts in rows(parts.PENDING):
        owner = group(name)
        if not owner.has_consumer(consumer):
            owner.touch_consumer(consumer, time_ms)
        owner.deliver(parse_id(text), Delivery(consumer, time_ms, attempts))
    stream.save()


def _is_equal(old: Collection | None, new: Collection) -> bool:
    if old is None or (old.kind, old.meta) != (new.kind, new.meta):
        return False
    return all(
        len(one) == len(other) and (number in _STREAM_TREES_WITH_TIMES or all(map(eq, one.items(), other.items())))
        for number, (one, other) in enumerate(zip(old.trees, new.trees, strict=True))
    )


def _find_keys(arguments: Arguments) -> list[bytes]:
    return [one for key in arguments[2::2] for one in (key, *parts.temporary_keys(key))]


COMMANDS = (
    KeyCommand("vault.import run (NX | REPLACE) (key part)+", "Build keys from the parts of an export",
        _import, group="generic", writes=True, find_keys=_find_keys),
)  # fmt: skip
