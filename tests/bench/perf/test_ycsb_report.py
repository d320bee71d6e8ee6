"""The tables of `make bench` show the right figures in the right columns."""

from __future__ import annotations

from bench.load.dialects import KINDS
from bench.load.player import Latencies, PlayResult
from bench.perf.ycsb import main, report
from bench.perf.ycsb.report import YcsbRound
from bench.perf.ycsb.rows import FIXED, HTTP, HTTP_STEADY, HTTP_WRITES, PUT, REDIS, ROWS, STEADY_LOAD, YcsbRow
from bench.perf.ycsb.systems import SOURCE, VALKEY, SystemUnderTest
from vaultdb.cli.data.workloads import READ, UPDATE

NAMES = ["VaultDB", "etcd", "Redis"]


def round_of(reads: int, updates: int = 0, *faults: str) -> YcsbRound:
    """Return a round that lasted two seconds and used one second of CPU time."""
    counts = {READ: reads, UPDATE: updates}
    kinds = {KINDS.index(kind): Latencies(n, n / 10, n, 2 * n) for kind, n in counts.items() if n}
    return YcsbRound(PlayResult(kinds, 2.0, reads + updates, list(faults)), 1e6 / (reads + updates))


def cells(text: str, row: str) -> list[str]:
    (line,) = (line for line in text.splitlines() if f"| {row} |" in line)
    return [cell.strip() for cell in line.partition(f"| {row} |")[2].split("|")[:-1]]


def test_operations_of_all_kinds_are_compared() -> None:
    rounds = [round_of(1_000, 1_000), round_of(3_000, 3_000), round_of(9_000, 9_000)]
    found = {
        YcsbRow(HTTP, "A"): {"VaultDB": rounds, "etcd": [round_of(1_000)]},
        YcsbRow(HTTP, "C", "log"): {"VaultDB": rounds},
    }
    text = report.tables(found, NAMES)
    assert cells(text, "A") == ["3,000", "300.00 / 3000.0", "300.00 / 3000.0", "500", "100.00 / 1000.0", "", "6.00"]
    assert cells(text, "C, through the log")[3:] == ["–"] * 4


def test_each_protocol_is_compared_with_its_own_peer() -> None:
    found = {
        YcsbRow(HTTP, "C"): {"VaultDB": [round_of(2)], "etcd": [round_of(2)]},
        YcsbRow(REDIS, "C"): {"VaultDB": [round_of(2)], "Redis": [round_of(8)]},
    }
    first, second = (part.splitlines() for part in report.tables(found, NAMES).split("\n\n"))
    assert "etcd (ops/s)" in first[0]
    assert "Redis (ops/s)" in second[0]
    assert cells("\n".join(second), "C")[-1] == "0.25"


def test_versions_are_compared_by_their_medians_with_the_range_of_the_rounds() -> None:
    this, other = [round_of(900), round_of(94), round_of(950)], [round_of(1_000), round_of(100), round_of(1_000)]
    text = report.comparison({YcsbRow(HTTP, "C"): {"this": this, "other": other}}, ["this", "other"])
    assert cells(text, f"{HTTP.name}: C") == ["450", "500", "0.90", "0.90 to 0.95", "1.11", "1.05 to 1.11"]


def test_the_summary_has_the_measured_rates_and_percentiles() -> None:
    rounds = [round_of(4_000, 400), round_of(10, 10), round_of(9_000, 900)]
    found = {STEADY_LOAD: {"VaultDB": rounds, "etcd": [round_of(20, 2)]}}
    assert report.tables(found, NAMES) == ""
    found[HTTP_WRITES] = {"Redis": [round_of(0, 8)], "VaultDB": [round_of(0, 2)]}
    assert report.summary(found, NAMES).splitlines()[2:] == [
        "| Read latency (ms), median / p99 / p99.9 | 400.00 / 4000.0 / 8000.0 | 2.00 / 20.0 / 40.0 | – |",
        "| Write latency (ms), median / p99 / p99.9 | 40.00 / 400.0 / 800.0 | 0.20 / 2.0 / 4.0 | – |",
        "| Writes/s, 256 connections to the leader | 1 | – | 4 |",
    ]


def test_a_steady_load_is_reported_by_its_latencies() -> None:
    text = report.steady_latencies({YcsbRow(HTTP_STEADY, FIXED): {"this": [round_of(20, 2)]}})
    assert cells(text, "this") == ["2.00 / 20.0", "0.20 / 2.0"]


def test_features_are_compared_with_the_first_system() -> None:
    reads, writes = ({"plain": [round_of(8)], "slow": [round_of(count)]} for count in (4, 2))
    text = report.features({YcsbRow(HTTP, "C"): reads, YcsbRow(HTTP, PUT): writes}, ["plain", "slow"])
    assert text.splitlines()[2:] == ["| slow | 0.50 | 0.25 |"]


def test_faults_name_their_row_and_system() -> None:
    found = {YcsbRow(HTTP, "C"): {"etcd": [round_of(1), round_of(1, 0, "one is wrong")]}}
    assert report.faults(found, {"Redis": round_of(1, 0, "refused").played}) == [
        "loading, Redis: refused",
        f"{HTTP.name}: C, etcd: one is wrong",
    ]


def test_the_tables_have_every_row_and_the_versions() -> None:
    names = ["VaultDB", SOURCE, "etcd", "Redis", VALKEY]
    systems = [SystemUnderTest(name, "1.0", {}, {}, []) for name in names]
    assert "| etcd 1.0 | 1,000 |" in main.load_table(systems, dict.fromkeys(names, round_of(0, 20).played))
    found = {row: {name: [round_of(1_000)] for name in names if name != VALKEY or row.needs_waitaof} for row in ROWS}
    text = report.tables(found, names)
    assert text.count("| 500 | 100.00 / 1000.0 |  | 1.00 |") == len(ROWS) + sum(row.needs_waitaof for row in ROWS)
