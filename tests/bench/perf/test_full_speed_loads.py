"""The benchmarks that send their requests with player.c, each run with a few requests on one node."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from bench.load.dialects import redis_command
from bench.load.player import compile_player, play_once
from bench.perf import lua_scripts, queued_writes, random_keys
from tests.patient import PatientCluster

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler"),
]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with PatientCluster(1) as running:
        yield running


def test_a_failed_request_is_an_error_and_not_a_rate(cluster: LocalCluster) -> None:
    with pytest.raises(OSError, match="1 requests failed"):
        play_once("redis", [redis_command("GET")], [cluster.ports(0)["native"]], connections=1)


def test_lua_scripts_delete_the_keys_that_were_set(cluster: LocalCluster) -> None:
    assert min(lua_scripts.rates([cluster.ports(0)["native"]], clients=4, count=20)) > 0
    assert cluster.get(0, "lock:19") is None


def test_queued_writes_are_measured_beside_committed_ones(cluster: LocalCluster, tmp_path: Path) -> None:
    row = queued_writes.measure(cluster, compile_player(tmp_path), connections=2, keys=2, rounds=1, seconds=1.0)
    assert len(row) == len(queued_writes.COLUMNS)
    assert cluster.get(0, random_keys.key(1)) == random_keys.VALUE


def test_random_keys_are_loaded_read_and_written(cluster: LocalCluster) -> None:
    benchmark = random_keys.RandomKeysBenchmark(cluster, keys=600)
    benchmark.load()
    assert cluster.get(0, random_keys.key(599)) == random_keys.VALUE
    for command in ("get", "set"):
        rate, cpu_us = benchmark.run(command, requests=300)
        assert min(rate, cpu_us["api"]) > 0
