"""Tests of tracking findings across evaluations, with a fake clock."""

from __future__ import annotations

from dataclasses import replace

from vaultdb.health.findings import Finding, Severity
from vaultdb.health.rules.availability import NO_LEADER
from vaultdb.health.tracker import RESOLVE_DELAY_MS, FindingTracker

FULL = Finding(code="disk_full", severity=Severity.CRITICAL, what="The disk is full", node="node1")
LEADERLESS = Finding(code=NO_LEADER, severity=Severity.CRITICAL, what="There is no leader")


def test_a_finding_begins_once_and_ends_once() -> None:
    tracker = FindingTracker()
    tracker.update([FULL], 1_000)
    assert [one.since_ms for one in tracker.started] == [1_000]
    tracker.update([FULL], 9_000)
    assert (tracker.started, [one.since_ms for one in tracker.current]) == ([], [1_000])
    tracker.update([], 9_500)
    assert (tracker.current, tracker.resolved) == ([], [])
    tracker.update([], 9_000 + RESOLVE_DELAY_MS)
    assert [(one.finding.what, one.lasted_ms) for one in tracker.resolved] == [("The disk is full", 8_000)]
    tracker.update([], 99_000)
    assert tracker.resolved == []


def test_a_resolved_finding_keeps_its_original_wording() -> None:
    """Planted bug: the resolution quotes the latest value, and so reports a disk that takes 0 ms per sync."""
    tracker = FindingTracker()
    for now_ms, what in ((1_000, "takes 300 ms"), (2_000, "takes 0 ms")):
        tracker.update([replace(FULL, what=what)], now_ms)
    tracker.update([], 9_000)
    assert [one.message for one in tracker.resolved] == ["Resolved after 1s: takes 300 ms"]


def test_a_flapping_condition_is_one_finding() -> None:
    """Planted bug: a new alert after each short gap."""
    tracker = FindingTracker()
    begun = ended = 0
    for now_ms in range(0, 100_000, 1_000):
        tracker.update([FULL] if now_ms % 3_000 else [], now_ms)
        begun, ended = begun + len(tracker.started), ended + len(tracker.resolved)
    assert (begun, ended) == (1, 0)


def test_an_unresponsive_node_is_not_treated_as_recovered() -> None:
    """Planted bug: a node that is killed repeatedly causes an alert for each start and each exit."""
    tracker = FindingTracker()
    often = Finding(code="flapping", severity=Severity.WARNING, what="node1 was started 3 times", node="node1")
    down = Finding(code="node_down", severity=Severity.CRITICAL, what="node1 is down", node="node1", since_ms=0)
    tracker.update([often], 10_000)
    for now_ms in (20_000, 30_000):
        tracker.update([down], now_ms, {"node1"})
        assert tracker.current == [replace(down, since_ms=0), replace(often, since_ms=10_000)]
        assert tracker.resolved == []
    tracker.update([], 40_000, {"node2"})
    assert {one.finding.code for one in tracker.resolved} == {"flapping", "node_down"}


def test_an_election_is_not_a_finding() -> None:
    tracker = FindingTracker()
    tracker.update([LEADERLESS], 0)
    tracker.update([LEADERLESS], 1_000)
    tracker.update([], 2_000)
    tracker.update([LEADERLESS], 3_000)
    assert (tracker.started, tracker.current) == ([], [])
    tracker.update([LEADERLESS], 5_000)
    assert [one.since_ms for one in tracker.started] == [3_000]


def test_a_clock_that_is_set_back_hides_nothing() -> None:
    tracker = FindingTracker()
    tracker.update([LEADERLESS], 10_000_000)
    tracker.update([LEADERLESS], 10_002_000)
    assert tracker.current
    for now_ms in (1_000_000, 1_002_000):
        tracker.update([LEADERLESS], now_ms)
    assert [one.since_ms for one in tracker.current] == [1_000_000]


def test_a_future_event_has_no_duration() -> None:
    """Planted bug: showing a duration for a future event, as in "ends in 5 days (for 54s)"."""
    tracker = FindingTracker()
    ends = Finding(code="certificate", severity=Severity.WARNING, what="It ends in 5 days", has_duration=False)
    for now_ms in (1_000, 90_000):
        tracker.update([ends, FULL], now_ms)
    assert [one.message(90_000) for one in tracker.current] == ["The disk is full (for 1m29s)", "It ends in 5 days"]


def test_a_start_time_reported_by_a_node_takes_precedence() -> None:
    """A monitor that has just started still reports the full duration."""
    tracker = FindingTracker()
    reported = Finding(code=NO_LEADER, severity=Severity.CRITICAL, what="There is no leader", since_ms=1_000)
    tracker.update([reported], 60_000)
    assert [one.since_ms for one in tracker.started] == [1_000]
