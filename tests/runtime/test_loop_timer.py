"""The loop timer counts every iteration, and reports what a slow one was doing."""

from __future__ import annotations

import gc
from itertools import count
from unittest.mock import Mock

import pytest

from vaultdb.runtime import loop_timer
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.loop_timer import LOG_INTERVAL_NS, STALL_NS, LoopTimer


class Loop:
    """A loop on simulated clocks. The activity "disk" takes no CPU time."""

    def __init__(self) -> None:
        self.now_ns = self.cpu_ns = 0
        self.timer = LoopTimer(lambda: self.now_ns, lambda: self.cpu_ns)

    def iterate(self, *steps: tuple[str, int], waited_ms: int = 0) -> None:
        self.timer.start()
        self.now_ns += waited_ms * NS_PER_MS
        for activity, duration_ms in steps:
            self.timer.enter(activity)
            self.now_ns += duration_ms * NS_PER_MS
            self.cpu_ns += 0 if activity == "disk" else duration_ms * NS_PER_MS
        self.timer.finish(waited_ms * NS_PER_MS)


def test_waiting_for_input_is_not_a_stall() -> None:
    loop = Loop()
    loop.iterate(("reads", 25), waited_ms=200)
    loop.now_ns += 200 * NS_PER_MS
    loop.iterate(("reads", 1))
    status = loop.timer.status()
    assert (sum(status["iterations"]["counts"]), status["iterations"]["sum_ns"]) == (2, 26 * NS_PER_MS)
    assert (status["stalls_total"], status["last_stall"]) == (0, None)


def test_a_stall_names_the_activity_with_the_most_time_in_its_iteration() -> None:
    loop = Loop()
    loop.iterate(("disk", 15), ("writes", 5))
    loop.iterate(("reads", 12), ("disk", 20), ("reads", 12), ("writes", 1), waited_ms=200)
    stall = loop.timer.status()["last_stall"]
    assert (stall["activity"], stall["duration_ms"], stall["cpu_ms"], stall["gc_ms"]) == ("reads", 45, 25, 0)


def test_stalls_are_logged_at_a_limited_rate_unless_they_get_much_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    loop, log = Loop(), Mock(spec=["info"])
    monkeypatch.setattr(loop_timer, "logger", lambda _: log)
    for duration_ms in (30, 30, 59, 60, 100):
        loop.iterate(("reads", duration_ms))
    loop.now_ns += LOG_INTERVAL_NS
    loop.iterate(("reads", 26))
    lines = [(call.kwargs["duration_ms"], call.kwargs["stalls_total"]) for call in log.info.call_args_list]
    assert lines == [(30, 1), (60, 4), (26, 6)]


def test_a_stall_reports_garbage_collection() -> None:
    timer = LoopTimer(count(step=STALL_NS).__next__)
    timer.install()
    gc.collect(0)
    gc.callbacks.pop()
    timer.finish()
    assert timer.status()["last_stall"]["gc_ms"] > 0
