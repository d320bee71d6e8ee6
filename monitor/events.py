"""Events in words: the bounded list of them, and the differences between two statuses of one node."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from monitor import limits
from vaultdb.health.node_status import NodeStatus, ProcessInfo

SUPERVISOR = "supervisor"
FIRST_VERSION = 1
"""Of the collector; in it appears what an earlier monitor saw."""


class EventLevel(StrEnum):
    INFO = "info"
    GOOD = "good"
    WARNING = "warning"
    CRITICAL = "critical"


class EventKind(StrEnum):
    FINDING = "finding"
    """The judge of health has found something."""
    RESOLVED = "resolved"
    """It is over."""
    LEADER = "leader"
    RESTART = "restart"
    ROLE = "role"
    MEMBERS = "members"
    MONITOR = "monitor"
    """It concerns the monitor itself."""


@dataclass(frozen=True, slots=True)
class EventDetails:
    """An event that has not been given its place in the list."""

    kind: EventKind
    level: EventLevel
    text: str
    node: str | None = None
    term: int | None = None


@dataclass(frozen=True, slots=True)
class MonitorEvent:
    version: int
    """The collector's version in which it first appeared."""
    number: int
    at_ms: int
    """Wall clock of the monitor when it was noticed."""
    news: EventDetails


class EventLog:
    """The latest `limits.EVENTS_MAX` events; the oldest go first."""

    def __init__(self) -> None:
        self._events: deque[MonitorEvent] = deque(maxlen=limits.EVENTS_MAX)
        self._count = 0

    def restore(self, events: Iterable[MonitorEvent], *, after: int = 0) -> None:
        """Go on from those of an earlier monitor. New ones get numbers above theirs and above `after`."""
        for event in events:
            self._count = event.number
            self._events.append(replace(event, version=FIRST_VERSION))
        self._count = max(self._count, after)

    def add(self, news: EventDetails, *, version: int, at_ms: int) -> None:
        self._count += 1
        self._events.append(MonitorEvent(version, self._count, at_ms, news))

    def since(self, version: int) -> list[MonitorEvent]:
        """Events that appeared after `version`, oldest first."""
        return [event for event in self._events if event.version > version]


def changes_between(
    name: str, before: NodeStatus, after: NodeStatus, previous: Mapping[str, ProcessInfo]
) -> Iterator[EventDetails]:
    """Changes on node `name` between two of its answers, leadership of the cluster aside.

    `previous`: of each process the last description that had a pid; a process that is down just now has none.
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


def _restarts(name: str, previous: Mapping[str, ProcessInfo], after: NodeStatus) -> Iterator[EventDetails]:
    """Processes are told apart by pid and creation time. A whole node started anew is one event."""
    running = [process for process in after.processes if process.pid is not None and process.name in previous]
    restarted = [(previous[new.name], new) for new in running if previous[new.name].identity != new.identity]
    supervisor_too = any(new.name == SUPERVISOR for _, new in restarted)
    counts_kept_low = all((new.restarts or 0) <= (old.restarts or 0) for old, new in restarted)
    if supervisor_too or (len(restarted) == len(running) > 1 and counts_kept_low):
        # The restart counters live in the supervisor: they grow when it restarts a process, and fall when it is new.
        yield EventDetails(EventKind.RESTART, EventLevel.WARNING, f"{name} was restarted, with all its processes", name)
        return
    for old, new in restarted:
        reason = f" ({new.last_exit})" if new.last_exit else ""
        count = "" if new.restarts is None else f", restart {new.restarts}"
        text = f"{name}: {new.name} restarted{reason}, pid {old.pid} → {new.pid}{count}"
        yield EventDetails(EventKind.RESTART, EventLevel.WARNING, text, name)
