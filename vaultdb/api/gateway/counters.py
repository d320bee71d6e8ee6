"""The counters and latency histograms of the api process, which /status and /metrics show."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from vaultdb.api.load.clients import UNSERVED_STATUSES
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.model.levels import LEVELS
from vaultdb.runtime.histograms import Histogram

OUTCOMES = ("done", "rejected", "unknown", "failed", "refused")


@dataclass(slots=True)
class Outcomes:
    """The requests of one protocol, by outcome. A Redis reply counts like the equivalent HTTP status."""

    done: int = 0
    """The number of requests answered with a status below 400."""
    rejected: int = 0
    unserved: int = 0
    """The number of rejected requests that were valid, but that this node could not serve at the time."""
    unknown: int = 0
    failed: int = 0
    """The number of requests answered with 500, because of an internal error."""
    refused: int = 0
    """The number of requests that the parser or its limits refused before they reached a route or command."""

    @property
    def answered(self) -> int:
        """The number of requests that reached a route or command, whatever their outcome."""
        return self.done + self.rejected + self.unknown + self.failed

    def count(self, status: int, requests: int = 1) -> None:
        if status < 400:
            self.done += requests
        elif status == 504:
            self.unknown += requests
        elif status == 500:
            self.failed += requests
        else:
            self.rejected += requests
            self.unserved += requests * (status in UNSERVED_STATUSES)


@dataclass(slots=True)
class ApiCounters:
    """Counters of the api process. They are plain integers, used only in the event loop."""

    load: NodeLoad = field(default_factory=NodeLoad)
    http: Outcomes = field(default_factory=Outcomes)
    redis: Outcomes = field(default_factory=Outcomes)
    writes: int = 0
    """The number of commands that succeeded, or that the leader accepted with `ack=queued`."""
    reads: int = 0
    resent: int = 0
    """The number of queries that were resent because the consensus or storage process died or did not reply."""
    stray: int = 0
    """The number of replies from consensus or storage that were ignored, because they were addressed to an earlier
    instance of this process or their request had already completed.
    """
    write_times: Histogram = field(default_factory=Histogram)
    """The latency of writes, including failed ones."""
    read_times: dict[str, Histogram] = field(default_factory=lambda: {name: Histogram() for name in LEVELS})
    """The latency of reads of keys, by consistency level."""

    def times(self) -> dict[str, dict[str, Any]]:
        reads = {f"read_{name}": times.snapshot() for name, times in self.read_times.items()}
        return {"write_answered": self.write_times.snapshot()} | reads
