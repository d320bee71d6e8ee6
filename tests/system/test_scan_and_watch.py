"""Tests on real nodes that scans are consistent, and that watches deliver each write once, in order, or report a
gap.
"""

from __future__ import annotations

import asyncio
import json
import random
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from bench.load.sse import SseEvent, SseWatch
from examples.snapshot_and_tail import Mirror
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import BATCH_OPERATIONS_MAX

pytestmark = [pytest.mark.system, pytest.mark.long]

NDJSON = {"Accept": "application/x-ndjson"}
LOOPBACK = "127.0.0.1"
HISTORY_REVISIONS = 2_000
PAUSE_S = 0.005
"""The pause between writes."""


@pytest.fixture(scope="module")
def three() -> Iterator[LocalCluster]:
    """Three nodes with a short history and a short timeout for slow readers."""
    settings = {
        "storage.history_revisions": str(HISTORY_REVISIONS),
        "api.body_timeout_ms": "4000",
        "supervisor.stop_deadline_ms": "60000",
    }
    with PatientCluster(3, settings=settings) as running:
        yield running


def put(cluster: LocalCluster, node: int, values: dict[str, str]) -> int | None:
    """Write `values` and return the revision, or None if the write was not acknowledged."""
    try:
        reply = cluster.request(node, "POST", "/key", json.dumps(values).encode())
    except (Unavailable, Unknown):
        return None
    return int(reply.json["revision"]) if reply.status == 200 else None


def port(cluster: LocalCluster, node: int) -> int:
    return cluster.base_port + node


class Writer:
    """Writes in a thread until it is stopped. `acknowledged` maps the revision of each successful write to its
    values.
    """

    def __init__(self, cluster: LocalCluster, nodes: list[int], write: Any) -> None:
        self.acknowledged: dict[int, Any] = {}
        self._stop = threading.Event()
        self._cluster, self._nodes, self._write = cluster, nodes, write
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        number = 0
        while not self._stop.wait(PAUSE_S):
            number += 1
            values = self._write(number)
            node = self._nodes[number % len(self._nodes)]
            if (revision := put(self._cluster, node, values)) is not None:
                self.acknowledged[revision] = values

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def __enter__(self) -> Writer:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def more_than(writer: Writer, count: int) -> Callable[[], bool]:
    return lambda: len(writer.acknowledged) > count


def changes_of(event: SseEvent) -> dict[str, str | None]:
    return {change["key"]: change.get("value") for change in event.data["changes"]}


def check_chain(events: list[SseEvent], position: int) -> None:
    """Check that the events are ordered and unique, that each names the previous change, and that no progress event
    overtakes a change.
    """
    previous = reached = position
    for event in events:
        if event.kind == "change":
            assert event.data["previous"] == previous, event
            assert event.id is not None
            assert event.id > reached, event
            previous = reached = event.id
        elif event.kind == "progress":
            assert event.id is not None
            assert event.id >= reached, event
            assert event.data["previous"] == previous, event
            reached = event.id


def wait_for_a_write_after(writer: Writer, revision: int) -> int:
    """Wait for an acknowledged write later than `revision`, and return its revision."""
    wait_until(lambda: max(writer.acknowledged, default=0) > revision, f"a write after {revision}")
    return max(writer.acknowledged)


def test_a_scan_under_writes_sees_one_consistent_state(three: LocalCluster) -> None:
    """Promise: during transfers between accounts, every scan sees the same total, on every node, whether paged or
    streamed.

    Planted bug: a later page is read from a newer state.
    """
    accounts = [f"account/{number:04}" for number in range(600)]
    balance = dict.fromkeys(accounts, 100)
    assert put(three, 0, {key: str(value) for key, value in balance.items()})
    rng = random.Random(1)

    def transfer(_: int) -> dict[str, str]:
        one, other = rng.sample(accounts, 2)
        balance[one] -= 1
        balance[other] += 1
        return {one: str(balance[one]), other: str(balance[other])}

    with Writer(three, [0], transfer) as writer:
        written = 0
        for turn in range(12):
            node = turn % 3
            lines = three.request(node, "GET", "/keys?prefix=account/", None, NDJSON).body.splitlines()
            first, *rows, last = [json.loads(line) for line in lines]
            assert last == {"count": 600, "more": False, "cursor": None}
            assert sum(int(row["value"]) for row in rows) == 60_000
            assert first["revision"] >= written, "the scan misses a write that was acknowledged before it"
            page = three.request(node, "GET", "/keys?prefix=account/&limit=70&reverse=true").json
            found = page["keys"]
            while page["more"]:
                before = page["revision"]
                page = three.request(node, "GET", f"/keys?cursor={page['cursor']}&limit=70").json
                assert page["revision"] == before
                found += page["keys"]
            assert [row["key"] for row in found] == accounts[::-1]
            assert sum(int(row["value"]) for row in found) == 60_000
            assert three.request(node, "GET", "/keys?prefix=account/&count=true").json["count"] == 600
            written = wait_for_a_write_after(writer, first["revision"])
    assert len(writer.acknowledged) > 20


