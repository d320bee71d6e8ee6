"""A message to a receiver: one or more findings that began or ended."""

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
    """One finding of a message."""

    finding: Finding
    ended: ResolvedFinding | None = None
    """None: it holds."""

    def line(self, now_ms: int) -> str:
        text = f"{self.finding.severity}: {self.finding.text(now_ms)}" if self.ended is None else self.ended.message
        return " ".join(text.split())

    def to_json(self, now_ms: int) -> dict[str, Any]:
        """As in GET /cluster/health, and how long it lasted."""
        if self.ended is None:
            return self.finding.to_json(now_ms) | {"lasted_ms": None}
        over = {"sentence": self.ended.message, "command": None, "host": None, "lasted_ms": self.ended.lasted_ms}
        return self.finding.to_json(now_ms) | over


@dataclass(frozen=True, slots=True)
class AlertMessage:
    """Findings that began together, or that ended together; the worst first."""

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
    """For people who want to know whether messages arrive."""
    finding = Finding(code="test", severity=Severity.INFO, what="This is a test of the alerts; nothing is wrong")
    return AlertMessage(AlertEvent.TEST, cluster, now_ms, (AlertItem(finding),))
