"""The counters and latency histograms of the api process, which /status and /metrics show."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from vaultdb.api.model.levels import LEVELS
from vaultdb.errors import Busy, InsufficientStorage, Unavailable
from vaultdb.runtime.histograms import Histogram

_UNSERVED = (Busy.http_status, Unavailable.http_status, InsufficientStorage.http_status)


@dataclass(slots=True)
class ApiCounters:
    """Counters of the api process. They are plain integers, used only in the event loop."""

    writes: int = 0
    reads: int = 0
    done: int = 0
    """The number of HTTP requests answered with a status below 400."""
    rejected: int = 0
    unserved: int = 0
    """The number of rejected requests that were valid, but that this node could not serve at the time."""
    unknown: int = 0
    failed: int = 0
    """The number of HTTP requests answered with 500, because of an internal error."""
    refused: int = 0
    """The number of HTTP requests that the parser or its limits refused before they reached a route."""
    resent: int = 0
    """The number of queries that were resent because the consensus or storage process died or did not reply."""
    stray: int = 0
    """The number of messages for an earlier instance of this process, or for requests that had already completed."""
    write_times: Histogram = field(default_factory=Histogram)
    """The latency of writes, including failed ones."""
    read_times: dict[str, Histogram] = field(default_factory=lambda: {name: Histogram() for name in LEVELS})
    """The latency of reads of keys, by consistency level."""

    @property
    def answered(self) -> int:
        """The number of HTTP requests that reached a route, whatever their outcome."""
        return self.done + self.rejected + self.unknown + self.failed

    def times(self) -> dict[str, dict[str, Any]]:
        reads = {f"read_{name}": times.snapshot() for name, times in self.read_times.items()}
        return {"write_answered": self.write_times.snapshot()} | reads

    def count(self, status: int) -> None:
        if status < 400:
            self.done += 1
        elif status == 504:
            self.unknown += 1
        elif status == 500:
            self.failed += 1
        else:
            self.rejected += 1
            self.unserved += status in _UNSERVED
