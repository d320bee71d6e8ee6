"""A mirror always shows a state that the store has had."""

from __future__ import annotations

import copy
import gc
import os
import threading
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from tests.client.conftest import HISTORY_REVISIONS
from tests.client.scripted import Cluster, Stream, led_by
from tests.processes import wait_until
from vaultdb import Client, errors
from vaultdb.client import JSON, TEXT, Codec, Entry, Event
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import (
    KeyRange,
    KeyState,
    ListMembers,
    NodeReply,
    PageRows,
    RawEvent,
    Request,
    ScanPage,
    WriteId,
)
from vaultdb.client._core.runtime.background import BackgroundRunner
from vaultdb.client.mirrors import Mirror, MirrorState

pytestmark = pytest.mark.system


def test_a_mirror_follows_changes(client: Any) -> None:
    client.put_many({"c/a": b"1", "c/b": b"2", "d": b""})
    results: list[Event[bytes]] = []
    with client.mirror("c/", on_change=results.append) as mirror:
        assert dict(mirror) == {"c/a": b"1", "c/b": b"2"}
        client.put("c/a", b"3")
        client.delete("c/b")
        revision = client.put("c/c", b"4")
        wait_until(lambda: client.get("none") or mirror.revision >= revision, "the mirror has the last change")
        assert mirror.snapshot() == (revision, {"c/a": b"3", "c/c": b"4"})
        assert mirror.get("c/b") is None
        assert len(mirror) == 2
        wait_until(lambda: client.get("none") or len(results) == 3, "the callback has the last change")
    assert results[1].deleted == {"c/b"}


def test_every_port_accepts_the_interval_of_progress_events(client: Any) -> None:
    with client.mirror("c/", max_staleness_s=3_600) as mirror:
        assert mirror._state._watcher._has_heartbeats


def test_a_mirror_recovers_when_history_is_gone(address: str, node: LocalCluster) -> None:
    """The mirror reloads its keys, and reports the differences to its callback."""
    results: list[Event[bytes]] = []
    with Client(address) as client:
        client.put_many({"c/a": b"1", "c/b": b"2"})
        wait_until(lambda: node.status(0)["api"]["watches"] == 0, "the watches of other tests have ended")
        copy = MirrorState(client._calls, KeyRange("c/"), results.append)
        client._run(copy.load())
        client.delete("c/b")
        for _ in range(2 * HISTORY_REVISIONS):
            client.put("c/a", b"3")
        follower = BackgroundRunner(copy.follow(), client._transport, "a follower")
        follower.start()
        wait_until(lambda: results, "it has loaded again")
        follower.stop()
        assert results[0].changes == {"c/a": b"3", "c/b": None}


def test_the_age_of_a_mirror_is_reported_and_bounded(address: str) -> None:
    with Client(address) as client, client.mirror("c/", max_staleness_s=3_600) as mirror:
        client.put("c/a", b"1")
        wait_until(lambda: mirror.get("c/a") and mirror.staleness_s < 2, "it knows that it is fresh")
        mirror._max_staleness_s = 0
        with pytest.raises(errors.TooStale, match="max_staleness_s of 0"):
            _ = mirror["c/a"]


def test_a_mirror_is_unusable_in_a_forked_child(address: str) -> None:
    with Client(address, codec=TEXT) as client, client.mirror("c/") as mirror:
        child = os.fork()
        if child == 0:
            try:
                len(mirror)
            except errors.Lost:
                os._exit(7)
            os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


def test_an_unreferenced_mirror_stops(address: str) -> None:
    """Planted bug: the mirror has no `__del__`, so its thread runs forever."""

    def followers() -> int:
        return sum(thread.name == "vaultdb follows a mirror" for thread in threading.enumerate())

    wait_until(lambda: not followers(), "those of other tests have ended")
    with Client(address) as client:
        client.mirror("c/")
        gc.collect()
        wait_until(lambda: not followers(), "it has ended")


def test_nothing_is_lost_between_loading_and_watching() -> None:
    """Planted bug: the watch starts at the current revision, and so misses the change at revision 6."""

    def script(_cluster: Cluster, _node: object, request: Request, _name: WriteId | None) -> NodeReply:
        return NodeReply(PageRows([("a", b"1", 4)], ""), 5) if isinstance(request, ScanPage) else NodeReply(None, 7)

    cluster = Cluster(script)
    cluster.streams = [
        Stream([[RawEvent(6, 5, [("b", b"2")]), RawEvent(7, 6, [("a", None)])], errors.Forbidden("enough")])
    ]
    copy = MirrorState(ClientCalls(cluster.executor, TEXT), KeyRange("c/"), None)
    cluster.run(copy.load())
    cluster.run(copy.follow())
    assert cluster.watched[0][1].from_revision == 6
    assert (copy.revision, copy.values) == (7, {"b": "2"})
    with pytest.raises(errors.Forbidden):
        len(Mirror(copy, lambda: None, None))