def test_every_write_once_and_in_order_through_leader_kills(three: LocalCluster) -> None:
    """Promise: a watch that resumes on another node from its last event id gets every change exactly once, without
    gaps.
    """
    cluster = three
    begin = put(cluster, 0, {"w/begin": "begin"})
    assert begin is not None
    events: list[SseEvent] = []
    resumed = 0
    done = threading.Event()

    async def follow() -> None:
        nonlocal resumed
        node = cluster.leader()
        position = begin
        while True:
            try:
                watch = await SseWatch.open(LOOPBACK, port(cluster, node), "prefix=w/", last_event_id=position)
            except Unavailable:
                node = (node + 1) % 3
                await asyncio.sleep(0.05)
                continue
            resumed += 1
            previous = position  # the revision from which the watch resumes
            async for event in watch.events():
                assert event.kind in ("change", "progress"), event
                assert event.id is not None
                assert event.data["previous"] == previous, event
                assert event.id > position if event.kind == "change" else event.id >= position, event
                previous = event.id if event.kind == "change" else previous
                position = event.id
                events.append(event)
                if done.is_set() and position >= last:
                    watch.close()
                    return
            node = (node + 1) % 3

    last = 1 << 60
    with (
        ThreadPoolExecutor(1) as pool,
        Writer(cluster, [0, 1, 2], lambda n: {f"w/{n % 50}": str(n), f"w/{n}": "once", f"other/{n}": "x"}) as writer,
    ):
        followed = pool.submit(lambda: asyncio.run(asyncio.wait_for(follow(), 240)))
        for _ in range(2):
            before = len(writer.acknowledged)
            wait_until(more_than(writer, before + 40), "writes", 60)
            victim = cluster.leader()
            cluster.kill(victim)
            before = len(writer.acknowledged)
            wait_until(more_than(writer, before + 40), "writes again", 60)
            cluster.restart(victim)
        writer.stop()
        while (end := put(cluster, 0, {"w/end": "end"})) is None:
            pass
        last = end
        done.set()
        followed.result(240)
    assert resumed > 1, "the watch was never interrupted"
    changes = [event for event in events if event.kind == "change"]
    ids = [event.id or 0 for event in changes]
    assert ids == sorted(set(ids))
    by_revision = {event.id: changes_of(event) for event in changes}
    for revision, values in writer.acknowledged.items():
        watched = {key: value for key, value in values.items() if key.startswith("w/")}
        assert by_revision.get(revision) == watched, revision
    once = [key for values in by_revision.values() for key in values if values[key] == "once"]
    assert len(once) == len(set(once))


