"""VAULT.IMPORT, which builds keys from their parts (kv/encoding/parts.py).

The parts accumulate under a temporary key, and the last one moves the result into place. A key therefore appears
completely or not at all. A second temporary key says which part of which run must come next.

With NX, each part is compared with the existing key as it arrives, because one command could not read all of a large
key. The second temporary key also says whether all parts so far have matched.
"""

from __future__ import annotations

import re
from functools import partial
from itertools import islice
from typing import Any

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, parse_choice, shown
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.datatypes.access import open_collection, paced, put_items
from vaultdb.api.resp.datatypes.sorted_set import SortedSet
from vaultdb.api.resp.datatypes.stream import Delivery, Group, Stream, id_key, parse_id
from vaultdb.api.resp.replies import CommandError, Reply, reply_or_error, wrong_arity
from vaultdb.api.resp.txn.buffer import BufferedValue, TxnBuffer
from vaultdb.btree.collection import Collection
from vaultdb.btree.pages import PageSource
from vaultdb.kv.encoding import parts
from vaultdb.kv.encoding.hashes import resembles_hash

_ARRAYS_MAX = 750_000
"""The most JSON arrays and objects in a part. No more fit into PACKED_BYTES_MAX if its elements differ."""
_TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|([\[{])', re.DOTALL)
"""Matches a JSON string, or in its group the beginning of an array or object."""
_MATCHED = b" matched"


def _import(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    run, mode, *pairs = arguments
    if len(pairs) % 2:
        raise wrong_arity("vault.import")
    replaces = parse_choice(mode, b"NX", b"REPLACE")
    buffer.require_collections()
    return [reply_or_error(_import_part, buffer, run, replaces, *pairs[at : at + 2]) for at in range(0, len(pairs), 2)]


def _parse(source: PageSource, text: bytes) -> parts.Part:
    """Decoding JSON cannot be interrupted, and arrays take most of its time and memory, so they are counted first."""
    source.checkpoint()
    if text.count(b"[") + text.count(b"{") > _ARRAYS_MAX:
        brackets = (found for found in paced(source, _TOKEN.finditer(text)) if found.lastindex)
        if next(islice(brackets, _ARRAYS_MAX, None), None):
            raise CommandError(f"ERR the part has more than {_ARRAYS_MAX} JSON arrays; split it into several parts")
    try:
        return parts.parse(text, partial(paced, source))
    except ValueError as error:
        raise CommandError(f"ERR {error}") from None


def _import_part(buffer: TxnBuffer, run: bytes, replaces: bool, key: bytes, text: bytes) -> int:
    """Return 1, or 0 if the key keeps a different value."""
    part = _parse(buffer.new_collection("list").source, text)
    temporary, progress = parts.temporary_keys(key)
    expected, found = b"%b %d" % (run, part.number), buffer.value(progress) if part.number else None
    if not part.number:
        buffer.delete(temporary)
    elif found not in (expected, expected + _MATCHED) or not buffer.is_collection(temporary):
        raise CommandError("ERR the earlier parts of the key have expired, or another import has replaced them")
    buffer.delete(progress)
    may_change = replaces or buffer.peek(key) is None
    if part.kind == "string":
        (value,) = part.sections[parts.ELEMENTS]
        if is_stored := may_change or (not buffer.is_collection(key) and buffer.value(key) == value):
            buffer.put(key, BufferedValue(value, part.ttl_ms, is_marked=part.is_marked and resembles_hash(value)))
        return int(is_stored)
    try:
        built = _extended(buffer, temporary, part)
    finally:
        buffer.delete(temporary)
    old = None if may_change or found == expected else buffer.collection(key)
    matches = old is not None and old.kind == part.kind and _has_rows(buffer, key, old, built, part)
    if part.more:
        following = b"%b %d%b" % (run, part.number + 1, _MATCHED if matches else b"")
        buffer.put(progress, BufferedValue(following, limits.IMPORT_PARTS_TTL_MS))
        buffer.put_collection(temporary, built, BufferedValue(b"", limits.IMPORT_PARTS_TTL_MS))
    elif may_change:
        buffer.put_collection(key, built, BufferedValue(b"", part.ttl_ms))
    elif old and matches and (old.meta, *map(len, old.trees)) == (built.meta, *map(len, built.trees)):
        buffer.put_collection(key, old, BufferedValue(b"", part.ttl_ms))
    else:
        return 0
    return 1


def _extended(buffer: TxnBuffer, key: bytes, part: parts.Part) -> Collection:
    """Return the key's collection with the rows of the part added."""
    if part.kind == "stream":
        _extend_stream(Stream(buffer, key), part.sections)
    collection, rows = open_collection(buffer, key, part.kind), part.sections.get(parts.ELEMENTS, [])
    tree = collection.trees[0]
    rest = paced(tree.source, rows)
    if part.kind == "list":
        while values := [*islice(rest, parts.ROWS_MAX)]:
            tree.insert(len(tree), values)
    elif part.kind == "zset":
        SortedSet(collection).update(dict(rest))
    elif part.kind != "stream":
        put_items(tree, dict(rest) if part.kind == "hash" else dict.fromkeys(rest, b""))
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
        if (consumer, time_ms) != parts.RELEASED and not owner.has_consumer(consumer):
            owner.touch_consumer(consumer, time_ms)
        owner.deliver(parse_id(text), Delivery(consumer, time_ms, attempts))
    stream.save()


def _has_rows(buffer: TxnBuffer, key: bytes, old: Collection, built: Collection, part: parts.Part) -> bool:
    """Return whether `old`, the collection at `key`, has all rows of the part that has just been added to `built`."""
    tree, new, rows = old.trees[0], built.trees[0], part.sections.get(parts.ELEMENTS, [])
    if len(tree) < len(new):
        return False
    if part.kind == "list":
        items = tree.items(len(new) - len(rows), len(new))
        return all(value == row for (_, value), row in zip(items, rows, strict=True))
    names = [row if part.kind == "set" else row[0] for row in paced(tree.source, rows)]
    if part.kind == "stream":
        names = [id_key(parse_id(text)) for text in paced(tree.source, names)]
        if not _has_groups(Stream(buffer, key), part.sections):
            return False
    return all(tree.get(name) == new.get(name) for name in tree.prefetched(names))


def _has_groups(stream: Stream, sections: dict[str, list[Any]]) -> bool:
    """The times of consumers and deliveries are ignored, because they differ each time that Redis reports them."""

    def has_row(section: str, name: bytes, *row: Any) -> bool:
        if (group := stream.group(name)) is None:
            return False
        if section == parts.GROUPS:
            return (group.last_id, group.entries_read) == (parse_id(row[0]), row[1])
        if section == parts.CONSUMERS:
            return group.has_consumer(row[0])
        text, consumer, _, attempts = row
        delivery = group.delivery(parse_id(text))
        return delivery is not None and (delivery.consumer, delivery.attempts) == (consumer, attempts)

    rows = ((one, *row) for one in (parts.GROUPS, parts.CONSUMERS, parts.PENDING) for row in sections.get(one, ()))
    return all(has_row(*row) for row in paced(stream.entries.source, rows))


def _find_keys(arguments: Arguments) -> list[bytes]:
    return [one for key in arguments[2::2] for one in (key, *parts.temporary_keys(key))]


COMMANDS = (
    KeyCommand("vault.import run (NX | REPLACE) (key part)+", "Build keys from the parts of an export",
        _import, group="generic", writes=True, find_keys=_find_keys),
)  # fmt: skip
