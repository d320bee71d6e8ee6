"""Tests of the monitor's week of chart data and availability figures, using a fake clock."""

from __future__ import annotations

import pytest

from monitor.history import DAY_MS, HOUR_MS, ChartHistory, ChartSample, describe_availability
from monitor.load import NO_LOAD

BEGIN_MS = 1_798_700_400_000
assert BEGIN_MS % (5 * 60_000) == 0


def one(at_ms: int) -> ChartSample:
    return ChartSample(1, at_ms, (0,), (1.0,), (1.0,), (0,))


class HistoryFeeder:
    """Feeds a chart history once a second, or every `every_ms`."""

    def __init__(self) -> None:
        self.history = ChartHistory(1_000)
        self.now_ms = BEGIN_MS

    def see(self, ms: int, *, accepts: bool | None = True, every_ms: int = 1_000) -> None:
        """Record this state of the cluster for the given time."""
        for _ in range(ms // every_ms):
            self.history.record_availability(self.now_ms, accepts=accepts)
            self.now_ms += every_ms
        self.history.record_availability(self.now_ms, accepts=accepts)

    def words(self) -> str:
        return describe_availability(self.history.availability(self.now_ms)).removeprefix("Writes accepted: ")


def test_an_outage_counts_from_its_first_poll_to_its_last() -> None:
    watch = HistoryFeeder()
    watch.see(1_800_000)
    watch.see(36_000, accepts=False)
    watch.see(1_764_000)
    hour, day, week = watch.history.availability(watch.now_ms)
    assert (hour.watched_ms, hour.accepted_ms) == (3_600_000, 3_564_000)
    assert (day.window_ms, day.watched_ms, week.accepted_ms) == (DAY_MS, 3_600_000, 3_564_000)
    assert watch.words() == "last hour 99 %"


def test_unmonitored_time_does_not_count_as_write_availability() -> None:
    """Unmonitored time counts as neither available nor unavailable. Planted bug: an observation counts until the next
    one, however long the gap is.
    """
    watch = HistoryFeeder()
    watch.see(600_000)
    watch.now_ms += HOUR_MS // 2
    watch.see(600_000, accepts=False)
    watch.see(600_000, accepts=None)
    hour, *_ = watch.history.availability(watch.now_ms)
    assert (hour.watched_ms, hour.accepted) == (1_200_000, 0.5)
    assert watch.words().startswith("last hour 50 % (of 20m00s monitored)")
    assert describe_availability(ChartHistory(1_000).availability(BEGIN_MS)).endswith("last hour not monitored")


def test_a_hundred_percent_means_no_downtime_at_all() -> None:
    """Planted bug: 99.9996 % is rounded to 100 %."""
    watch = HistoryFeeder()
    watch.see(2 * HOUR_MS, every_ms=5_000)
    watch.see(10, accepts=False, every_ms=10)
    watch.see(10_000)
    assert watch.words().startswith("last hour 99.999 %")


def test_slow_polls_fill_all_steps_between_them() -> None:
    history = ChartHistory(60_000)
    for minute in range(61):
        history.record_availability(BEGIN_MS + minute * 60_000, accepts=True)
    assert {step.watched_ms for step in (*history.series[0].steps,)[:240]} == {15_000}
    assert history.availability(BEGIN_MS + HOUR_MS)[0].watched_ms == HOUR_MS


def test_steps_hold_the_mean_of_the_known_samples() -> None:
    history = ChartHistory(1_000)
    for second in range(30):
        history.add_sample(
            ChartSample(1, BEGIN_MS + second * 1_000, (0, 1), (100.0 + second, None), (7.0, 7.0), (0, 1))
        )
    fine, coarse = history.series
    assert [step.sample((0, 1)).writes_per_s for step in fine.steps] == [(107, None), (122, None)]
    (mean,) = [step.sample((1, 7)) for step in coarse.steps]
    assert (mean.reads_per_s, mean.lag, mean.load) == ((7, None), (1, None), NO_LOAD)


def test_the_size_is_bounded_and_a_clock_that_was_ahead_does_no_harm() -> None:
    history = ChartHistory(60_000)
    for hour in range(24 * 10):
        history.add_sample(one(BEGIN_MS + hour * HOUR_MS))
    far = BEGIN_MS + 1_000 * DAY_MS
    history.add_sample(one(far))
    history.add_sample(one(BEGIN_MS + 240 * HOUR_MS))
    for series in history.series:
        assert len(series.steps) <= series.kept_ms // series.step_ms + 1
        assert series.steps[-1].at_ms == BEGIN_MS + 240 * HOUR_MS


@pytest.mark.parametrize(("age_ms", "step_ms"), [(HOUR_MS, 15_000), (DAY_MS, 300_000), (30 * DAY_MS, 300_000)])
def test_a_chart_uses_the_finest_resolution_that_covers_its_range(age_ms: int, step_ms: int) -> None:
    history = ChartHistory(1_000)
    history.add_sample(one(BEGIN_MS))
    assert history.since(BEGIN_MS - age_ms).step_ms == step_ms