def test_trimmed_revisions_are_reported_as_compacted(three: LocalCluster) -> None:
    """Promise: a gap is always reported, along with the oldest revision that can be watched."""
    # While a watch is open, its node keeps events in memory that the history may have dropped.
    wait_until(lambda: three.status(1)["api"]["watches"] == 0, "the watches of other tests have ended")
    revision = put(three, 0, {"t": "0"})
    assert revision is not None
    for _ in range(HISTORY_REVISIONS // BATCH_OPERATIONS_MAX + 1):
        operations = [{"put": "t", "value": str(number)} for number in range(BATCH_OPERATIONS_MAX)]
        reply = three.request(0, "POST", "/batch", json.dumps({"operations": operations}).encode())
        assert {result["status"] for result in reply.json["results"]} == {200}

    async def follow(begin: int) -> list[SseEvent]:
        watch = await SseWatch.open(LOOPBACK, port(three, 1), f"from_revision={begin}")
        found: list[SseEvent] = []
        async for event in watch.events():
            found.append(event)
            if len(found) == 20:
                break
        watch.close()
        return found

    events = asyncio.run(follow(revision))
    assert [event.kind for event in events] == ["progress", "compacted"]
    oldest = events[1].data["oldest_revision"]
    assert oldest > revision
    again = asyncio.run(follow(oldest))
    assert [event.id for event in again] == list(range(oldest - 1, oldest + 19))


def test_a_slow_reader_is_cut_off_or_conflated_and_the_others_continue(three: LocalCluster) -> None:
    """Promise: a watcher that reads nothing is disconnected, a slow one with conflation gets the latest value of every
    key, and one that keeps up gets every event. Writers are unaffected.
    """
    stuck = socket.create_connection((LOOPBACK, port(three, 0)))
    stuck.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
    stuck.sendall(b"GET /watch?prefix=slow/ HTTP/1.1\r\nHost: x\r\n\r\n")
    assert stuck.recv(100).startswith(b"HTTP/1.1 200")
    good: list[SseEvent] = []
    conflated: list[SseEvent] = []

    async def follow(query: str, found: list[SseEvent], pause_s: float, limit_bytes: int) -> None:
        watch = await SseWatch.open(LOOPBACK, port(three, 0), query, limit_bytes=limit_bytes)
        async for event in watch.events():
            found.append(event)
            if event.kind == "change" and changes_of(event).get("slow/end") is not None:
                break
            await asyncio.sleep(pause_s)
        watch.close()

    async def both() -> None:
        await asyncio.gather(
            follow("prefix=slow/", good, 0, 65_536), follow("prefix=slow/&conflate=true", conflated, 0.3, 4_096)
        )

    value = "x" * 200_000
    with ThreadPoolExecutor(1) as pool:
        following = pool.submit(lambda: asyncio.run(asyncio.wait_for(both(), 90)))
        wait_until(lambda: good and conflated, "both watch")
        number = 120  # more than the ring buffer holds, but less than the history, so a lagging watch can catch up
        for written in range(1, number + 1):
            assert put(three, 0, {f"slow/{written % 5}": f"{written} {value}"})
        wait_until(lambda: three.status(0)["api"]["watches"] == 2, "the stuck one is cut off", 60)
        assert put(three, 0, {"slow/end": "end"})
        following.result(100)
    stuck.close()
    check_chain(good, good[0].data["previous"])
    assert len([event for event in good if event.kind == "change"]) == number + 1
    check_chain(conflated, conflated[0].data["previous"])
    assert any(event.data.get("conflated") for event in conflated)
    assert len(conflated) < number
    for found in (good, conflated):
        latest: dict[str, str | None] = {}
        for event in found:
            latest |= changes_of(event) if event.kind == "change" else {}
        assert {key: str(text).split(" ")[0] for key, text in latest.items()} == {
            **{f"slow/{n % 5}": str(n) for n in range(number - 4, number + 1)},
            "slow/end": "end",
        }


def test_snapshot_and_tail_reproduce_the_store(three: LocalCluster) -> None:
    """Promise: examples/snapshot_and_tail.py reproduces the store at every revision, without gap or overlap."""
    rng = random.Random(3)
    for number in range(300):
        put(three, 0, {f"s/{number}": "begin"})

    def write(number: int) -> dict[str, str]:
        if rng.random() < 0.3:
            three.request(number % 3, "DELETE", f"/key/s/{rng.randrange(400)}")
        return {f"s/{key}": str(number) for key in rng.sample(range(400), 2)}

    with Writer(three, [0, 1, 2], write) as writer:
        wait_until(lambda: len(writer.acknowledged) > 20, "writes")
        mirror = Mirror(LOOPBACK, port(three, 1), "s/")
        states = mirror.follow()
        for seen, _ in enumerate(states):
            if seen == 100:
                writer.stop()
                end = put(three, 0, {"s/end": "end"})
            if "s/end" in mirror.values:
                break
        states.close()
    rows = three.request(2, "GET", "/keys?prefix=s/&limit=10000").json
    assert rows["revision"] == end
    assert mirror.values == {row["key"]: row["value"] for row in rows["keys"]}


def test_a_stop_is_not_held_up_by_watches(three: LocalCluster) -> None:
    """Promise: open watches do not delay a node's shutdown. Each ends with a `dropped` event, so it can resume
    elsewhere.
    """
    cluster = three
    put(cluster, 0, {"k": "v"})

    async def follow(ready: threading.Event) -> list[SseEvent]:
        watches = [await SseWatch.open(LOOPBACK, port(cluster, 1), "") for _ in range(50)]
        ready.set()
        ends = []
        for watch in watches:
            found = [event async for event in watch.events()]
            ends.append(found[-1])
        return ends

    ready = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        following = pool.submit(lambda: asyncio.run(asyncio.wait_for(follow(ready), 60)))
        assert ready.wait(PATIENCE_S)
        cluster.launch("restart", "node1")
        ends = following.result(60)
    assert {event.kind for event in ends} == {"dropped"}
    assert "did not stop in time" not in (cluster.directory / "node1" / "node1.log").read_text("utf-8")
