"""Decides which findings (health problems) one receiver is notified of, and batches them into messages. The caller
passes in the time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from monitor import limits
from monitor.alerts.message import AlertEvent, AlertItem, AlertMessage
from monitor.alerts.notifications import NotificationLog
from vaultdb.health.findings import SEVERITIES, Finding, Severity
from vaultdb.health.rules import members
from vaultdb.health.tracker import FindingTracker
from vaultdb.runtime.clock import NS_PER_MS

_PRIVATE_REASONS = (members.PROCESS,)
"""The codes of health problems whose cause (`Finding.why`) is left out of alerts. A process's exit message may quote a
key, which must not leave the cluster.
"""


class AlertBatcher:
    """Collects the alerts for one receiver. Each health problem is reported once when it starts or becomes severe
    enough, and once when it is resolved.
    """

    def __init__(self, cluster: str, severity: Severity, log: NotificationLog) -> None:
        """`severity` is the lowest severity that the receiver is notified of."""
        self._cluster = cluster
        self._severities = SEVERITIES[: SEVERITIES.index(severity) + 1]
        self._log = log
        self._items: dict[AlertEvent, list[AlertItem]] = {
            AlertEvent.BEGUN: [],
            AlertEvent.ENDED: [AlertItem(ended.finding, ended) for ended in log.unsent_resolutions],
        }
        self._due_ns: int | None = None
        """When the collected alerts are to be sent, or None if none are waiting."""

    def update(
        self,
        tracker: FindingTracker,
        now_ns: int,
        now_ms: int,
        is_silenced: Callable[[Finding], bool] = lambda _: False,
    ) -> None:
        """Queue alerts for the health problems that have started or been resolved. If an operator has silenced a
        problem, its alert is queued when the silence ends, provided that the problem still exists.
        """
        for finding in tracker.current:
            if finding.severity not in self._severities or self._log.is_notified(finding):
                continue
            if not tracker.is_announced(finding):
                continue
            if self._cancel_resolution(finding):
                self._log.mark_notified(_redacted(finding))
            elif not is_silenced(finding):
                redacted = _redacted(finding)
                self._log.mark_notified(redacted)
                self._items[AlertEvent.BEGUN].append(AlertItem(redacted))
        for ended in tracker.resolved:
            if self._log.is_notified(ended.finding):
                self._log.mark_resolved(ended)
                self._items[AlertEvent.ENDED].append(AlertItem(ended.finding, ended))
        if not any(self._items.values()):
            self._due_ns = None
        elif self._due_ns is None:
            newest_ms = max((item.finding.since_ms or 0 for item in self._items[AlertEvent.BEGUN]), default=0)
            more_to_come_ms = limits.ALERTS_TOGETHER_MS - max(0, now_ms - newest_ms)
            least_ms = limits.ALERTS_GATHER_MS if self._items[AlertEvent.BEGUN] else limits.ALERTS_GATHER_ENDS_MS
            self._due_ns = now_ns + max(least_ms, more_to_come_ms) * NS_PER_MS

    def _cancel_resolution(self, finding: Finding) -> bool:
        """Cancel the queued "resolved" alert for a problem that has come back, and return whether there was one. The
        receiver then sees a single uninterrupted problem.
        """
        ends = self._items[AlertEvent.ENDED]
        self._items[AlertEvent.ENDED] = [item for item in ends if item.finding.subject != finding.subject]
        return len(self._items[AlertEvent.ENDED]) < len(ends)

    def due(self, now_ns: int, now_ms: int) -> list[AlertMessage]:
        """Return the pending messages if their batching delay has passed, and otherwise an empty list."""
        return [] if self._due_ns is None or now_ns < self._due_ns else self.flush(now_ms)

    def flush(self, now_ms: int) -> list[AlertMessage]:
        """Return the pending messages now, without waiting for the batching delay."""
        messages = []
        for event, items in self._items.items():
            if items:
                items.sort(key=lambda item: SEVERITIES.index(item.finding.severity))
                messages.append(AlertMessage(event, self._cluster, now_ms, tuple(items)))
        self._items = {AlertEvent.BEGUN: [], AlertEvent.ENDED: []}
        self._due_ns = None
        return messages


def _redacted(finding: Finding) -> Finding:
    return replace(finding, why="") if finding.code in _PRIVATE_REASONS else finding
