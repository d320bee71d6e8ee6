"""Health rules for the archive. They report when it lags behind the log, when a base backup is overdue, when a restore
check is overdue or has failed, and when the archive has a gap.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from vaultdb.health.findings import Finding, Severity
from vaultdb.health.node_status import ArchiveInfo
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.health.rules.machines import approximate_duration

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


def newest_info(cluster: ClusterObservation) -> tuple[ArchiveInfo, NodeObservation] | None:
    """Return the most recent information about the archive, and the node that provided it.

    That is the node that heard from the archiver most recently. If no node has heard from the archiver, it is the node
    that has waited longest for a report. Return None if the cluster has no archive.
    """
    found = [(info, node) for node in cluster.nodes if node.status is not None and (info := node.status.archive)]
    return min(found, key=lambda one: (one[0].report is None, one[0].silent_ms, -one[0].lag_ms), default=None)


def archive(cluster: ClusterObservation) -> Iterator[Finding]:
    if (newest := newest_info(cluster)) is None:
        return
    info, node = newest
    report, now_ms = info.report, (node.status and node.status.time_ms) or cluster.now_ms
    finding = partial(Finding, severity=Severity.WARNING, has_duration=False, witnesses=(node.name,))
    if info.lag_ms > info.lag_max_ms:
        if report is not None and cluster.leader is None:
            why = "the archiver cannot work while the cluster has no leader"
        elif report is None or info.silent_ms > _SILENT_MS:
            why = "no archiver reports to the nodes; start `vaultdb archive`, or see its log"
        else:
            why = report.log_fault or report.base_fault or "the archiver is catching up, or taking a base"
        what = f"The archive is {approximate_duration(info.lag_ms / 1000)} behind"
        yield finding(code=ARCHIVE_LAG, what=what, why=why, effect="if the cluster is lost, so are the newest writes")
    if report is None:
        return
    age_ms = now_ms - (report.base_ms or report.active_since_ms)
    if age_ms > 2 * report.base_interval_ms + _GRACE_MS:
        what = f"The archive has had no new base for {approximate_duration(age_ms / 1000)}"
        yield finding(code=ARCHIVE_BASE, what=what, why=report.base_fault, effect="a restore takes longer")
    age_ms = now_ms - (report.check_ms or report.active_since_ms)
    effect = "it may be impossible to restore"
    if age_ms > 2 * report.check_interval_ms + _GRACE_MS:
        what = f"The archive has passed no restore check for {approximate_duration(age_ms / 1000)}"
        yield finding(code=ARCHIVE_CHECK, what=what, why=report.check_fault, effect=effect)
    elif report.check_fault:
        what = "The archive's last restore check failed"
        yield finding(code=ARCHIVE_CHECK, what=what, why=report.check_fault, effect=effect)
    if report.gap_ms and now_ms - report.gap_ms < _GAP_SHOWN_MS:
        what = f"The archive has a gap that ended {approximate_duration(max(0, now_ms - report.gap_ms) / 1000)} ago"
        why = "the archiver was away for longer than the log was kept, or a piece of the archive is damaged"
        yield finding(code=ARCHIVE_GAP, what=what, why=why, effect="the times in the gap cannot be restored")
