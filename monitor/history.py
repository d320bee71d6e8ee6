"""Keeps a week of chart data in time buckets, with larger buckets for older data.

Each bucket has the mean rates of each node, how long the monitor was watching, and how long writes were accepted. This
module does no I/O; the caller passes in the wall clock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from monitor import limits
from monitor.load import NO_LOAD, ClusterLoad
from vaultdb.health.findings import duration

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


class NodeFigures(NamedTuple):
    """The values for the charts of one node, apart from its request rates and its lag. None means unknown."""

    write_p99_ms: float | None = None
    read_p99_ms: float | None = None
    cpu_percent: float | None = None
    memory_bytes: float | None = None
    data_bytes: float | None = None
    keys_per_s: float | None = None
    """The rate at which the node writes and deletes keys, whichever node has received the requests."""


@dataclass(frozen=True, slots=True)
class ChartSample:
    """The chart values at one moment. Each per-node tuple is in the order of `node_ids`, with None for unknown
    values.
    """

    version: int
    at_ms: int
    node_ids: tuple[int, ...]
    writes_per_s: tuple[float | None, ...]
    reads_per_s: tuple[float | None, ...]
    lag: tuple[float | None, ...]
    load: ClusterLoad = NO_LOAD
    figures: tuple[NodeFigures, ...] = ()
    """The other chart values of each node, in the order of `node_ids`. Empty in samples saved by an earlier release."""


class Mean(NamedTuple):
    """A running mean, kept as the sum and the number of its values."""

    total: float = 0
    values: int = 0

    def add(self, value: float) -> Mean:
        return Mean(round(self.total + value, 2), self.values + 1)

    @property
    def value(self) -> float:
        return round(self.total / self.values, 2)


@dataclass(slots=True)
class HistoryBucket:
    """The aggregated samples of one time interval. The field names are part of the monitor's file format."""

    at_ms: int
    """The start of the interval."""
    step_ms: int
    watched_ms: int = 0
    accepted_ms: int = 0
    """How long the cluster accepted writes in this interval. Only the time in which the monitor was polling
    (`watched_ms`) counts.
    """
    means: dict[str, Mean] = field(default_factory=dict)
    """The mean of each chart value. For example, the key "writes_per_s 3" is the write rate of the node with id 3."""

    def add(self, sample: ChartSample) -> None:
        for name, value in _values(sample):
            if value is not None:
                self.means[name] = self.means.get(name, Mean()).add(value)

    def sample(self, node_ids: tuple[int, ...]) -> ChartSample:
        """Return the bucket's means as one chart sample."""

        def row(name: str, places: Iterable[int]) -> tuple[float | None, ...]:
            return tuple(
                self.means[key].value if (key := f"{name} {place}") in self.means else None for place in places
            )

        load = ClusterLoad(*(row(name, range(len(values))) for name, values in NO_LOAD._asdict().items()))
        writes, reads, lag = (row(name, node_ids) for name in _PER_NODE_SERIES)
        figures = tuple(map(NodeFigures, *(row(name, node_ids) for name in NodeFigures._fields)))
        return ChartSample(0, self.at_ms, node_ids, writes, reads, lag, load, figures)


_PER_NODE_SERIES = ("writes_per_s", "reads_per_s", "lag")


def _values(sample: ChartSample) -> Iterator[tuple[str, float | None]]:
    for name in _PER_NODE_SERIES:
        yield from (
            (f"{name} {node_id}", value) for node_id, value in zip(sample.node_ids, getattr(sample, name), strict=True)
        )
    for node_id, figures in zip(sample.node_ids, sample.figures, strict=False):
        yield from ((f"{name} {node_id}", value) for name, value in figures._asdict().items())
    for name, values in sample.load._asdict().items():
        yield from ((f"{name} {place}", value) for place, value in enumerate(values))


