"""Silences: maintenance windows in which no alerts are sent about one node, or about anything."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from monitor.events import EventDetails, EventKind, EventLevel
from monitor.store import MonitorStore
from vaultdb.health.findings import Finding, duration
from vaultdb.health.observations import ClusterObservation
from vaultdb.health.rules import availability, machines
from vaultdb.runtime.logs import logger

KIND = "silence"


@dataclass(frozen=True, slots=True)
class Silence:
    node: str
    """The name of the silenced node, or empty if all alerts are silenced."""
    until_ms: int
    reason: str = ""
    by: str = ""
    """The name of the token that created the silence, or empty if the cluster requires no tokens."""

    @property
    def subject(self) -> str:
        return f"about {self.node}" if self.node else "of any kind"

    def message(self, now_ms: int) -> str:
        until = datetime.fromtimestamp(self.until_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M UTC")
        left = duration(max(0, self.until_ms - now_ms) / 1000)
        return f"No alerts {self.subject} are sent until {until} (for {left}){self.reason and f': {self.reason}'}"

    def to_json(self, now_ms: int) -> dict[str, Any]:
        return {
            "node": self.node or None,
            "until_ms": self.until_ms,
            "reason": self.reason or None,
            "by": self.by or None,
            "sentence": self.message(now_ms),
        }


class Silences:
    """The active silences: at most one for each node, and one for all alerts.

    They survive a restart of the monitor. Only the event loop may use this object.
    """

    def __init__(self, store: MonitorStore) -> None:
        self._store = store
        self._log = logger("alerts")
        self._by_node = {silence.node: silence for silence in store.load(KIND, Silence)}
        self.pending_events: list[EventDetails] = []
        """Events for the event log, which the polling loop removes from this list."""

    @property
    def current(self) -> list[Silence]:
        return sorted(self._by_node.values(), key=lambda silence: silence.node)

    def begin(self, silence: Silence, now_ms: int) -> None:
        """Start a silence, replacing any other for the same node."""
        self._by_node[silence.node] = silence
        self._store.put(KIND, silence.node, silence.until_ms, silence)
        self._announce(silence.message(now_ms), silence)

    def end(self, node: str) -> bool:
        """End the silence for `node`, and return whether there was one."""
        silence = self._by_node.pop(node, None)
        if silence is None:
            return False
        self._store.drop(KIND, node)
        self._announce(f"Alerts {silence.subject} are no longer silenced", silence)
        return True

    def expire(self, now_ms: int) -> None:
        """End the silences whose time has passed."""
        for silence in self.current:
            if silence.until_ms <= now_ms:
                self.end(silence.node)

    def covers(self, finding: Finding, cluster: ClusterObservation) -> bool:
        """Return whether an active silence (maintenance window) suppresses alerts about this health problem."""
        return "" in self._by_node or any(names <= self._by_node.keys() for names in _affected_nodes(finding, cluster))

    def _announce(self, text: str, silence: Silence) -> None:
        self._log.info(text, node=silence.node or None, until_ms=silence.until_ms, by=silence.by or None)
        self.pending_events.append(EventDetails(EventKind.MONITOR, EventLevel.INFO, text, silence.node or None))


def _affected_nodes(finding: Finding, cluster: ClusterObservation) -> list[set[str]]:
    """Return the groups of nodes that a health problem can be attributed to. Its alerts are suppressed if every node in
    one of the groups is silenced.
    """
    if finding.code == availability.QUORUM_AT_RISK:
        missing = {cluster.name_of(node_id) for node_id in cluster.voters - cluster.reachable_voters}
        return [missing] if missing else []
    ends = (finding.node, finding.part if finding.code == machines.BAD_LINK else "")
    return [{name} for name in ends if name]
