"""Ranges of keys: their bounds, their cursors, keys that are not UTF-8, and the times at which they are read."""

from __future__ import annotations

import asyncio
import io
import json
import threading
from datetime import UTC, datetime, time
from pathlib import Path
from typing import Any

import pytest
import redis
from click.testing import CliRunner

from bench.harness.cluster import LocalCluster
from tests.client.scripted import Cluster
from tests.client.transports import know_ports
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client, errors
from vaultdb.api.gateway.scans.cursor_table import CURSORS_MAX
from vaultdb.cli import cli
from vaultdb.client import Key
from vaultdb.client._core.reading import ranges
from vaultdb.client._core.reading.ranges import Paginator
from vaultdb.client._core.requests import KeyRange, NodeReply, PageRows, ScanPage
from vaultdb.client.times import resolved
from vaultdb.storage.reads.scans import VIEW_AGE_NS, VIEW_IDLE_NS
from vaultdb.testing import MemoryNode

pytestmark = pytest.mark.system


@pytest.mark.parametrize(("prefix", "following"), [("p/", "p0"), ("ÿ", "Ā"), ("p\x7f", "p\x80")])
def test_a_prefix_can_be_narrowed_by_a_start_or_an_end(any_client: Any, prefix: str, following: str) -> None:
    keys = [prefix, prefix + "b", prefix + "😀"]
    any_client.put_many(dict.fromkeys(["a", *keys, following], b""))
    assert [entry.key for entry in any_client.scan(prefix, start=keys[1])] == keys[1:]
    assert [entry.key for entry in any_client.scan(prefix, end=keys[2])] == keys[:2]


def test_finished_scans_do_not_evict_an_unfinished_one(client: Any) -> None:
    client.put_many({f"k {number}": b"" for number in range(1_001)})
    report = client.scan("k")
    next(report)
    for _ in range(CURSORS_MAX):
        assert next(client.scan("k", limit=1, reverse=True)).key == "k 999"
        assert client.get("k 1") == b""  # Over HTTP, such a key is read with a scan.
    assert len(list(report)) == 1_000


@pytest.mark.long
def test_concurrent_scans_of_one_client_do_not_evict_each_other(address: str) -> None:
    async def scan_together() -> list[int]:
        async with AsyncClient(address, timeout_s=PATIENCE_S) as other:
            know_ports(other)
            await other.put_many({f"k {number}": b"" for number in range(3_001)})

            async def count() -> int:
                return len([entry async for entry in other.scan("k")])

            await count()  # This opens a connection, on which the next scans can be pipelined.
            return await asyncio.gather(*(count() for _ in range(2 * CURSORS_MAX)))

    assert set(asyncio.run(scan_together())) == {3_001}


def test_long_scans_and_consumers_leave_no_cursor(memory_node: MemoryNode, any_client: Any) -> None:
    for _ in range(2):
        any_client.txn(then=[Key("t/").append(b"")] * 5_001, once=False)
    assert len(list(any_client.scan("t/", limit=10_001))) == 10_001
    with any_client.consume("t/", "risk", ttl_s=3_600) as consumer:
        assert next(consumer).number == 1
    assert not memory_node._api.scans.views.cursors.kept


def test_a_cursor_is_renewed_before_the_node_would_drop_it() -> None:
    used_ns = [0]

    def script(cluster: Cluster, _node: object, _request: Any, _id: object) -> NodeReply | errors.VaultError:
        if cluster.now_ns - used_ns[-1] > VIEW_IDLE_NS or cluster.now_ns > VIEW_AGE_NS:
            return errors.CursorExpired("expired")
        if len(cluster.requests) % 3 != 1:
            return errors.Busy("try again")
        used_ns.append(cluster.now_ns)
        return NodeReply(PageRows([("a", b"", 1)], "cursor"), 1)

    cluster = Cluster(script)
    pages = Paginator(cluster.executor, ScanPage(KeyRange("")), 30)
    cluster.run(pages.next())
    cluster.run(pages.keep_cursor())
    assert used_ns[-1] > VIEW_AGE_NS - VIEW_IDLE_NS