class BucketSeries:
    """The chart data at one resolution: a sequence of time buckets of equal length, the oldest first."""

    def __init__(self, step_ms: int, kept_ms: int) -> None:
        self.step_ms = step_ms
        self.kept_ms = kept_ms
        self.steps: deque[HistoryBucket] = deque(maxlen=kept_ms // step_ms + 1)

    def at(self, now_ms: int) -> HistoryBucket:
        """Return the bucket for `now_ms`, creating it if necessary. Any later buckets are dropped, since they can only
        exist if the clock was set back.
        """
        begin_ms = now_ms - now_ms % self.step_ms
        while self.steps and self.steps[-1].at_ms > begin_ms:
            self.steps.pop()
        if not self.steps or self.steps[-1].at_ms < begin_ms:
            self.steps.append(HistoryBucket(begin_ms, self.step_ms))
        return self.steps[-1]


class AvailabilityWindow(NamedTuple):
    """How long the monitor was watching, and how long writes were accepted, in the last `window_ms`."""

    window_ms: int
    watched_ms: int
    accepted_ms: int

    @property
    def accepted(self) -> float | None:
        """The fraction of the watched time in which writes were accepted, or None if the monitor was not watching."""
        return self.accepted_ms / self.watched_ms if self.watched_ms else None


class ChartHistory:
    def __init__(self, poll_ms: int) -> None:
        """`poll_ms` is the polling interval. If two polls are more than two intervals plus WATCH_GAP_MS apart, the time
        between them is left out of the availability figures.
        """
        self.series = tuple(BucketSeries(step_ms, kept_ms) for step_ms, kept_ms in limits.STEPS_MS)
        self._gap_ms = 2 * poll_ms + limits.WATCH_GAP_MS
        self._observed_ms: int | None = None
        self._accepts: bool | None = None

    def restore(self, steps: Iterable[HistoryBucket]) -> None:
        """Load the buckets of the previous run."""
        by_length = {series.step_ms: series for series in self.series}
        for step in sorted(steps, key=lambda step: step.at_ms):
            if step.step_ms in by_length:
                by_length[step.step_ms].steps.append(step)

    def record_availability(self, now_ms: int, *, accepts: bool | None) -> None:
        """Record whether the cluster accepts writes now, or None if that is unknown. The value counts until the next
        call.
        """
        begin_ms, accepted = self._observed_ms, self._accepts
        self._observed_ms, self._accepts = now_ms, accepts
        if begin_ms is None or accepted is None or not 0 < now_ms - begin_ms <= self._gap_ms:
            return
        for series in self.series:
            at_ms = begin_ms
            while at_ms < now_ms:
                step = series.at(at_ms)
                end_ms = min(now_ms, step.at_ms + series.step_ms)
                step.watched_ms += end_ms - at_ms
                step.accepted_ms += end_ms - at_ms if accepted else 0
                at_ms = end_ms

    def add_sample(self, sample: ChartSample) -> None:
        for series in self.series:
            series.at(sample.at_ms).add(sample)

    def newest(self) -> list[HistoryBucket]:
        """Return the last two time buckets of each resolution. Recent polls cannot have changed any other buckets."""
        return [step for series in self.series for step in (*series.steps,)[-2:]]

    def since(self, begin_ms: int) -> BucketSeries:
        """Return the chart data with the finest resolution that still reaches back to `begin_ms`. If none does, return
        the coarsest.
        """
        newest_ms = max((series.steps[-1].at_ms for series in self.series if series.steps), default=0)
        fitting = [series for series in self.series if newest_ms - begin_ms <= series.kept_ms]
        return (fitting or self.series[-1:])[0]

    def availability(self, now_ms: int) -> list[AvailabilityWindow]:
        """Return the availability in the last hour, day and week."""
        return [self._window(now_ms, window_ms) for window_ms in (HOUR_MS, DAY_MS, 7 * DAY_MS)]

    def _window(self, now_ms: int, window_ms: int) -> AvailabilityWindow:
        series = next(series for series in self.series if window_ms <= series.kept_ms)
        steps = [step for step in series.steps if now_ms - window_ms <= step.at_ms <= now_ms]
        return AvailabilityWindow(
            window_ms, sum(step.watched_ms for step in steps), sum(step.accepted_ms for step in steps)
        )


def describe_availability(windows: Sequence[AvailabilityWindow]) -> str:
    """Format the availability in the last hour, day and week as one line. A period is left out if it would repeat the
    figure of the next shorter period, because the monitor has not been watching for longer than that.
    """
    shorter = [0, *(window.watched_ms for window in windows)]
    informative = [window for window, before in zip(windows, shorter, strict=False) if window.watched_ms > before]
    return "Writes accepted: " + ", ".join(map(_describe_window, informative or windows[:1]))


def _describe_window(window: AvailabilityWindow) -> str:
    name = {HOUR_MS: "last hour", DAY_MS: "last day"}.get(window.window_ms, "last week")
    if window.accepted is None:
        return f"{name} not monitored"
    thousandths = window.accepted_ms * 100_000 // window.watched_ms  # rounded down: 100 % means always
    is_all = window.watched_ms >= window.window_ms * limits.WATCHED_ENOUGH
    watched = "" if is_all else f" (of {duration(window.watched_ms / 1000)} monitored)"
    return f"{name} {thousandths / 1000:g} %{watched}"
