"""Read requests."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.chaos.transports.base import OpResult, SendHttp, SendNative, parse_error, text_or_none
from bench.chaos.workload.base import (
    COUNTERS,
    REGISTERS,
    CompositeOp,
    ReadConsistency,
    SingleKeyOp,
    WorkloadOp,
    WorkloadState,
)
from bench.checkers.history import Changes, State
from vaultdb.client import AsyncClient
from vaultdb.client.asynchronous import AsyncScanIterator
from vaultdb.errors import Rejected


@dataclass(frozen=True)
class ReadOp(SingleKeyOp):
    level: ReadConsistency = field(default=ReadConsistency(), compare=False)
    is_read = is_point_read = True

    @classmethod
    def generate(cls, workload: WorkloadState) -> ReadOp:
        return cls(
            workload.rng.choice((workload.register_key, workload.counter_key, workload.temporary_key))(),
            workload.level(),
        )

    def step(self, state: State) -> tuple[object, Changes]:
        return state.get(self.key), {}

    async def via_http(self, send: SendHttp) -> OpResult:
        try:
            reply = await send("GET", f"/key/{self.key}?{self.level.query}")
        except Rejected as error:
            if error.code != "not_found":
                raise
            return OpResult(None, error.revision, {self.key: 0})
        return OpResult(reply.json[self.key], reply.revision, {self.key: int(reply.headers["etag"].strip('"'))})

    async def via_native(self, send: SendNative) -> OpResult:
        revision, value, version = await send("VAULT.GET", self.level.argument, self.key)
        return OpResult(text_or_none(value), revision, {self.key: version})

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        entry = await client.entry(self.key, read=self.level.option)
        return OpResult(entry.value, None, {self.key: entry.revision})

    def update_state(self, workload: WorkloadState, result: OpResult) -> None:
        assert result.output is None or isinstance(result.output, str)
        if self.key in result.versions:
            workload.seen[self.key] = result.output, result.versions[self.key]


@dataclass(frozen=True)
class ReadManyOp(CompositeOp):
    """Reads several keys in one request. Each read is checked as a separate operation."""

    reads: Sequence[ReadOp]
    is_read = True

    @classmethod
    def generate(cls, workload: WorkloadState) -> ReadManyOp:
        level = workload.level()
        return cls([ReadOp(key, level) for key in workload.rng.sample((*REGISTERS, *COUNTERS), 3)])

    @property
    def parts(self) -> Sequence[WorkloadOp]:
        return self.reads

    async def via_http(self, send: SendHttp) -> OpResult:
        """Sends a batch, in which each read is linearizable."""
        reply = await send("POST", "/batch", {"operations": [{"get": read.key} for read in self.reads]})
        return OpResult([parse_batch_read(*pair) for pair in zip(self.reads, reply.json["results"], strict=True)])

    async def via_native(self, send: SendNative) -> OpResult:
        revision, *values = await send("VAULT.VALUES", self.reads[0].level.argument, *(read.key for read in self.reads))
        return OpResult([OpResult(text_or_none(value), revision) for value in values])

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        values = await client.get_many([read.key for read in self.reads], read=self.reads[0].level.option)
        return OpResult([OpResult(values.get(read.key)) for read in self.reads])


def parse_batch_read(read: ReadOp, result: dict[str, Any]) -> OpResult | Exception:
    """Returns the result of one get in an HTTP batch, or its error."""
    if result["status"] == 404:
        return OpResult(None, None, {read.key: 0})
    return (
        OpResult(result["value"], None, {read.key: result["revision"]})
        if result["status"] == 200
        else parse_error(result)
    )


@dataclass(frozen=True)
class ScanOp(WorkloadOp):
    """Reads all registers at one revision, in pages or as a stream."""

    page: int | None
    """Keys per page, or None for a stream."""
    level: ReadConsistency = field(default=ReadConsistency(), compare=False)
    is_read = True
    same_node = True
    """Whether the next page must come from the same node."""

    @classmethod
    def generate(cls, workload: WorkloadState) -> ScanOp:
        return cls(workload.rng.choice((None, 1, 2, 10)), workload.level())

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, state: State) -> tuple[object, Changes]:
        return tuple((key, state[key]) for key in REGISTERS if key in state), {}

    @property
    def query(self) -> str:
        return self.level.query

    async def via_http(self, send: SendHttp) -> OpResult:
        first = f"/keys?prefix=register/&{self.query}"
        if self.page is None:
            reply = await send("GET", first, headers={"Accept": "application/x-ndjson"})
            _, *rows, last = [json.loads(line) for line in reply.body.splitlines()]
            if "count" not in last:
                raise Rejected(f"the stream is not whole: {last}")
        else:
            reply = await send("GET", f"{first}&limit={self.page}")
            rows, cursor = reply.json["keys"], reply.json["cursor"]
            while cursor:
                page = (await send("GET", f"/keys?cursor={cursor}", same_node=self.same_node)).json
                rows, cursor = rows + page["keys"], page["cursor"]
        return _scan_result([(row["key"], row["value"], row["revision"]) for row in rows], reply.revision)

    async def via_native(self, send: SendNative) -> OpResult:
        limit = ("LIMIT", self.page or 1_000)
        revision, cursor, *parts = await send("VAULT.SCAN", self.level.argument, "PREFIX", "register/", *limit)
        while cursor is not None:
            _, cursor, *more = await send("VAULT.NEXT", cursor, *limit, same_node=True)
            parts += more
        rows = zip(parts[::3], parts[1::3], parts[2::3], strict=True)
        return _scan_result([(key.decode(), value.decode(), version) for key, value, version in rows], revision)

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        if self.page is None:
            snapshot = await client.snapshot("register/")
            return OpResult(tuple(snapshot.values.items()), snapshot.revision)
        return await self.collect(client.scan("register/", read=self.level.option))

    async def collect(self, scan: AsyncScanIterator[str]) -> OpResult:
        rows = [(entry.key, entry.value or "", entry.revision) async for entry in scan]
        return _scan_result(rows, scan.revision)


def _scan_result(rows: Sequence[tuple[str, str, int]], revision: int) -> OpResult:
    return OpResult(tuple(row[:2] for row in rows), revision, {key: version for key, _, version in rows})
