"""Reads a collection from a Redis server, a page at a time, as the rows of kv/encoding/parts.py."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import hiredis

from vaultdb import limits
from vaultdb.files.redis_client import RedisClient
from vaultdb.kv.encoding import parts
from vaultdb.runtime.clock import wall_ms

KINDS = (b"list", b"set", b"zset", b"hash", b"stream")
CHANGED = "a list that changed while it was being copied"
_FIRST_COUNT, _COUNT_MAX = 64, 1_000
_LAST_ID = (1 << 128) - 1


class CollectionSource:
    """One key. Methods raise hiredis.ReplyError, Unknown, or ValueError if the key cannot be copied."""

    def __init__(self, source: RedisClient, key: bytes) -> None:
        self._source, self._key = source, key
        self._count = _FIRST_COUNT
        """The number of elements in the next page. It follows their size, so that a page has about 1 MiB."""

    def ask(self, *request: bytes | str | int) -> Any:
        (reply,) = self._source.pipeline([request])
        if isinstance(reply, hiredis.ReplyError):
            raise reply
        return reply

    def rows(self, kind: bytes) -> Iterator[parts.Row]:
        """Yield the rows of any collection but a hash, whose pages come from `scan`."""
        if kind == b"stream":
            return self._stream()
        if kind == b"zset":
            pairs = (pair for page in self.scan("ZSCAN") for pair in as_dict(page).items())
            return ((parts.ELEMENTS, [member, float(score)]) for member, score in pairs)
        pages = self._list() if kind == b"list" else self.scan("SSCAN")
        return ((parts.ELEMENTS, element) for page in pages for element in page)

    def scan(self, command: str) -> Iterator[list[bytes]]:
        cursor = None
        while cursor != b"0":
            cursor, page = self.ask(command, self._key, cursor or 0, "COUNT", self._count)
            yield self._measured(page)

    def _measured(self, page: list[Any]) -> list[Any]:
        if page:
            self._count = max(1, min(_COUNT_MAX, limits.MIB * len(page) // parts.size_of(page)))
        return page

    def _list(self) -> Iterator[list[bytes]]:
        """A change shifts the indexes, so a list of several pages is watched if the user may do that."""
        if len(page := self.ask("LRANGE", self._key, 0, _FIRST_COUNT)) <= _FIRST_COUNT:
            yield page
            return
        first, start = page, 0
        self._source.pipeline([["UNWATCH"], ["WATCH", self._key]])
        while page := self.ask("LRANGE", self._key, start, start + self._count - 1):
            start += len(page)
            yield self._measured(page)
        *_, outcome, head = self._source.pipeline([["MULTI"], ["EXEC"], ["LRANGE", self._key, 0, _FIRST_COUNT]])
        if outcome is None or head != first:
            raise ValueError(CHANGED)

    def _stream(self) -> Iterator[parts.Row]:
        """Groups are read first. If the stream is in use, they then repeat entries rather than skip them."""
        groups = [*map(as_dict, self.ask("XINFO", "GROUPS", self._key))]
        info = as_dict(self.ask("XINFO", "STREAM", self._key))
        last = info[b"last-generated-id"]
        yield from ((parts.ELEMENTS, entry) for entry in self._by_id(["XRANGE", self._key], last, "COUNT"))
        yield parts.COUNTERS, [last, info.get(b"max-deleted-entry-id", b"0-0"), info.get(b"entries-added", 0)]
        for group in groups:
            name = group[b"name"]
            yield parts.GROUPS, [name, group[b"last-delivered-id"], group.get(b"entries-read")]
            for consumer in map(as_dict, self.ask("XINFO", "CONSUMERS", self._key, name)):
                yield parts.CONSUMERS, [name, consumer[b"name"], _time_ms(consumer[b"idle"])]
            for entry_id, owner, idle_ms, deliveries in self._by_id(["XPENDING", self._key, name], last):
                delivery = parts.RELEASED if idle_ms < 0 and not owner else (owner, _time_ms(idle_ms))
                yield parts.PENDING, [name, entry_id, *delivery, deliveries]

    def _by_id(self, command: list[Any], last: bytes, *option: str) -> Iterator[list[Any]]:
        start = 0
        while start <= _LAST_ID:
            if not (page := self.ask(*command, b"%d-%d" % divmod(start, 1 << 64), last, *option, self._count)):
                return
            yield from self._measured(page)
            time_ms, sequence = map(int, page[-1][0].split(b"-"))
            start = (time_ms << 64) + sequence + 1


def as_dict(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _time_ms(idle_ms: int) -> int:
    return max(0, wall_ms() - idle_ms)
