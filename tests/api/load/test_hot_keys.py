"""The sampling of hot keys, and the load report of a whole cluster."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable
from typing import Any

import pytest
from rich.console import Console

from tests.api.gateway.test_leased_reads import KEY, Leader
from tests.api.links import ScriptedNode
from vaultdb.api.load.hot_keys import SAMPLES_MAX
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.model.levels import STALE
from vaultdb.cli.admin import top
from vaultdb.health import load
from vaultdb.kv import commands
from vaultdb.runtime.clock import NS_PER_S


def report_of(node_load: NodeLoad, may_read: Callable[[bytes], bool] = bool) -> dict[str, Any]:
    node_load.sweep(node_load._ends_ns[-1] + NS_PER_S)
    return {"node": "node0"} | node_load.report(may_read)


def read(node_load: NodeLoad, keys: list[bytes]) -> None:
    node_load.read_keys.countdown -= len(keys)
    node_load.read_keys.sample(keys)


def test_a_hot_key_and_a_prefix_are_found_in_bounded_memory() -> None:
    """Planted bugs: a fixed interval that always misses the hot key; samples that keep their weight when halved."""
    node_load = NodeLoad()
    for batch in range(100):
        read(node_load, [key for n in range(500) for key in (b"app:fill:%d:%d" % (batch, n), b"hot")])
        assert len(node_load.read_keys._samples) <= SAMPLES_MAX
    report = report_of(node_load)
    ((key,), (prefix,)) = report["keys"], report["prefixes"]
    assert (key["key"], prefix["prefix"]) == ("hot", "app:fill:")
    assert key["reads_per_s"] + prefix["reads_per_s"] == pytest.approx(100_000, rel=0.1)
    assert key["reads_per_s"] == pytest.approx(50_000, rel=0.5)
    hidden = node_load.report(lambda key: key.startswith(b"app:fill:1"))
    assert (hidden["keys"], hidden["prefixes"], hidden["hidden_keys"]) == ([], [], 1)
    for _ in range(5):
        report = report_of(node_load)
    assert report["keys"] == []
    read(node_load, [b"calm"] * 200)
    assert report_of(node_load)["keys"][0]["key"] == "calm", "the sample is dense again"


def test_the_gateway_samples_reads_and_writes_but_no_internal_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        node = ScriptedNode()
        for number in range(300):
            node.gateway.propose([commands.increment(b"count", 1)], print)
            node.gateway.submit_read([b"missed", b"\x00watch", b"\xff" * 5_000], STALE, print)
            if not number % 100:
                node.gateway.propose([commands.put([(b"bulk/%d/%d" % (number, n), b"") for n in range(1_000)])], print)
        report = report_of(node.counters.load)
        assert {row["key"]: bool(row["writes_per_s"]) for row in report["keys"]} == {"count": True, "missed": False}
        assert report["prefixes"][0]["prefix"] == "bulk/"
        assert report["prefixes"][0]["writes_per_s"] == pytest.approx(3_000, rel=0.2)
        leader = Leader(monkeypatch)
        await leader.begin()
        for _ in range(200):
            assert leader.gateway.read_cached([KEY], STALE)
        assert report_of(leader.gateway._counters.load)["keys"][0]["key"] == KEY.decode()

    asyncio.run(scenario())


def test_the_reports_of_nodes_are_added_up_and_shown_as_text() -> None:
    def report(name: str, flood: int) -> load.LoadReport:
        node_load = NodeLoad()
        node_load.token_limits = lambda: [
            {"token": "desk", "reads": None, "writes": 100, "written_bytes": None, "connections": None}
        ]
        named, desk = node_load.clients.connect("10.0.0.7"), node_load.clients.connect("10.0.0.8")
        named.rename(b"[red]feed")
        desk.log_in("desk", None)
        named.requests, desk.requests, named.sent_bytes, desk.sent_bytes = flood, 20, 1, 1
        read(node_load, [b"\x1b[2J\xff"] * 200)
        return load.parse(report_of(node_load) | {"node": name})

    reports = [report("node0", 1), report("node1", 2_000)]
    merged = load.merge(reports)
    assert [(row["label"], row["requests_per_s"], row["connections"]) for row in merged["clients"]] == [
        ("10.0.0.7 [red]feed", 2_001, 2),
        ("desk", 40, 2),
    ]
    assert merged["keys"][0]["reads_per_s"] == 2 * reports[0].keys[0].reads_per_s
    assert merged["keys"][0]["key_base64"] == "G1sySv8="
    screen = io.StringIO()
    Console(file=screen, width=100).print(top.render(merged | {"missing": {"node2": "connection refused"}}, 5))
    for text in ("2 of 3 nodes", "node2: connection refused", "[red]feed", r"\x1b[2J\xff", "to 100 writes/s"):
        assert text in screen.getvalue()
    with pytest.raises(ValueError, match="clients"):
        load.parse(reports[0].model_dump() | {"clients": [{}]})
