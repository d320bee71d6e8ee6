"""Runs the queues of the chaos run on one real node: they pass, and every planted bug is detected."""

from __future__ import annotations

import asyncio
import random

import pytest

from bench.chaos import controls
from bench.chaos.cluster import MachineAddress
from bench.chaos.record import DONE, ClientRecord
from bench.chaos.workload import collections
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.mark.parametrize("kind", [collections.RedisTransport, controls.WrongPushes])
def test_only_planted_bugs_are_reported(monkeypatch: pytest.MonkeyPatch, kind: type) -> None:
    for name, seconds in (("_PUSH_INTERVAL_S", 0.02), ("_CYCLE_S", 0.6), ("_PAUSE_S", 0.4)):
        monkeypatch.setattr(collections, name, seconds)

    async def run(address: MachineAddress) -> str:
        record, stopping = ClientRecord("native"), asyncio.Event()
        load = asyncio.create_task(collections.CollectionLoad(record, stopping).run(kind, [address], random.Random(1)))
        async with asyncio.timeout(PATIENCE_S):
            while record.outcomes["VAULT.IMPORT", DONE] < 7 or any(len(q.pops) < 60 for q in record.queues.values()):
                await asyncio.sleep(0.05)
        stopping.set()
        await load
        found = collections.violations([record], await collections.read_contents(address))
        return "\n".join(violation.message for violation in found)

    with PatientCluster(1) as cluster:
        report = asyncio.run(run(MachineAddress("127.0.0.1", cluster.ports(0)["http"], cluster.ports(0)["native"])))
    if kind is controls.WrongPushes:
        assert [bug for bug, fragment in controls.QUEUE_MESSAGES.items() if fragment not in report] == []
    else:
        assert report == ""
