"""The archiver's long tasks: taking bases, checking that the archive can be restored, and pruning it."""

from __future__ import annotations

import contextlib
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from vaultdb.config import Config
from vaultdb.errors import CorruptData, IoFailed, Unavailable, VaultError
from vaultdb.maintenance import backup, restore
from vaultdb.maintenance.archive import check
from vaultdb.maintenance.archive.format import Position
from vaultdb.maintenance.archive.shipper import LogShipper, idle_interval_ms
from vaultdb.maintenance.archive.source import ClusterSource
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime import clock
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.logs import logger

_SCRATCH_PREFIX = "vaultdb-archiver-"
_RETRY_MS_MIN, _RETRY_MS_MAX = 1_000, 900_000
_PASSING_FAILURES_MAX = 3
"""How often in a row a task may find the cluster or the store unavailable before that is reported."""
_POLL_S = 0.1
_FULL_AUDIT_EVERY = 30
"""One audit in this many lists the whole log since the last base. The others list only what is new."""


@dataclass
class Schedule:
    """When a task last succeeded, and when it runs next. Times are wall-clock times."""

    interval_ms: int
    done_ms: int = 0
    fault: str | None = None
    failures: int = 0
    retry_ms: int = 0

    def is_due(self, *, is_needed: bool = False) -> bool:
        now_ms = clock.wall_ms()
        return now_ms >= self.retry_ms and (is_needed or self.failures > 0 or now_ms >= self.done_ms + self.interval_ms)

    def succeeded(self) -> None:
        self.done_ms, self.fault, self.failures, self.retry_ms = clock.wall_ms(), None, 0, 0

    def failed(self, error: Exception) -> None:
        self.retry_ms = clock.wall_ms() + min(_RETRY_MS_MIN << min(self.failures, 20), _RETRY_MS_MAX)
        self.failures += 1
        if self.failures > _PASSING_FAILURES_MAX or not isinstance(error, Unavailable):
            self.fault = str(error)


