"""Health rules for the archive. They report when it lags behind the log, when a base backup is overdue, when a restore
check is overdue or has failed, and when the archive has a gap.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial

from vaultdb.health.findings import Finding, Severity
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.health.rules.machines import approximate_duration
from vaultdb.health.status_model import ArchiveInfo

ARCHIVE_LAG = "archive_lag"
ARCHIVE_BASE = "archive_base"
ARCHIVE_CHECK = "archive_check"
ARCHIVE_GAP = "archive_gap"

_SILENT_MS = 10_000
"""The time without a report after which the archiver counts as absent."""
_GRACE_MS = 600_000
"""A base backup or a restore check is overdue after twice its configured interval plus this time. The extra time
prevents false alarms if the interval is short.
"""
_GAP_SHOWN_MS = 24 * 3_600_000
_REPORT_DELAY_MS = 1_000
"""A margin for the time that a report spends in transit, which its lag does not include."""
_TIME_MS_MAX = 10**14
"""A bound on the times that `datetime` can format."""


def newest_info(cluster: ClusterObservation) -> tuple[ArchiveInfo, NodeObservation] | None:
    """Return the most recent information about the archive, and the node that provided it.

    Of the nodes that still hear from an archiver, that is the one with the least lag. If no node has heard from one, it
    is the node that has waited longest for a report. Return None if the cluster has no archive.
    """
    found = [(info, node) for node in cluster.nodes if node.status is not None and (info := node.status.archive)]
    if reported := [one for one in found if one[0].report is not None]:
        return min(reported, key=lambda one: (_is_silent(one[0]), one[0].lag_ms))
    return max(found, key=lambda one: one[0].lag_ms, default=None)


def restorable_ms(cluster: ClusterObservation) -> int | None:
    """Return the wall-clock time up to which the archive has all writes, or None if that is unknown."""
    if (newest := newest_info(cluster)) is None:
        return None
    info, node = newest
    if info.report is None or not info.report.base_ms or info.report.gap_ms > info.report.base_ms:
        return None
    return max(0, _now_ms(cluster, node) - info.lag_ms - _REPORT_DELAY_MS)


def with_restorable_time(cluster: ClusterObservation, effect: str) -> str:
    """Add to the effect of a finding how far the archive reaches, if the cluster has one."""
    if newest_info(cluster) is None:
        return effect
    if (time_ms := restorable_ms(cluster)) is None or time_ms > _TIME_MS_MAX:
        return f"{effect}; `vaultdb archive list` shows what can be restored"
    time = datetime.fromtimestamp(time_ms // 1000, UTC)
    return f"{effect}; the archive has all writes up to {time:%Y-%m-%dT%H:%M:%SZ}"


def archive(cluster: ClusterObservation) -> Iterator[Finding]:
    if (newest := newest_info(cluster)) is None:
        return
    info, node = newest
    report, now_ms = info.report, _now_ms(cluster, node)
    finding = partial(Finding, severity=Severity.WARNING, has_duration=False, witnesses=(node.name,))
    if info.lag_ms > info.lag_max_ms:
        if report is not None and cluster.leader is None:
            why = "the archiver cannot work while the cluster has no leader"
        elif report is None or _is_silent(info):
            why = "no archiver is connected to the nodes; start `vaultdb archive`, or see its log"
        else:
            why = report.log_fault or report.base_fault or "the archiver is catching up, or taking a base backup"
        what = f"The archive is {approximate_duration(info.lag_ms / 1000)} behind"
        effect = with_restorable_time(cluster, "if the cluster is lost, so are the newest writes")
        yield finding(code=ARCHIVE_LAG, what=what, why=why, effect=effect)
    if report is None:
        return
    age_ms = now_ms - (report.base_ms or report.active_since_ms)
    if age_ms > 2 * report.base_interval_ms + _GRACE_MS:
        what = f"The archive has had no new base backup for {approximate_duration(age_ms / 1000)}"
        yield finding(code=ARCHIVE_BASE, what=what, why=report.base_fault or "", effect="a restore takes longer")
    age_ms = now_ms - (report.check_ms or report.active_since_ms)
    effect = "it may be impossible to restore"
    if age_ms > 2 * report.check_interval_ms + _GRACE_MS:
        what = f"The archive has not passed a restore check for {approximate_duration(age_ms / 1000)}"
        yield finding(code=ARCHIVE_CHECK, what=what, why=report.check_fault or "", effect=effect)
    elif report.check_fault:
        what = "The archive's last restore check failed"
        yield finding(code=ARCHIVE_CHECK, what=what, why=report.check_fault, effect=effect)
    if report.gap_ms and now_ms - report.gap_ms < _GAP_SHOWN_MS:
        what = f"The archive has a gap that ended {approximate_duration(max(0, now_ms - report.gap_ms) / 1000)} ago"
        why = "the archiver was down for longer than the log was kept, or part of the archive is missing or damaged"
        yield finding(
            code=ARCHIVE_GAP, what=what, why=why, effect="the cluster cannot be restored to a time within the gap"
        )


def _is_silent(info: ArchiveInfo) -> bool:
    return (info.silent_ms or 0) > _SILENT_MS


def _now_ms(cluster: ClusterObservation, node: NodeObservation) -> int:
    return (node.status and node.status.time_ms) or cluster.now_ms
