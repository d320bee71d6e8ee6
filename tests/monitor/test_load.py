"""Tests of how latencies, error rates and refusal rates are computed from the counters of several nodes."""

from __future__ import annotations

from typing import Any

from monitor.load import NO_LOAD, LoadMeter, quantile_ms
from tests.monitor.fakes import status, times
from vaultdb.api.gateway.counters import Outcomes
from vaultdb.health.node_status import NodeStatus, parse_status
from vaultdb.runtime.clock import NS_PER_S


def status_with(node_id: int, *, api: dict[str, Any], consensus: dict[str, Any] | None = None) -> NodeStatus:
    """Return a parsed status with these histograms and counters."""
    now = status(node_id)
    return parse_status(now | {"api": now["api"] | api, "consensus": now["consensus"] | {"times": consensus or {}}})


def test_latencies_are_those_of_the_last_seconds_on_all_nodes() -> None:
    """Earlier measurements are excluded, and a single slow node shows in the cluster's 99th percentile."""
    meter = LoadMeter()
    old = [900.0] * 500
    for node in (0, 1):
        meter.observe(node, status_with(node, api={"times": times(write_answered=old)}), 0)
    quick, slow = old + [3.0] * 90, old + [400.0] * 10
    meter.observe(
        0, status_with(0, api={"times": times(write_answered=quick)}, consensus=times(write_synced=[])), NS_PER_S
    )
    meter.observe(1, status_with(1, api={"times": times(write_answered=slow)}), NS_PER_S)
    half, most, *stages = meter.load(NS_PER_S).write_ms
    assert half is not None
    assert most is not None
    assert 2.5 <= half <= 5 < 250 <= most <= 500
    assert stages == [None] * 4


def test_read_levels_are_merged_and_stages_are_reported_separately() -> None:
    meter = LoadMeter()
    before = {"times": times(read_stale=[], read_linearizable=[])}
    after = {"times": times(read_stale=[0.05] * 3, read_linearizable=[40.0])}
    meter.observe(0, status_with(0, api=before, consensus=times(write_synced=[])), 0)
    meter.observe(0, status_with(0, api=after, consensus=times(write_synced=[20.0])), NS_PER_S)
    load = meter.load(NS_PER_S)
    assert load.read_ms[0] is not None
    assert load.read_ms[1] is not None
    assert load.read_ms[0] <= 0.1 < 25 <= load.read_ms[1] <= 50
    assert load.write_ms[3] is not None
    assert 10 <= load.write_ms[3] <= 25


def test_failures_per_second() -> None:
    """A missing key is not a failure, the first sample of a process yields no rate, and the rates of a node that stops
    responding expire.
    """
    meter = LoadMeter()
    requests = {"done": 5, "rejected": 70, "unknown": 1, "failed": 1, "refused": 9}
    meter.observe(0, status_with(0, api={"requests_total": requests, "unserved_total": 10}), 0)
    assert meter.load(0) == NO_LOAD
    more = requests | {"rejected": 99, "failed": 5, "unknown": 3}
    meter.observe(0, status_with(0, api={"requests_total": more, "unserved_total": 30}), 2 * NS_PER_S)
    assert meter.load(2 * NS_PER_S).failures_per_s == (3.0, 10.0)
    assert meter.load(60 * NS_PER_S) == NO_LOAD


def test_a_restarted_process_counts_from_zero() -> None:
    meter = LoadMeter()
    meter.observe(0, status_with(0, api={"times": times(write_answered=[900.0] * 50)}), 0)
    meter.observe(0, status_with(0, api={"times": times(write_answered=[0.05] * 2)}), NS_PER_S)
    half, most, *_ = meter.load(NS_PER_S).write_ms
    assert half is not None
    assert most is not None
    assert half <= most <= 0.1


def test_quantiles() -> None:
    """Values are interpolated linearly within a bucket. An empty histogram has no quantile, and values beyond the last
    bucket count as its upper bound.
    """
    assert quantile_ms([0] * 16, 0.5) is None
    assert quantile_ms([0, 0, 0, 0, 100, *[0] * 11], 0.5) == 1.75
    assert quantile_ms([*[0] * 15, 4], 0.99) == 5000


def test_only_valid_unserved_requests_count_as_refusals() -> None:
    """Only valid requests that the node could not serve count as refusals. A missing key or a failed precondition does
    not.
    """
    counters = Outcomes()
    for code in (200, 404, 412, 429, 500, 503, 504, 507):
        counters.count(code)
    assert (counters.unserved, counters.rejected) == (3, 5)
