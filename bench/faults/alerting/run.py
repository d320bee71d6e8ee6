"""Runs the scenarios in order, and records which observer reports what, and when."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Any

from bench.faults.alerting.cluster import MonitoredCluster
from bench.faults.alerting.observers import ALL, WEBHOOK, Observation, Observers
from bench.faults.alerting.scenarios import FILLING_NODE, FULL_IN_S, SCENARIOS, Expectation, Scenario
from vaultdb.runtime.clock import NS_PER_S, deadline_after_ms, monotonic_ns, ms_until, sleep_ms, wall_ms

REPORTED_WITHIN_S = 10.0
QUIET_S = 45.0
_GRACE_S = 60.0
"""How long to keep waiting for a health report after its time limit has passed, so that a late report can be told from
a missing one.
"""
_POLL_MS = 200
_BEFORE_FILLING = ("upgrade", "quiet")
"""The scenarios that run before the disk of FILLING_NODE starts to be filled."""
_TABLE_HEADER = "| scenario | message | reported after | new leader after | end reported after |\n|---|---|---|---|---|"


@dataclass
class ScenarioResult:
    """The measurements of one scenario, which make one row of the printed table."""

    what: str
    message: str = ""
    reported_s: dict[str, float] = field(default_factory=dict)
    moved_s: float | None = None
    """The time until another node became leader, or None if that was not expected or did not happen."""
    ended_s: dict[str, float] = field(default_factory=dict)
    missed: list[str] = field(default_factory=list)
    """A message for each report that was missing or late."""
    false_alarms: list[str] = field(default_factory=list)
    """A message for each false or repeated alarm."""

    @property
    def violations(self) -> list[str]:
        return [*self.missed, *self.false_alarms]

    def __str__(self) -> str:
        named, ended = (
            ", ".join(f"{observer} {s:.0f} s" for observer, s in of.items()) for of in (self.reported_s, self.ended_s)
        )
        moved = "" if self.moved_s is None else f"{self.moved_s:.0f} s"
        return f"| {self.what} | {self.message} | {named} | {moved} | {ended} |"


class ScenarioRunner:
    """Runs fault scenarios on a cluster, and compares the health problems that are reported with those that each
    scenario expects.
    """

    def __init__(self, cluster: MonitoredCluster, within_s: float = REPORTED_WITHIN_S) -> None:
        """`within_s` is the default time limit within which the health command, the HTTP endpoint, the monitor and the
        webhook must all report a fault.
        """
        self._cluster = cluster
        self._within_s = within_s
        self._observers = Observers(cluster)
        self.always_allowed: list[str] = []
        """Patterns of messages that are correct in every scenario, such as the forecast for the filling disk."""

    def run(self, name: str) -> ScenarioResult:
        scenario, row = SCENARIOS[name], ScenarioResult(SCENARIOS[name].what)
        expectations: list[Expectation] = []
        alerts_before, event_before = len(self._cluster.receiver.alerts), self._events()[-1]["number"]
        self._observers.messages.clear()
        for expectation in scenario.run(self._cluster):
            self._check_expectation(expectation, row, is_first=not expectations)
            expectations.append(expectation)
        if expectations and (last := expectations[-1]).pattern:
            ended_ns = monotonic_ns()
            observations = self._observers.wait(last.pattern, last.observers, self._other(last), _GRACE_S, is_gone=True)
            row.ended_s = _seconds(observations, ended_ns)
            row.missed += [
                f"{observer} does not report the end" for observer in last.observers if observer not in observations
            ]
        self._settle()
        alerts = self._cluster.receiver.alerts[alerts_before:]
        messages = [alert.message for alert in alerts if alert.event == "begun"]
        messages += [one["text"] for one in self._events() if one["number"] > event_before and one["kind"] == "finding"]
        if any(not expectation.pattern for expectation in expectations):
            messages += self._observers.messages
        row.false_alarms += self._false_alarms(scenario, expectations, messages)
        expected = [expectation.pattern for expectation in expectations if expectation.pattern]
        subjects = [
            alert.subject for alert in alerts if alert.event == "begun" and _matches_any(alert.message, expected)
        ]
        row.false_alarms += [
            f"the webhook is notified more than once: {one}" for one in {*subjects} if subjects.count(one) > 1
        ]
        return row

    def _check_expectation(self, expectation: Expectation, row: ScenarioResult, *, is_first: bool) -> None:
        begun_ns, begun_ms = expectation.since_ns or monotonic_ns(), wall_ms()
        if not expectation.pattern:
            self._observers.wait("$^", ALL, expectation.node, expectation.within_s or 0)
            return
        # the webhook is notified only once
        by = [observer for observer in expectation.observers if is_first or observer != WEBHOOK]
        within_s = expectation.within_s or self._within_s
        observations = self._observers.wait(expectation.pattern, by, self._other(expectation), within_s + _GRACE_S)
        row.message = min(
            (one.message for one in observations.values()), key=len, default=row.message
        )  # the shortest message is the one without a suggested command
        row.reported_s = row.reported_s or _seconds(observations, begun_ns)
        row.missed += [f"{observer} does not report it" for observer in by if observer not in observations]
        row.missed += [
            f"{observer} reports it after {s:.0f} s"
            for observer, s in _seconds(observations, begun_ns).items()
            if s > within_s
        ]
        if expectation.moves_leader:
            row.moved_s = self._moved_s(f"node{expectation.node}", begun_ms)
            if row.moved_s is None or row.moved_s > within_s:
                row.missed.append("no other node leads" if row.moved_s is None else "another node leads late")

    def _moved_s(self, before: str, begun_ms: int) -> float | None:
        deadline_ns = deadline_after_ms(1000 * _GRACE_S)
        while ms_until(deadline_ns) > 0:
            for event in self._events():
                if event["kind"] == "leader" and event["at_ms"] > begun_ms and event["node"] != before:
                    return float(event["at_ms"] - begun_ms) / 1000
            sleep_ms(_POLL_MS)
        return None

    def _false_alarms(
        self, scenario: Scenario, expectations: Iterable[Expectation], messages: Iterable[str]
    ) -> list[str]:
        """Return a message for each report that the scenario neither expects nor allows."""
        right = [
            *self.always_allowed,
            *scenario.allowed,
            *(expectation.pattern for expectation in expectations if expectation.pattern),
        ]
        logs = [
            line
            for node in range(self._cluster.nodes)
            for line in (self._cluster.directory / f"node{node}.err").read_text("utf-8", "replace").splitlines()
        ]
        wrong = [one for one in messages if not _matches_any(one, right)]
        wrong += [one for one in (*self._observers.messages, *logs) if _matches_any(one, scenario.forbidden)]
        return [f"false alarm: {one}" for one in dict.fromkeys(wrong)]

    def _settle(self) -> None:
        """Wait until the monitor reports no more problems, so that they are not attributed to the next scenario."""
        deadline_ns = deadline_after_ms(1000 * _GRACE_S)
        while ms_until(deadline_ns) > 0:
            messages = [one["sentence"] for one in self._cluster.monitor_state()["findings"]]
            if not [
                one
                for one in (*messages, *self._cluster.receiver.current())
                if not _matches_any(one, self.always_allowed)
            ]:
                return
            sleep_ms(_POLL_MS)

    def _events(self) -> list[dict[str, Any]]:
        return list(self._cluster.monitor_state()["events"])

    def _other(self, expectation: Expectation) -> int:
        return (expectation.node + 1) % self._cluster.nodes


def _matches_any(message: str, patterns: Collection[str]) -> bool:
    return any(re.search(one, message) for one in patterns)


def _seconds(observations: dict[str, Observation], since_ns: int) -> dict[str, float]:
    return {observer: (one.at_ns - since_ns) / NS_PER_S for observer, one in observations.items()}


def run(names: Collection[str], within_s: float = REPORTED_WITHIN_S, quiet_s: float = QUIET_S) -> list[ScenarioResult]:
    """Run the named scenarios in order, and return their results. `upgrade`, if present, must be the first."""
    with MonitoredCluster(quiet_s=quiet_s, is_released="upgrade" in names) as cluster:
        runner, rows = ScenarioRunner(cluster, within_s), []
        print(_TABLE_HEADER, flush=True)
        for name in names:
            if "filling-disk" in names and name not in _BEFORE_FILLING and not cluster.filling_since_ns:
                cluster.fill(FILLING_NODE, FULL_IN_S)
                runner.always_allowed.append(f"The disk of node{FILLING_NODE} will be full in")
            rows.append(runner.run(name))
            print(rows[-1], *(f"WRONG: {one}" for one in rows[-1].violations), sep="\n", flush=True)
    return rows
