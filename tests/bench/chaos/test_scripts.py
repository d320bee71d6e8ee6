"""Runs the scripts of the chaos run on one real node: they pass and make progress, and planted bugs are detected."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from typing import Any

import pytest

from bench.chaos import controls
from bench.chaos.cluster import MachineAddress
from bench.chaos.record import DONE, REFUSED, UNKNOWN, ClientRecord
from bench.chaos.watchers import NativeRecordingWatcher
from bench.chaos.workload import expiring, pipelines, scripts
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.collections import RedisTransport
from bench.checkers.watches import WatchTrace
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from vaultdb.errors import Rejected


@pytest.fixture(scope="module")
def address() -> Iterator[MachineAddress]:
    with PatientCluster(1) as cluster:
        yield MachineAddress("127.0.0.1", cluster.ports(0)["http"], cluster.ports(0)["native"])


@pytest.mark.system
@pytest.mark.long
@pytest.mark.parametrize("kind", [RedisTransport, controls.UncomparedReads])
def test_only_planted_bugs_are_reported(address: MachineAddress, monkeypatch: pytest.MonkeyPatch, kind: type) -> None:
    monkeypatch.setattr(scripts, "_INTERVALS_S", {scripts.FEED: 0.02, scripts.SMALL: 0.02, scripts.LARGE: PATIENCE_S})
    rng, record = random.Random(1), ClientRecord("native")

    async def run() -> list[str]:
        transport, stopping = RedisTransport([address], rng), asyncio.Event()
        watcher = NativeRecordingWatcher(transport)
        watcher.position = await transport.call("VAULT.PUT", "marker", "begin")
        await transport.call("SET", scripts.PRICE, "first")
        load = scripts.ScriptLoad(kind, [address], WorkloadState(1, rng), record)
        running = asyncio.create_task(load.run(stopping))
        async with asyncio.timeout(PATIENCE_S):
            while record.outcomes[scripts.SMALL, DONE] < 60:
                await asyncio.sleep(0.05)
        stopping.set()
        await running
        assert await load.check_progress() == []
        last = await transport.call("VAULT.PUT", "marker", "end")
        await transport.close()
        await watcher.run(lambda: (watcher.position or 0) >= last, lambda: asyncio.sleep(0))
        return [one.message for one in scripts.violations([record], [WatchTrace("", "", "", watcher.segments, {})])]

    report = "\n".join(asyncio.run(run()))
    if kind is controls.UncomparedReads:
        assert [bug for bug, fragment in controls.SCRIPT_MESSAGES.items() if fragment not in report] == []
    else:
        assert report == ""
        assert record.outcomes[scripts.LARGE, DONE] == 2


class OverdueCounters(RedisTransport):
    """A planted bug: the counters outlive their deadline."""

    async def call(self, *words: str | int) -> Any:
        return await super().call(*(words[:3] if words[0] == "SET" and "INCR" in str(words[1]) else words))


@pytest.mark.system
@pytest.mark.long
@pytest.mark.parametrize(("kind", "lost"), [(RedisTransport, 0), (OverdueCounters, 2)])
def test_only_increments_of_overdue_counters_are_reported(address: MachineAddress, kind: type, lost: int) -> None:
    rng, record = random.Random(1), ClientRecord("native")

    async def run() -> None:
        transport = kind([address], rng)
        transport.timeout_s = PATIENCE_S
        await expiring.ExpiringCounters(transport, WorkloadState(lost, rng), record).run_round(asyncio.Event())
        await transport.close()

    asyncio.run(run())
    assert [len([*expiring.violations([record], switched_ns)]) for switched_ns in (0, 1 << 62)] == [lost, 0]


class RepeatedPipelines(RedisTransport):
    """A planted bug: the first request of a pipeline is executed twice."""

    async def pipeline(self, requests: Any) -> list[Any]:
        return (await super().pipeline([requests[0], *requests]))[1:]


@pytest.mark.system
@pytest.mark.long
@pytest.mark.parametrize("kind", [RedisTransport, RepeatedPipelines])
def test_only_a_wrong_pipeline_is_reported(address: MachineAddress, kind: type) -> None:
    transport = kind([address], random.Random(1))
    transport.timeout_s = PATIENCE_S
    assert bool(asyncio.run(pipelines.run_round(transport, kind.__name__))) == (kind is RepeatedPipelines)


def test_an_acknowledged_booking_must_have_taken_effect() -> None:
    record = ClientRecord("native", script_outcomes={"a": DONE, "b": REFUSED, "c": UNKNOWN})
    assert [one.message for one in scripts.violations([record], [])] == [
        "the booking a was done, but took effect 0 times"
    ]


def test_a_script_that_loses_to_the_writers_is_reported() -> None:
    class Starving(RedisTransport):
        async def call(self, *words: str | int) -> Any:
            if words[0] == "EVAL":
                raise Rejected("TRYAGAIN")

    workload = WorkloadState(1, random.Random(1))
    load = scripts.ScriptLoad(Starving, [MachineAddress("node", 0, 0)], workload, ClientRecord("native"))
    assert asyncio.run(load.check_progress()) == [
        f"no progress: {kind} through node: TRYAGAIN" for kind in (scripts.SMALL, scripts.LARGE)
    ]
