"""The benchmarks that send their requests with player.c, each run with a few requests on one node."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from bench.load.dialects import key_of, value_of
from bench.load.player import compile_player
from bench.perf import queued_writes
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


def test_queued_writes_are_measured_beside_committed_ones(cluster: LocalCluster, tmp_path: Path) -> None:
    row = queued_writes.measure(cluster, compile_player(tmp_path), connections=2, keys=2, rounds=1, seconds=1.0)
    assert len(row) == len(queued_writes.COLUMNS)
    assert cluster.get(0, key_of(1)) == value_of(key_of(1))
