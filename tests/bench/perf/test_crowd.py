"""A small crowd, and the checks of `python -m bench crowd`."""

from __future__ import annotations

import pytest

from bench.harness import etcd
from bench.harness.cluster import LocalCluster
from bench.perf.crowd import costs
from bench.perf.crowd.clients import missed_changes
from bench.perf.crowd.main import COST_COLUMNS, CrowdOutcome, excessive_growth, prepared_cluster, run_crowd
from bench.perf.crowd.resume import resume_ms


def test_a_missing_repeated_or_reordered_change_is_a_fault() -> None:
    assert not missed_changes("the watch", [b"1", b"2"], 2)
    for seen in ([b"1"], [b"2"], [b"1", b"1", b"2"], [b"2", b"1"]):
        assert missed_changes("the watch", seen, 2)


def test_ten_times_the_clients_may_cost_twelve_times_as_much() -> None:
    small = CrowdOutcome(100, 1, cpu_s=10, memory_mb=100, faults=[])
    assert not excessive_growth(small, CrowdOutcome(1_000, 1, 120, 1_200, []))
    assert len(excessive_growth(small, CrowdOutcome(1_000, 1, 121, 1_201, []))) == 2


@pytest.mark.long
@pytest.mark.system
def test_a_small_crowd_starts_and_survives_two_kills() -> None:
    assert run_crowd(30, rounds=1, ttl_s=3_600).faults == []


@pytest.mark.long
@pytest.mark.system
@pytest.mark.parametrize("kind", [LocalCluster, etcd.EtcdCluster])
def test_resumed_watches_become_current(kind: type[LocalCluster | etcd.EtcdCluster]) -> None:
    if kind is etcd.EtcdCluster and (reason := etcd.missing_requirement()):
        pytest.skip(f"NOT TESTED: {reason}")
    with kind(1) as cluster:
        assert len(resume_ms(cluster, watches=10, missed=100, rounds=1)) == 1


@pytest.mark.long
@pytest.mark.system
def test_each_cost_is_measured() -> None:
    with prepared_cluster() as (cluster, endpoints, _):
        assert [len(row) for row in costs.measure(cluster, endpoints, 3, 0.1)] == [len(COST_COLUMNS)] * 3
