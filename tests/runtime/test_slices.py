"""The scheduler of long work, on a clock that only the work advances."""

from __future__ import annotations

import pytest

from vaultdb.runtime import slices
from vaultdb.runtime.loop_timer import LOOP_TIMER
from vaultdb.runtime.slices import QUOTA_NS, Job, Scheduler


class Work:
    """Records steps, and advances the clock by their cost."""

    def __init__(self) -> None:
        self.now_ns = 0
        self.trace = ""

    def step(self, name: str, cost_ns: int = QUOTA_NS // 2) -> None:
        self.trace += name
        self.now_ns += cost_ns

    def job(self, name: str, steps: int, cost_ns: int = QUOTA_NS // 2) -> Job:
        def step() -> bool:
            self.step(name, cost_ns)
            return self.trace.count(name) == steps

        return step

    def run(self, scheduler: Scheduler, requests_ns: int = 0) -> str:
        while scheduler.busy:
            self.step(".", requests_ns)
            scheduler.run_slice()
        return self.trace


@pytest.fixture
def work(monkeypatch: pytest.MonkeyPatch) -> Work:
    work = Work()
    monkeypatch.setattr(slices, "clock", lambda: work.now_ns)
    return work


def test_jobs_take_turns_and_short_ones_share_a_slice(work: Work) -> None:
    scheduler = Scheduler()
    scheduler.add("a", work.job("a", 5))
    scheduler.add("b", work.job("b", 2, cost_ns=9 * QUOTA_NS))
    scheduler.add("c", work.job("c", 1))
    assert work.run(scheduler) == ".aa.b.ca.b.aa"
    assert LOOP_TIMER.activity == "a"


@pytest.mark.parametrize(("quotas", "steps"), [(1, 2), (8, 8), (1_000, 40)])
def test_jobs_get_a_third_of_a_busy_loop_up_to_a_limit(work: Work, quotas: int, steps: int) -> None:
    scheduler = Scheduler()
    for name in "ab":  # the time without jobs, before b, earns nothing
        scheduler.add(name, work.job(name, 2 + 2 * steps))
        work.run(scheduler, quotas * QUOTA_NS)
    assert [len(part) for part in work.trace.split(".")[1:]] == [2, steps, steps] * 2


def test_a_job_is_queued_once_and_can_be_cancelled(work: Work) -> None:
    scheduler, kept, cancelled = Scheduler(), work.job("a", 1), work.job("b", 1)
    for job in (kept, cancelled, kept):
        scheduler.add("job", job)
    scheduler.cancel(cancelled)
    assert work.run(scheduler) == ".a"
