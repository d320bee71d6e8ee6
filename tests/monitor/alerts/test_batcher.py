"""Tests of which findings a receiver is notified of, and how they are batched."""

from __future__ import annotations

import json
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from monitor import limits
from monitor.alerts import notifications
from monitor.alerts.batcher import AlertBatcher
from monitor.alerts.message import AlertEvent, AlertMessage
from monitor.store import MonitorStore
from tests.monitor.alerts.messages import NOW_MS, finding
from vaultdb.health.findings import Finding, Severity
from vaultdb.health.rules import availability, members
from vaultdb.health.tracker import FindingTracker
from vaultdb.runtime.clock import NS_PER_MS

BAD = finding("disk_full", Severity.CRITICAL)
DOWN = finding("node_down")
MILD = finding("receiving_snapshot", Severity.INFO)


class BatchingMonitor:
    """A simulated monitor that evaluates findings once a second. Messages are delivered unless `is_away` is set."""

    directory = Path()

    def __init__(self, severity: Severity = Severity.WARNING) -> None:
        self._severity = severity
        self._directory = Path(tempfile.mkdtemp(dir=self.directory))
        self.receiver = "one"
        self.is_away = False
        self.is_silenced = False
        self.now_ms = 0
        self._begin()

    def _begin(self, *found: Finding) -> None:
        self.tracker = FindingTracker()
        self.tracker.restore(found, NOW_MS + self.now_ms)
        self.store = MonitorStore(self._directory, {notifications.KIND: limits.WEEK_MS})
        self.ledger = notifications.NotificationLog(
            self.receiver, self.store, notifications.load(self.store, self.tracker)
        )
        self.digest = AlertBatcher("production", self._severity, self.ledger)

    def restart(self, *found: Finding) -> None:
        """Simulate a restart after SIGKILL, which loses unsent messages. The given findings were open before it."""
        self.store.close()
        self._begin(*found)

    def see(self, *found: Finding, seconds: int = 1) -> list[tuple[AlertEvent, list[str]]]:
        """Report these findings for a while, and return the event and the codes of each message that is sent."""
        sent: list[AlertMessage] = []
        for _ in range(seconds):
            self.now_ms += 1_000
            self.tracker.update([replace(one, since_ms=None) for one in found], NOW_MS + self.now_ms)
            now_ms = NOW_MS + self.now_ms
            self.digest.update(self.tracker, self.now_ms * NS_PER_MS, now_ms, lambda _: self.is_silenced)
            for message in self.digest.due(self.now_ms * NS_PER_MS, NOW_MS + self.now_ms):
                sent.append(message)
                if not self.is_away:
                    self.ledger.record_outcome(message, has_arrived=True)
        return [(message.event, [item.finding.code for item in message.items]) for message in sent]


@pytest.fixture(autouse=True)
def _file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BatchingMonitor, "directory", tmp_path)


def test_findings_that_begin_or_end_together_are_one_message() -> None:
    """Promise: one message is sent when the findings begin, and one when they end. Planted bug: a separate message is
    sent for each finding.
    """
    monitor = BatchingMonitor()
    assert monitor.see(DOWN) == []
    assert monitor.see(DOWN, BAD, seconds=20) == [(AlertEvent.BEGUN, ["disk_full", "node_down"])]
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["disk_full", "node_down"])]


def test_a_later_finding_is_another_message() -> None:
    monitor = BatchingMonitor()
    assert monitor.see(DOWN, seconds=10) == [(AlertEvent.BEGUN, ["node_down"])]
    assert monitor.see(DOWN, BAD, seconds=10) == [(AlertEvent.BEGUN, ["disk_full"])]
    assert monitor.see(DOWN, seconds=20) == [(AlertEvent.ENDED, ["disk_full"])]


def test_a_finding_below_the_severity_threshold_is_not_sent() -> None:
    monitor = BatchingMonitor(Severity.CRITICAL)
    assert monitor.see(DOWN, MILD, seconds=10) == []
    assert monitor.see(seconds=20) == []
    assert BatchingMonitor(Severity.INFO).see(MILD, seconds=10) == [(AlertEvent.BEGUN, ["receiving_snapshot"])]


def test_a_finding_is_sent_when_it_becomes_severe() -> None:
    """For example, a certificate that is about to expire later expires. Planted bug: only findings that have just begun
    are considered.
    """
    monitor = BatchingMonitor(Severity.CRITICAL)
    assert monitor.see(finding("certificate"), seconds=10) == []
    assert monitor.see(finding("certificate", Severity.CRITICAL), seconds=10) == [(AlertEvent.BEGUN, ["certificate"])]
    assert monitor.see(finding("certificate"), seconds=10) == []
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["certificate"])]


def test_alerts_omit_the_error_message_of_a_crashed_process() -> None:
    """The error message of a crashed process may contain a key, so alerts omit it. Planted bug: the alert contains the
    full finding, as shown on the monitor's page.
    """
    monitor = BatchingMonitor()
    words = replace(finding(members.PROCESS), why="KeyError: 'customers/ann'", since_ms=None)
    monitor.tracker.update([words], NOW_MS)
    monitor.digest.update(monitor.tracker, 0, NOW_MS)
    (message,) = monitor.digest.flush(NOW_MS)
    assert "node3 is <down> & out" in message.lines[0]
    assert "ann" not in json.dumps([message.lines, [item.to_json(NOW_MS) for item in message.items]])


