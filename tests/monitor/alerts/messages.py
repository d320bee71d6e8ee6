"""Builders of sample findings and alert messages."""

from __future__ import annotations

from monitor.alerts.message import AlertEvent, AlertItem, AlertMessage
from vaultdb.health.findings import Finding, Remedy, Severity
from vaultdb.health.tracker import ResolvedFinding

NOW_MS = 1_798_700_000_000


def finding(code: str = "node_down", severity: Severity = Severity.WARNING, node: str = "node3") -> Finding:
    return Finding(
        code=code,
        severity=severity,
        what=f"{node} is <down> & out",
        why="connection refused",
        node=node,
        since_ms=NOW_MS - 5_000,
        remedy=Remedy("sudo systemctl restart vaultdb", "vault3"),
    )


def begun(*findings: Finding) -> AlertMessage:
    return AlertMessage(AlertEvent.BEGUN, "production", NOW_MS, tuple(map(AlertItem, findings or [finding()])))


def ended(*findings: Finding) -> AlertMessage:
    items = tuple(AlertItem(one, ResolvedFinding(one, 205_000)) for one in findings or [finding()])
    return AlertMessage(AlertEvent.ENDED, "production", NOW_MS, items)
