"""Tests of when the watch-events campaign stops waiting for a watcher."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from bench.faults import watch_events
from bench.faults.watch_events import HistoryWriter, WatcherGroup

STANDSTILL_S = int(watch_events._STANDSTILL_S)
FINISH_S = int(watch_events._FINISH_S)


def written(revisions: int) -> HistoryWriter:
    writing = HistoryWriter([1], revisions, random.Random(1))
    for revision in range(revisions, 0, -1):
        writing._record(revision, {})
    writing.is_done.set()
    return writing


def test_a_lagging_watcher_is_awaited_and_a_stuck_one_is_not(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a fixed timeout after the last write, which reports a watcher as stuck while it catches up."""
    now = 1_000.0
    monkeypatch.setattr(watch_events, "asyncio", SimpleNamespace(get_running_loop=lambda: SimpleNamespace(time=clock)))

    def clock() -> float:
        return now

    writing = written(100)
    watching = WatcherGroup([1], 2, writing, 1, random.Random(2))
    slow, stuck = watching.watchers
    stuck.position = 40
    found = []
    for second in range(FINISH_S + 2):
        now = 1_000.0 + second
        slow.position = second // (STANDSTILL_S - 1)
        found.append((watching._is_over(slow), watching._is_over(stuck)))
    assert found.index((False, True)) == STANDSTILL_S + 1
    assert found.index((True, True)) == FINISH_S + 1, "but not for ever"
    slow.position = writing.last
    now = 1_000.0
    assert watching._is_over(slow)


def test_the_last_revision_is_the_highest_in_any_order_of_replies() -> None:
    """The revision is cached, since searching 50,000 revisions after every event took a millisecond each time."""
    writing = written(1_000)
    assert writing.last == 1_000
    writing._record(1_002, {})
    writing._record(1_001, {})
    assert writing.last == 1_002
