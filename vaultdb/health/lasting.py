"""Remembers findings between judgments: since when each holds, and which have begun and ended."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from vaultdb.health import availability, machines, members
from vaultdb.health.findings import SEVERITIES, Finding, duration

_PATIENCE_MS = {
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
_TOLD_BY_NODE = {
    members.FLAPPING,
    machines.SLOW_DISK,
    machines.DISK_FULL,
    machines.DISK_FILLS,
    machines.BAD_LINK,
    machines.CLOCK_OFF,
    machines.CERTIFICATE,
}
"""These findings are still shown while their node is silent. Its other findings stay open without being shown."""
_OF_MEMBER = (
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
_REPLACES = {
    availability.NO_QUORUM: {availability.NO_LEADER, *_NEED_LEADER},
    availability.NO_LEADER: _NEED_LEADER,
    machines.DISK_FULL: {machines.DISK_FILLS},
    **{code: set().union(*_OF_MEMBER[rank + 1 :]) for rank, codes in enumerate(_OF_MEMBER) for code in codes},
}
"""For each code, the milder ones that cannot be found while it holds for the cluster or for the same node."""
CALM_MS = 5_000
"""A finding that is found again within this time has not ended."""


@dataclass(slots=True)
class _Episode:
    finding: Finding
    since_ms: int
    seen_ms: int
    told: Finding | None = None
    """As it was when it began, in the words that people have read."""
    is_remembered: bool = False
    """An earlier observer saw it last."""


@dataclass(frozen=True, slots=True)
class Ended:
    finding: Finding
    lasted_ms: int
    is_least: bool = False
    """It ended while nobody watched, so it may have lasted longer."""

    @property
    def sentence(self) -> str:
        longer = " or more" if self.is_least else ""
        return f"Resolved after {duration(self.lasted_ms / 1000)}{longer}: {self.finding.what}"


class Lasting:
    """Has one episode for each subject. Times are the observer's wall clock."""

    def __init__(self) -> None:
        self._episodes: dict[tuple[str, str, str], _Episode] = {}
        self.current: list[Finding] = []
        """The findings that hold now and have held for long enough, each with the time since when."""
        self.begun: list[Finding] = []
        """Those that the last judgment brought."""
        self.ended: list[Ended] = []

    def remember(self, findings: Iterable[Finding], seen_ms: int) -> None:
        """Go on from what an earlier observer has told, and saw last at `seen_ms`."""
        for finding in findings:
            since_ms = seen_ms if finding.since_ms is None else finding.since_ms
            self._episodes[finding.subject] = _Episode(finding, since_ms, seen_ms, finding, is_remembered=True)

    def knows(self, finding: Finding) -> bool:
        return finding.subject in self._episodes

    def is_announced(self, finding: Finding) -> bool:
        """Return whether a current finding has been among `begun`."""
        return self._episodes[finding.subject].told is not None

    def follow(
        self, found: Collection[Finding], now_ms: int, silent: Collection[str] = (), *, is_complete: bool = True
    ) -> None:
        """Take the findings of a new judgment. `silent`: the nodes that did not answer. Unless it `is_complete`, what
        an earlier observer saw has not ended.

        A finding does not end while a worse one replaces it, or while the nodes that could report it are silent. A new
        one does not begin until a worse one that it follows has ended, because it is often only a step of the recovery.
        """
        self.current, self.begun, self.ended = [], [], []
        subjects = {finding.subject for finding in found}
        worse = [
            episode.finding
            for subject, episode in self._episodes.items()
            if episode.told is not None and subject not in subjects and not _is_hidden(episode.finding, found, silent)
        ]
        for finding in found:
            episode = self._episodes.get(finding.subject)
            if episode is None:
                episode = self._episodes[finding.subject] = _Episode(finding, now_ms, now_ms)
            if finding.since_ms is not None:
                episode.since_ms = min(episode.since_ms, finding.since_ms)
            episode.since_ms = min(episode.since_ms, now_ms)  # the clock may have been set back
            episode.finding, episode.seen_ms = replace(finding, since_ms=episode.since_ms), now_ms
            episode.is_remembered = False
            if now_ms - episode.since_ms < _PATIENCE_MS.get(finding.code, 0):
                continue
            self.current.append(episode.finding)
            if episode.told is None and not any(_replaces(one, finding) for one in worse):
                episode.told = episode.finding
                self.begun.append(episode.finding)
        for subject, episode in list(self._episodes.items()):
            if episode.seen_ms == now_ms or (episode.is_remembered and not is_complete):
                continue
            if episode.told is not None and _is_hidden(episode.finding, found, silent):
                episode.seen_ms = now_ms
                if episode.finding.node in silent and episode.finding.code in _TOLD_BY_NODE:
                    self.current.append(episode.finding)
                continue
            if episode.told is None or now_ms - episode.seen_ms >= CALM_MS:
                del self._episodes[subject]
                if episode.told is not None:
                    lasted_ms = max(0, episode.seen_ms - episode.since_ms)
                    self.ended.append(Ended(episode.told, lasted_ms, episode.is_remembered))
        self.current.sort(key=lambda finding: SEVERITIES.index(finding.severity))


def _replaces(worse: Finding, milder: Finding) -> bool:
    return milder.code in _REPLACES.get(worse.code, ()) and worse.node in ("", milder.node)


def _is_hidden(finding: Finding, found: Collection[Finding], silent: Collection[str]) -> bool:
    """Return whether a finding that was not found may hold all the same."""
    if any(one.code == availability.NO_TOKEN or _replaces(one, finding) for one in found):
        return True
    if finding.code in _OF_MEMBER[0] | _OF_MEMBER[1]:  # these are about the silence itself
        return False
    return any(name in silent for name in (finding.node, *finding.witnesses))