@pytest.mark.parametrize("leader", ["node0", "node1", "node2"])
def test_a_new_client_with_a_tight_bound_watches_the_leader(leader: str) -> None:
    """Planted bug: the watch goes to a random node, like a client's other first calls."""

    def script(_cluster: Cluster, _node: object, request: Request, _name: WriteId | None) -> NodeReply:
        if isinstance(request, ListMembers):
            return led_by(leader)
        return NodeReply(PageRows([], "") if isinstance(request, ScanPage) else KeyState(None, 0), 5)

    cluster = Cluster(script)
    cluster.streams = [Stream([[RawEvent(5, 5, [])]])]
    cluster.run(MirrorState(ClientCalls(cluster.executor, TEXT), KeyRange("c/"), None).start(0.1))
    assert [node.host for node, _ in cluster.watched] == [leader]


def test_changing_a_returned_value_does_not_change_the_mirror(any_client: Any) -> None:
    client = any_client.using(codec=JSON)
    client.put("c/loaded", {"limits": [500]})
    with client.mirror("c/", on_change=lambda event: event.changes["c/watched"].clear()) as mirror:
        revision = client.put("c/watched", {"limits": [500]})
        wait_until(lambda: client.get("none") or mirror.revision >= revision, "the mirror has the change")
        for value in (mirror["c/loaded"], mirror["c/watched"], *mirror.values(), *mirror.snapshot().values.values()):
            value["limits"].append(9_999)
        assert mirror == client.snapshot("c/").values


@dataclass(frozen=True)
class Limit:
    size: Any = field(hash=False)


@dataclass(unsafe_hash=True)
class Order:
    size: int


@pytest.mark.parametrize(
    ("decode", "is_shared"),
    [
        (lambda _: Limit(Entry("a", Decimal(1), 1)), True),
        (lambda _: Limit([500]), False),
        (lambda _: Order(5), False),
        (lambda _: (1, frozenset([Order(5)])), False),
        (lambda _: (threading.Event(),), False),
    ],
)
def test_a_value_is_shared_only_if_no_part_of_it_can_change(any_client: Any, decode: Any, is_shared: bool) -> None:
    any_client.put("c/a", b"")
    with any_client.using(codec=Codec("OWN", bytes, decode)).mirror("c/") as mirror:
        assert (mirror["c/a"] is mirror["c/a"]) == is_shared


def test_changing_the_error_for_a_value_does_not_change_the_mirror(any_client: Any) -> None:
    any_client.put("c/a", b"{")
    with any_client.using(codec=JSON).mirror("c/") as mirror:
        for _ in range(2):
            with pytest.raises(errors.Unreadable) as raised:
                mirror["c/a"]
            assert raised.value.about.pop("key") == "c/a"


def test_a_copy_follows_the_mirror_and_cannot_stop_it(memory_node: Any) -> None:
    with Client(memory_node.address) as client, client.mirror("c/") as mirror:
        copy.copy(mirror).close()
        view = copy.copy(mirror)
        client.put("c/a", b"1")
        wait_until(lambda: "c/a" in mirror, "the mirror has the key")
        assert view == mirror == {"c/a": b"1"}


def test_keys_can_be_deleted_during_an_iteration(any_client: Any) -> None:
    any_client.put_many({"c/a": b"1", "c/b": b"2"})
    with any_client.mirror("c/") as mirror:
        iterators = [iter(view) for view in (mirror, mirror.items(), mirror.values())]
        assert [next(one) for one in iterators] == ["c/a", ("c/a", b"1"), b"1"]
        any_client.delete("c/b")
        wait_until(lambda: any_client.get("none") or "c/b" not in mirror, "the mirror has the deletion")
        assert [list(one) for one in iterators] == [[], [("c/b", b"2")], [b"2"]]


def test_reading_a_closed_mirror_is_logged_once(any_client: Any, caplog: pytest.LogCaptureFixture) -> None:
    any_client.put("c/a", b"1")
    with any_client.mirror("c/") as mirror:
        assert len(mirror) == 1
    assert "is closed" not in caplog.text
    assert mirror["c/a"] == mirror.get("c/a") == b"1"
    assert caplog.text.count("is closed and no longer updated") == 1
