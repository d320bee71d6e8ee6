"""Tests of the cost of a request, counted in bytecodes and wake-ups because timings vary between machines."""

from __future__ import annotations

import contextlib
import re
import sys
from functools import partial

import psutil
import pytest

from bench.harness.cluster import LocalCluster
from bench.perf.bytecodes import main as bytecodes
from bench.perf.request_cost import RequestCostMeter
from tests.patient import PatientCluster
from tests.processes import wait_until
from vaultdb.errors import Unavailable, Unknown
from vaultdb.wire.ordering import is_supported

pytestmark = [pytest.mark.system, pytest.mark.long]

PUT_BYTECODES = [38_850, 42_200, 59_500]
"""The counts of `python -m bench bytecodes` for 0.8.0. Its `--tree` option shows where a difference comes from."""


@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="each version of Python has different bytecodes")
def test_a_put_has_not_become_more_expensive():
    """Planted bug: storage does its housekeeping after every write."""
    for (scenario, counts), expected in zip(bytecodes.count().items(), PUT_BYTECODES, strict=True):
        assert 0 < counts[()] <= 1.02 * expected, scenario


@pytest.mark.skipif(not is_supported(), reason="this machine shares no memory in order")
def test_a_read_of_a_value_that_was_read_before_wakes_the_api_alone() -> None:
    """Planted bug: every cache lookup misses."""
    with PatientCluster(3) as cluster:
        costs = RequestCostMeter(cluster).measure("get stale", 300)
    assert costs["asked: storage"].switches < 0.5
    assert costs["asked: consensus"].switches < 0.5


@pytest.mark.skipif(not is_supported(), reason="this machine shares no memory in order")
def test_the_api_reads_what_was_just_written_without_storage() -> None:
    """Planted bugs: storage does not write through to the cache; a restarted storage process writes to different shared
    memory than the api reads.
    """
    with LocalCluster(1) as cluster:
        for value in ("first", "second"):
            wait_until(partial(is_written, cluster, value), "a write succeeds")
            storage = psutil.Process(cluster.pids(0)["storage"])
            storage.suspend()
            try:
                assert cluster.get(0, "key", "stale") == value
            finally:
                storage.kill()


def test_without_shared_memory_every_read_goes_to_storage() -> None:
    with LocalCluster(1, settings={"api.shared_memory_reads": "false"}, is_secure=True) as cluster:
        wait_until(partial(is_written, cluster, "value"), "a write succeeds")
        assert {cluster.get(0, "key") for _ in range(20)} == {"value"}
        assert cluster.full_status(0)["storage"]["cache"]["hits"] >= 40, "the key and the tokens"
        assert re.search(rb"(?m)^vaultdb_local_reads_total\S* 0", cluster.request(0, "GET", "/metrics").body)


def is_written(cluster: LocalCluster, value: str) -> bool:
    with contextlib.suppress(Unavailable, Unknown):
        return cluster.put(0, "key", value).status == 200
    return False


def test_a_put_wakes_no_api_but_that_of_the_node_that_was_asked() -> None:
    """How often a put wakes the other processes depends on the disk, because delayed commit notifications are sent
    after a timeout. tests/consensus counts those messages on a simulated clock.

    Planted bug: storage notifies the api every time it applies entries.
    """
    with PatientCluster(3) as cluster:
        costs = RequestCostMeter(cluster).measure("put", 300)
    assert costs["leader: api"].switches < 0.5
    assert costs["others: api"].switches < 0.5


@pytest.mark.parametrize("operation", ["GET, pipelined", "SET, pipelined"])
def test_requests_that_come_together_share_their_wake_ups(operation: str) -> None:
    """Planted bug: each request is sent to the node's other processes in a separate message."""
    with PatientCluster(3) as cluster:
        costs = RequestCostMeter(cluster).measure(operation, 480)
    assert costs["asked: api"].switches < 1
    assert costs["asked: storage"].switches < 1
