"""Tests that a restarted monitor continues where the previous one stopped."""

from __future__ import annotations

from pathlib import Path

import pytest

from monitor import limits
from monitor.events import MonitorEvent
from monitor.persistence import EVENTS, KEPT_MS, StatePersister
from monitor.store import MonitorStore
from tests.monitor.test_collector import ScriptedCluster

DOWN = "node3 is down"


class MonitorRuns(ScriptedCluster):
    """A scripted cluster, watched by one monitor after another. The store uses the script's clock."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        monkeypatch.setattr("monitor.store.wall_ms", lambda: self.wall_ms)
        self.directory = directory
        self.begin()

    @property
    def wall_ms(self) -> int:
        return 1_000_000 + self.now_ms

    def begin(self) -> None:
        self.store = MonitorStore(self.directory, KEPT_MS)
        self.memory = StatePersister(self.store, self.collector, self.wall_ms)

    def watch(self, rounds: int) -> list[str]:
        """Poll the cluster, and return the texts of the new events."""
        known = {event.number for event in self.collector.events.since(0)}
        for _ in range(rounds):
            self.poll()
            self.memory.update(self.wall_ms)
        return [event.news.text for event in self.collector.events.since(0) if event.number not in known]

    def restart(self, *, away_ms: int = 0) -> None:
        self.store.close()
        self.now_ms += away_ms
        self.collector = ScriptedCluster().collector
        self.begin()


@pytest.fixture
def lives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MonitorRuns:
    return MonitorRuns(tmp_path, monkeypatch)


def test_charts_and_events_survive_a_restart(lives: MonitorRuns) -> None:
    lives.watch(20)
    lives.elect(2, 9)
    lives.watch(20)
    before = lives.report()
    lives.restart(away_ms=60_000)
    lives.watch(1)
    after = lives.report()
    assert after["samples"][:-1] == before["samples"]
    assert after["events"][: len(before["events"])] == before["events"]
    assert [event["text"] for event in after["events"][len(before["events"]) :]] == [
        "The monitor runs again; it did not watch for 1m00s"
    ]
    numbers = [event["number"] for event in after["events"]]
    assert numbers == sorted(set(numbers))
    assert lives.collector.history.availability(lives.wall_ms)[0].watched_ms == 39_000


def test_an_ongoing_finding_is_not_announced_again(lives: MonitorRuns) -> None:
    """Planted bug: the first responses of the other nodes resolve the finding, because node3 might still be
    starting.
    """
    lives.answers[3] = "refused"
    assert any(DOWN in text for text in lives.watch(20))
    lives.restart(away_ms=5_000)
    assert lives.watch(20) == []
    (finding,) = lives.report()["findings"]
    assert finding["code"] == "node_down"
    assert finding["since_ms"] < lives.wall_ms - 40_000


def test_a_finding_that_ended_meanwhile_is_resolved(lives: MonitorRuns) -> None:
    lives.answers[3] = "refused"
    lives.watch(20)
    lives.answers[3] = lives.answers[4]
    lives.restart(away_ms=600_000)
    _, resolved = lives.watch(20)
    assert resolved.startswith("Resolved after ")
    assert resolved.endswith(f"or more: {DOWN}")
    lives.restart()
    assert lives.watch(20) == []


def test_a_new_leader_is_announced_and_an_unchanged_one_is_not(lives: MonitorRuns) -> None:
    lives.watch(5)
    lives.restart()
    assert lives.watch(5) == []
    lives.elect(2, 9)
    lives.restart()
    assert lives.watch(5) == ["node0 → node2 is the new leader, term 3 → 9"]


def test_a_history_that_opens_late_keeps_the_events_in_it(lives: MonitorRuns, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the new monitor numbers its events from 1, and overwrites the old ones."""
    monkeypatch.setattr(limits, "STORE_WAIT_MS", 1)
    lives.watch(5)
    lives.elect(2, 9)
    old = lives.watch(5)
    predecessor = lives.store
    lives.collector = ScriptedCluster().collector
    lives.begin()
    assert "locked" in lives.store.fault
    new = lives.watch(5)
    predecessor.close()
    lives.restart()
    texts = [event.news.text for event in lives.collector.events.since(0)]
    assert old
    assert new
    assert texts[-len(new) :] == new
    assert set(old) <= set(texts[: -len(new)])


def test_the_file_holds_as_many_events_as_the_page(lives: MonitorRuns, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a cluster that changes constantly fills the file within a week."""
    monkeypatch.setattr(limits, "EVENTS_MAX", 3)
    for term in range(4, 12):
        lives.elect(term % 2, term)
        lives.watch(2)
    lives.store.close()
    assert len(MonitorStore(lives.directory, KEPT_MS).load(EVENTS, MonitorEvent)) == 3


def test_the_history_says_when_it_is_damaged_or_not_kept(lives: MonitorRuns, tmp_path: Path) -> None:
    lives.watch(5)
    lives.store.close()
    (tmp_path / "history.sqlite").write_bytes(b"?" * 10_000)
    lives.restart()
    assert lives.watch(1)[0].startswith("The history of the monitor was damaged")
