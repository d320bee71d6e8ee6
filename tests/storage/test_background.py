"""Background work keeps its pace, and does several steps each time that it wakes up."""

from __future__ import annotations

import pytest

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.runtime.slices import Scheduler
from vaultdb.storage import background


class Worker:
    next_ns = steps = 0

    def advance(self, now_ns: int) -> None:
        self.steps += 1
        self.next_ns = now_ns + NS_PER_MS


def test_a_worker_keeps_its_pace_with_few_wakeups(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ns = wakeups = 0
    monkeypatch.setattr(background, "monotonic_ns", lambda: now_ns)
    scheduler, worker = Scheduler(), Worker()
    work = background.BackgroundWork(scheduler, {"worker": worker})
    while now_ns < NS_PER_S:
        next_ns = work.queue_due(now_ns)
        if scheduler.busy:
            scheduler.run_slice()
        else:
            now_ns, wakeups = next_ns, wakeups + 1
    assert (worker.steps, wakeups) == (1_000, 100)
