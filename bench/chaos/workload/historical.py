"""Reads of earlier revisions, over HTTP and with the Python client. The native port does not support them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from bench.chaos.transports.base import OpResult, SendHttp, SendNative
from bench.chaos.workload.base import REGISTERS, ReadConsistency, SingleKeyOp, WorkloadOp, WorkloadState
from bench.chaos.workload.reads import ReadOp, ScanOp
from bench.checkers.history import Changes, DiffResult, KeyHistoryResult, RangeHistoryResult, State
from vaultdb.client import AsyncClient, Entry
from vaultdb.errors import Rejected

TRANSPORTS = ("http", "client", "threads")
_RECENT_MEAN_AGE, _RECENT_SHARE = 300, 0.8
"""The mean age, in revisions, of the data that a read of recent history asks for, and the share of historical reads
that read recent history. The other historical reads choose uniformly among all revisions.
"""
_HISTORY_LIMIT = 3
_PERIOD_REVISIONS_MAX = 100
_PAGE_CHANGES = 10
_NOT_KEPT = "not kept"
"""Stands for an old value that the store has discarded. A chaos run retains its whole history, so the checkers report
this as a violation.
"""
_HISTORICAL = ReadConsistency("stale")
"""The consistency level under which historical reads are recorded. It exempts them from the check of real-time order,
so they are only compared with the state at their revision.
"""


def _random_revision(workload: WorkloadState) -> int:
    rng = workload.rng
    if rng.random() < _RECENT_SHARE:
        return max(0, workload.revision - int(rng.expovariate(1 / _RECENT_MEAN_AGE)))
    return rng.randint(0, workload.revision)


@dataclass(frozen=True)
class ReadThenOp(SingleKeyOp):
    """Reads a key as it was at a revision."""

    revision: int
    is_read = True
    level = _HISTORICAL

    @classmethod
    def generate(cls, workload: WorkloadState) -> ReadThenOp:
        return cls(ReadOp.generate(workload).key, _random_revision(workload))

    def step(self, state: State) -> tuple[object, Changes]:
        return state.get(self.key), {}

    async def via_http(self, send: SendHttp) -> OpResult:
        try:
            reply = await send("GET", f"/key/{self.key}?revision={self.revision}")
        except Rejected as error:
            if error.code != "not_found":
                raise
            return OpResult(None, self.revision, {self.key: 0})
        return OpResult(reply.json[self.key], self.revision, {self.key: int(reply.headers["etag"].strip('"'))})

    async def via_native(self, send: SendNative) -> OpResult:
        raise NotImplementedError

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        entry = await client.at(self.revision).entry(self.key)
        return OpResult(entry.value, self.revision, {self.key: entry.revision})


@dataclass(frozen=True)
class ScanThenOp(ScanOp):
    """Reads all registers as they were at a revision. Any node can serve the next page."""

    revision: int = 0
    same_node = False

    @classmethod
    def generate(cls, workload: WorkloadState) -> ScanThenOp:
        return cls(ScanOp.generate(workload).page, _HISTORICAL, _random_revision(workload))

    @property
    def query(self) -> str:
        return f"at_revision={self.revision}"

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return await self.collect(client.at(self.revision).scan("register/", limit=None))


@dataclass(frozen=True)
class HistoryOp(SingleKeyOp):
    """Reads the last changes of a key up to a revision."""

    revision: int
    is_read = True

    @classmethod
    def generate(cls, workload: WorkloadState) -> HistoryOp:
        return cls(ReadOp.generate(workload).key, _random_revision(workload))

    def step(self, _state: State) -> tuple[object, Changes]:
        raise TypeError("a history query spans many states; key_history checks its result")

    async def via_http(self, send: SendHttp) -> OpResult:
        reply = await send("GET", f"/history?key={self.key}&revision={self.revision}&limit={_HISTORY_LIMIT}")
        changes = reply.json["changes"]
        rows = [(row["revision"], row.get("value")) for row in changes]
        times = {row["revision"]: datetime.fromisoformat(row["time"]) for row in changes if "time" in row}
        return OpResult(KeyHistoryResult(self.key, self.revision, rows, _HISTORY_LIMIT, times))

    async def via_native(self, send: SendNative) -> OpResult:
        raise NotImplementedError

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        """Reads the key's latest changes. This transport ignores `revision`."""
        changes = await client.history(self.key, limit=_HISTORY_LIMIT)
        rows = [(item.revision, item.value) for item in changes]
        times = {item.revision: item.time for item in changes if item.time is not None}
        return OpResult(KeyHistoryResult(self.key, rows[0][0] if rows else 0, rows, _HISTORY_LIMIT, times))


@dataclass(frozen=True)
class DiffOp(WorkloadOp):
    """Lists the registers that differ between two revisions."""

    earlier: int
    later: int
    is_read = True

    @classmethod
    def generate(cls, workload: WorkloadState) -> DiffOp:
        return cls(*sorted((_random_revision(workload), _random_revision(workload))))

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, _state: State) -> tuple[object, Changes]:
        raise TypeError("a diff spans two states; key_history checks its result")

    async def via_http(self, send: SendHttp) -> OpResult:
        def version(side: dict[str, Any] | None) -> tuple[str | None, int]:
            return (None, 0) if side is None else (side.get("value", _NOT_KEPT), side.get("revision", 0))

        reply = await send("GET", f"/diff?prefix=register/&from_revision={self.earlier}&to_revision={self.later}")
        rows = [(row["key"], version(row["before"]), version(row["after"])) for row in reply.json["keys"]]
        return OpResult(DiffResult(REGISTERS, self.earlier, self.later, rows))

    async def via_native(self, send: SendNative) -> OpResult:
        raise NotImplementedError

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        def version(entry: Entry[str] | None) -> tuple[str | None, int]:
            return (_NOT_KEPT, 0) if entry is None else (entry.value, entry.revision)

        differences = await client.diff("register/", from_revision=self.earlier, to_revision=self.later)
        rows = [(item.key, version(item.before), version(item.after)) for item in differences]
        return OpResult(DiffResult(REGISTERS, self.earlier, self.later, rows))


@dataclass(frozen=True)
class RangeHistoryOp(WorkloadOp):
    """Lists the changes of all registers from one revision to another. Any node can serve the next page."""

    first: int
    last: int
    is_read = True

    @classmethod
    def generate(cls, workload: WorkloadState) -> RangeHistoryOp:
        last = _random_revision(workload)
        return cls(max(0, last - workload.rng.randint(0, _PERIOD_REVISIONS_MAX)), last)

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(REGISTERS)

    def step(self, _state: State) -> tuple[object, Changes]:
        raise TypeError("a history query spans many states; key_history checks its result")

    async def via_http(self, send: SendHttp) -> OpResult:
        rows, first, missing_before = [], self.first, None
        while first is not None:
            query = f"prefix=register/&from_revision={first}&to_revision={self.last}&limit={_PAGE_CHANGES}"
            page = (await send("GET", f"/history?{query}")).json
            rows += [(row["revision"], row["key"], row.get("value")) for row in page["changes"]]
            first, missing_before = page["next_revision"], missing_before or page["missing_before"]
        return OpResult(RangeHistoryResult(REGISTERS, self.first, self.last, rows, missing_before))

    async def via_native(self, send: SendNative) -> OpResult:
        raise NotImplementedError

    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        changes = client.changes("register/", from_revision=self.first, to_revision=self.last)
        rows = [(item.revision, item.key, item.value) async for item in changes]
        return OpResult(RangeHistoryResult(REGISTERS, self.first, self.last, rows, changes.missing_before))
