"""Tests of attempts whose callers stop waiting, on a simulated clock."""

from __future__ import annotations

from typing import Any

import pytest

from tests.client.core.test_executor import WRITE, answering
from tests.client.scripted import Cluster
from vaultdb.client._core.requests import Get, KeyRange, NodeReply, ScanPage

CALLS = {
    "get": lambda executor: executor.read(Get("k"), 30),
    "scan": lambda executor: executor.read(ScanPage(KeyRange("")), 30),
    "write": lambda executor: executor.write(WRITE, 30),
}


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(answering(NodeReply(1, 1)))
    cluster.executor._next_discovery_ns = 1 << 62
    cluster.run(cluster.executor.write(WRITE, 30))
    return cluster


def cancel(cluster: Cluster, after_s: float, call: str = "get", count: int = 1) -> Any:
    """Start concurrent calls, cancel them, and return the node of the first."""
    calls = [CALLS[call](cluster.executor) for _ in range(count)]
    nodes = [next(steps).port.node for steps in calls]
    cluster.sleep(after_s)
    for steps in calls:
        steps.close()
    return nodes[0]


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("limit_s", [0.03, 0.4, 0.8])
def test_a_silent_node_is_left_although_every_call_is_cancelled(cluster: Cluster, call: str, limit_s: float) -> None:
    nodes = [cancel(cluster, limit_s, call) for _ in range(int(1 / limit_s) + 2)]
    assert nodes[0] is nodes[1] is not nodes[-1]


def test_cancellations_between_answers_cause_no_switch(cluster: Cluster) -> None:
    nodes = set()
    for _ in range(100):
        nodes.add(cancel(cluster, 0.15, count=2))
        cluster.run(CALLS["get"](cluster.executor))
    assert len(nodes) == 1


def test_the_idle_time_between_cancellations_is_not_silence(cluster: Cluster) -> None:
    nodes = set()
    for _ in range(10):
        nodes.add(cancel(cluster, 0.01))
        cluster.sleep(60)
    assert len(nodes) == 1


def test_a_slow_request_does_not_count_against_a_node_that_answers_others(cluster: Cluster) -> None:
    slow = CALLS["write"](cluster.executor)
    node = next(slow).port.node
    cluster.sleep(5)
    cluster.run(CALLS["get"](cluster.executor))
    slow.close()
    assert cancel(cluster, 0) is node
