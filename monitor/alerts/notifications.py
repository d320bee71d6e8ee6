"""Records which findings (health problems) each receiver has been notified of.

The records survive a restart of the monitor, so that it still reports the end of earlier problems and sends no alert
twice.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from monitor.alerts.message import AlertEvent, AlertMessage
from monitor.store import MonitorStore
from vaultdb.health.findings import Finding
from vaultdb.health.tracker import FindingTracker, ResolvedFinding
from vaultdb.runtime.clock import wall_ms

KIND = "told"
"""The name under which the monitor's SQLite file groups the notification records. It is part of the file format."""


@dataclass(frozen=True, slots=True)
class NotificationRecord:
    """Records that a receiver was, or is about to be, alerted to a health problem. It is deleted once the end of the
    problem has been reported too.

    The field names are part of the monitor's file format.
    """

    receiver: str
    finding: Finding
    has_arrived: bool = False
    ended: ResolvedFinding | None = None


def load(
    store: MonitorStore, tracker: FindingTracker, successors: Mapping[str, Sequence[str]] | None = None
) -> list[NotificationRecord]:
    """Load the records of which alerts each receiver got in the monitor's previous run.

    A recorded problem that `tracker` does not know is marked as resolved, because it may have ended while its receiver
    was not configured. `successors` maps a former receiver to the receivers that take over its records.
    """
    entries = []
    for entry in store.load(KIND, NotificationRecord):
        if successors is None or entry.receiver not in successors:
            entries.append(entry)
            continue
        for successor in successors[entry.receiver]:
            entries.append(replace(entry, receiver=successor))
            store.put(KIND, _key(successor, entry.finding), wall_ms(), entries[-1])
        store.drop(KIND, _key(entry.receiver, entry.finding))
    return [
        entry
        if entry.ended is not None or tracker.is_tracked(entry.finding)
        else replace(entry, ended=ResolvedFinding(entry.finding, 0, is_least=True))
        for entry in entries
    ]


class NotificationLog:
    """Remembers which health problems one receiver has been alerted to. Only the monitor's event loop may use it."""

    def __init__(self, receiver: str, store: MonitorStore, entries: Iterable[NotificationRecord] = ()) -> None:
        """`receiver` is the receiver's id, which must stay the same when other receivers are added or removed.
        `entries` are the records of the previous run; those of other receivers are ignored.
        """
        self._receiver = receiver
        self._store = store
        self._entries = {entry.finding.subject: entry for entry in entries if entry.receiver == receiver}

    @property
    def unsent_resolutions(self) -> list[ResolvedFinding]:
        """The problems that have ended, but whose end has not been reported to the receiver yet."""
        return [entry.ended for entry in self._entries.values() if entry.ended is not None]

    def is_notified(self, finding: Finding) -> bool:
        entry = self._entries.get(finding.subject)
        return entry is not None and entry.ended is None

    def mark_notified(self, finding: Finding) -> None:
        """Record that an alert about this health problem has been queued."""
        previous = self._entries.get(finding.subject)  # exists if its resolution is still undelivered
        self._save(
            NotificationRecord(self._receiver, finding, has_arrived=previous is not None and previous.has_arrived)
        )

    def mark_resolved(self, ended: ResolvedFinding) -> None:
        self._save(replace(self._entries[ended.finding.subject], ended=ended))

    def record_outcome(self, message: AlertMessage, *, has_arrived: bool) -> None:
        """Record that the message was delivered, or was dropped for good."""
        for item in message.items:
            entry = self._entries.get(item.finding.subject)
            if entry is None:
                continue
            if message.event is AlertEvent.BEGUN:
                self._save(replace(entry, has_arrived=entry.has_arrived or has_arrived))
            elif entry.ended is not None:
                del self._entries[item.finding.subject]
                self._store.drop(KIND, _key(self._receiver, item.finding))

    def _save(self, entry: NotificationRecord) -> None:
        """Keep the record in memory, and also on disk if the alert has reached the receiver."""
        self._entries[entry.finding.subject] = entry
        if entry.has_arrived:
            self._store.put(KIND, _key(self._receiver, entry.finding), wall_ms(), entry)


def _key(receiver: str, finding: Finding) -> str:
    return json.dumps([receiver, *finding.subject])
