"""What a node observes of its machine: whether its disk is filling, what is valid until a time, and the newest backup.
`/status` shows it under `api.machine`; vaultdb/health judges it.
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
from vaultdb.net.certificates import ServerCertificates
from vaultdb.runtime import verified_backups
from vaultdb.runtime.clock import NS_PER_S, wall_ms
from vaultdb.runtime.histograms import BOUNDS_US, Histogram
from vaultdb.runtime.verified_backups import NewestBackup

DISK_SAMPLES = 360
"""With one every 10 s, they cover an hour."""
DISK_SAMPLES_MIN = 6
FORECAST_FACTOR = 20
"""The forecast reaches so many times as far as the samples go back: a minute says nothing about tomorrow."""
_HYSTERESIS_FACTOR = 2
"""A forecast stays until the disk would last so many times longer than is told of."""


class DiskTrend:
    """Tells when a disk will be full, if it goes on as lately."""

    def __init__(self, reserve_bytes: int) -> None:
        """`reserve_bytes`: a disk with less counts as full."""
        self._reserve_bytes = reserve_bytes
        self._samples: deque[tuple[float, int]] = deque(maxlen=DISK_SAMPLES)
        self.full_in_s: float | None = None
        """None: it is not filling, or not soon."""

    def observe(self, free_bytes: int, now_ns: int) -> None:
        self._samples.append((now_ns / NS_PER_S, free_bytes))
        if len(self._samples) < DISK_SAMPLES_MIN:
            return
        times_s, free = zip(*self._samples, strict=True)
        bytes_per_s, _ = linear_regression(times_s, free)
        left_bytes = max(0, free_bytes - self._reserve_bytes)
        is_filling = bytes_per_s < 0 and free_bytes < fmean(free)  # else somebody has made room since
        full_in_s = left_bytes / -bytes_per_s if is_filling else float("inf")
        horizon_s = FORECAST_FACTOR * (times_s[-1] - times_s[0]) * (1 if self.full_in_s is None else _HYSTERESIS_FACTOR)
        self.full_in_s = full_in_s if full_in_s <= horizon_s else None


WRITE_SAMPLES = 7
"""With one every 10 s, they cover a minute."""
WRITES_MIN = 100
"""Fewer have no slowest hundredth."""
SLOW_MS = 1_000


class SlowWrites:
    """Tells how long the slowest hundredth of the writes takes, and since when that is too long."""

    def __init__(self) -> None:
        self.p99_ms: float | None = None
        """They take at least as long; None: there were too few writes in the last minute."""
        self.since_ms: int | None = None
        """Since when that is SLOW_MS or more; None: it is not."""
        self._samples: deque[Sequence[int]] = deque(maxlen=WRITE_SAMPLES)

    def observe(self, counts: Sequence[int], now_ms: int) -> None:
        """`counts` are those of the histogram of writes."""
        self._samples.append(tuple(counts))
        recent = [after - before for before, after in zip(self._samples[0], counts, strict=True)]
        total = sum(recent)
        self.p99_ms = _p99_ms(recent, total) if total >= WRITES_MIN else None
        if self.p99_ms is None or self.p99_ms < SLOW_MS:
            self.since_ms = None
        else:
            self.since_ms = self.since_ms or now_ms


def _p99_ms(counts: Sequence[int], total: int) -> float:
    """The lower bound of the bucket in which it is."""
    above = 0
    for bucket in range(len(counts) - 1, 0, -1):
        above += counts[bucket]
        if above * 100 >= total:
            return BOUNDS_US[bucket - 1] / 1000
    return 0.0


_BACKUP_INTERVAL_NS = 60 * NS_PER_S


class LastBackup:
    """Tells when the newest verified backup was made, if this machine has the directory where backups are kept."""

    def __init__(self, settings: BackupSettings, loop: asyncio.AbstractEventLoop) -> None:
        self._settings = settings
        self._loop = loop
        self._next_ns = 0
        self._search: asyncio.Future[NewestBackup | None] | None = None
        self._newest: NewestBackup | None = None

    def sweep(self, now_ns: int) -> None:
        """Look from time to time: in a thread, since the directory may be that of another machine, which hangs."""
        if not self._settings.target_dir or now_ns < self._next_ns or self._search is not None:
            return
        self._next_ns = now_ns + _BACKUP_INTERVAL_NS
        self._search = self._loop.run_in_executor(None, verified_backups.newest, Path(self._settings.target_dir))
        self._search.add_done_callback(self._on_searched)

    def stats(self) -> Fields | None:
        """None if there is no such directory, or before it has been looked at."""
        settings = self._settings
        if self._newest is None:
            return None
        return {"dir": settings.target_dir, "age_max_ms": settings.age_max_ms, **self._newest._asdict()}

    def _on_searched(self, search: asyncio.Future[NewestBackup | None]) -> None:
        self._search = None
        if not search.cancelled():
            self._newest = search.result()


_SAMPLE_INTERVAL_NS = 10 * NS_PER_S
"""For the disk and the writes."""


class HostMonitor:
    """Looks at the machine every few seconds. Belongs to the event loop's thread; nothing here waits."""

    def __init__(
        self,
        node: NodeConfig,
        loop: asyncio.AbstractEventLoop,
        certificates: ServerCertificates | None,
        expiring_tokens: Callable[[], list[Fields]],
        writes: Histogram,
    ) -> None:
        """`writes` has the times of the writes of this node's clients."""
        self._node = node
        self._certificates = certificates
        self._expiring_tokens = expiring_tokens
        self._disk = DiskTrend(node.config.disk.reserve_bytes)
        self._writes = writes
        self._slow_writes = SlowWrites()
        self._backup = LastBackup(node.config.backup, loop)
        self._next_sample_ns = 0

    def sweep(self, now_ns: int) -> None:
        self._backup.sweep(now_ns)
        if now_ns >= self._next_sample_ns:
            self._next_sample_ns = now_ns + _SAMPLE_INTERVAL_NS
            self._slow_writes.observe(self._writes.counts, wall_ms())
            with contextlib.suppress(OSError):  # the node's other processes say what is wrong with it
                disk = os.statvfs(self._node.data_dir)
                self._disk.observe(disk.f_bavail * disk.f_frsize, now_ns)

    def stats(self) -> Fields:
        certificates = self._certificates
        return {
            "disk_full_in_s": self._disk.full_in_s,
            "writes": {"p99_ms": self._slow_writes.p99_ms, "since_ms": self._slow_writes.since_ms},
            "certificate": None
            if certificates is None
            else {"ends_ms": certificates.expires_ms, "fault": certificates.fault},
            "tokens": self._expiring_tokens(),
            "backup": self._backup.stats(),
        }