def test_findings_caused_by_one_fault_are_one_message() -> None:
    """Findings with one cause share a message, although the health evaluation reports some of them later. Planted bug:
    all messages are delayed by the same amount.
    """
    monitor = BatchingMonitor()
    lost = finding(availability.NO_QUORUM, Severity.CRITICAL)
    assert monitor.see(lost, DOWN, seconds=10) == [(AlertEvent.BEGUN, ["no_quorum", "node_down"])]


def test_quorum_loss_resolves_nothing_and_recovery_triggers_no_alert() -> None:
    at_risk = finding(availability.QUORUM_AT_RISK, node="")
    lost = finding(availability.NO_QUORUM, Severity.CRITICAL, node="")
    electing = finding(availability.NO_LEADER, Severity.CRITICAL, node="")
    monitor = BatchingMonitor()
    assert monitor.see(at_risk, seconds=20) == [(AlertEvent.BEGUN, ["quorum_at_risk"])]
    assert monitor.see(lost, seconds=20) == [(AlertEvent.BEGUN, ["no_quorum"])]
    assert monitor.see(electing, seconds=4) == []
    assert monitor.see(at_risk, seconds=20) == [(AlertEvent.ENDED, ["no_quorum"])]
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["quorum_at_risk"])]


def test_a_short_finding_is_sent_with_its_resolution() -> None:
    monitor = BatchingMonitor()
    assert monitor.see(BAD) == []
    assert monitor.see(seconds=20) == [(AlertEvent.BEGUN, ["disk_full"]), (AlertEvent.ENDED, ["disk_full"])]


def test_a_restart_resolves_ended_findings_and_does_not_resend_open_ones() -> None:
    """Planted bug: an incident stays open forever because the monitor that opened it has been restarted."""
    monitor = BatchingMonitor()
    assert monitor.see(DOWN, BAD, seconds=20) == [(AlertEvent.BEGUN, ["disk_full", "node_down"])]
    monitor.restart(DOWN, BAD)
    assert monitor.see(DOWN, seconds=20) == [(AlertEvent.ENDED, ["disk_full"])]
    monitor.restart(DOWN)
    assert monitor.see(DOWN, seconds=20) == []


def test_a_message_undelivered_before_a_restart_is_sent_afterwards() -> None:
    """Planted bug: a notification that was only queued counts as delivered."""
    monitor = BatchingMonitor()
    monitor.is_away = True
    assert monitor.see(DOWN, seconds=10) == [(AlertEvent.BEGUN, ["node_down"])]
    monitor.restart(DOWN)
    monitor.is_away = False
    assert monitor.see(DOWN, seconds=10) == [(AlertEvent.BEGUN, ["node_down"])]
    monitor.is_away = True
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["node_down"])]
    monitor.restart()
    monitor.is_away = False
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["node_down"])]
    monitor.restart()
    assert monitor.see(seconds=20) == []


def test_a_finding_that_recurs_before_its_resolution_arrives_stays_open() -> None:
    """The resolution never reached the receiver, so it has a single incident, which is closed once."""
    monitor = BatchingMonitor()
    monitor.see(DOWN, seconds=10)
    monitor.is_away = True
    monitor.see(seconds=20)
    monitor.see(DOWN, seconds=20)
    monitor.restart(DOWN)
    monitor.is_away = False
    assert monitor.see(DOWN, seconds=20) == []
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["node_down"])]


def test_a_finding_that_recurs_before_its_resolution_is_sent_stays_open() -> None:
    """Planted bug: the resolution is sent last, and closes the incident although the fault persists."""
    monitor = BatchingMonitor()
    monitor.see(BAD, seconds=10)
    assert monitor.see(seconds=6) == []
    assert monitor.see(BAD, seconds=20) == []
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["disk_full"])]


def test_a_pending_resolution_is_cancelled_when_the_finding_recurs() -> None:
    monitor = BatchingMonitor()
    monitor.see(DOWN, seconds=10)
    monitor.is_away = True
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["node_down"])]
    monitor.restart()
    monitor.is_away = False
    assert monitor.see(BAD, DOWN, seconds=20) == [(AlertEvent.BEGUN, ["disk_full"])]
    assert monitor.see(BAD, seconds=20) == [(AlertEvent.ENDED, ["node_down"])]


def test_a_re_added_receiver_is_notified_of_the_next_outage() -> None:
    """Planted bug: an earlier notification suppresses the new one, although its finding ended in the meantime."""
    monitor = BatchingMonitor()
    monitor.see(DOWN, seconds=10)
    monitor.receiver = "another"
    monitor.restart(DOWN)
    monitor.see(seconds=20)
    monitor.receiver = "one"
    monitor.restart()
    assert monitor.see(seconds=20) == [(AlertEvent.ENDED, ["node_down"])]
    assert monitor.see(DOWN, seconds=20) == [(AlertEvent.BEGUN, ["node_down"])]


def test_a_silenced_finding_is_sent_after_the_silence_if_still_open() -> None:
    """A silence does not suppress the resolution of an earlier alert, because its incident would stay open."""
    monitor = BatchingMonitor()
    monitor.see(DOWN, seconds=10)
    monitor.is_silenced = True
    assert monitor.see(BAD, seconds=20) == [(AlertEvent.ENDED, ["node_down"])]
    assert monitor.see(BAD, DOWN, seconds=20) == []
    assert monitor.see(BAD, seconds=20) == []
    monitor.is_silenced = False
    assert monitor.see(BAD, seconds=10) == [(AlertEvent.BEGUN, ["disk_full"])]
