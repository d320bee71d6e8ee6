"""The content of an alert: one or more findings (health problems) that have started or been resolved."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from vaultdb.health.findings import Finding, Severity
from vaultdb.health.tracker import ResolvedFinding


class AlertEvent(StrEnum):
    BEGUN = "begun"
    ENDED = "ended"
    TEST = "test"


@dataclass(frozen=True, slots=True)
class AlertItem:
    """One health problem in an alert message."""

    finding: Finding
    ended: ResolvedFinding | None = None
    """The record of how the problem ended, or None if it still exists."""

    def line(self, now_ms: int) -> str:
        text = f"{self.finding.severity}: {self.finding.text(now_ms)}" if self.ended is None else self.ended.message
        return " ".join(text.split())

    def to_json(self, now_ms: int) -> dict[str, Any]:
        """Return the health problem in the format of GET /cluster/health, with the additional field `lasted_ms`."""
        if self.ended is None:
            return self.finding.to_json(now_ms) | {"lasted_ms": None}
        over = {"sentence": self.ended.message, "command": None, "host": None, "lasted_ms": self.ended.lasted_ms}
        return self.finding.to_json(now_ms) | over


@dataclass(frozen=True, slots=True)
class AlertMessage:
    """An alert about health problems that started together or were resolved together, the most severe first."""

    event: AlertEvent
    cluster: str
    at_ms: int
    items: tuple[AlertItem, ...]

    @property
    def headline(self) -> str:
        resolved = "resolved: " if self.event is AlertEvent.ENDED else ""
        more = f" (and {len(self.items) - 1} more)" if len(self.items) > 1 else ""
        return " ".join(f"{self.cluster}: {resolved}{self.items[0].finding.what}{more}".split())

    @property
    def lines(self) -> list[str]:
        return [item.line(self.at_ms) for item in self.items]

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.at_ms / 1000, UTC)


def sample_message(cluster: str, now_ms: int) -> AlertMessage:
    """Return the message that `vaultdb monitor --test-alert` sends."""
    finding = Finding(code="test", severity=Severity.INFO, what="This is a test of the alerts; nothing is wrong")
    return AlertMessage(AlertEvent.TEST, cluster, now_ms, (AlertItem(finding),))
