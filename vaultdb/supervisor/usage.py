"""Samples the memory and CPU usage of a process."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, field
from typing import Any

import psutil

from vaultdb.runtime.clock import NS_PER_S
from vaultdb.supervisor.identity import ProcessIdentity

PSS_INTERVAL_S = 10
"""The interval between samples of PSS, for which the kernel walks all page tables. Every second would be too costly."""
_STEADY_PSS_INTERVAL_S = 60
"""The interval while the resident size stays within 1 % of what it was at the last sample."""


@dataclass
class ResourceUsage:
    """Resources of one process as last sampled."""

    process: psutil.Process
    rss_bytes: int = 0
    pss_bytes: int = 0
    cpu_percent: float = 0.0
    _pss_sampled_ns: int = field(default=-(1 << 62), repr=False)
    _rss_bytes_then: int = field(default=0, repr=False)

    @classmethod
    def of(cls, identity: ProcessIdentity) -> ResourceUsage:
        """Start measuring the process `identity`. Raises psutil.NoSuchProcess."""
        usage = cls(psutil.Process(identity.pid))
        usage.process.cpu_percent()  # the first call only sets the baseline
        return usage

    def sample(self, now_ns: int) -> None:
        """Take a new sample. A process that has just exited keeps its last values."""
        with contextlib.suppress(psutil.Error):
            self.cpu_percent = self.process.cpu_percent()
            self.rss_bytes = self.process.memory_info().rss
            is_steady = abs(self.rss_bytes - self._rss_bytes_then) < self.rss_bytes // 100
            if now_ns - self._pss_sampled_ns >= (_STEADY_PSS_INTERVAL_S if is_steady else PSS_INTERVAL_S) * NS_PER_S:
                self._pss_sampled_ns, self._rss_bytes_then = now_ns, self.rss_bytes
                memory = self.process.memory_full_info()
                self.pss_bytes = getattr(memory, "pss", memory.uss)

    def record(self) -> dict[str, Any]:
        return {"rss_bytes": self.rss_bytes, "pss_bytes": self.pss_bytes, "cpu_percent": self.cpu_percent}
