"""Read requests."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.chaos.asking import AskHttp, AskNative, Told, fault, text_or_none
from bench.chaos.requests import COUNTERS, REGISTERS, Hand, Joined, Level, OfKey, Request
from bench.checkers.history import Changes, State
from vaultdb.client import AsyncClient
from vaultdb.client.asynchronous import AsyncScanIterator
from vaultdb.errors import Rejected


@dataclass(frozen=True)
class Read(OfKey):
    level: Level = field(default=Level(), compare=False)
    is_read = True

    @classmethod
    def drawn(cls, hand: Hand) -> Read:
        return cls(hand.generator.choice((hand.register, hand.counter, hand.temporary))(), hand.level())

    def step(self, state: State) -> tuple[object, Changes]:
        return state.get(self.key), {}

    async def http(self, ask: AskHttp) -> Told:
        try:
            reply = await ask("GET", f"/key/{self.key}?{self.level.query}")
        except Rejected as error:
            if error.code != "not_found":
                raise
            return Told(None, error.revision, {self.key: 0})
        return Told(reply.json[self.key], reply.revision, {self.key: int(reply.headers["etag"].strip('"'))})

    async def native(self, ask: AskNative) -> Told:
        revision, value, version = await ask("VAULT.GET", self.level.word, self.key)
        return Told(text_or_none(value), revision, {self.key: version})

    async def program(self, client: AsyncClient[str]) -> Told:
        entry = await client.entry(self.key, read=self.level.option)
        return Told(entry.value, None, {self.key: entry.revision})

    def learnt(self, hand: Hand, told: Told) -> None:
        assert told.answer is None or isinstance(told.answer, str)
        if self.key in told.versions:
            hand.seen[self.key] = told.answer, told.versions[self.key]


@dataclass(frozen=True)
class ReadMany(Joined):
    """Reads several keys, each with a read of its own."""

    reads: Sequence[Read]
    is_read = True

    @classmethod
    def drawn(cls, hand: Hand) -> ReadMany:
        level = hand.level()
        return cls([Read(key, level) for key in hand.generator.sample((*REGISTERS, *COUNTERS), 3)])

    @property
    def parts(self) -> Sequence[Request]:
        return self.reads

    async def http(self, ask: AskHttp) -> Told:
        """Sends a batch, in which each read is linearizable."""
        reply = await ask("POST", "/batch", {"operations": [{"get": read.key} for read in self.reads]})
        return Told([read_of(*one) for one in zip(self.reads, reply.json["results"], strict=True)])

    async def native(self, ask: AskNative) -> Told:
        revision, *values = await ask("VAULT.VALUES", self.reads[0].level.word, *(read.key for read in self.reads))
        return Told([Told(text_or_none(value), revision) for value in values])

    async def program(self, client: AsyncClient[str]) -> Told:
        found = await client.get_many([read.key for read in self.reads], read=self.reads[0].level.option)
        return Told([Told(found.get(read.key)) for read in self.reads])


def read_of(read: Read, result: dict[str, Any]) -> Told | Exception:
    """Returns the answer to a get in a batch over HTTP, or its error."""
    if result["status"] == 404:
        return Told(None, None, {read.key: 0})
    return Told(result["value"], None, {read.key: result["revision"]}) if result["status"] == 200 else fault(result)


@dataclass(frozen=True)
class Scan(Request):
    """Reads all registers at one revision, in pages or as a stream."""

    page: int | None
    """Keys per page, or None for a stream."""
    level: Level = field(default=Level(), compare=False)
    is_read = True
    follows = True
    """Whether the next page must come from the same node."""

    @classmethod
    def drawn(cls, hand: Hand) -> Scan:
        return cls(hand.generator.choice((None, 1, 2, 10)), hand.level())

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, state: State) -> tuple[object, Changes]:
        return tuple((key, state[key]) for key in REGISTERS if key in state), {}

    @property
    def query(self) -> str:
        return self.level.query

    async def http(self, ask: AskHttp) -> Told:
        first = f"/keys?prefix=register/&{self.query}"
        if self.page is None:
            reply = await ask("GET", first, headers={"Accept": "application/x-ndjson"})
            _, *rows, last = [json.loads(line) for line in reply.body.splitlines()]
            if "count" not in last:
                raise Rejected(f"the stream is not whole: {last}")
        else:
            reply = await ask("GET", f"{first}&limit={self.page}")
            rows, cursor = reply.json["keys"], reply.json["cursor"]
            while cursor:
                page = (await ask("GET", f"/keys?cursor={cursor}", follows=self.follows)).json
                rows, cursor = rows + page["keys"], page["cursor"]
        return _scanned([(row["key"], row["value"], row["revision"]) for row in rows], reply.revision)

    async def native(self, ask: AskNative) -> Told:
        limit = ("LIMIT", self.page or 1_000)
        revision, cursor, *parts = await ask("VAULT.SCAN", self.level.word, "PREFIX", "register/", *limit)
        while cursor is not None:
            _, cursor, *more = await ask("VAULT.NEXT", cursor, *limit, follows=True)
            parts += more
        rows = zip(parts[::3], parts[1::3], parts[2::3], strict=True)
        return _scanned([(key.decode(), value.decode(), version) for key, value, version in rows], revision)

    async def program(self, client: AsyncClient[str]) -> Told:
        if self.page is None:
            snapshot = await client.snapshot("register/")
            return Told(tuple(snapshot.values.items()), snapshot.revision)
        return await self.scanned(client.scan("register/", read=self.level.option))

    async def scanned(self, scan: AsyncScanIterator[str]) -> Told:
        rows = [(entry.key, entry.value or "", entry.revision) async for entry in scan]
        return _scanned(rows, scan.revision)


def _scanned(rows: Sequence[tuple[str, str, int]], revision: int) -> Told:
    return Told(tuple(row[:2] for row in rows), revision, {key: version for key, _, version in rows})
