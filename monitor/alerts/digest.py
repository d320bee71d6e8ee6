"""Decides what one receiver is told, and when. Pure: times are passed in."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from monitor import limits
from monitor.alerts.ledger import Ledger
from monitor.alerts.message import Event, Item, Message
from vaultdb.clock import NS_PER_MS
from vaultdb.health import members
from vaultdb.health.findings import SEVERITIES, Finding, Severity
from vaultdb.health.lasting import Lasting

_PRIVATE_REASONS = (members.PROCESS,)
"""The last words of a process may quote a key, which must not leave the cluster."""


class Digest:
    """Tells of each finding once when it begins, or becomes severe enough, and once when it ends."""

    def __init__(self, cluster: str, severity: Severity, ledger: Ledger) -> None:
        """`severity`: of the least severe findings that are told."""
        self._cluster = cluster
        self._told_severities = SEVERITIES[: SEVERITIES.index(severity) + 1]
        self._ledger = ledger
        self._items: dict[Event, list[Item]] = {
            Event.BEGUN: [],
            Event.ENDED: [Item(ended.finding, ended) for ended in ledger.owed],
        }
        self._due_ns: int | None = None
        """When the items are sent; None while there are none."""

    def follow(
        self, lasting: Lasting, now_ns: int, now_ms: int, is_silenced: Callable[[Finding], bool] = lambda _: False
    ) -> None:
        """Take a new judgment. What is silenced is told later, if it still holds then."""
        for finding in lasting.current:
            if finding.severity not in self._told_severities or self._ledger.is_told(finding):
                continue
            if not lasting.is_announced(finding):
                continue
            if self._takes_back_end(finding):
                self._ledger.tell(_for_others(finding))
            elif not is_silenced(finding):
                told = _for_others(finding)
                self._ledger.tell(told)
                self._items[Event.BEGUN].append(Item(told))
        for ended in lasting.ended:
            if self._ledger.is_told(ended.finding):
                self._ledger.end(ended)
                self._items[Event.ENDED].append(Item(ended.finding, ended))
        if not any(self._items.values()):
            self._due_ns = None
        elif self._due_ns is None:
            newest_ms = max((item.finding.since_ms or 0 for item in self._items[Event.BEGUN]), default=0)
            more_to_come_ms = limits.ALERTS_TOGETHER_MS - max(0, now_ms - newest_ms)
            least_ms = limits.ALERTS_GATHER_MS if self._items[Event.BEGUN] else limits.ALERTS_GATHER_ENDS_MS
            self._due_ns = now_ns + max(least_ms, more_to_come_ms) * NS_PER_MS

    def _takes_back_end(self, finding: Finding) -> bool:
        """Whether its end was still to be sent. For the receiver, the finding has never ended."""
        ends = self._items[Event.ENDED]
        self._items[Event.ENDED] = [item for item in ends if item.finding.subject != finding.subject]
        return len(self._items[Event.ENDED]) < len(ends)

    def due(self, now_ns: int, now_ms: int) -> list[Message]:
        """The messages to send now."""
        return [] if self._due_ns is None or now_ns < self._due_ns else self.rest(now_ms)

    def rest(self, now_ms: int) -> list[Message]:
        """The same without waiting for more findings."""
        messages = []
        for event, items in self._items.items():
            if items:
                items.sort(key=lambda item: SEVERITIES.index(item.finding.severity))
                messages.append(Message(event, self._cluster, now_ms, tuple(items)))
        self._items = {Event.BEGUN: [], Event.ENDED: []}
        self._due_ns = None
        return messages


def _for_others(finding: Finding) -> Finding:
    return replace(finding, why="") if finding.code in _PRIVATE_REASONS else finding
