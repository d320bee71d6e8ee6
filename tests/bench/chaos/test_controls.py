"""Runs the workload against a correct in-memory store: it passes, and every planted bug is detected."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence

import pytest

from bench.chaos import controls
from bench.chaos.analysis import analyze, violations, void_reasons
from bench.chaos.record import ClientRecord
from bench.chaos.run import ChaosRun
from bench.chaos.transports.base import OpResult, OpTransport, SendableOp
from bench.chaos.workload.base import OUTPUT_ERROR_CODES, REGISTERS, WorkloadOp, WorkloadState
from bench.chaos.workload.historical import DiffOp, HistoryOp, RangeHistoryOp, ReadThenOp, ScanThenOp
from bench.chaos.workload.mix import next_request
from bench.checkers.history import DiffResult, KeyHistoryResult, RangeHistoryResult, RecordedOp
from tests.bench.checkers.store import ReferenceStore
from vaultdb.errors import Rejected
from vaultdb.runtime.clock import monotonic_ns

CLIENTS = 8
OPS_PER_CLIENT = 200


class InMemoryTransport(OpTransport):
    def __init__(self, store: ReferenceStore, rng: random.Random) -> None:
        super().__init__((), rng)
        self._store = store

    async def execute(self, request: SendableOp) -> OpResult:
        assert isinstance(request, WorkloadOp)
        await asyncio.sleep(self.rng.uniform(0, 0.002))
        results = [self._execute(part) for part in request.parts]
        await asyncio.sleep(self.rng.uniform(0, 0.002))
        if request.parts != (request,):
            return OpResult(results)
        if isinstance(results[0], Rejected):
            raise results[0]
        return results[0]

    def _changes(self, key: str, until: int) -> list[tuple[int, str | None]]:
        frames = [frame for frame in reversed(self._store.segment.frames) if key in frame.changes]
        return [(frame.revision, frame.changes[key]) for frame in frames if frame.revision <= until]

    def _at(self, key: str, revision: int) -> tuple[str | None, int]:
        version, value = next(iter(self._changes(key, revision)), (0, None))
        return value, 0 if value is None else version

    def _execute(self, request: WorkloadOp) -> OpResult | Rejected:
        store, lease_name = self._store, f"{self.rng.getrandbits(64):x}"
        store.now_ns = monotonic_ns()
        if isinstance(request, HistoryOp):
            return OpResult(
                KeyHistoryResult(request.key, request.revision, self._changes(request.key, request.revision)[:3], 3)
            )
        if isinstance(request, RangeHistoryOp):
            changes = [(at, key, value) for key in REGISTERS for at, value in self._changes(key, request.last)]
            listed = sorted(change for change in changes if change[0] >= request.first)
            return OpResult(RangeHistoryResult(REGISTERS, request.first, request.last, listed))
        if isinstance(request, DiffOp):
            states = [(key, self._at(key, request.earlier), self._at(key, request.later)) for key in REGISTERS]
            rows = [(key, before, after) for key, before, after in states if before != after]
            return OpResult(DiffResult(REGISTERS, request.earlier, request.later, rows))
        if request.level.name == "stale":
            recent = max(store.revision - 20, 0)
            revision = request.revision if isinstance(request, ReadThenOp | ScanThenOp) else recent
            return OpResult(request.step(store.states[revision])[0], revision)
        operation = RecordedOp(0, request, 0, renews=request.renews(OpResult(None, lease_name=lease_name)))
        store.execute(operation)
        if operation.output in OUTPUT_ERROR_CODES:
            error = Rejected("it does not hold")
            error.code, error.revision = str(operation.output), operation.revision
            return error
        return OpResult(operation.output, operation.revision, operation.versions, lease_name)


def run_in_memory(transports: Sequence[str], *, is_control: bool) -> ChaosRun:
    store, chaos_run = ReferenceStore(), ChaosRun(1, monotonic_ns())

    async def client(number: int, record: ClientRecord) -> None:
        rng = random.Random(number)
        transport: OpTransport = InMemoryTransport(store, rng)
        transport, workload = (
            controls.with_planted_bug(record.transport, transport) if is_control else transport,
            WorkloadState(number, rng),
        )
        for _ in range(OPS_PER_CLIENT):
            await record.invoke(transport, next_request(workload, record.transport), workload)

    async def load() -> None:
        await asyncio.gather(*(client(n, chaos_run.records[n % len(transports)]) for n in range(CLIENTS)))

    chaos_run.records = [ClientRecord(transport) for transport in transports]
    asyncio.run(load())
    chaos_run.healing_ns, chaos_run.revision = monotonic_ns(), store.revision
    for record in chaos_run.records:
        record.segments = [[type(store.segment)(None, list(store.segment.frames))]]
    return chaos_run


@pytest.mark.parametrize("transports", [("http", "client")], ids="+".join)
def test_a_correct_store_passes(transports: Sequence[str]) -> None:
    """Planted bug: the record drops the staleness that a read allows."""
    chaos_run = run_in_memory(transports, is_control=False)
    assert [fault for fault in analyze(chaos_run).faults if fault not in void_reasons(chaos_run)] == []
    assert len(chaos_run.operations) >= CLIENTS * OPS_PER_CLIENT


def test_every_planted_violation_is_found() -> None:
    chaos_run = run_in_memory(("http", "native", "client", "threads"), is_control=True)
    controls.drop_watch_event(next(record for record in chaos_run.records if record.transport == "client"))
    assert controls.undetected_bugs([violation.message for violation in violations(chaos_run)]) == []
