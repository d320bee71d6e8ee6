"""Computes the cluster's recent latency percentiles and error rates from the nodes' cumulative counters."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from monitor import limits
from vaultdb.health.node_status import NodeStatus
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.runtime.histograms import BOUNDS_US

STAGES = ("write_queued", "write_synced", "write_replicated", "write_applied")
"""The names of the latency histograms for the stages of a write."""
_WRITE = "write_answered"
_READ = "read_"
"""The name prefix of the read latency histograms. There is one for each consistency level."""


class ClusterLoad(NamedTuple):
    """The latencies and error rates of all nodes together over the last `limits.LOAD_MS`. A value is None if there is
    no data.
    """

    write_ms: tuple[float | None, ...] = (None,) * (2 + len(STAGES))
    """The median write latency, its 99th percentile, and the 99th percentile of each of STAGES."""
    read_ms: tuple[float | None, ...] = (None, None)
    """The median read latency and its 99th percentile."""
    failures_per_s: tuple[float | None, ...] = (None, None)
    """The rate of requests that failed, and of those that were refused because the node could not serve."""


NO_LOAD = ClusterLoad()


class _TimedStatus(NamedTuple):
    at_ns: int
    status: NodeStatus


_Span = tuple[_TimedStatus, _TimedStatus]
"""The oldest and the newest status that one node reported in the last `limits.LOAD_MS`."""


class LoadMeter:
    """Keeps each node's statuses of the last `limits.LOAD_MS`, and computes the load from their differences."""

    def __init__(self) -> None:
        self._statuses: dict[int, deque[_TimedStatus]] = {}

    def observe(self, node_id: int, status: NodeStatus, now_ns: int) -> None:
        statuses = self._statuses.setdefault(node_id, deque())
        statuses.append(_TimedStatus(now_ns, status))
        while len(statuses) > 2 and statuses[1].at_ns <= now_ns - limits.LOAD_MS * NS_PER_MS:
            statuses.popleft()

    def load(self, now_ns: int) -> ClusterLoad:
        silent_ns = now_ns - limits.LOAD_MS * NS_PER_MS
        self._statuses = {
            node_id: statuses for node_id, statuses in self._statuses.items() if statuses[-1].at_ns > silent_ns
        }
        spans = [(statuses[0], statuses[-1]) for statuses in self._statuses.values() if len(statuses) > 1]
        times = _histogram_deltas(spans)
        writes, reads = times.get(_WRITE, ()), times.get(_READ, ())
        stages = [quantile_ms(times.get(stage, ()), 0.99) for stage in STAGES]
        return ClusterLoad(
            (quantile_ms(writes, 0.5), quantile_ms(writes, 0.99), *stages),
            (quantile_ms(reads, 0.5), quantile_ms(reads, 0.99)),
            (_rate(spans, lambda status: status.errors_total), _rate(spans, lambda status: status.refusals_total)),
        )

    def latencies(self, node_id: int) -> tuple[float | None, float | None]:
        """Return the 99th percentiles of one node's write and read latency. Call `load` first, which discards the
        statuses of nodes that have stopped answering.
        """
        statuses = self._statuses.get(node_id)
        times = _histogram_deltas([(statuses[0], statuses[-1])] if statuses else [])
        return quantile_ms(times.get(_WRITE, ()), 0.99), quantile_ms(times.get(_READ, ()), 0.99)


def quantile_ms(counts: Sequence[int], share: float) -> float | None:
    """Estimate a quantile of a latency histogram, by linear interpolation within the bucket that contains it. `share`
    is the quantile as a fraction, such as 0.99. Return None if the histogram is empty.
    """
    rank, below = share * sum(counts), 0
    for bucket, count in enumerate(counts):
        if count and below + count >= rank:
            shortest, longest = (0, *BOUNDS_US, BOUNDS_US[-1])[bucket : bucket + 2]
            return round((shortest + (longest - shortest) * (rank - below) / count) / 1000, 2)
        below += count
    return None


def _histogram_deltas(spans: Sequence[_Span]) -> Mapping[str, Sequence[int]]:
    """Return how much each histogram has grown, summed over all nodes. The read histograms are merged into one."""
    found: dict[str, list[int]] = {}
    for before, after in spans:
        for name, counts in after.status.histograms.items():
            old = before.status.histograms.get(name)
            if old is None:  # the process that keeps this histogram is missing from the older status
                continue
            # The process that keeps this histogram has restarted.
            if any(now < then for now, then in zip(counts, old, strict=True)):
                old = (0,) * len(counts)
            total = found.setdefault(_READ if name.startswith(_READ) else name, [0] * len(counts))
            total[:] = [sum(three) for three in zip(total, counts, (-count for count in old), strict=True)]
    return found


def _rate(spans: Sequence[_Span], counter: Callable[[NodeStatus], int | None]) -> float | None:
    rates = [
        max(0, new - old) * NS_PER_S / (after.at_ns - before.at_ns)
        for before, after in spans
        if (new := counter(after.status)) is not None and (old := counter(before.status)) is not None
    ]
    return round(sum(rates), 1) if rates else None
