"""The host monitor: slow writes, and the trend of free disk space."""

from __future__ import annotations

import pytest

from vaultdb.api.status.host import DiskTrend, SlowWriteDetector
from vaultdb.limits import GIB, MIB
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.runtime.histograms import Histogram


def test_the_99th_percentile_of_write_latency() -> None:
    """The 99th percentile covers only the last minute, and requires a minimum number of writes."""
    writes, times = SlowWriteDetector(), Histogram()

    def observed(now_ms: int) -> tuple[float | None, int | None]:
        writes.observe(times.counts, now_ms)
        return writes.p99_ms, writes.since_ms

    observed(0)
    times.observe(3 * NS_PER_S)
    times.observe(1_000, 98)
    assert observed(10_000) == (None, None)
    times.observe(1_000)
    assert observed(20_000) == (2_500, 20_000)
    times.observe(1_000)
    assert observed(30_000) == (0, None)


def full_in_s(trend: DiskTrend, free: list[int]) -> float | None:
    """Feed `trend` the samples in `free` at intervals of 10 s, and return its forecast."""
    for at, free_bytes in enumerate(free):
        trend.observe(free_bytes, 10 * at * NS_PER_S)
    return trend.full_in_s


def test_a_disk_that_fills() -> None:
    """Catches: a disk with 92 MiB left filled up without any warning."""
    result = full_in_s(DiskTrend(64 * MIB), [(192 - at) * MIB for at in range(101)])
    assert result == pytest.approx(10 * (92 - 64))


def test_ten_minutes_of_samples_give_no_forecast_but_an_hour_does() -> None:
    """The disk will be full in 7 hours. Ten minutes of samples are too few to predict that, but an hour is enough."""
    free = [25 * GIB - at * 10 * MIB for at in range(360)]
    assert full_in_s(DiskTrend(64 * MIB), free[:60]) is None
    assert full_in_s(DiskTrend(64 * MIB), free) == pytest.approx(22_000, rel=0.02)


def test_a_forecast_ends_when_space_is_freed() -> None:
    """Planted bug: the disk still appears to be filling for half an hour after space was freed."""
    filling = [(1_000 - at) * MIB for at in range(100)]
    assert full_in_s(DiskTrend(64 * MIB), filling) is not None
    assert full_in_s(DiskTrend(64 * MIB), [*filling, 990 * MIB]) is None


def test_temporary_files_cause_no_full_disk_forecast() -> None:
    saw = [10 * GIB - (at % 12) * 100 * MIB for at in range(360)]
    assert full_in_s(DiskTrend(64 * MIB), saw) is None
