"""Reads Redis data for the HTTP API. Elements come from a view that no writer can disturb. Raises Rejected."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator
from heapq import nlargest
from itertools import islice
from typing import Any, cast

from msgpack import unpackb

from vaultdb import limits
from vaultdb.api.model.node import PageReader
from vaultdb.api.model.results import Versioned
from vaultdb.api.resp.datatypes.access import paced
from vaultdb.api.resp.datatypes.sorted_set import SortedSet
from vaultdb.api.resp.datatypes.stream import SEQUENCES, Group, Stream, format_id, id_key, parse_bound
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.replies import CommandError
from vaultdb.api.resp.txn.buffer import BufferedValue, TxnBuffer
from vaultdb.api.resp.txn.execution import run_suspendable, view_loader
from vaultdb.errors import BadRequest, NotFound, shown
from vaultdb.kv.encoding import parts
from vaultdb.kv.encoding.hashes import RedisHash, decode_hash
from vaultdb.kv.encoding.pages import parse_summary
from vaultdb.runtime.clock import wall_ms

_CONSUMERS_MAX = 100
_WILDCARD_PART_BYTES_MAX = 256
"""The longest part of a pattern after its literal prefix. It may be compared at every position of every key."""
_LITERAL = re.compile(rb"\A(?:\\.|[^*?[])*+", re.DOTALL)


class KeyFilter:
    """Accepts the keys that SCAN would return with MATCH `pattern` and TYPE `kind`. Either may be empty."""

    def __init__(self, pattern: bytes, kind: str) -> None:
        if len(pattern) - len(_LITERAL.findall(pattern)[0]) > _WILDCARD_PART_BYTES_MAX:
            raise BadRequest(
                f"the pattern has more than {_WILDCARD_PART_BYTES_MAX} bytes from its first wildcard on; shorten it"
            )
        self._pattern, self._kind = GlobPattern(pattern or b"*"), kind
        self.prefix = self._pattern.prefix

    def __call__(self, key: bytes, value: bytes | None) -> bool | None:
        """Return None if the answer depends on whether the value is marked as a string."""
        return self._pattern.matches(key) and (not self._kind or self._has_kind(value or b""))

    def _has_kind(self, value: bytes) -> bool | None:
        if summary := parse_summary(value):
            return summary.kind == self._kind
        if self._kind in ("string", "hash") and decode_hash(value) is not None:
            return None
        return self._kind == "string"


class ElementReader:
    """Reads one key. `reader` must have the view from which `found` was read."""

    def __init__(self, reader: PageReader, key: bytes, found: Versioned, log_ms: int = 0) -> None:
        self._key = key
        self._buffer = TxnBuffer({key: found}, 0, log_ms, loader=view_loader(reader, key))
        self._collection = self._buffer.collection(key)

    async def page(self, start: int | str | None, limit: int, reverse: bool) -> dict[str, Any]:
        """Return the type, the length, some elements, and the groups of a stream, ready for msgspec. `start` is a
        position, the id of a stream entry, or None for the first element in the direction of reading.
        """
        return await run_suspendable(lambda: self._page(start, limit, reverse))

    async def groups(self) -> list[dict[str, Any]]:
        return await run_suspendable(self._described_groups)

    async def group(self, name: bytes, limit: int) -> dict[str, Any]:
        """Return the consumers of a group, and its `limit` oldest pending entries."""
        return await run_suspendable(lambda: self._group(name, limit))

    async def export(self, *, with_ttl: bool) -> AsyncIterator[bytes]:
        """Yield the packed parts of the key."""
        item = cast(BufferedValue, self._buffer.peek(self._key))
        if self._collection is None:
            rest = parts.split("string", [(parts.ELEMENTS, item.value)])
        else:
            rest = parts.split(self._collection.kind, self._rows(self._collection.kind, len(self._collection)))
        while (part := await run_suspendable(lambda: next(rest))).more:
            yield part.packed()
        ttl_ms = min(self._buffer.ttl_ms(item) or 0, limits.REDIS_TTL_MS_MAX) if with_ttl else 0
        yield part._replace(ttl_ms=ttl_ms, is_marked=item.is_marked and decode_hash(item.value) is not None).packed()

    def _page(self, start: int | str | None, limit: int, reverse: bool) -> dict[str, Any]:
        if isinstance(start, str):
            start = self._position(start, reverse)
        if self._collection is not None:
            kind, length = self._collection.kind, len(self._collection)
        elif small_hash := self._buffer.hash(self._key):
            kind, length = "hash", len(small_hash.fields)
        else:
            raise BadRequest(f"the key {shown(self._key)} is a string, which has no elements; read it with GET /key")
        if reverse:
            offset = length - 1 if start is None else min(start, length - 1)
            rows = self._elements(max(0, offset + 1 - limit), offset + 1, reverse)
        else:
            offset = min(start or 0, length)
            rows = self._elements(offset, min(offset + limit, length))
        taken = next(parts.split(kind, ((parts.ELEMENTS, row) for row in rows))).sections.get(parts.ELEMENTS, [])
        following = offset - len(taken) if reverse else offset + len(taken)
        page = {
            "type": kind,
            "length": length,
            "offset": max(0, offset),
            "elements": parts.to_json(taken),
            "next": following if 0 <= following < length else None,
        }
        if kind == "stream":
            page["groups"] = self._described_groups()
        return page

    def _elements(self, start: int, stop: int, reverse: bool = False) -> Iterator[Any]:
        collection = self._collection
        if collection is None:
            fields = [*islice(cast(RedisHash, self._buffer.hash(self._key)).fields.items(), start, stop)]
            return map(list, reversed(fields) if reverse else fields)
        items = collection.trees[0].items(start, stop, reverse)
        match collection.kind:
            case "list":
                return (value for _, value in items)
            case "set":
                return (member for member, _ in items)
            case "zset":
                return map(list, SortedSet(collection).read(start, stop, reverse))
            case "stream":
                return ([format_id(int.from_bytes(key)), unpackb(value)] for key, value in items)
        return map(list, items)

    def _stream(self) -> Stream:
        if self._collection is None or self._collection.kind != "stream":
            raise BadRequest(f"the key {shown(self._key)} is not a stream, so it has no ids or consumer groups")
        return Stream(self._buffer, self._key)

    def _position(self, entry_id: str, reverse: bool) -> int:
        """Return the position of the entry with this id, or else of the next one in the direction of reading."""
        try:
            bound = id_key(parse_bound(entry_id.encode(), is_end=reverse))
        except CommandError:
            raise BadRequest(f"the id {shown(entry_id)} is not valid; it must look like 1700000000000-0") from None
        entries = self._stream().entries
        return entries.rank(bound + b"\0") - 1 if reverse else entries.rank(bound)

    def _groups(self) -> Iterator[Group]:
        stream = self._stream()
        return (cast(Group, stream.group(name)) for name, _ in stream.groups.items())

    def _described_groups(self) -> list[dict[str, Any]]:
        return [*map(_describe, islice(self._groups(), limits.ELEMENTS_PAGE_MAX))]

    def _group(self, name: bytes, limit: int) -> dict[str, Any]:
        stream, now_ms = self._stream(), wall_ms()
        if (group := stream.group(name)) is None:
            raise NotFound(f"the stream {shown(self._key)} has no consumer group {shown(name)}")
        consumers = (
            {"name": parts.to_json(one), "pending": group.count_pending(one), "idle_ms": max(0, now_ms - seen_ms)}
            for one, seen_ms in paced(stream.owned.source, group.consumers())
        )
        pending = [
            {
                "id": format_id(entry_id).decode(),
                "consumer": parts.to_json(delivery.consumer),
                "age_ms": max(0, now_ms - entry_id // SEQUENCES),
                "idle_ms": max(0, now_ms - delivery.time_ms),
                "deliveries": delivery.attempts,
            }
            for entry_id, delivery in islice(group.pending(), limit)
        ]
        return {"consumers": nlargest(_CONSUMERS_MAX, consumers, key=lambda one: one["pending"]), "pending": pending}

    def _rows(self, kind: str, length: int) -> Iterator[parts.Row]:
        yield from ((parts.ELEMENTS, row) for row in self._elements(0, length))
        if kind != "stream":
            return
        stream = self._stream()
        yield parts.COUNTERS, [format_id(stream.last_id), format_id(stream.max_deleted_id), stream.entries_added]
        for group in self._groups():
            yield parts.GROUPS, [group.name, format_id(group.last_id), group.entries_read]
            yield from ((parts.CONSUMERS, [group.name, *consumer]) for consumer in group.consumers())
            yield from ((parts.PENDING, [group.name, format_id(one), *delivery]) for one, delivery in group.pending())


def _describe(group: Group) -> dict[str, Any]:
    entries = group.stream.entries
    return {
        "name": parts.to_json(group.name),
        "consumers": group.count_consumers(),
        "pending": group.count_pending(),
        "last_delivered_id": format_id(group.last_id).decode(),
        "lag": group.lag(),
        "undelivered": len(entries) - entries.rank(id_key(group.last_id) + b"\0"),
    }
