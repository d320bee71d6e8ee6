"""Runs third-party Redis software through faults, and tests that its checks notice lost data."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import redis

from bench.harness import tables
from bench.harness.nodes import StandaloneCluster
from bench.software import queue_rates, speed
from bench.software.applications import Application, difference, missing_requirement
from bench.software.faults import PROGRAMS
from tests.processes import PATIENCE_S
from tests.system.harnesses import measure, run_harness

pytestmark = [pytest.mark.system, pytest.mark.long]

LOSSES = {
    "nautilus": {"order events": "RPOP trader-*:orders:*", "position": "RPOP trader-*:positions:*"},
    "cryptofeed": {"sorted set": "ZPOPMIN zset-*", "stream": "XTRIM stream-* MAXLEN 3", "book": "DEL book-*"},
    "celery": {"results": "DEL celery-task-meta-*"},
    "rq": {"results": "DEL rq:results:*", "finished jobs": "ZPOPMIN rq:finished:*"},
}
"""For each check, a command that undoes one write to the first key that matches its pattern."""


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    if reason := missing_requirement():
        pytest.skip(reason)
    with StandaloneCluster(1, settings={"api.request_timeout_ms": "30000"}) as cluster:
        yield f"redis://127.0.0.1:{cluster.ports(0)['native']}/0"


def test_all_programs_survive_eleven_faults() -> None:
    found = measure("software-faults", "--rounds", "3").figures
    assert found["leaders_killed"] == found["leaders_frozen"] == found["leaders_cut_off"] == 3
    assert found["quorums_lost"] == 2
    for name, program in PROGRAMS.items():
        assert found[f"{name}_{program.unit}"] > 3 * 11 * program.batch


def test_the_benchmark_prints_its_table() -> None:
    output = run_harness("software", "--rounds", "1", "--rows", "cryptofeed")
    assert tables.find(output)[tables.row(speed.COLUMNS)].startswith("| cryptofeed trades |")


@pytest.mark.parametrize("name", PROGRAMS)
def test_the_audit_reports_a_lost_write(url: str, name: str) -> None:
    with Application(name, url) as application, redis.Redis.from_url(url, socket_timeout=PATIENCE_S) as store:
        application.start()
        application.submit(4)
        application.wait()
        for command, pattern, *arguments in map(str.split, LOSSES[name].values()):
            assert store.execute_command(command, min(store.keys(pattern)), *arguments)
        report = "\n".join(application.audit())
    for check in LOSSES[name]:
        assert f"{name}: {check}: 1 missing" in report


def test_duplicates_and_a_wrong_order_are_reported() -> None:
    assert difference([1, 2], [1, 2]) is None
    assert difference([1, 2], [1, 2, 2]) == "1 extra, such as 2"
    assert difference([1, 2], [2, 1]) == "the order is wrong"


def test_the_benchmark_of_queues_prints_its_table() -> None:
    output = run_harness("software-queues", "--programs", "bullmq")
    assert tables.find(output)[tables.row(queue_rates.COLUMNS)].startswith("| BullMQ |")
