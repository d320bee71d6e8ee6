"""Serves the committed log to the archiver, and keeps the archiver's last progress report.

The active archiver reports to every node about once a second. The report is kept in memory only. A node that is
configured with an archive but has no report yet keeps as much of the log as `log.retain_bytes` allows. A node that is
not configured with an archive forgets a report after an hour, since the archiver may have been retired.
"""

from __future__ import annotations

from typing import Any

from vaultdb import limits
from vaultdb.config import BackupSettings
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.storage_stream import payload_of
from vaultdb.raft.node import RaftNode
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

READ_LOG = "read_log"
REPORT = "archiver_report"
_FORGET_NS = 3_600 * NS_PER_S


def read_log(raft: RaftNode, log: WriteAheadLog, after: int, last: int) -> list[bytes] | None:
    """Return the payloads of the committed entries in (after, last], or of only the first of these entries if there are
    too many for one reply. Return None if the entry that follows `after` has been deleted from the log.
    """
    if after >= last:
        return []
    if after < log.base_index:
        return None
    entries = raft.entries(after + 1, limits.LOG_READ_BYTES_MAX)
    return [payload_of(entry) for entry in entries[: min(last - after, limits.LOG_READ_ENTRIES_MAX)]]


class ArchiverState:
    """What this node knows about the archiver."""

    def __init__(self, settings: BackupSettings) -> None:
        self._settings = settings
        self._report: dict[str, Any] | None = None
        self._reported_ns = self._now_ns = 0
        self._complete_ns: int | None = None
        """The time up to which the archive is known to contain all writes. Until the archiver reports its lag, this is
        the time at which the node started.
        """

    def update(self, now_ns: int) -> None:
        self._now_ns = now_ns
        if self._complete_ns is None:
            self._complete_ns = now_ns
        if not self._settings.archive and now_ns > self._reported_ns + _FORGET_NS:
            self._report = None

    def on_report(self, report: dict[str, Any], now_ns: int) -> None:
        """Store the archiver's progress report, which the api process has validated. Its `lag_ms` is None if the
        archiver does not know yet how far behind it is.
        """
        self._report, self._reported_ns = dict(report), now_ns
        if (lag_ms := self._report.pop("lag_ms")) is not None:
            self._complete_ns = now_ns - lag_ms * NS_PER_MS

    @property
    def archived_index(self) -> int | None:
        """The log index up to which entries have been archived. It is 0 if an archive is configured but the archiver
        has not reported yet, and None if there is no archiver.
        """
        if self._report is None:
            return 0 if self._settings.archive else None
        return int(self._report["index"])

    def status(self) -> dict[str, Any] | None:
        if self.archived_index is None or self._complete_ns is None:
            return None
        return {
            "lag_ms": max(0, self._now_ns - self._complete_ns) // NS_PER_MS,
            "lag_max_ms": self._settings.lag_max_ms,
            "silent_ms": self._report and max(0, self._now_ns - self._reported_ns) // NS_PER_MS,
            "report": self._report,
        }
