"""Reads of earlier revisions, over HTTP and with the Python client. The native port has none."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from bench.chaos.asking import AskHttp, AskNative, Told
from bench.chaos.reads import Read, Scan
from bench.chaos.requests import REGISTERS, Hand, Level, OfKey, Request
from bench.checkers.history import Changes, Comparison, State, Telling
from vaultdb.client import AsyncClient, Entry
from vaultdb.errors import Rejected

WAYS = ("http", "client", "threads")
_FAR, _FAR_SHARE = 300, 0.8
"""So many revisions back on average, and how often. Otherwise it may be any revision."""
_CHANGES = 3
_NOT_KEPT = "not kept"
"""No value of a register. The history of a run is complete, so to be told this is wrong."""
_ANY = Level("stale")
"""The checkers let such a read see any state. Which one is right for it, its revision tells."""


def _earlier(hand: Hand) -> int:
    generator = hand.generator
    if generator.random() < _FAR_SHARE:
        return max(0, hand.revision - int(generator.expovariate(1 / _FAR)))
    return generator.randint(0, hand.revision)


@dataclass(frozen=True)
class ReadThen(OfKey):
    """Reads a key as it was at a revision."""

    revision: int
    is_read = True
    level = _ANY

    @classmethod
    def drawn(cls, hand: Hand) -> ReadThen:
        return cls(Read.drawn(hand).key, _earlier(hand))

    def step(self, state: State) -> tuple[object, Changes]:
        return state.get(self.key), {}

    async def http(self, ask: AskHttp) -> Told:
        try:
            reply = await ask("GET", f"/key/{self.key}?revision={self.revision}")
        except Rejected as error:
            if error.code != "not_found":
                raise
            return Told(None, self.revision, {self.key: 0})
        return Told(reply.json[self.key], self.revision, {self.key: int(reply.headers["etag"].strip('"'))})

    async def native(self, ask: AskNative) -> Told:
        raise NotImplementedError

    async def program(self, client: AsyncClient[str]) -> Told:
        entry = await client.at(self.revision).entry(self.key)
        return Told(entry.value, self.revision, {self.key: entry.revision})


@dataclass(frozen=True)
class ScanThen(Scan):
    """Reads all registers as they were at a revision. Any node can go on with the pages."""

    revision: int = 0
    follows = False

    @classmethod
    def drawn(cls, hand: Hand) -> ScanThen:
        return cls(Scan.drawn(hand).page, _ANY, _earlier(hand))

    @property
    def query(self) -> str:
        return f"at_revision={self.revision}"

    async def program(self, client: AsyncClient[str]) -> Told:
        return await self.scanned(client.at(self.revision).scan("register/", limit=None))


@dataclass(frozen=True)
class History(OfKey):
    """Asks for the last changes of a key up to a revision."""

    revision: int
    is_read = True

    @classmethod
    def drawn(cls, hand: Hand) -> History:
        return cls(Read.drawn(hand).key, _earlier(hand))

    def step(self, _state: State) -> tuple[object, Changes]:
        raise TypeError("it is about many states, and its Telling is judged")

    async def http(self, ask: AskHttp) -> Told:
        reply = await ask("GET", f"/history?key={self.key}&revision={self.revision}&limit={_CHANGES}")
        changes = reply.json["changes"]
        rows = [(row["revision"], row.get("value")) for row in changes]
        times = {row["revision"]: datetime.fromisoformat(row["time"]) for row in changes if "time" in row}
        return Told(Telling(self.key, self.revision, rows, _CHANGES, times))

    async def native(self, ask: AskNative) -> Told:
        raise NotImplementedError

    async def program(self, client: AsyncClient[str]) -> Told:
        """The client asks for the last changes of all."""
        changes = await client.history(self.key, limit=_CHANGES)
        rows = [(one.revision, one.value) for one in changes]
        times = {one.revision: one.time for one in changes if one.time is not None}
        return Told(Telling(self.key, rows[0][0] if rows else 0, rows, _CHANGES, times))


@dataclass(frozen=True)
class Diff(Request):
    """Asks which registers differ between two revisions."""

    earlier: int
    later: int
    is_read = True

    @classmethod
    def drawn(cls, hand: Hand) -> Diff:
        return cls(*sorted((_earlier(hand), _earlier(hand))))

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, _state: State) -> tuple[object, Changes]:
        raise TypeError("it is about two states, and its Comparison is judged")

    async def http(self, ask: AskHttp) -> Told:
        def state(told: dict[str, Any] | None) -> tuple[str | None, int]:
            return (None, 0) if told is None else (told.get("value", _NOT_KEPT), told.get("revision", 0))

        reply = await ask("GET", f"/diff?prefix=register/&from_revision={self.earlier}&to_revision={self.later}")
        rows = [(row["key"], state(row["before"]), state(row["after"])) for row in reply.json["keys"]]
        return Told(Comparison(REGISTERS, self.earlier, self.later, rows))

    async def native(self, ask: AskNative) -> Told:
        raise NotImplementedError

    async def program(self, client: AsyncClient[str]) -> Told:
        def state(entry: Entry[str] | None) -> tuple[str | None, int]:
            return (_NOT_KEPT, 0) if entry is None else (entry.value, entry.revision)

        differences = await client.diff("register/", from_revision=self.earlier, to_revision=self.later)
        rows = [(one.key, state(one.before), state(one.after)) for one in differences]
        return Told(Comparison(REGISTERS, self.earlier, self.later, rows))
