"""GET /metrics returns text that Prometheus' own parser accepts, with names that alert rules can rely on."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from prometheus_client.parser import text_string_to_metric_families

from bench.harness.cluster import LocalCluster
from tests.api.conversation import MemoryConnection
from tests.api.node import LoopNode
from tests.health.builders import NOW_MS, answer
from tests.patient import PatientCluster
from tests.processes import wait_until
from tests.time_slices import expire_after, most_per_iteration
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.app import default_app
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.status import metrics
from vaultdb.api.status.metrics import HISTOGRAMS, METRIC_FIELDS, exposition

PAGE = Path(__file__).parents[3] / "docs/operating/metrics.md"

Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


def samples(parts: Iterable[bytes]) -> Samples:
    families = text_string_to_metric_families(b"".join(parts).decode())
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in families
        for sample in family.samples
    }


def value(read: Samples, name: str, **labels: str) -> float:
    return read[name, frozenset(labels.items())]


def member(name: str, *, connected: bool, match_index: int | None) -> dict[str, object]:
    return {"id": 1, "name": name, "role": "voter", "connected": connected, "match_index": match_index}


def test_metrics_have_base_units_and_labels() -> None:
    members = [
        member("node1", connected=True, match_index=90),
        member('odd "name"\n', connected=False, match_index=None),
    ]
    read = samples(
        exposition(
            {
                "cluster": "c",
                "node": "node1",
                "version": "1",
                "role": "leader",
                "leader_id": None,
                "not_ready_ms": 1500,
                "consensus": {"last_index": 100, "membership": {"members": members}},
                "storage": None,
                "processes": [
                    {"name": "api", "restarts": 2, "rss_bytes": 7, "create_time": 1.5},
                    {"name": "storage", "restarts": 1, "create_time": None},
                ],
                "api": {"requests_total": {"done": 5, "refused": 1}},
            }
        )
    )
    assert value(read, "vaultdb_node_info", cluster="c", node="node1", version="1") == 1
    assert value(read, "vaultdb_unready_seconds") == 1.5
    assert value(read, "vaultdb_role", role="leader") == 1
    assert value(read, "vaultdb_role", role="follower") == 0
    assert value(read, "vaultdb_has_leader") == 0
    assert value(read, "vaultdb_member_lag_entries", member="node1", role="voter") == 10
    assert value(read, "vaultdb_member_connected", member='odd "name"\n', role="voter") == 0
    assert ("vaultdb_member_lag_entries", frozenset({("member", 'odd "name"\n'), ("role", "voter")})) not in read
    assert value(read, "vaultdb_process_answers", process="storage") == 0
    assert value(read, "vaultdb_process_restarts_total", process="api") == 2
    assert value(read, "vaultdb_process_start_time_seconds", process="api") == 1.5
    assert ("vaultdb_process_start_time_seconds", frozenset({("process", "storage")})) not in read
    assert value(read, "vaultdb_http_requests_total", outcome="refused") == 1
    assert ("vaultdb_term", frozenset()) not in read


def test_histogram_buckets_are_cumulative() -> None:
    counts = [3, 0, 2, *[0] * 12, 1]
    read = samples(exposition({"api": {"times": {"write_answered": {"counts": counts, "sum_ns": 1_500_000_000}}}}))
    name = "vaultdb_write_answered_seconds"
    assert value(read, f"{name}_bucket", le="0.0001") == 3
    assert value(read, f"{name}_bucket", le="0.0005") == 5
    assert value(read, f"{name}_bucket", le="5.0") == 5
    assert value(read, f"{name}_bucket", le="+Inf") == value(read, f"{name}_count") == 6
    assert value(read, f"{name}_sum") == 1.5


def test_findings_that_depend_on_duration_are_reported() -> None:
    """Planted bug: findings are evaluated at time 0, so slow writes are never reported, however long they last."""
    writes = {"p99_ms": 2_500, "since_ms": NOW_MS - 600_000}
    status = answer(1, machine={"writes": writes})
    for row in status["consensus"]["membership"]["members"]:
        row |= {"connected": True, "match_index": None}
    read = samples(exposition(status))
    labels = {"code": "slow_writes", "severity": "warning", "member": "node1", "part": ""}
    assert value(read, "vaultdb_finding", **labels) == 1


def test_a_node_that_knows_nothing_yet_still_answers() -> None:
    assert value(samples(exposition({})), "vaultdb_process_answers", process="consensus") == 0


def test_metrics_are_encoded_in_time_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    expire_after(monkeypatch, 4)
    monkeypatch.setattr(metrics, "generate_latest", encode := Mock(return_value=b""))

    async def scenario() -> None:
        handler = HttpHandler(LoopNode(), default_app(), ApiCounters(), None)
        with MemoryConnection(handler.handle) as connection:
            connection.send(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert await most_per_iteration(lambda: encode.call_count, 15) <= 6

    asyncio.run(asyncio.wait_for(scenario(), 60))


RARE = {
    "vaultdb_archive_base_time_seconds",
    "vaultdb_archive_check_time_seconds",
    "vaultdb_archive_lag_seconds",
    "vaultdb_backup_time_seconds",
    "vaultdb_certificate_end_seconds",
    "vaultdb_finding",
    "vaultdb_unready_seconds",
}
"""Metrics that may be absent on a healthy node without TLS or backups."""


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with PatientCluster(1) as running:
        yield running


def scrape(node: LocalCluster) -> Samples:
    """Return the metrics of all processes. This retries, because /metrics omits a process that is slow to reply."""
    read: Samples = {}

    def is_complete() -> bool:
        reply = node.request(0, "GET", "/metrics")
        assert (reply.status, reply.headers["content-type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
        read.clear()
        read.update(samples([reply.body]))
        return all(value(read, "vaultdb_process_answers", process=name) for name in ("consensus", "storage"))

    wait_until(is_complete, "all processes report their figures")
    return read


@pytest.mark.system
def test_the_rows_of_the_tables_are_counted(node: LocalCluster) -> None:
    before = scrape(node)
    for path in ("/session", "/lease", "/lease"):
        assert node.request(0, "POST", path, b'{"ttl_ms": 3600000}').status in (200, 201)
    after = scrape(node)
    for table, added in {"sessions": 1, "leases": 2, "idempotency_keys": 0, "retention_rules": 0}.items():
        assert (
            value(after, "vaultdb_table_rows", table=table) == value(before, "vaultdb_table_rows", table=table) + added
        )
    assert value(after, "vaultdb_table_rows_limit", table="sessions") == 100_000


@pytest.mark.system
def test_a_real_node_reports_every_metric(node: LocalCluster) -> None:
    """Catches: a field of the status page is renamed, and its metric silently disappears."""
    names = {name for name, _ in scrape(node)}
    assert {figure.name for figure in METRIC_FIELDS} - names <= RARE
    assert {f"vaultdb_{name}_seconds_count" for name in HISTOGRAMS} <= names


@pytest.mark.system
@pytest.mark.parametrize("process", ["api", "consensus", "storage"])
def test_each_process_times_its_loop(node: LocalCluster, process: str) -> None:
    before, after = (value(scrape(node), "vaultdb_loop_iteration_seconds_count", process=process) for _ in range(2))
    assert after > before


@pytest.mark.system
def test_every_write_is_counted_once_in_each_stage(node: LocalCluster) -> None:
    before = scrape(node)
    for number in range(5):
        assert node.put(0, f"k{number}", "v").status == 200
    assert node.request(0, "POST", "/key", b'{"a": "1", "b": "2", "c": "3"}').status == 200
    after = scrape(node)
    for name in HISTOGRAMS:
        count = f"vaultdb_{name}_seconds_count"
        assert value(after, count) - value(before, count) == 6, name


@pytest.mark.system
def test_reads_are_counted_by_their_level(node: LocalCluster) -> None:
    before = scrape(node)
    levels = {"linearizable": 1, "bounded&max_staleness_ms=1000": 2, "session&min_revision=0": 3, "stale": 4}
    for query, times in levels.items():
        for _ in range(times):
            assert node.request(0, "GET", f"/key/none?consistency={query}").status == 404
    after = scrape(node)
    for query, times in levels.items():
        level = query.partition("&")[0]
        count = "vaultdb_read_seconds_count"
        assert value(after, count, level=level) - value(before, count, level=level) == times, level


@pytest.mark.system
def test_the_documentation_names_only_existing_metrics(node: LocalCluster) -> None:
    named = set(re.findall(r"vaultdb_\w+", PAGE.read_text()))
    there = {name for name, _ in scrape(node)}
    whole = {name for name in named if name.removesuffix("_bucket") == name}
    assert len(named) >= 10
    assert {name for name in whole if name not in there and f"{name}_count" not in there} <= RARE
