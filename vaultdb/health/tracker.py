"""Tracks findings (health problems) from one check to the next: how long each has lasted, and which have just started
or been resolved.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from vaultdb.health.findings import SEVERITIES, Finding, duration
from vaultdb.health.rules import availability, links, machines, members, standby

_REPORT_DELAY_MS = {
    availability.NO_LEADER: 2_000,
    availability.NO_QUORUM: 2_000,
    availability.QUORUM_AT_RISK: 5_000,
    links.BROKEN_LINK: 5_000,
    links.LINKS_AT_RISK: 5_000,
    members.DOWN: 5_000,
    members.SILENT: 5_000,
    members.UNREACHED: 5_000,
    members.NOT_SERVING: 5_000,
    members.BEHIND: 5_000,
    members.NEVER_JOINED: 5_000,
    standby.NO_SPARE: 60_000,
    standby.SPARE_DOWN: 60_000,
    standby.WEAK_VOTERS: 60_000,
}
"""How long a problem must last before it is reported, by its code. Without this delay, every election, restart or slow
reply would be reported.
"""
_SELF_REPORTED = {
    members.FLAPPING,
    machines.SLOW_DISK,
    machines.DISK_FULL,
    machines.DISK_FILLS,
    machines.BAD_LINK,
    machines.CLOCK_OFF,
    machines.CERTIFICATE,
}
"""The codes of the problems that are still shown while the affected node does not answer. The node reported them in its
own status, and they probably persist. Its other problems are hidden during that time, but do not count as resolved.
"""
_MEMBER_STATES = (
    {members.DOWN, members.SILENT, members.UNREACHED},
    {members.NO_REPORT},
    {members.REBUILD},
    {members.NOT_A_MEMBER, members.NOT_ADMITTED},
    {members.RECEIVING},
    {members.NOT_SERVING},
    {members.BEHIND},
)
"""The codes of the problems that a member can have, grouped and ordered from the worst to the mildest. The health rules
report only the worst one that applies.
"""
_STANDBY = {standby.NO_SPARE, standby.SPARE_DOWN, standby.WEAK_VOTERS}
_NEED_LEADER = {
    availability.QUORUM_AT_RISK,
    links.LINKS_AT_RISK,
    members.NOT_SERVING,
    members.BEHIND,
    members.NEVER_JOINED,
    machines.SLOW_WRITES,
    *_STANDBY,
}
_SUPERSEDES = {
    availability.NO_QUORUM: {availability.NO_LEADER, *_NEED_LEADER},
    availability.NO_LEADER: _NEED_LEADER,
    machines.DISK_FULL: {machines.DISK_FILLS},
    **{code: set().union(*_MEMBER_STATES[rank + 1 :]) for rank, codes in enumerate(_MEMBER_STATES) for code in codes},
}
"""Maps the code of a problem to the codes of the milder problems that it hides. The health rules do not report a milder
problem while the worse problem affects the whole cluster or the same node.
"""
RESOLVE_DELAY_MS = 5_000
"""How long a problem must have been absent before it counts as resolved."""


@dataclass(slots=True)
class _TrackedFinding:
    """A health problem, with the times at which it was first and last seen."""

    finding: Finding
    since_ms: int
    seen_ms: int
    announced: Finding | None = None
    """The problem as it was first reported to users, or None if it has not been reported yet."""
    is_restored: bool = False
    """True if the problem was loaded from an earlier run of the monitor and has not been seen since."""


@dataclass(frozen=True, slots=True)
class ResolvedFinding:
    """A health problem that has ended, and how long it lasted."""

    finding: Finding
    lasted_ms: int
    is_least: bool = False
    """True if `lasted_ms` is only a lower bound, because the problem ended while the monitor was not running."""

    @property
    def message(self) -> str:
        longer = " or more" if self.is_least else ""
        return f"Resolved after {duration(self.lasted_ms / 1000)}{longer}: {self.finding.what}"


class FindingTracker:
    """Follows health problems from one check to the next, to tell when each starts and ends.

    Problems are identified by `Finding.subject`. All times are from the caller's wall clock.
    """

    def __init__(self) -> None:
        self._tracked: dict[tuple[str, str, str], _TrackedFinding] = {}
        self.current: list[Finding] = []
        """The problems that exist now and have lasted long enough to be reported, each with `since_ms` set."""
        self.started: list[Finding] = []
        """The problems that the latest `update` reported for the first time."""
        self.resolved: list[ResolvedFinding] = []

    def restore(self, findings: Iterable[Finding], seen_ms: int) -> None:
        """Load the problems that an earlier run of the monitor had reported, and last saw at `seen_ms`."""
        for finding in findings:
            since_ms = seen_ms if finding.since_ms is None else finding.since_ms
            self._tracked[finding.subject] = _TrackedFinding(finding, since_ms, seen_ms, finding, is_restored=True)

    def is_tracked(self, finding: Finding) -> bool:
        return finding.subject in self._tracked

    def is_announced(self, finding: Finding) -> bool:
        """Return whether a problem in `current` has been reported as new, that is, has appeared in `started` now or
        earlier.
        """
        return self._tracked[finding.subject].announced is not None

    def update(
        self, found: Collection[Finding], now_ms: int, unresponsive: Collection[str] = (), *, is_complete: bool = True
    ) -> None:
        """Process the problems that a new health check has `found`, and set `current`, `started` and `resolved`.

        `unresponsive` names the nodes that did not answer. `is_complete` is false while some node's first answer is
        still awaited; problems that were restored from an earlier run are not resolved during that time.

        A problem is not resolved while a worse problem hides it, or while the nodes that could report it are
        unresponsive. A mild problem that follows a worse problem is not added to `started` until the worse problem has
        been resolved, because the mild problem is often just a stage of the recovery.
        """
        self.current, self.started, self.resolved = [], [], []
        subjects = {finding.subject for finding in found}
        worse = [
            tracked.finding
            for subject, tracked in self._tracked.items()
            if tracked.announced is not None
            and subject not in subjects
            and not _is_masked(tracked.finding, found, unresponsive)
        ]
        for finding in found:
            tracked = self._tracked.get(finding.subject)
            if tracked is None:
                tracked = self._tracked[finding.subject] = _TrackedFinding(finding, now_ms, now_ms)
            if finding.since_ms is not None:
                tracked.since_ms = min(tracked.since_ms, finding.since_ms)
            tracked.since_ms = min(tracked.since_ms, now_ms)  # the clock may have been set back
            tracked.finding, tracked.seen_ms = replace(finding, since_ms=tracked.since_ms), now_ms
            tracked.is_restored = False
            if now_ms - tracked.since_ms < _REPORT_DELAY_MS.get(finding.code, 0):
                continue
            self.current.append(tracked.finding)
            if tracked.announced is None and not any(_supersedes(one, finding) for one in worse):
                tracked.announced = tracked.finding
                self.started.append(tracked.finding)
        for subject, tracked in list(self._tracked.items()):
            if tracked.seen_ms == now_ms or (tracked.is_restored and not is_complete):
                continue
            if tracked.announced is not None and _is_masked(tracked.finding, found, unresponsive):
                tracked.seen_ms = now_ms
                if tracked.finding.node in unresponsive and tracked.finding.code in _SELF_REPORTED:
                    self.current.append(tracked.finding)
                continue
            if tracked.announced is None or now_ms - tracked.seen_ms >= RESOLVE_DELAY_MS:
                del self._tracked[subject]
                if tracked.announced is not None:
                    lasted_ms = max(0, tracked.seen_ms - tracked.since_ms)
                    self.resolved.append(ResolvedFinding(tracked.announced, lasted_ms, tracked.is_restored))
        self.current.sort(key=lambda finding: SEVERITIES.index(finding.severity))


def _supersedes(worse: Finding, milder: Finding) -> bool:
    return milder.code in _SUPERSEDES.get(worse.code, ()) and worse.node in ("", milder.node)


def _is_masked(finding: Finding, found: Collection[Finding], unresponsive: Collection[str]) -> bool:
    """Return whether a problem that is missing from `found` may still exist, because the health rules could not have
    seen it. That is so if a worse problem hides it, or if a node that would show it did not answer.
    """
    if any(one.code == availability.NO_TOKEN or _supersedes(one, finding) for one in found):
        return True
    if finding.code in _MEMBER_STATES[0] | _MEMBER_STATES[1]:  # these findings are about the missing status itself
        return False
    if finding.code in _STANDBY:  # these come from the leader's status
        return False
    return any(name in unresponsive for name in (finding.node, *finding.witnesses))
