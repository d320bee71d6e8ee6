"""The whole load against a store in memory that is right by construction: all is well, and what is planted is found."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence

import pytest

from bench.chaos import controls
from bench.chaos.asking import Request, Told, Way
from bench.chaos.judge import judged, violations, void
from bench.chaos.operations import drawn
from bench.chaos.past import Diff, History, ReadThen, ScanThen
from bench.chaos.record import Record
from bench.chaos.requests import REFUSALS, REGISTERS, Hand
from bench.chaos.requests import Request as Whole
from bench.chaos.run import Run
from bench.checkers.history import Comparison, Operation, Telling
from tests.bench.checkers.store import Store
from vaultdb.errors import Rejected
from vaultdb.runtime.clock import monotonic_ns

CLIENTS = 8
EACH = 200


class InMemory(Way):
    def __init__(self, store: Store, generator: random.Random) -> None:
        super().__init__((), generator)
        self._store = store

    async def ask(self, request: Request) -> Told:
        assert isinstance(request, Whole)
        await asyncio.sleep(self.generator.uniform(0, 0.002))
        told = [self._carry_out(part) for part in request.parts]
        await asyncio.sleep(self.generator.uniform(0, 0.002))
        if request.parts != (request,):
            return Told(told)
        if isinstance(told[0], Rejected):
            raise told[0]
        return told[0]

    def _changes(self, key: str, until: int) -> list[tuple[int, str | None]]:
        frames = [frame for frame in reversed(self._store.watching.frames) if key in frame.changes]
        return [(frame.revision, frame.changes[key]) for frame in frames if frame.revision <= until]

    def _at(self, key: str, revision: int) -> tuple[str | None, int]:
        written, value = next(iter(self._changes(key, revision)), (0, None))
        return value, 0 if value is None else written

    def _carry_out(self, request: Whole) -> Told | Rejected:
        store, name = self._store, f"{self.generator.getrandbits(64):x}"
        store.now_ns = monotonic_ns()
        if isinstance(request, History):
            return Told(Telling(request.key, request.revision, self._changes(request.key, request.revision)[:3], 3))
        if isinstance(request, Diff):
            states = [(key, self._at(key, request.earlier), self._at(key, request.later)) for key in REGISTERS]
            rows = [(key, before, after) for key, before, after in states if before != after]
            return Told(Comparison(REGISTERS, request.earlier, request.later, rows))
        if request.level.name == "stale":
            lately = max(store.revision - 20, 0)
            revision = request.revision if isinstance(request, ReadThen | ScanThen) else lately
            return Told(request.step(store.states[revision])[0], revision)
        operation = Operation(0, request, 0, renews=request.renews(Told(None, name=name)))
        store.carry_out(operation)
        if operation.answer in REFUSALS:
            error = Rejected("it does not hold")
            error.code, error.revision = str(operation.answer), operation.revision
            return error
        return Told(operation.answer, operation.revision, operation.versions, name)


def run_of(ways: Sequence[str], *, is_control: bool) -> Run:
    store, found = Store(), Run(1, monotonic_ns())

    async def client(number: int, record: Record) -> None:
        generator = random.Random(number)
        way: Way = InMemory(store, generator)
        way, hand = controls.planted(record.way, way) if is_control else way, Hand(number, generator)
        for _ in range(EACH):
            await record.ask(way, drawn(hand, record.way), hand)

    async def load() -> None:
        await asyncio.gather(*(client(n, found.records[n % len(ways)]) for n in range(CLIENTS)))

    found.records = [Record(way) for way in ways]
    asyncio.run(load())
    found.healing_ns, found.revision = monotonic_ns(), store.revision
    for record in found.records:
        record.watchings = [[type(store.watching)(None, list(store.watching.frames))]]
    return found


@pytest.mark.parametrize("ways", [("http", "client")], ids="+".join)
def test_a_store_that_is_right_is_not_blamed(ways: Sequence[str]) -> None:
    """Planted bug: the record forgets how old a read may be."""
    found = run_of(ways, is_control=False)
    assert [fault for fault in judged(found).faults if fault not in void(found)] == []
    assert len(found.operations) >= CLIENTS * EACH


def test_every_planted_violation_is_found() -> None:
    found = run_of(("http", "native", "client", "threads"), is_control=True)
    controls.lose_change(next(record for record in found.records if record.way == "client"))
    assert controls.missed([violation.sentence for violation in violations(found)]) == []
