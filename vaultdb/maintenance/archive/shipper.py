"""Copies the committed log from the cluster to a timeline."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Protocol

import msgpack

from vaultdb import limits
from vaultdb.config import BackupSettings
from vaultdb.errors import Compacted, CorruptData, Lost, Unavailable
from vaultdb.kv import commands
from vaultdb.maintenance.archive import format as fmt
from vaultdb.maintenance.archive.format import Position, Segment
from vaultdb.maintenance.archive.reader import latest
from vaultdb.maintenance.archive.source import LogPage
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime import clock
from vaultdb.runtime.logs import logger

SEGMENT_BYTES = 4 * limits.MIB
"""The size at which a segment is uploaded although more entries are waiting."""
_IDLE_AFTER_MS = 60_000
"""The time without a write after which the cluster counts as idle."""
_IDLE_INTERVAL_MS_MAX = 20_000
_KEEPALIVES = (commands.LEASE_KEEP, commands.SESSION_KEEP)


class LogSource(Protocol):
    def read_log(self, after: int | None) -> LogPage: ...


def idle_interval_ms(settings: BackupSettings) -> int:
    """Return the interval at which the archiver accesses the archive of an idle cluster."""
    return min(_IDLE_INTERVAL_MS_MAX, settings.lag_max_ms // 3)


class LogShipper:
    """Uploads one segment at a time. Other threads may read its attributes."""

    def __init__(
        self, source: LogSource, timeline: TimelineWriter, renew: Callable[[], object], idle_ms: int = 0
    ) -> None:
        """Create a shipper that copies log entries from the cluster `source` to the archive `timeline`. Calling `renew`
        renews the lease that makes this archiver the active one. The log of an idle cluster, which has only
        keepalives, is uploaded every `idle_ms`.
        """
        self._source = source
        self._timeline = timeline
        self._renew = renew
        self.position: Position | None = None
        """The end of the archived log, or None until the archive has been read."""
        self.complete_ms: int | None = None
        """The wall-clock time up to which the log is archived, if that is known."""
        self.cluster_id: str | None = None
        self.skips = 0
        """How many times `position` has jumped over log entries that could not be archived. Nothing after such a gap
        can be restored without a new base backup.
        """
        self.is_interrupted = False
        """Set by the caller after a failure, so that the next upload first checks that the cluster's log still
        continues the archived log. The cluster may have been restarted from older disks meanwhile.
        """
        self.awaited_index = 0
        """Set by a thread that waits for this entry, so that it is uploaded at once even if the cluster is idle."""
        self._last: Segment | None = None
        self._idle_ms = idle_ms
        self._idle_from_ns = clock.deadline_after_ms(_IDLE_AFTER_MS)
        self._idle_upload_ns = 0

    def ship(self) -> bool:
        """Upload the next entries, and return whether they were the last.

        Raises Lost if the cluster's log does not continue the timeline. After any other VaultError, call it again.
        """
        if self.position is None:
            self._resume()
        elif self.is_interrupted:
            self._require_same_log(self.position.index)
        self.is_interrupted = False
        try:
            return self._ship_segment()
        except Compacted:
            position = self.position
            self._resume()  # another archiver may have been active meanwhile
            if position is not None and self.position is not None and self.position.index <= position.index:
                self._skip_to_head()
                logger("archiver").warning("the log has a gap", after=position.index, until=self.position.index)
            return False

    def _ship_segment(self) -> bool:
        assert self.position is not None
        end, entries, size_bytes = self.position, [], 0
        while True:
            requested_ms = clock.wall_ms()
            page = self._read(end.index)
            entries += page.entries
            size_bytes += sum(map(len, page.entries))
            end = end._replace(index=end.index + len(page.entries))
            is_last = end.index >= page.head.index
            is_full = (
                size_bytes >= SEGMENT_BYTES or len(entries) + limits.LOG_READ_ENTRIES_MAX > fmt.SEGMENT_ENTRIES_MAX
            )
            if is_last or is_full or not page.entries:
                break
        if is_last:
            end = latest(end, page.head)
        if entries:
            if not is_last or end.revision > self.position.revision or not all(map(_has_only_keepalives, entries)):
                self._idle_from_ns = clock.deadline_after_ms(_IDLE_AFTER_MS)
            is_awaited = self.awaited_index > self.position.index
            if not is_awaited and self._idle_from_ns <= clock.monotonic_ns() < self._idle_upload_ns:
                return True
            self._timeline.add_segment(entries, end)
            self._idle_upload_ns = clock.deadline_after_ms(self._idle_ms)
            self.position, self._last = end, Segment(end.index - len(entries) + 1, end)
        if entries or self.complete_ms is None:  # A restore accepts no time after the end of the last segment.
            self.complete_ms = requested_ms if is_last else end.time_ms
        return is_last or not entries

    def _resume(self) -> None:
        """Continue where the timeline ends."""
        bases = self._timeline.bases()
        last = self._last = self._last_segment(bases)
        if last is None and not bases:
            self._skip_to_head()
            return
        end = bases[0] if last is None else last.end
        self._require_same_log(end.index)
        self.position, self.complete_ms = end, end.time_ms

    def _require_same_log(self, end_index: int) -> None:
        """Raise Lost unless the cluster's log continues the timeline, which ends at `end_index`."""
        self._renew()  # After this write, a cluster that continues the timeline is beyond its end.
        if self._read(None).head.index < end_index or (self._last is not None and self._differs(self._last)):
            raise Lost(
                f"cannot continue archiving to the timeline {self._timeline.name}: the cluster's log has diverged from"
                " it, because the nodes' disks were rolled back"
            )

    def _last_segment(self, bases: list[Position]) -> Segment | None:
        """Return the segment that reaches furthest, while listing as little of the log as possible."""
        for index in (*(base.index for base in reversed(bases)), 0):
            if last := max(self._timeline.segments(index), key=lambda segment: segment.end, default=None):
                return last
        return None

    def _differs(self, segment: Segment) -> bool:
        """Return whether the cluster's log is known to differ from the archived segment at the segment's last index."""
        with contextlib.suppress(Compacted, CorruptData):
            entries = self._read(segment.end.index - 1).entries
            return bool(entries) and entries[0] != self._timeline.read_segment(segment)[-1]
        return False

    def _skip_to_head(self) -> None:
        self.position = self._read(None).head
        self.skips += 1

    def _read(self, after: int | None) -> LogPage:
        page = self._source.read_log(after)
        if page.timeline != self._timeline.name:
            raise Unavailable(
                f"the cluster is no longer on timeline {self._timeline.name}, possibly because it was restored; the"
                " archiver will switch to the current timeline"
            )
        self.cluster_id = page.cluster_id
        return page


def _has_only_keepalives(payload: bytes) -> bool:
    """Return whether a log entry (Entries in wire/ipc.py) does nothing but renew leases and sessions."""
    with contextlib.suppress(ValueError, TypeError, LookupError):  # It is not an entry with valid commands.
        requests = (request for *_, batch in msgpack.unpackb(payload)[1] for request in msgpack.unpackb(batch))
        return all(isinstance(request, str) or request[1][0] in _KEEPALIVES for request in requests)
    return False
