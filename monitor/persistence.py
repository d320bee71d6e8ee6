"""Saves the monitor's charts, events and unresolved health problems, and restores them after a restart.

Tokens and login sessions are never saved.
"""

from __future__ import annotations

import json
from dataclasses import dataclass

from monitor import limits, silences
from monitor.alerts import notifications
from monitor.archive_summary import ArchiveSummary
from monitor.collector import Collector, LeaderInfo
from monitor.events import EventDetails, EventKind, EventLevel, MonitorEvent
from monitor.history import ChartSample, HistoryBucket
from monitor.store import MonitorStore
from vaultdb.health.findings import Finding, duration

SAMPLES, EVENTS, FINDINGS, LAST = "sample", "event", "finding", "last"
_FOREVER_MS = 100 * 365 * 24 * limits.HOUR_MS
KEPT_MS = {
    SAMPLES: limits.HISTORY_MS,
    EVENTS: limits.WEEK_MS,
    FINDINGS: _FOREVER_MS,
    LAST: _FOREVER_MS,
    notifications.KIND: _FOREVER_MS,
    silences.KIND: limits.HOUR_MS,  # counted from the end of the silence
    **{f"step {step_ms}": kept_ms for step_ms, kept_ms in limits.STEPS_MS},
}
"""The retention time of each kind of entry in the store."""


@dataclass(frozen=True, slots=True)
class LastObservation:
    """The time of the last saved poll, and the last known leader and state of the archive."""

    at_ms: int
    leader: LeaderInfo | None
    archive: ArchiveSummary | None = None


class StatePersister:
    """Loads the monitor's state from its SQLite file into a new `Collector`, and from then on saves every change to
    that state.
    """

    def __init__(self, store: MonitorStore, collector: Collector, now_ms: int) -> None:
        self._store = store
        self._collector = collector
        self._version = 0
        """The version of the monitor's state up to which all changes have been passed to the store."""
        last = next(iter(store.load(LAST, LastObservation)), None)
        collector.restore(store.load(SAMPLES, ChartSample), None if last is None else last.leader)
        collector.archive = None if last is None else last.archive
        # If the file cannot be opened now, it may be later. Numbering from `now_ms` keeps new events from overwriting
        # those in it.
        collector.events.restore(store.load(EVENTS, MonitorEvent), after=now_ms if store.fault else 0)
        collector.tracker.restore(store.load(FINDINGS, Finding), now_ms if last is None else last.at_ms)
        for step_ms, _ in limits.STEPS_MS:
            collector.history.restore(store.load(f"step {step_ms}", HistoryBucket))
        if last is not None and now_ms - last.at_ms > limits.SAVE_MS:
            away = duration((now_ms - last.at_ms) / 1000)
            collector.add_event(
                EventDetails(EventKind.MONITOR, EventLevel.INFO, f"The monitor restarted after being down for {away}")
            )
        if store.damage:
            text = "The monitor's history was damaged; the readable part was recovered"
            collector.add_event(EventDetails(EventKind.MONITOR, EventLevel.WARNING, text))
        if store.fault:
            text = f"The monitor cannot save its charts and events: {store.fault}"
            collector.add_event(EventDetails(EventKind.MONITOR, EventLevel.WARNING, text))

    def update(self, now_ms: int) -> None:
        """Pass new events, health problems and chart data to the store. Call it after every health evaluation."""
        collector, store = self._collector, self._store
        for event in collector.events.since(self._version):
            store.put(EVENTS, _event_key(event.number), event.at_ms, event)
            if event.number > limits.EVENTS_MAX:
                store.drop(EVENTS, _event_key(event.number - limits.EVENTS_MAX))
        for finding in collector.tracker.started:
            store.put(FINDINGS, json.dumps(finding.subject), now_ms, finding)
        for ended in collector.tracker.resolved:
            store.drop(FINDINGS, json.dumps(ended.finding.subject))
        if samples := collector.samples_since(self._version):
            for sample in samples:
                store.put(SAMPLES, f"{sample.at_ms:015}", sample.at_ms, sample, soon=False)
            for step in collector.history.newest():
                store.put(f"step {step.step_ms}", f"{step.at_ms:015}", step.at_ms, step, soon=False)
            store.put(LAST, "", now_ms, LastObservation(now_ms, collector.last_leader, collector.archive), soon=False)
        self._version = collector.version


def _event_key(number: int) -> str:
    return f"{number:012}"
