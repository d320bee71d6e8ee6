"""Monitors the host: disk usage, write latency, expiring certificates and tokens, and the newest backup.

`/status` shows the results under `api.machine`, and vaultdb/health evaluates them.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import fmean, linear_regression

from vaultdb.api.model.results import Fields
from vaultdb.config import BackupSettings, NodeConfig
from vaultdb.net.certificates import ServerCertificates, status_fields
from vaultdb.runtime import verified_backups
from vaultdb.runtime.clock import NS_PER_S, wall_ms
from vaultdb.runtime.histograms import BOUNDS_US, Histogram
from vaultdb.runtime.verified_backups import NewestBackup

DISK_SAMPLES = 360
"""The number of samples of free disk space that are kept. At one every 10 s, they cover an hour."""
DISK_SAMPLES_MIN = 6
FORECAST_FACTOR = 20
"""The disk is forecast to become full only if that would happen within this many times the period that the samples
cover. For example, one minute of samples is too little to predict tomorrow's free space.
"""
_HYSTERESIS_FACTOR = 2
"""Once the disk has been forecast to fill up, the limit on how far ahead a forecast may reach is multiplied by this
factor. This keeps the forecast from appearing and disappearing repeatedly.
"""


class DiskTrend:
    """Predicts when a disk will be full, by linear regression over its free space."""

    def __init__(self, reserve_bytes: int) -> None:
        """The disk counts as full when less than `reserve_bytes` are free."""
        self._reserve_bytes = reserve_bytes
        self._samples: deque[tuple[float, int]] = deque(maxlen=DISK_SAMPLES)
        self.full_in_s: float | None = None
        """The predicted time until the disk is full, or None if it is not filling up soon."""

    def observe(self, free_bytes: int, now_ns: int) -> None:
        self._samples.append((now_ns / NS_PER_S, free_bytes))
        if len(self._samples) < DISK_SAMPLES_MIN:
            return
        times_s, free = zip(*self._samples, strict=True)
        bytes_per_s, _ = linear_regression(times_s, free)
        left_bytes = max(0, free_bytes - self._reserve_bytes)
        is_filling = bytes_per_s < 0 and free_bytes < fmean(free)  # otherwise space was freed recently
        full_in_s = left_bytes / -bytes_per_s if is_filling else float("inf")
        horizon_s = FORECAST_FACTOR * (times_s[-1] - times_s[0]) * (1 if self.full_in_s is None else _HYSTERESIS_FACTOR)
        self.full_in_s = full_in_s if full_in_s <= horizon_s else None


WRITE_SAMPLES = 7
"""The number of samples of the latency histogram that are kept. At one every 10 s, they cover a minute."""
WRITES_MIN = 100
"""The minimum number of writes for a meaningful 99th percentile."""
SLOW_MS = 1_000


class SlowWriteDetector:
    """Tracks the 99th percentile of write latency over the last minute, and since when it has been too high."""

    def __init__(self) -> None:
        self.p99_ms: float | None = None
        """A lower bound of the 99th percentile, or None if there were too few writes in the last minute."""
        self.since_ms: int | None = None
        """The wall-clock time since which `p99_ms` has been at least SLOW_MS, or None if it is lower."""
        self._samples: deque[Sequence[int]] = deque(maxlen=WRITE_SAMPLES)

    def observe(self, counts: Sequence[int], now_ms: int) -> None:
        """Add a sample. `counts` are the buckets of the write latency histogram, counted since the process started."""
        self._samples.append(tuple(counts))
        recent = [after - before for before, after in zip(self._samples[0], counts, strict=True)]
        total = sum(recent)
        self.p99_ms = _p99_ms(recent, total) if total >= WRITES_MIN else None
        if self.p99_ms is None or self.p99_ms < SLOW_MS:
            self.since_ms = None
        else:
            self.since_ms = self.since_ms or now_ms


def _p99_ms(counts: Sequence[int], total: int) -> float:
    """Return the lower bound of the bucket that contains the 99th percentile."""
    above = 0
    for bucket in range(len(counts) - 1, 0, -1):
        above += counts[bucket]
        if above * 100 >= total:
            return BOUNDS_US[bucket - 1] / 1000
    return 0.0


_BACKUP_INTERVAL_NS = 60 * NS_PER_S


class LastBackup:
    """Tracks the time of the newest verified backup, if this host has the backup directory."""

    def __init__(self, settings: BackupSettings, loop: asyncio.AbstractEventLoop) -> None:
        self._settings = settings
        self._loop = loop
        self._next_ns = 0
        self._search: asyncio.Future[NewestBackup | None] | None = None
        self._newest: NewestBackup | None = None

    def sweep(self, now_ns: int) -> None:
        """Search the backup directory once a minute. This runs in a thread, because a network file system may hang."""
        if not self._settings.target_dir or now_ns < self._next_ns or self._search is not None:
            return
        self._next_ns = now_ns + _BACKUP_INTERVAL_NS
        self._search = self._loop.run_in_executor(None, verified_backups.newest, Path(self._settings.target_dir))
        self._search.add_done_callback(self._on_searched)

    def stats(self) -> Fields | None:
        """Return the `backup` field of the status, or None if the directory is missing or has not been searched yet."""
        settings = self._settings
        if self._newest is None:
            return None
        return {"dir": settings.target_dir, "age_max_ms": settings.age_max_ms, **self._newest._asdict()}

    def _on_searched(self, search: asyncio.Future[NewestBackup | None]) -> None:
        self._search = None
        if not search.cancelled():
            self._newest = search.result()


_SAMPLE_INTERVAL_NS = 10 * NS_PER_S
"""How often free disk space and write latency are sampled."""


class HostMonitor:
    """Samples the state of the host every few seconds. It runs in the event loop, and never blocks."""

    def __init__(
        self,
        node: NodeConfig,
        loop: asyncio.AbstractEventLoop,
        certificates: ServerCertificates | None,
        expiring_tokens: Callable[[], list[Fields]],
        writes: Histogram,
    ) -> None:
        """`writes` is the latency histogram of the writes that this node's clients sent."""
        self._node = node
        self._certificates = certificates
        self._expiring_tokens = expiring_tokens
        self._disk = DiskTrend(node.config.disk.reserve_bytes)
        self._writes = writes
        self._slow_writes = SlowWriteDetector()
        self._backup = LastBackup(node.config.backup, loop)
        self._next_sample_ns = 0

    def sweep(self, now_ns: int) -> None:
        self._backup.sweep(now_ns)
        if now_ns >= self._next_sample_ns:
            self._next_sample_ns = now_ns + _SAMPLE_INTERVAL_NS
            self._slow_writes.observe(self._writes.counts, wall_ms())
            with contextlib.suppress(OSError):  # the other processes report disk errors
                disk = os.statvfs(self._node.data_dir)
                self._disk.observe(disk.f_bavail * disk.f_frsize, now_ns)

    def stats(self) -> Fields:
        certificates = self._certificates
        return {
            "disk_full_in_s": self._disk.full_in_s,
            "writes": {"p99_ms": self._slow_writes.p99_ms, "since_ms": self._slow_writes.since_ms},
            "certificate": None if certificates is None else status_fields(certificates.expiry, certificates.fault),
            "tokens": self._expiring_tokens(),
            "backup": self._backup.stats(),
        }
