"""Remembers findings between judgments: since when each holds, and which have begun and ended."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from vaultdb.health.findings import SEVERITIES, Finding, duration
from vaultdb.health.rules import availability, machines, members

_REPORT_DELAY_MS = {
    availability.NO_LEADER: 2_000,
    availability.NO_QUORUM: 2_000,
    availability.QUORUM_AT_RISK: 5_000,
    members.DOWN: 5_000,
    members.SILENT: 5_000,
    members.UNREACHED: 5_000,
    members.NOT_SERVING: 5_000,
    members.BEHIND: 5_000,
}
"""A finding that ends sooner is not told: an election, a restart or a slow answer would bring one each time."""
_SELF_REPORTED = {
    members.FLAPPING,
    machines.SLOW_DISK,
    machines.DISK_FULL,
    machines.DISK_FILLS,
    machines.BAD_LINK,
    machines.CLOCK_OFF,
    machines.CERTIFICATE,
}
"""These findings are still shown while their node is silent. Its other findings stay open without being shown."""
_MEMBER_STATES = (
    {members.DOWN, members.SILENT, members.UNREACHED},
    {members.NO_REPORT},
    {members.REBUILD},
    {members.NOT_A_MEMBER, members.NOT_ADMITTED},
    {members.RECEIVING},
    {members.NOT_SERVING},
    {members.BEHIND},
)
"""The states of a member, the worst first. The rules report only the first one that applies."""
_NEED_LEADER = {availability.QUORUM_AT_RISK, members.NOT_SERVING, members.BEHIND, machines.SLOW_WRITES}
_SUPERSEDES = {
    availability.NO_QUORUM: {availability.NO_LEADER, *_NEED_LEADER},
    availability.NO_LEADER: _NEED_LEADER,
    machines.DISK_FULL: {machines.DISK_FILLS},
    **{code: set().union(*_MEMBER_STATES[rank + 1 :]) for rank, codes in enumerate(_MEMBER_STATES) for code in codes},
}
"""For each code, the milder ones that cannot be found while it holds for the cluster or for the same node."""
RESOLVE_DELAY_MS = 5_000
"""A finding that is found again within this time has not ended."""


@dataclass(slots=True)
class _TrackedFinding:
    finding: Finding
    since_ms: int
    seen_ms: int
    announced: Finding | None = None
    """As it was when it began, in the words that people have read."""
    is_restored: bool = False
    """An earlier observer saw it last."""


@dataclass(frozen=True, slots=True)
class ResolvedFinding:
    finding: Finding
    lasted_ms: int
    is_least: bool = False
    """It ended while nobody watched, so it may have lasted longer."""

    @property
    def message(self) -> str:
        longer = " or more" if self.is_least else ""
        return f"Resolved after {duration(self.lasted_ms / 1000)}{longer}: {self.finding.what}"


class FindingTracker:
    """Has one episode for each subject. Times are the observer's wall clock."""

    def __init__(self) -> None:
        self._tracked: dict[tuple[str, str, str], _TrackedFinding] = {}
        self.current: list[Finding] = []
        """The findings that hold now and have held for long enough, each with the time since when."""
        self.started: list[Finding] = []
        """Those that the last judgment brought."""
        self.resolved: list[ResolvedFinding] = []

    def restore(self, findings: Iterable[Finding], seen_ms: int) -> None:
        """Go on from what an earlier observer has told, and saw last at `seen_ms`."""
        for finding in findings:
            since_ms = seen_ms if finding.since_ms is None else finding.since_ms
            self._tracked[finding.subject] = _TrackedFinding(finding, since_ms, seen_ms, finding, is_restored=True)

    def is_tracked(self, finding: Finding) -> bool:
        return finding.subject in self._tracked

    def is_announced(self, finding: Finding) -> bool:
        """Return whether a current finding has been among `started`."""
        return self._tracked[finding.subject].announced is not None

    def update(
        self, found: Collection[Finding], now_ms: int, unresponsive: Collection[str] = (), *, is_complete: bool = True
    ) -> None:
        """Take the findings of a new judgment. `unresponsive`: the nodes that did not answer. Unless it `is_complete`,
        what an earlier observer saw has not ended.

        A finding does not end while a worse one replaces it, or while the nodes that could report it are silent. A new
        one does not begin until a worse one that it follows has ended, because it is often only a step of the recovery.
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
    """Return whether a finding that was not found may hold all the same."""
    if any(one.code == availability.NO_TOKEN or _supersedes(one, finding) for one in found):
        return True
    if finding.code in _MEMBER_STATES[0] | _MEMBER_STATES[1]:  # these are about the silence itself
        return False
    return any(name in unresponsive for name in (finding.node, *finding.witnesses))
