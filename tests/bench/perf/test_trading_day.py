"""Tests that `python -m bench trading-day` notices wrong results, and that its table and plot show a trend."""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import nullcontext
from pathlib import Path
from xml.etree import ElementTree

import pytest

from bench.harness import tables
from bench.perf.large_data import key_of, value_of
from bench.perf.trading_day import main, report
from bench.perf.trading_day.desk import VALUE_BYTES, Desk
from bench.perf.trading_day.report import Sample
from tests.patient import PatientCluster
from vaultdb import AsyncClient
from vaultdb.client import TEXT
from vaultdb.testing import MemoryNode

PROCESSES = ("storage", "consensus", "api", "archiver", "client")


def sample(cost: float, *, is_warm: bool = True) -> Sample:
    """Return a minute with 100 operations, in which every figure is proportional to `cost`."""
    latencies = {name: [cost] * 25 for name in ("read", "order", "lock", "scan")}
    return Sample(60, is_warm, latencies, *(dict.fromkeys(PROCESSES, cost * unit) for unit in (0.1, 60, 10)))


def test_the_samples_are_published_without_the_warm_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    samples = [sample(9, is_warm=False), sample(1), sample(1), sample(1), sample(3)]
    (tmp_path / "1GB.jsonl").write_text("\n".join(json.dumps(one._asdict()) for one in samples))
    (tmp_path / "0.1GB.jsonl").write_text(json.dumps(samples[0]._asdict()))
    page = tmp_path / "page.md"
    page.write_text(f"## {report.HEADING}\n\n{tables.table(report.COLUMNS)}\n")
    monkeypatch.setattr(main, "LocalCluster", lambda *_, **__: nullcontext())
    monkeypatch.setattr(main, "run", lambda *_: None)
    monkeypatch.setattr(sys, "argv", ["trading-day", "--samples", str(tmp_path), "--update", str(page)])
    assert main.main() == 0
    assert page.read_text().splitlines()[4:] == [
        "| 1 | 1 to 3 | 1.0 | 1.0 | 1.0 | 1.0 | 5.00 | 50 | 5.0 |",
        "| 1 | 3 to 5 | 3.0 | 3.0 | 3.0 | 3.0 | 10.00 | 100 | 10.0 |",
        "| 0.1 | 0 to 1 (warm-up) | 9.0 | 9.0 | 9.0 | 9.0 | 45.00 | 450 | 45.0 |",
    ]
    lines = ElementTree.parse(tmp_path / report.PLOT).findall(".//{*}path[@class='line reactive nofill']")
    assert len(lines) == 4 + 2 * len(PROCESSES) + len(report.WRITERS)
    for line in lines:
        depths = [float(y) for y in line.attrib["d"].split()[1::2]]
        assert depths[0] < depths[4] < depths[1] == depths[2] == depths[3]


@pytest.mark.parametrize(
    ("key", "message"),
    [
        (key_of(0), f"{key_of(0)} is"),
        (key_of(1), "a scan is"),
        ("open/0/stray", "number of open orders"),
        ("reports", "counter under the lock"),
        ("quote/0stray", "wrong quotes"),
        ("position/0", "sum of the positions"),
        ("volume", "consumed volume"),
    ],
)
def test_a_stray_write_fails_the_run(key: str, message: str) -> None:
    async def run(node: MemoryNode) -> None:
        async with AsyncClient(node.address, codec=TEXT) as client:
            await client.put_many({key_of(0): value_of(0, VALUE_BYTES), key: "7"})
            await Desk(client, stored_keys=1).run(0.01)

    with MemoryNode() as node, pytest.raises((ValueError, ExceptionGroup)) as raised:
        asyncio.run(run(node))
    assert message in repr(raised.value)


@pytest.mark.long
@pytest.mark.system
def test_a_run_records_every_operation_and_process(tmp_path: Path) -> None:
    path = tmp_path / "samples.jsonl"
    with PatientCluster(1) as cluster:
        main.run(cluster, gigabytes=0.0002, seconds=3, path=path)
    samples = [Sample(**json.loads(line)) for line in path.read_text().splitlines()]
    assert sum(len(one.latencies_ms.get("order", ())) for one in samples) == 30
    assert all(report.memory_mb(samples, process) > 0 for process in PROCESSES)
    assert report.cpu_ms_per_operation(samples, "storage") > 0
