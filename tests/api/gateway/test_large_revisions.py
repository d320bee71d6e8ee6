"""A revision that is stored in parts reaches watches, subscribers and the history as one."""

from __future__ import annotations

import asyncio
import json

import pytest

from tests.api.gateway.test_watches import ALL, check_chain, reached, watch
from tests.api.ranges import RangeFrontend, RangeNode, with_range_node
from vaultdb import limits
from vaultdb.api.gateway.watches import encoded, hub, ring, stream
from vaultdb.api.http.protocol import history_pages, sse
from vaultdb.api.model.history import HistorySpec
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import WatchSpec
from vaultdb.api.resp.native.watches import RespWatchEncoder
from vaultdb.kv.encoding.pages import MARKER
from vaultdb.kv.store import split_changes
from vaultdb.storage.db import event_history
from vaultdb.wire import ipc

LARGE = {b"%03d" % number: None if number % 7 == 0 else b"v" * 300 for number in reversed(range(100))}
FLAT = [part for pair in sorted(LARGE.items()) for part in pair]


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LARGE_REVISION_BYTES", 20_000)
    monkeypatch.setattr(event_history, "ROW_BYTES_MAX", 3_000)
    monkeypatch.setattr(stream, "CHUNK_BYTES", 1_000)
    monkeypatch.setattr(ring, "RING_BYTES_MAX", 1_000)
    monkeypatch.setattr(hub, "BEGIN_BACK", 0)


def fetches(node: RangeNode) -> int:
    return sum(type(message) is ipc.PollChanges and message.part == 0 for message in node.storage.sent)


@with_range_node
async def test_watches_get_one_event_from_one_fetch(node: RangeNode) -> None:
    live = [await watch(node, WatchSpec(ALL)), await watch(node, WatchSpec(Range(b"050", b"051")))]
    last = node.storage.write({b"050": b"before"}, LARGE, {b"050": b"after"})
    await live[0].until(reached(live[0], last))
    assert node.gateway.watches.ring.first == 1, "the large revision has displaced another"
    for watcher in live:
        await watcher.until(reached(watcher, last))
        check_chain(watcher, 0)
    assert [[len(event.data["changes"]) for event in watcher.changes] for watcher in live] == [[1, 100, 1], [1, 1, 1]]
    assert [row["key"].encode() for row in live[0].changes[1].data["changes"]] == sorted(LARGE)
    assert (fetches(node), node.gateway.watches.encoded.cached_bytes < 1_000) == (1, True)
    for watcher in live:
        await watcher.close()


@with_range_node
async def test_watches_that_are_behind_share_the_fetches(node: RangeNode) -> None:
    last = node.storage.write(LARGE, {b"a": b""})
    watchers = await asyncio.gather(*[watch(node, WatchSpec(ALL, 0)) for _ in range(6)])
    for watcher in watchers:
        await watcher.until(reached(watcher, last))
        assert [len(event.data["changes"]) for event in watcher.changes] == [100, 1]
    assert fetches(node) == 1
    for watcher in watchers:
        await watcher.close()


@with_range_node
async def test_slow_readers_keep_only_a_few_large_revisions_in_memory(node: RangeNode) -> None:
    node.storage.write(*[LARGE] * (encoded.STREAMED_EVENTS_MAX + 1))
    slow = [await node.gateway.watches.open(WatchSpec(ALL, at), sse) for at in range(encoded.STREAMED_EVENTS_MAX)]
    readers = [one.chunks() for one in slow]
    for one, chunks in zip(slow, readers, strict=True):
        while not one.is_mid_change:
            await anext(chunks)
    watcher = await watch(node, WatchSpec(ALL, encoded.STREAMED_EVENTS_MAX))
    await watcher.until(lambda: node.gateway.watches.encoded.has_waiters)
    for one in slow:
        one.close()
    await watcher.until(lambda: watcher.changes)
    await watcher.close()


@with_range_node
async def test_subscribers_get_the_keys_messages_and_summaries_in_order(node: RangeNode) -> None:
    needed = {limits.MESSAGE_PREFIX + b"channel": b"hello", b"list": MARKER + b"}"}
    node.storage.write(LARGE | needed, {b"a": b""})
    changes = await node.gateway.changes(1)
    ((revision, _, flat, _),) = changes.events
    expected = {key: value and b"" for key, value in LARGE.items()} | needed
    assert (revision, [*zip(flat[::2], flat[1::2], strict=True)]) == (1, [*expected.items()])


@with_range_node
async def test_a_page_of_the_history_has_the_whole_revision(node: RangeNode) -> None:
    node.storage.write(LARGE, LARGE, {b"a": b""})
    for revision in (1, 2):
        page = (await node.gateway.history(HistorySpec(ipc.CHANGE_LIST, ALL, revision - 1))).reply.result
        assert ([row[:3:2] for row in page.rows], page.next_revision) == ([[revision, FLAT]], revision + 1)


def test_the_history_and_its_export_are_the_same_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history_pages, "_PART_BYTES", 1_000)
    frontend, targets = RangeFrontend("http"), ["/history?prefix=", "/history?prefix=&format=csv"]
    try:
        frontend.call(frontend.storage.write, {b"a": b""}, LARGE, {b"b": b""})
        in_parts = [frontend.request("GET", target).body for target in targets]
        monkeypatch.setattr(limits, "LARGE_REVISION_BYTES", limits.MIB)
        assert [frontend.request("GET", target).body for target in targets] == in_parts
    finally:
        frontend.close()
    assert (len(json.loads(in_parts[0])["changes"]), len(in_parts[1].splitlines())) == (101, 103)


@pytest.mark.parametrize("keys_only", [False, True])
@pytest.mark.parametrize("encoder", [sse, RespWatchEncoder(b"w", with_authors=True)], ids=["HTTP", "RESP"])
def test_a_change_is_encoded_the_same_in_parts(encoder, keys_only: bool) -> None:
    parts = encoder.change_body_parts(5, split_changes(FLAT, 1_000), keys_only, "alice")
    assert b"".join(parts) == encoder.change_body(5, FLAT, keys_only, "alice")
