"""The monitor's bounded event log, and the events that follow from comparing two statuses of a node."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from monitor import limits
from vaultdb.health.node_status import NodeStatus
from vaultdb.health.status_model import ProcessStatus

SUPERVISOR = "supervisor"
FIRST_VERSION = 1
"""The first version number of the monitor's state. Chart samples and events that are restored from the previous run get
this version.
"""


class EventLevel(StrEnum):
    INFO = "info"
    GOOD = "good"
    WARNING = "warning"
    CRITICAL = "critical"


class EventKind(StrEnum):
    FINDING = "finding"
    """A health problem has started."""
    RESOLVED = "resolved"
    """A health problem has been resolved."""
    LEADER = "leader"
    RESTART = "restart"
    ROLE = "role"
    MEMBERS = "members"
    MONITOR = "monitor"
    """An event about the monitor itself, such as its restart or the silencing of alerts."""


@dataclass(frozen=True, slots=True)
class EventDetails:
    """The content of an event, before the log gives it a number and a time."""

    kind: EventKind
    level: EventLevel
    text: str
    node: str | None = None
    term: int | None = None


@dataclass(frozen=True, slots=True)
class MonitorEvent:
    """An entry of the event log. It is stored as JSON, so the field names are part of the monitor's file format."""

    version: int
    """The version of the monitor's state (`Collector.version`) in which the event first appeared."""
    number: int
    at_ms: int
    """The time at which the event was noticed, by the monitor's wall clock."""
    news: EventDetails


class EventLog:
    """Keeps the latest `limits.EVENTS_MAX` events, and discards older ones."""

    def __init__(self) -> None:
        self._events: deque[MonitorEvent] = deque(maxlen=limits.EVENTS_MAX)
        self._count = 0

    def restore(self, events: Iterable[MonitorEvent], *, after: int = 0) -> None:
        """Load the events of the previous run. New events get numbers that are higher than those of the loaded events,
        and higher than `after`.
        """
        for event in events:
            self._count = event.number
            self._events.append(replace(event, version=FIRST_VERSION))
        self._count = max(self._count, after)

    def add(self, details: EventDetails, *, version: int, at_ms: int) -> None:
        self._count += 1
        self._events.append(MonitorEvent(version, self._count, at_ms, details))

    def since(self, version: int) -> list[MonitorEvent]:
        """Return the events that were added after this `version` of the monitor's state, the oldest first."""
        return [event for event in self._events if event.version > version]


def changes_between(
    name: str, before: NodeStatus, after: NodeStatus, previous: Mapping[str, ProcessStatus]
) -> Iterator[EventDetails]:
    """Yield the events for restarts and role changes of the node `name` between two of its statuses.

    `previous` maps each process name to the last report in which that process was running, and so had a pid. New
    leaders are not reported here, but by `Collector`.
    """
    yield from _restarts(name, previous, after)
    if before.leads and not after.leads and after.consensus_serves:
        yield EventDetails(
            EventKind.ROLE, EventLevel.INFO, f"{name} stepped down and is now a {after.role}", name, after.term
        )
    if after.role is not None and "candidate" in after.role and after.role != before.role:
        yield EventDetails(
            EventKind.ROLE, EventLevel.INFO, f"{name} is standing for election as {after.role}", name, after.term
        )


def _restarts(name: str, previous: Mapping[str, ProcessStatus], after: NodeStatus) -> Iterator[EventDetails]:
    """Yield an event for each process whose pid or creation time has changed, or a single event if the whole node
    restarted.
    """
    running = [process for process in after.processes if process.pid is not None and process.name in previous]
    restarted = [(previous[new.name], new) for new in running if previous[new.name].identity != new.identity]
    supervisor_too = any(new.name == SUPERVISOR for _, new in restarted)
    counts_kept_low = all((new.restarts or 0) <= (old.restarts or 0) for old, new in restarted)
    if supervisor_too or (len(restarted) == len(running) > 1 and counts_kept_low):
        # The supervisor keeps the restart counters, so they grow when it restarts a process, and reset when it restarts
        # itself.
        yield EventDetails(EventKind.RESTART, EventLevel.WARNING, f"{name} was restarted, with all its processes", name)
        return
    for old, new in restarted:
        reason = f" ({new.last_exit})" if new.last_exit else ""
        count = "" if new.restarts is None else f", restart {new.restarts}"
        text = f"{name}: {new.name} restarted{reason}, pid {old.pid} → {new.pid}{count}"
        yield EventDetails(EventKind.RESTART, EventLevel.WARNING, text, name)
