"""Tests that a restarted monitor continues where the previous one stopped."""

from __future__ import annotations

from pathlib import Path

import pytest

from monitor import limits
from monitor.events import MonitorEvent
from monitor.persistence import EVENTS, KEPT_MS, StatePersister
from monitor.store import MonitorStore
from tests.health.rules.test_archive import state as archiver_state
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
def runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MonitorRuns:
    return MonitorRuns(tmp_path, monkeypatch)


def test_charts_and_events_survive_a_restart(runs: MonitorRuns) -> None:
    runs.watch(20)
    runs.elect(2, 9)
    runs.watch(20)
    before = runs.report()
    runs.restart(away_ms=60_000)
    runs.watch(1)
    after = runs.report()
    assert after["samples"][:-1] == before["samples"]
    assert after["events"][: len(before["events"])] == before["events"]
    assert [event["text"] for event in after["events"][len(before["events"]) :]] == [
        "The monitor restarted after being down for 1m00s"
    ]
    numbers = [event["number"] for event in after["events"]]
    assert numbers == sorted(set(numbers))
    assert runs.collector.history.availability(runs.wall_ms)[0].watched_ms == 39_000


def test_an_ongoing_finding_is_not_announced_again(runs: MonitorRuns) -> None:
    """Planted bug: the first responses of the other nodes resolve the finding, because node3 might still be
    starting.
    """
    runs.answers[3] = "refused"
    assert any(DOWN in text for text in runs.watch(20))
    runs.restart(away_ms=5_000)
    assert runs.watch(20) == []
    (finding,) = runs.report()["findings"]
    assert finding["code"] == "node_down"
    assert finding["since_ms"] < runs.wall_ms - 40_000


def test_a_finding_that_ended_meanwhile_is_resolved(runs: MonitorRuns) -> None:
    runs.answers[3] = "refused"
    runs.watch(20)
    runs.answers[3] = runs.answers[4]
    runs.restart(away_ms=600_000)
    _, resolved = runs.watch(20)
    assert resolved.startswith("Resolved after ")
    assert resolved.endswith(f"or more: {DOWN}")
    runs.restart()
    assert runs.watch(20) == []


def test_a_new_leader_is_announced_and_an_unchanged_one_is_not(runs: MonitorRuns) -> None:
    runs.watch(5)
    runs.restart()
    assert runs.watch(5) == []
    runs.elect(2, 9)
    runs.restart()
    assert runs.watch(5) == ["node0 → node2 is the new leader, term 3 → 9"]


def test_a_history_that_opens_late_keeps_the_events_in_it(runs: MonitorRuns, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the new monitor numbers its events from 1, and overwrites the old ones."""
    monkeypatch.setattr(limits, "STORE_WAIT_MS", 1)
    runs.watch(5)
    runs.elect(2, 9)
    old = runs.watch(5)
    predecessor = runs.store
    runs.collector = ScriptedCluster().collector
    runs.begin()
    assert "locked" in runs.store.fault
    new = runs.watch(5)
    predecessor.close()
    runs.restart()
    texts = [event.news.text for event in runs.collector.events.since(0)]
    assert old
    assert new
    assert texts[-len(new) :] == new
    assert set(old) <= set(texts[: -len(new)])


def test_the_file_holds_as_many_events_as_the_page(runs: MonitorRuns, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a cluster that changes constantly fills the file within a week."""
    monkeypatch.setattr(limits, "EVENTS_MAX", 3)
    for term in range(4, 12):
        runs.elect(term % 2, term)
        runs.watch(2)
    runs.store.close()
    assert len(MonitorStore(runs.directory, KEPT_MS).load(EVENTS, MonitorEvent)) == 3


def test_the_history_says_when_it_is_damaged_or_not_kept(runs: MonitorRuns, tmp_path: Path) -> None:
    runs.watch(5)
    runs.store.close()
    (tmp_path / "history.sqlite").write_bytes(b"?" * 10_000)
    runs.restart()
    assert runs.watch(1)[0].startswith("The monitor's history was damaged")


def test_the_restorable_time_outlasts_all_nodes_and_a_restart(runs: MonitorRuns) -> None:
    runs.answers[0]["consensus"]["archive"] = archiver_state({}).status()
    runs.watch(3)
    restorable_ms = runs.report()["archive"]["restorable_ms"]
    assert restorable_ms
    runs.answers = dict.fromkeys(range(5), "refused")
    runs.watch(3)
    runs.restart(away_ms=60_000)
    runs.watch(1)
    assert runs.report()["archive"]["restorable_ms"] == restorable_ms
    runs.answers = ScriptedCluster().answers
    runs.watch(3)
    assert runs.report()["archive"] is None, "the cluster serves, and has no archive"
