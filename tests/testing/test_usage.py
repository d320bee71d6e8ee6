"""Tests the reports of space usage by prefix, through the Python client and the command line."""

from __future__ import annotations

import json
from typing import Any

import pytest
from click.testing import CliRunner

from vaultdb import Client
from vaultdb.cli.program import cli
from vaultdb.client import UsageEntry
from vaultdb.client._core.requests import HistoryRequest
from vaultdb.errors import BadRequest, NotFound
from vaultdb.storage.db import key_count
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.reads import usage
from vaultdb.testing import MemoryNode


def get(client: Client[str], **query: Any) -> Any:
    return client._run(client._calls.read(HistoryRequest("/usage", query))).result


@pytest.fixture
def large(client: Client[str], monkeypatch: pytest.MonkeyPatch) -> Client[str]:
    """A store of 20,000 keys, with the limits lowered so that it counts as large."""
    monkeypatch.setattr(usage, "_EXACT_WORK", 500)
    monkeypatch.setattr(usage, "_WORK_MAX", 1_500)
    monkeypatch.setattr(key_count, "SAMPLE_MAX", 8_000)
    client.put_many({f"big/{number:05}": "v" for number in range(10_000)})
    client.put_many({f"flat{number:05}": "v" for number in range(4_997)} | {f"c/{name}": "v" for name in "abc"})
    client.put_many({f"z/{number:05}": "v" * 93 for number in range(5_000)})
    return client


def test_a_small_range_is_exact(client: Client[str]) -> None:
    client.put_many({"a/x/1": "12345", "a/x/2": "1", "a/y": "12", "a/": "", "b": "1", "u:1": "", "u:2": ""})
    client.put("a/t", "1234", ttl_s=60)
    client.set_retention("a/")  # an internal key, which must not be counted
    found = client.usage("a/")
    assert (found.keys, found.bytes, found.accuracy) == (5, 30, "exact")
    assert found.entries == [
        UsageEntry("a/x/", True, 2, 16, "exact"),
        UsageEntry("a/t", False, 1, 7, "exact"),
        UsageEntry("a/y", False, 1, 5, "exact"),
        UsageEntry("a/", False, 1, 2, "exact"),
    ]
    assert (client.usage().keys, [one.name for one in client.usage(limit=1).entries]) == (8, ["a/"])
    assert client.usage("u", separator=":").entries == [UsageEntry("u:", True, 2, 6, "exact")]
    assert (client.usage("none").keys, client.usage("none").entries) == (0, [])


def test_a_folder_ends_at_the_first_of_several_separators(client: Client[str]) -> None:
    client.put_many(dict.fromkeys(["a/b:1", "a/c", "u:1/x", "u:2", "u.3", "é→1"], ""))
    entries = get(client, separators="/:→", order="name")["entries"]
    assert [(one["name"], one["folder"], one["keys"]) for one in entries] == [
        ("a/", True, 2),
        ("u.3", False, 1),
        ("u:", True, 2),
        ("é→", True, 1),
    ]
    for query in {"separators": ""}, {"separators": ":", "separator": ":"}:
        with pytest.raises(BadRequest, match="separator"):
            get(client, **query)


@pytest.mark.long
def test_a_large_range_is_estimated_with_bounded_work(large: Client[str], monkeypatch: pytest.MonkeyPatch) -> None:
    read: list[int] = []
    take = DatabaseView.take

    def counting(*arguments: Any) -> Any:
        rows, ended = take(*arguments)
        read.append(len(rows))
        return rows, ended

    monkeypatch.setattr(DatabaseView, "take", counting)
    found = large.usage(limit=3)
    assert sum(read) <= 1_600
    last, big, small = found.entries
    assert small == UsageEntry("c/", True, 3, 12, "exact")
    assert [(one.name, one.accuracy) for one in (last, big)] == [("z/", "estimate"), ("big/", "estimate")]
    # The sample depends on the hash seed. These margins are more than eight standard deviations.
    assert (last.bytes, big.keys, found.keys) == pytest.approx((500_000, 10_000, 20_000), rel=0.2)
    assert found.accuracy == "estimate"


@pytest.mark.long
def test_an_incomplete_sample_gives_lower_bounds(node: MemoryNode, large: Client[str]) -> None:
    node._storage._engine.key_count = count = key_count.KeyCount(is_complete=False)
    assert large.usage().accuracy == "at_least"
    assert count.wanted_until_ns > 0
    assert large.usage("c/").accuracy == "exact"


@pytest.mark.long
@pytest.mark.parametrize("limit", [700, 1_000])
def test_pages_by_name_list_every_entry_once(large: Client[str], limit: int) -> None:
    names, start = [], ""
    for _ in range(20):
        page = get(large, order="name", limit=limit, start=start)
        names += [entry["name"] for entry in page["entries"]]
        if (start := page["next"]) is None:
            break
    assert names == ["big/", "c/", *(f"flat{number:05}" for number in range(4_997)), "z/"]


@pytest.mark.parametrize(
    "query", [{"separator": ""}, {"limit": 1_001}, {"order": "age"}, {"prefix": "a", "start": "b"}]
)
def test_bad_parameters_are_named(client: Client[str], query: dict[str, Any]) -> None:
    with pytest.raises(BadRequest, match=[*query][-1]):
        get(client, **query)


def test_an_in_memory_node_has_no_disk(client: Client[str]) -> None:
    with pytest.raises(NotFound, match="no disk"):
        client.disk_usage()


@pytest.mark.long
def test_du_marks_estimates(node: MemoryNode, large: Client[str]) -> None:
    large.put("\x1b[2J/a", "v" * 1_000)
    lines = CliRunner().invoke(cli, ["du", "--nodes", node.address], catch_exceptions=False).stdout.splitlines()
    rows = {line.split()[-1]: line.split()[:-1] for line in lines[1:-1]}
    assert (rows["c/"], rows["\\x1b[2J/"][0]) == (["3", "12", "B"], "1")
    assert all(rows[name][0].startswith("~") for name in ("z/", "big/", "(others)", "(total)"))
    assert "estimate" in lines[-1]
    assert json.loads(CliRunner().invoke(cli, ["du", "c/", "--json", "--nodes", node.address]).stdout)["keys"] == 3
