"""Tests of the memory measurement in bench/faults/overload.py."""

from __future__ import annotations

import os
import subprocess
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from bench.faults.overload import WARM_WRITES, MemorySampler, fill_caches
from tests.processes import wait_until


def test_a_process_that_exits_is_reported_and_the_others_are_still_measured() -> None:
    with subprocess.Popen(["true"]) as finished:
        pids = {"storage": finished.pid, "api": os.getpid()}
    with MemorySampler(SimpleNamespace(nodes=1, pids=lambda _node: pids)) as memory:
        wait_until(lambda: memory.samples["api 0"], "the running process is measured")
    assert memory.exited == {"storage 0"}
    assert memory.peak_mb[1] == "api 0"


@pytest.mark.parametrize(("writes_per_step", "steps"), [(WARM_WRITES // 4, 4), (0, 40)])
def test_the_caches_are_filled_by_enough_writes_in_a_bounded_time(writes_per_step: int, steps: int) -> None:
    clients, storage = Mock(), {"rocksdb": {"block_cache_bytes": 0}}
    cluster = Mock(full_status=lambda _: {"revision": writes_per_step * clients.offer.call_count, "storage": storage})
    fill_caches(cluster, clients, [b"request"], 1_000)
    assert clients.offer.call_count == steps