def test_a_paused_scan_renews_its_cursor_until_it_is_dropped(client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def keepers() -> set[threading.Thread]:
        return {one for one in threading.enumerate() if one.name == "vaultdb keeps a cursor"}

    monkeypatch.setattr(ranges, "CURSOR_RENEWAL_S", 0.01)
    monkeypatch.setattr(ranges, "_PAGE_KEYS_MAX", 2)
    client.put_many(dict.fromkeys("abcde", b""))
    earlier, abandoned = keepers(), client.scan(limit=9)
    next(abandoned)
    (keeper,) = keepers() - earlier
    paused = client.scan(limit=9, reverse=True)
    assert [next(paused).key for _ in range(3)] == ["e", "d", "c"]
    client.delete("a")
    wait_until(lambda: paused._pages._last_page, "a renewal has received the last key")
    assert [entry.key for entry in paused] == ["b", "a"]
    assert keeper.is_alive()
    del abandoned
    wait_until(lambda: keepers() <= earlier, "no cursor is renewed")


def test_a_scan_with_a_limit_works_on_an_earlier_release() -> None:
    page, refusal = PageRows([("a", b"", 1)], "cursor"), errors.BadRequest("any message")

    def script(_cluster: Cluster, _node: object, request: Any, _id: object) -> NodeReply | errors.VaultError:
        return refusal if request.is_final else NodeReply(page, 1)

    cluster = Cluster(script)
    pages = Paginator(cluster.executor, ScanPage(KeyRange(""), limit=1), 30)
    assert (cluster.run(pages.next()), pages.is_exhausted) == (page, True)


def put_latin1_keys(node: LocalCluster) -> None:
    with redis.Redis("127.0.0.1", node.ports(0)["native"], socket_timeout=PATIENCE_S) as other:
        other.mset({b"n/\xe8": "1", b"n/\xe9": "2"})


@pytest.mark.parametrize("client", ["blocking-http", "asynchronous-native"], indirect=True)
def test_keys_that_are_not_utf8_are_listed_and_stay_distinct(client: Any, node: LocalCluster) -> None:
    before, wanted = client.put("other", b""), {"n/" + chr(0xDCE8): b"1", "n/" + chr(0xDCE9): b"2"}
    with client.mirror("n/") as mirror:
        put_latin1_keys(node)
        assert client.snapshot("n/").values == wanted
        wait_until(lambda: client.get("none") or mirror == wanted, "the mirror has both keys")
    assert [one.key for one in client.diff("n/", from_revision=before)] == [*wanted]
    assert client.changes("n/", from_revision=before).write_csv(io.TextIOWrapper(io.BytesIO(), "utf-8")) == 2
    with pytest.raises(errors.BadRequest, match="UTF-8"):
        client.revert("n/", to=before)


def test_commands_show_and_export_keys_that_are_not_utf8(address: str, node: LocalCluster, tmp_path: Path) -> None:
    def run(*arguments: str) -> str:
        result = CliRunner().invoke(cli, [*arguments, "--nodes", address])
        return result.output + str(result.exception or "")

    with Client(address) as client:
        before = str(client.put("n/a", b"0"))
    put_latin1_keys(node)
    printed = CliRunner().invoke(cli, ["scan", "n/", "--nodes", address])
    assert "printed as escapes" in printed.stderr
    assert printed.stdout == "n/a\t0\nn/\\xe8\t1\nn/\\xe9\t2\n"
    for listing in (["scan", "n/"], ["diff", "n/", "--from", before], ["history", "--prefix", "n/", "--from", before]):
        assert "n/\\xe9" in run(*listing)
        assert '"key_base64": "bi/p"' in run(*listing, "--json")
    file = tmp_path / "all.jsonl"
    assert "3 keys" in run("export", str(file))
    assert json.loads(file.read_text().splitlines()[-1]) == {"key_base64": "bi/p", "value": "2"}
    assert "line 3: the key is not UTF-8" in run("import", str(file))
    assert "3 keys" in run("export", str(tmp_path / "all"), "--format", "directory")
    assert "is not UTF-8" in run("export", str(tmp_path / "all.csv"))


def test_a_time_can_be_text_or_come_from_pandas(memory_node: MemoryNode, any_client: Any) -> None:
    import pandas as pd

    for value in (b"old", b"new"):
        any_client.put("a", value)
        memory_node.advance(60)
    then = any_client.history("a")[-1].time
    stamp = pd.Timestamp(then) + pd.Timedelta(1, "ns")
    local = pd.Timestamp.fromtimestamp(then.timestamp() + 1)
    for moment in (then.isoformat(), stamp, stamp.tz_convert("Asia/Tokyo"), local):
        assert any_client.at(moment).get("a") == b"old"
        assert len(any_client.diff(from_revision=moment)) == 1
    for wrong in (pd.NaT, "soon", "1032", "25:00", "10:32 EST", stamp.to_datetime64()):
        with pytest.raises(errors.BadRequest):
            any_client.at(wrong).get("a")


@pytest.mark.parametrize("moment", ["10:32", time(10, 32)])
def test_a_time_of_day_is_local_and_today(moment: str | time) -> None:
    before, found, after = datetime.now(), resolved(moment), datetime.now()
    assert found in [datetime.combine(day, time(10, 32)).astimezone(UTC) for day in (before, after)]