class Upkeep:
    """Takes base backups, checks that the archive can be restored, and prunes it, one task at a time, while another
    thread uploads the log. Other threads may read its attributes, and set `cancelled`.
    """

    def __init__(
        self,
        config: Config,
        source: ClusterSource,
        timeline: TimelineWriter,
        shipper: LogShipper,
        tenure: Callable[[], int],
    ) -> None:
        """`tenure` returns 0 while this archiver has no lease, and otherwise a number that changes whenever the lease
        has lapsed.
        """
        self._config = config
        self._source = source
        self._timeline = timeline
        self._shipper = shipper
        self._tenure = tenure
        self._log = logger("archiver")
        self.cancelled = threading.Event()
        self.base = Schedule(config.backup.base_interval_ms)
        self.check = Schedule(config.backup.check_interval_ms)
        self.gap_ms = 0
        """The time at which the last gap in the archived log ended, or 0 if there is no gap."""
        self._surveyed_skips: int | None = None
        self._needs_base = True
        self._restorable_ms: int | None = None
        """The latest time that can be restored. It is used while the newest entries may not be restorable."""
        self._base_node: int | None = None
        self._audit_ns = self._audits = self._audited_index = 0
        self.listing_fault: str | None = None
        """Why the last audit could not read the archive. The lag grows for as long as this lasts."""

    @property
    def has_base(self) -> bool:
        """Whether the archived log is known to continue a base backup."""
        return not self._needs_base and self._surveyed_skips == self._shipper.skips

    @property
    def complete_ms(self) -> int | None:
        """The last time that can be restored, or None if there is none or it is not known yet."""
        return self._shipper.complete_ms if self.has_base and not self.listing_fault else self._restorable_ms

    def run(self) -> None:
        for leftover in self._config.scratch_path.glob(f"{_SCRATCH_PREFIX}*"):
            shutil.rmtree(leftover, ignore_errors=True)
        while not self.cancelled.wait(_POLL_S):
            self.step()

    def step(self) -> None:
        """Run the task that is due, if any. A restore check runs before a scheduled base backup, so that the check
        replays as much of the log as possible.
        """
        if self._shipper.position is None or not self._tenure():
            return
        if self._surveyed_skips != self._shipper.skips:
            if self.base.is_due(is_needed=True):
                self._attempt(self._survey, self.base, "the archive cannot be listed")
        elif not self._needs_base and clock.monotonic_ns() >= self._audit_ns:
            self._attempt(self._audit, self.check, "the archive is incomplete")
        elif not self._needs_base and self.check.is_due():
            self._attempt(self._check, self.check, "the restore check failed")
        elif self.base.is_due(is_needed=self._needs_base):
            self._attempt(self._take_base, self.base, "base backup failed")

    def _attempt(self, task: Callable[[], None], schedule: Schedule, failure: str) -> None:
        try:
            task()
        except (VaultError, OSError) as error:
            if not self.cancelled.is_set():
                schedule.failed(error)
                self._log.error(failure, why=str(error))

    def _survey(self) -> None:
        """Find out whether the archived log is unbroken since a base backup, when the last base backup was taken, and
        when the last restore check passed.
        """
        skips, position = self._shipper.skips, self._shipper.position
        assert position is not None
        spans, bases = self._timeline.spans(), self._timeline.bases()
        needs_base = self._timeline.find_missing(position.index) is not None
        self._restorable_ms = spans[-1].last.time_ms if spans and not self._timeline.find_missing(0) else None
        if bases and self._restorable_ms is None:
            self._mark_damaged()
        if len(spans) > 1:
            self.gap_ms = max(self.gap_ms, spans[-1].first.time_ms)
        if bases and not self.base.done_ms and (taken_ms := self._timeline.taken_ms(bases[-1])):
            self.base.done_ms, self._base_node = taken_ms, self._timeline.manifest(bases[-1]).node
        self.check.done_ms = max([self.check.done_ms, *(one.time_ms for one in self._timeline.checks())])
        self.base.failures, self.base.fault = 0, None
        self._needs_base, self._surveyed_skips = needs_base, skips
        self._prune()  # No check can pass while the store is full.

    def _audit(self) -> None:
        """Check that the objects which a restore needs still exist. A share may have been unmounted, for example."""
        complete_ms, position = self._shipper.complete_ms, self._shipper.position
        assert position is not None
        self._audit_ns = clock.deadline_after_ms(idle_interval_ms(self._config.backup))
        self._audits += 1
        listed_index = self._audited_index if self._audits % _FULL_AUDIT_EVERY else 0
        try:
            missing = self._timeline.find_missing(position.index, listed_index)
        except Unavailable as error:
            self.listing_fault = str(error)
            return
        self.listing_fault = None
        if missing is not None:
            self._mark_damaged()
            raise CorruptData(f"{self._timeline.store.location}: {missing}")
        self._audited_index, self._restorable_ms = position.index, complete_ms

    def _mark_damaged(self) -> None:
        self._needs_base, self._restorable_ms, self.gap_ms = True, None, clock.wall_ms()

    def _take_base(self) -> None:
        with self._scratch() as scratch:
            manifest = self._download(scratch / "base")
            # Without the lease, the upload pauses, because a successor may prune files that no manifest names yet.
            # `add_base` lists the files again, and replaces any that were pruned meanwhile.
            self._timeline.add_files(scratch / "base", lambda _: self._wait_until(self._tenure))
            self._timeline.add_base(scratch / "base", self._lease_guard())
        self._base_node = manifest.node
        self.base.succeeded()
        self._log.info(
            "base backup finished", index=manifest.index, revision=manifest.revision, bytes=manifest.total_bytes
        )
        if self._needs_base:
            self._surveyed_skips = None

    def _download(self, directory: Path) -> Manifest:
        """Download a backup of the cluster, and wait until the archived log has reached it."""
        with contextlib.closing(self._source.backup(self._base_node)) as stream:
            size_bytes = stream.length or 0
            restore.check_free_space([directory.parent], size_bytes + self._config.disk.reserve_bytes)
            manifest = backup.receive(stream, size_bytes, directory, self._raise_if_cancelled)
        self._wait_for_log(manifest.index)
        if manifest.cluster_id != self._shipper.cluster_id:
            raise Unavailable(
                f"the base backup was discarded, because it came from another cluster (id {manifest.cluster_id})"
            )
        return manifest

    def _check(self) -> None:
        """Compare a restored state with the cluster's, and prune if they are equal."""
        expected = self._source.state_hash()
        self._wait_for_log(expected.index)
        try:
            with self._scratch() as scratch:
                digest, has_rules = check.restored_state(
                    self._config, self._timeline, expected.index, scratch, self.cancelled
                )
            if digest != expected.digest:
                raise CorruptData(
                    f"the test restore does not match the cluster: at index {expected.index}, the restored data has the"
                    f" state hash {digest}, but {expected.node} has {expected.digest}"
                )
            if has_rules:
                with self._scratch() as scratch:
                    self._download(scratch / "base")
                    check.compare_history(self._config, self._timeline, scratch / "base", scratch, self.cancelled)
        except CorruptData as error:
            self._mark_damaged()
            if "sha256" in error.about:
                self._timeline.discard_file(error.about["sha256"])
            else:
                self._base_node = None  # that node's data may be at fault
            raise
        except IoFailed:
            self._surveyed_skips = None  # the bases may have been deleted
            raise
        self._timeline.add_check(Position(expected.index, expected.revision, clock.wall_ms()), digest)
        self.check.succeeded()
        self._log.info("restore check passed", index=expected.index, digest=digest)
        self._prune()

    def _prune(self) -> None:
        try:
            if count := self._timeline.prune(clock.wall_ms() - self._config.backup.keep_ms, self._lease_guard()):
                self._log.info("archive pruned", objects=count)
        except VaultError as error:
            self._log.warning("the archive was not pruned", why=str(error))

    def _wait_for_log(self, index: int) -> None:
        self._shipper.awaited_index = max(self._shipper.awaited_index, index)
        self._wait_until(lambda: self._shipper.position is not None and self._shipper.position.index >= index)

    def _wait_until(self, condition: Callable[[], object]) -> None:
        self._raise_if_cancelled()
        while not condition():
            self.cancelled.wait(_POLL_S)
            self._raise_if_cancelled()

    def _raise_if_cancelled(self, _bytes: int = 0) -> None:
        if self.cancelled.is_set():
            raise Unavailable(
                "archive maintenance was cancelled, because this process has stopped archiving; the next archiver to"
                " run will resume it automatically"
            )

    def _lease_guard(self) -> Callable[..., None]:
        """Return a function that raises Unavailable unless the lease has been held ever since this call. After a lapse,
        earlier listings are out of date, because another archiver may have been active.
        """
        tenure = self._tenure()

        def require_lease(_bytes: int = 0) -> None:
            self._raise_if_cancelled()
            if not tenure or self._tenure() != tenure:
                raise Unavailable(
                    "cannot modify the archive, because this archiver's lease has expired; the work will be retried"
                )

        return require_lease

    @contextlib.contextmanager
    def _scratch(self) -> Iterator[Path]:
        self._config.scratch_path.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory("", _SCRATCH_PREFIX, self._config.scratch_path, True) as name:
            yield Path(name)
