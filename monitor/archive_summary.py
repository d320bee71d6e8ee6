"""The state of the archive. It is remembered during an outage, when the operator needs it and no node may know it."""

from __future__ import annotations

from dataclasses import dataclass, replace

from vaultdb.health.observations import ClusterObservation
from vaultdb.health.rules import archive


@dataclass(frozen=True, slots=True)
class ArchiveSummary:
    """A time is None if it is unknown or its event has never happened."""

    lag_ms: int
    restorable_ms: int | None
    owner: str | None
    timeline: str | None
    base_ms: int | None
    check_ms: int | None
    gap_ms: int | None


def summarize(cluster: ClusterObservation, previous: ArchiveSummary | None) -> ArchiveSummary | None:
    """Return the current summary, or None if the cluster has no archive."""
    info, _ = archive.newest_info(cluster) or (None, None)
    if previous is not None and cluster.leader is None and (info is None or info.report is None):
        if previous.restorable_ms is None:
            return previous
        return replace(previous, lag_ms=max(0, cluster.now_ms - previous.restorable_ms))
    if info is None:
        return None
    names = ("owner", "timeline", "base_ms", "check_ms", "gap_ms")
    reported = {name: getattr(info.report, name, None) or None for name in names}
    return ArchiveSummary(info.lag_ms, archive.restorable_ms(cluster), **reported)
