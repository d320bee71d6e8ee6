"""Reads the elements of collections for the HTTP API, from a view that no writer can disturb. Raises Rejected."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from itertools import islice
from typing import Any, cast

from msgpack import unpackb

from vaultdb import limits
from vaultdb.api.model.node import PageReader
from vaultdb.api.model.results import Versioned
from vaultdb.api.resp.datatypes.sorted_set import SortedSet
from vaultdb.api.resp.datatypes.stream import Group, Stream, format_id
from vaultdb.api.resp.txn.buffer import BufferedValue, TxnBuffer
from vaultdb.api.resp.txn.execution import run_suspendable, view_loader
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import parts


class ElementReader:
    """Reads one key. `reader` must have the view from which `found` was read."""

    def __init__(self, reader: PageReader, key: bytes, found: Versioned, log_ms: int = 0) -> None:
        self._key = key
        self._buffer = TxnBuffer({key: found}, 0, log_ms, loader=view_loader(reader, key))
        self._collection = self._buffer.collection(key)

    async def page(self, offset: int, limit: int) -> dict[str, Any]:
        """Return the type, the length, some elements, and the groups of a stream, ready for msgspec."""
        return await run_suspendable(lambda: self._page(offset, limit))

    async def export(self) -> AsyncIterator[bytes]:
        """Yield the packed parts of the key."""
        item = cast(BufferedValue, self._buffer.peek(self._key))
        if self._collection is None:
            rest = parts.split("string", [(parts.ELEMENTS, item.value)])
        else:
            rest = parts.split(self._collection.kind, self._rows(self._collection.kind))
        while (part := await run_suspendable(lambda: next(rest))).more:
            yield part.packed()
        yield part._replace(ttl_ms=min(self._buffer.ttl_ms(item) or 0, limits.TTL_MS_MAX)).packed()

    def _page(self, offset: int, limit: int) -> dict[str, Any]:
        rows: Iterator[Any]
        if self._collection is not None:
            kind, length = self._collection.kind, len(self._collection)
            rows = self._elements(min(offset, length), min(offset + limit, length))
        elif found := self._buffer.hash(self._key):
            kind, length = "hash", len(found.fields)
            rows = map(list, islice(found.fields.items(), min(offset, length), min(offset + limit, length)))
        else:
            raise BadRequest(f"the key {shown(self._key)} is a string, which has no elements; read it with GET /key")
        taken = next(parts.split(kind, ((parts.ELEMENTS, row) for row in rows))).sections.get(parts.ELEMENTS, [])
        stop = offset + len(taken)
        page = {
            "type": kind,
            "length": length,
            "elements": parts.to_json(taken),
            "next": stop if stop < length else None,
        }
        if kind == "stream":
            page["groups"] = [*map(_describe, islice(self._groups(), limits.ELEMENTS_PAGE_MAX))]
        return page

    def _elements(self, start: int = 0, stop: int | None = None) -> Iterator[Any]:
        collection = self._collection
        assert collection is not None, "internal error: a plain value was read as a collection"
        items = collection.trees[0].items(start, stop)
        match collection.kind:
            case "list":
                return (value for _, value in items)
            case "set":
                return (member for member, _ in items)
            case "zset":
                return map(list, SortedSet(collection).read(start, len(collection) if stop is None else stop))
            case "stream":
                return ([format_id(int.from_bytes(key)), unpackb(value)] for key, value in items)
        return map(list, items)

    def _groups(self) -> Iterator[Group]:
        stream = Stream(self._buffer, self._key)
        return (cast(Group, stream.group(name)) for name, _ in stream.groups.items())

    def _rows(self, kind: str) -> Iterator[parts.Row]:
        yield from ((parts.ELEMENTS, row) for row in self._elements())
        if kind != "stream":
            return
        stream = Stream(self._buffer, self._key)
        yield parts.COUNTERS, [format_id(stream.last_id), format_id(stream.max_deleted_id), stream.entries_added]
        for group in self._groups():
            yield parts.GROUPS, [group.name, format_id(group.last_id), group.entries_read]
            yield from ((parts.CONSUMERS, [group.name, *consumer]) for consumer in group.consumers())
            yield from ((parts.PENDING, [group.name, format_id(one), *delivery]) for one, delivery in group.pending())


def _describe(group: Group) -> dict[str, Any]:
    return {
        "name": parts.to_json(group.name),
        "consumers": len(group.consumers()),
        "pending": group.count_pending(),
        "last_delivered_id": format_id(group.last_id).decode(),
        "lag": group.lag(),
    }
