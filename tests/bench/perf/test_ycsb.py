"""Tests the operations of the YCSB rows, and that VaultDB answers all of them correctly."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Sequence
from pathlib import Path

import pytest
import redis

from bench.harness.cluster import ROOT
from bench.load.dialects import HttpDialect, RespDialect, key_of
from bench.load.player import PlayResult, TapeRequest, compile_player
from bench.perf.ycsb import main
from bench.perf.ycsb.rows import BOOKING, HTTP, HTTP_LEADER, PUT, ROWS, ROWS_FULL, SUMMARY, YcsbRow
from bench.perf.ycsb.systems import SystemUnderTest, etcd, valkey
from tests.api.resp.redis_server import find_valkey
from tests.patient import PatientCluster
from vaultdb.cli.data.workloads import INSERT, READ

KEYS = 64 * 50


def test_a_connection_reads_new_records_that_it_has_written() -> None:
    """Planted bug: two connections insert the same new records."""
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


def test_each_row_begins_with_warm_caches_and_without_needless_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: only the first row warms the caches, and a row of writes follows the warm-up at once."""
    ports, dialect = [1, 2], RespDialect()
    uncached = {port: {dialect.read(key_of(record)) for record in range(KEYS)} for port in ports}
    reads_by_write = {HttpDialect().write([key]): dialect.read(key) for key in map(key_of, range(KEYS))}
    events: list[str] = []

    class FakeTape:
        def __init__(self, _program: Path, _protocol: str, requests: Iterable[TapeRequest], **_: object) -> None:
            self._texts = {request.text for request in requests}

        def play(self, targets: Sequence[int], seconds: float = 0.0, _begin: float = 0.0) -> PlayResult:
            if seconds:
                events.append("cold" if any(uncached.values()) else "warm")
            for port in targets:
                uncached[port] -= self._texts
                uncached[port] |= {reads_by_write[text] for text in self._texts & reads_by_write.keys()}
            return PlayResult({}, 1.0, 1, [])

    monkeypatch.setattr(main, "RequestTape", FakeTape)
    monkeypatch.setattr(main, "sleep_ms", lambda _: events.append("wait"))
    system = SystemUnderTest("VaultDB", "", {"http": ports, "redis": ports}, {"http": HttpDialect}, [], ROOT)
    bench = main.YcsbBenchmark(Path(), [system], KEYS, seconds=1.0, rounds=1)
    for workload in ("A", PUT, "C"):
        bench.measure(YcsbRow(HTTP, workload))
    assert events == ["warm", "wait", "warm", "warm"]


def test_each_round_books_new_fills_at_the_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[bytes] = []

    class FakeTape:
        def __init__(self, _program: Path, _protocol: str, requests: Iterable[TapeRequest], **_: object) -> None:
            self._texts = [request.text for request in requests]

        def play(self, targets: Sequence[int], *_: float) -> PlayResult:
            assert targets == [12]
            sent.extend(self._texts)
            return PlayResult({}, 1.0, 1, [])

    monkeypatch.setattr(main, "RequestTape", FakeTape)
    monkeypatch.setattr(main, "_LEASES_END_MS", 0)
    system = SystemUnderTest("VaultDB", "", {"http": [11, 12], "redis": []}, {"http": HttpDialect}, [], ROOT, lambda: 1)
    main.YcsbBenchmark(Path(), [system], KEYS, seconds=0.01, rounds=3).measure(YcsbRow(HTTP_LEADER, BOOKING))
    assert len(set(sent)) == len(sent) > 3 * HTTP_LEADER.connections


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(not (shutil.which("cc") and find_valkey()), reason="there is no C compiler or no Valkey 9")
def test_valkey_has_each_counted_write_on_the_disks_of_a_majority(tmp_path: Path) -> None:
    """Planted bug: the workload does not mark its writes, so no WAITAOF is sent."""
    with valkey() as system, redis.Redis(port=system.ports["redis"][0]) as primary:
        bench = main.YcsbBenchmark(compile_player(tmp_path), [system], KEYS, seconds=0.2, rounds=1, is_summary=True)
        primary.config_resetstat()
        ((played, _),) = bench.measure(YcsbRow(HTTP, PUT))[system.name]
        calls = primary.info("commandstats")
        assert played.faults == []
        assert calls["cmdstat_waitaof"]["calls"] == calls["cmdstat_set"]["calls"] == played.answers
        assert primary.info("replication")["connected_slaves"] == 4


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(not (shutil.which("cc") and shutil.which("etcd")), reason="there is no C compiler or no etcd")
def test_etcd_is_restarted_with_the_loaded_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bench.perf.ycsb.systems.NODES", 1)
    with etcd() as system:
        before = set(system.pids)
        bench = main.YcsbBenchmark(compile_player(tmp_path), [system], KEYS, seconds=0.2, rounds=1, is_summary=True)
        assert bench.load()["etcd"].faults == []
        ((played, _),) = bench.measure(YcsbRow(HTTP, "C"))["etcd"]
        assert before.isdisjoint(system.pids)
        assert (played.faults, played.answers > 0) == ([], True)
        ((played, _),) = bench.measure(next(row for row in SUMMARY if row.setup.protocol == "redis"))["etcd"]
        assert (played.faults, played.answers > 0) == ([], True)


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
def test_every_row_is_answered_correctly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One node suffices, because the requests do not depend on the size of the cluster."""
    monkeypatch.setattr(main, "_LEASES_END_MS", 0)
    monkeypatch.setattr(main, "_FIXED_RATE_S_MIN", 0)
    with PatientCluster(1) as cluster:
        ports = cluster.ports(0)
        addresses = {"http": [ports["http"]], "redis": [ports["native"]]}
        system = SystemUnderTest(
            "VaultDB", "", addresses, {"http": HttpDialect, "redis": RespDialect}, list(cluster.pids(0).values()), ROOT
        )
        bench = main.YcsbBenchmark(compile_player(tmp_path), [system], KEYS, seconds=0.2, rounds=1)
        assert bench.load()["VaultDB"].faults == []
        for row in dict.fromkeys((*ROWS, *SUMMARY, *ROWS_FULL)):
            row = row._replace(
                setup=row.setup._replace(connections=min(row.setup.connections, 13))
            )  # 64 connections to five nodes are about 13 per node
            ((played, cpu_us),) = bench.measure(row)["VaultDB"]
            assert (played.faults, played.answers > 0, cpu_us > 0) == ([], True, True), row
