"""The operations of the YCSB rows, and that VaultDB answers all of them correctly."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from bench.harness.cluster import ROOT, LocalCluster
from bench.load.dialects import HttpDialect, RespDialect, key_of
from bench.load.player import compile_player
from bench.perf.ycsb import main
from bench.perf.ycsb.rows import COLD, HTTP, ROWS, ROWS_FULL, YcsbRow
from bench.perf.ycsb.systems import SystemUnderTest
from vaultdb.cli.data.workloads import INSERT, READ

KEYS = 64 * 50


def test_a_connection_reads_new_records_that_it_has_written() -> None:
    """Planted bug: the parts of two connections have the same new records."""
    prepared = main.operations(YcsbRow(HTTP, "D"), KEYS, new=KEYS)
    loaded = {key_of(record) for record in range(KEYS)}
    inserted: set[str] = set()
    for connection in range(HTTP.connections):
        own = set()
        for kind, key, _ in prepared[50 * connection : 50 * (connection + 1)]:
            if kind == INSERT:
                assert key not in inserted | loaded
                own.add(key)
            else:
                assert key in own | loaded
        inserted |= own
    assert sum(kind == READ and key in inserted for kind, key, _ in prepared) > 100


def test_cold_reads_are_of_different_records() -> None:
    assert len({key for _, key, _ in main.operations(COLD, KEYS, new=KEYS)}) == KEYS


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
def test_every_row_is_answered_correctly(tmp_path: Path) -> None:
    """One node suffices, because the requests do not depend on the size of the cluster."""
    with LocalCluster(1) as cluster:
        ports = cluster.ports(0)
        addresses = {"http": [ports["http"]], "redis": [ports["native"]]}
        system = SystemUnderTest(
            "VaultDB", "", addresses, {"http": HttpDialect, "redis": RespDialect}, list(cluster.pids(0).values()), ROOT
        )
        bench = main.YcsbBenchmark(compile_player(tmp_path), [system], KEYS, seconds=0.2, rounds=1)
        assert bench.load()["VaultDB"].faults == []
        bench.warm_up()
        for row in (COLD, *ROWS, *ROWS_FULL):
            row = row._replace(
                setup=row.setup._replace(connections=min(row.setup.connections, 13))
            )  # of 64 to five nodes
            ((played, cpu_us),) = bench.measure(row)["VaultDB"]
            assert (played.faults, played.answers > 0, cpu_us > 0) == ([], True, True), row
