"""Watches over a node in memory: what a subscriber receives, and that it does not slow down other clients."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Callable
from functools import partial
from typing import Any, cast
from unittest.mock import Mock, patch

import pytest

from tests.api.ranges import RangeNode, Watcher, events_of, settle, with_range_node
from tests.runtime.test_slices import Work
from tests.time_slices import most_per_iteration
from vaultdb import limits
from vaultdb.api.gateway.watches import changes as watch_history
from vaultdb.api.gateway.watches import hub as watches
from vaultdb.api.gateway.watches import ring as watch_tail
from vaultdb.api.gateway.watches import stream as watch_stream
from vaultdb.api.gateway.watches.channel import ChannelIndex, WatchFilter
from vaultdb.api.gateway.watches.page import INDEXED_KEYS_MAX, EventPage
from vaultdb.api.http.protocol import sse
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import WatchSpec
from vaultdb.errors import BadRequest, Busy, Unavailable
from vaultdb.kv.commands import end_of_prefix
from vaultdb.runtime import slices
from vaultdb.runtime.clock import NS_PER_S, NS_PER_US
from vaultdb.wire import ipc

ALL = Range()


async def watch(node: RangeNode, plan: WatchSpec) -> Watcher:
    stream = await node.gateway.watches.open(plan, sse)
    return Watcher(stream)


def has(watcher: Watcher, changes: int) -> Callable[[], bool]:
    return lambda: bool(watcher.events) and len(watcher.changes) >= changes


def reached(watcher: Watcher, revision: int) -> Callable[[], bool]:
    return lambda: next((event.id for event in reversed(watcher.events) if event.kind == "change"), None) == revision


def polls_from(node: RangeNode, revision: int) -> bool:
    """Return whether the last message to storage asks for the changes from `revision` on."""
    last = node.storage.sent[-1]
    return type(last) is ipc.PollChanges and last.from_revision == revision


def check_chain(watcher: Watcher, position: int) -> None:
    """Check that changes are ordered and unique, that each refers to the previous one, and that no progress event
    overtakes a change.
    """
    previous = reached = position
    for event in watcher.events:
        if event.kind == "change":
            assert event.data["previous"] == previous, event
            assert event.id is not None
            assert event.data["revision"] == event.id
            assert event.id > reached, f"{event} came behind revision {reached} had been reached"
            previous = reached = event.id
        elif event.kind == "progress":
            assert event.id is not None
            assert event.id == event.data["revision"] >= reached
            assert event.data["previous"] == previous
            reached = event.id


@pytest.mark.repeats("back")
@pytest.mark.parametrize("back", [0, 1, 499, 500, 501, 3_000])
def test_every_watch_sees_all_that_matches_wherever_it_begins(monkeypatch: pytest.MonkeyPatch, back: int) -> None:
    """Promise: no change is missing, duplicated or out of order while a watch moves from history pages to the ring and
    then to live events, with concurrent writes. Planted bugs: a watch misses the changes that arrived while it read its
    last page; it reads a page from its position instead of after it; its position advances past changes that did not
    fit into a chunk.
    """
    monkeypatch.setattr(watches, "BEGIN_BACK", 500)
    monkeypatch.setattr(watch_history, "PAGE_BYTES", 4_000)
    monkeypatch.setattr(watch_stream, "CHUNK_BYTES", 300)

    @with_range_node
    async def run(node: RangeNode) -> None:
        rng = random.Random(7)

        def changes() -> dict[bytes, bytes]:
            return {b"%c%d" % (rng.choice(b"abc"), rng.randrange(9)): b"v", b"d": b""}

        node.storage.write(*(changes() for _ in range(3_000)))
        begin = 3_000 - back
        everything = await watch(node, WatchSpec(ALL, begin))
        some = await watch(node, WatchSpec(Range(b"a", b"b"), begin))
        for _ in range(500):
            node.storage.write(changes())
            if rng.random() < 0.3:
                await asyncio.sleep(0)
        last = node.write((b"a0", b"last"))
        for watcher in (everything, some):
            await watcher.until(reached(watcher, last))
            check_chain(watcher, begin)
        assert everything.revisions == list(range(begin + 1, last + 1))
        matching = [r for r in range(begin + 1, last + 1) if min(node.storage.log[r - 1])[:1] == b"a"]
        assert some.revisions == matching
        for watcher in (everything, some):
            await watcher.close()

    run()


@with_range_node
async def test_one_request_and_one_serialisation_serve_all_watches(node: RangeNode) -> None:
    """Promise: a change is fetched and encoded once for each range, not once for each watch. Planted bug: the encoded
    event is not cached.
    """
    watchers = [await watch(node, WatchSpec(ALL)) for _ in range(50)]
    await settle()
    node.storage.sent.clear()
    node.write((b"k", b"v"))
    for watcher in watchers:
        await watcher.until(has(watcher, 1))
    await settle()
    assert len(node.storage.sent) == 1  # This is the poll for the next change.
    (channel,) = node.gateway.watches._channels
    (frame,) = channel.since(channel.first)
    assert frame.encoded is not None
    assert node.gateway.watches.encoded.encode(frame) is frame.encoded
    for watcher in watchers:
        await watcher.close()
    assert not list(node.gateway.watches._channels)


@with_range_node
async def test_accurate_progress_is_reported_when_nothing_matches(node: RangeNode) -> None:
    """Promise: progress to revision R is reported only after all matching changes up to R have been sent. Planted bug:
    the ring's position is reported while a change is still waiting to be sent.
    """
    watcher = await watch(node, WatchSpec(Range(b"a", b"b")))
    await watcher.until(lambda: watcher.events)
    for _ in range(20):
        node.write((b"x", b"v"))
    await watcher.until(lambda: node.gateway.watches.ring.position == 20)
    watcher.stream.sent_ns = 0
    node.later(0)
    await watcher.until(lambda: watcher.events[-1].id == 20, "mark of progress")
    watcher.stream.sent_ns = 0
    stream = watcher.stream
    for number in range(21, 30):
        node.write((b"a", b"%d" % number))
    while node.gateway.watches.ring.position < 29:
        await asyncio.sleep(0)
    stream.sent_ns = 0
    node.later(1_000)
    await watcher.until(lambda: watcher.revisions and watcher.revisions[-1] == 29)
    check_chain(watcher, 0)
    await watcher.close()


def test_a_watch_with_few_matches_in_a_long_history_reports_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a watch also gets correct progress events while it catches up. Planted bug: the ring's position is
    reported although the watch is behind it.
    """
    monkeypatch.setattr(watches, "BEGIN_BACK", 100)
    monkeypatch.setattr(watch_history, "PAGE_BYTES", 4_000)
    monkeypatch.setattr(watch_stream, "PROGRESS_S", 0)

    @with_range_node
    async def run(node: RangeNode) -> None:
        node.storage.write(*({b"a" if number % 1_700 == 0 else b"x": b"v"} for number in range(1, 5_001)))
        watcher = await watch(node, WatchSpec(Range(b"a", b"b"), 0))
        await watcher.until(lambda: watcher.events and watcher.events[-1].id == 5_000)
        check_chain(watcher, 0)
        assert watcher.revisions == [1_700, 3_400]
        assert len(watcher.events) > 5
        await watcher.close()

    run()


@with_range_node
async def test_a_revision_is_one_event(node: RangeNode) -> None:
    """Promise: the changes of a revision are delivered atomically. Planted bug: each key gets its own event."""
    watcher = await watch(node, WatchSpec(Range(b"k", b"l")))
    node.write(*((b"k%d" % number, b"v") for number in range(2_000)), (b"z", b"v"))
    await watcher.until(lambda: watcher.changes)
    assert [len(change.data["changes"]) for change in watcher.changes] == [2_000]
    await watcher.close()


@with_range_node
async def test_the_previous_revision_is_tracked_per_watch(node: RangeNode) -> None:
    """Promise: a subscriber to one prefix can detect a gap. Planted bug: `previous` is the previous revision of the
    store, or of another watch on the same range.
    """
    early = await watch(node, WatchSpec(Range(b"a", b"b")))
    await early.until(lambda: early.events)
    node.write((b"a", b"1"))
    node.write((b"x", b"2"))
    await early.until(lambda: early.changes)
    late = await watch(node, WatchSpec(Range(b"a", b"b")))
    await late.until(lambda: late.events)
    node.write((b"x", b"3"))
    node.write((b"a", b"4"))
    await late.until(lambda: late.changes)
    await early.until(lambda: len(early.changes) == 2)
    assert [change.data["previous"] for change in early.changes] == [0, 1]
    assert [change.data["previous"] for change in late.changes] == [2]
    await early.close()
    await late.close()


@with_range_node
async def test_storage_restarts(node: RangeNode) -> None:
    """Promise: a restart of storage only delays a watch, even if storage comes back with an older state and reapplies
    entries.
    """
    watcher = await watch(node, WatchSpec(ALL))
    for _ in range(5):
        node.write((b"k", b"v"))
    await watcher.until(lambda: len(watcher.changes) == 5)
    node.storage.restart(revision=3)
    await settle()
    for _ in range(2):
        node.write((b"k", b"v"))
    node.write((b"k", b"after"))
    await watcher.until(lambda: len(watcher.changes) == 6)
    check_chain(watcher, 0)
    assert watcher.revisions == [1, 2, 3, 4, 5, 6]
    await watcher.close()


@with_range_node
async def test_delivered_events_are_not_delivered_again(node: RangeNode) -> None:
    """Promise: no change is delivered twice. Planted bug: an old event resets the ring."""
    watcher = await watch(node, WatchSpec(ALL))
    node.write((b"k", b"1"))
    await watcher.until(has(watcher, 1))
    for revision in (2, 3, 4):
        await watcher.until(partial(polls_from, node, revision))
        events = [[one, 0, [b"k", b"v"]] for one in (revision - 1, revision)]
        node.storage.send(ipc.Changes, node.storage.sent[-1].batch, revision, 1, events)
    await watcher.until(has(watcher, 4))
    check_chain(watcher, 0)
    assert node.gateway.watches.ring.first == 1
    await watcher.close()


@with_range_node
async def test_a_gap_ends_only_the_affected_watches(node: RangeNode) -> None:
    """Promise: after a snapshot is installed, a watch ends with `compacted`. It never skips the gap silently."""
    watcher = await watch(node, WatchSpec(ALL))
    node.write((b"k", b"v"))
    await watcher.until(lambda: watcher.changes)
    node.storage.restart()
    node.storage.state.revision = 100  # Advancing the revision without events clears the history.
    node.storage.state.write()
    await watcher.until(lambda: watcher.ended)
    assert [event.kind for event in watcher.events] == ["progress", "change", "compacted"]
    assert watcher.events[-1].data["oldest_revision"] == 101
    fresh = await watch(node, WatchSpec(ALL))
    node.write((b"k", b"v"))
    await fresh.until(lambda: fresh.changes)
    assert fresh.revisions == [101]
    await watcher.close()
    await fresh.close()


def test_a_watch_that_falls_out_of_the_ring_continues_independently(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a reader that falls behind the ring still gets every change, and the ring's size is limited."""
    monkeypatch.setattr(watch_tail, "RING_EVENTS_MAX", 50)

    @with_range_node
    async def run(node: RangeNode) -> None:
        stream = await node.gateway.watches.open(WatchSpec(ALL), sse)
        slow = stream.chunks()
        events = events_of(await anext(slow))
        node.write((b"k", b"v"))
        events += events_of(await anext(slow))
        for _ in range(1_000):
            node.write((b"k", b"v"))
            await asyncio.sleep(0)
        tail = node.gateway.watches.ring
        while tail.position < 1_001:
            await asyncio.sleep(0)
        assert len(tail._events) <= 50
        (channel,) = node.gateway.watches._channels
        assert len(list(channel.since(channel.first))) <= 50
        while events[-1].id != 1_001:
            events += events_of(await anext(slow))
        assert [event.id for event in events] == list(range(1_002))
        stream.close()

    run()


@pytest.mark.parametrize("back", [0, 900])
def test_conflation_gives_a_slow_reader_the_latest_of_each_key(monkeypatch: pytest.MonkeyPatch, back: int) -> None:
    """Promise: a conflated event has the latest value of each key that changed since the previous event."""
    monkeypatch.setattr(watches, "BEGIN_BACK", 10)

    @with_range_node
    async def run(node: RangeNode) -> None:
        node.storage.write(*({b"k%d" % (number % 3): b"%d" % number} for number in range(1_000)))
        stream = await node.gateway.watches.open(WatchSpec(ALL, 1_000 - back, conflate=True), sse)
        slow = stream.chunks()
        events = events_of(await anext(slow))
        if not back:
            node.write((b"k0", b"single"))
            events += events_of(await anext(slow))
            assert "conflated" not in events[-1].data
        node.storage.write(*({b"k%d" % (number % 3): b"%d" % number} for number in range(500)))
        node.write((b"k1", None))
        last = node.write((b"k2", b"end"))
        while node.gateway.watches.ring.position < last:
            await asyncio.sleep(0)
        seen: dict[str, str | None] = {}
        while events[-1].id != last:
            before = events[-1]
            events += events_of(await anext(slow))
            data = events[-1].data
            assert data["previous"] == before.id
            assert before.id < data.get("from_revision", data["revision"]) <= data["revision"]
            names = [change["key"] for change in data["changes"]]
            assert len(names) == len(set(names))
        for event in events:
            for change in event.data.get("changes", ()):
                seen[change["key"]] = change.get("value")
        assert seen.get("k1") is None
        assert seen["k2"] == "end"
        assert seen["k0"] == "498"
        assert len(events) < 20
        assert events[-1].data["conflated"] is True
        stream.close()

    run()


def test_a_watch_that_never_catches_up_is_dropped_with_a_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_stream, "BEHIND_S", -1)
    monkeypatch.setattr(watches, "BEGIN_BACK", 10)

    @with_range_node
    async def run(node: RangeNode) -> None:
        node.storage.write(*[{b"k": b"v"}] * 2_000)
        watcher = await watch(node, WatchSpec(ALL, 0))
        await watcher.until(lambda: watcher.ended)
        assert watcher.events[-1].kind == "dropped"
        assert "too slow" in watcher.events[-1].data["reason"]
        check_chain(watcher, 0)
        await watcher.close()

    run()


def test_watches_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WATCHES_MAX", 3)

    @with_range_node
    async def run(node: RangeNode) -> None:
        opened = [await node.gateway.watches.open(WatchSpec(ALL), sse) for _ in range(3)]
        with pytest.raises(Busy, match="3 concurrent watches"):
            await node.gateway.watches.open(WatchSpec(ALL), sse)
        opened.pop().close()
        opened.append(await node.gateway.watches.open(WatchSpec(ALL), sse))
        for stream in opened:
            stream.close()

    run()


def test_frames_are_bounded_over_all_channels(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: thousands of overlapping ranges do not multiply the memory used."""
    monkeypatch.setattr(watch_tail, "MATCHES_MAX", 100)

    @with_range_node
    async def run(node: RangeNode) -> None:
        watchers = [await watch(node, WatchSpec(Range(b"", b"z%d" % number))) for number in range(30)]
        for watcher in watchers:
            await watcher.until(has(watcher, 0))
        for _ in range(200):
            node.write((b"k", b"v"))
            await asyncio.sleep(0)
        for watcher in watchers:
            await watcher.until(has(watcher, 200))
            check_chain(watcher, 0)
        assert node.gateway.watches.ring._matches <= 100
        for watcher in watchers:
            await watcher.close()

    run()


@with_range_node
async def test_the_fan_out_yields_to_other_tasks(node: RangeNode) -> None:
    """Promise: watches are woken in slices, so that any number of them does not block the event loop."""
    watchers = [await watch(node, WatchSpec(ALL)) for _ in range(500)]
    await watchers[-1].until(lambda: all(watcher.events for watcher in watchers))
    node.write((b"k", b"v"))
    assert await most_per_iteration(lambda: sum(bool(watcher.changes) for watcher in watchers), 500) <= 100
    for watcher in watchers:
        await watcher.close()


@pytest.mark.parametrize("requests_us", [100, 1_000, 5_000])
def test_the_fan_out_gets_a_fifth_of_a_busy_loop(monkeypatch: pytest.MonkeyPatch, requests_us: int) -> None:
    """Catches: the fan-out paused in full although it had already waited for its time slices, so watches lagged."""
    work, timers = Work(), {}
    monkeypatch.setattr(slices, "clock", lambda: work.now_ns)
    monkeypatch.setattr(watches, "monotonic_ns", lambda: work.now_ns)
    count, cost_ns = 1_000, 250 * NS_PER_US

    @with_range_node
    async def run(node: RangeNode) -> None:
        hub = node.gateway.watches
        hub._is_busy = lambda: True
        hub._loop = Mock(call_later=lambda delay_s, call: timers.update({work.now_ns + delay_s * NS_PER_S: call}))
        hub.resume_later([Mock(resume=partial(work.step, "w", cost_ns)) for _ in range(count)])
        while len(work.trace) < count:
            work.step("", requests_us * NS_PER_US)
            if timers and min(timers) <= work.now_ns:
                timers.pop(min(timers))()
            await asyncio.sleep(0)
        assert count * cost_ns / work.now_ns == pytest.approx(0.2, abs=0.01)

    run()


def test_the_fan_out_does_not_pause_long_after_the_process_was_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: watches keep making progress. Planted bug: the fan-out pauses for four times the duration of a slice,
    even if the process was suspended for a minute during that slice.
    """
    minutes = itertools.count(0, 60 * NS_PER_S)
    monkeypatch.setattr(watches, "monotonic_ns", lambda: next(minutes))

    @with_range_node
    async def run(node: RangeNode) -> None:
        node.gateway.watches._is_busy = lambda: True
        watchers = [await watch(node, WatchSpec(ALL)) for _ in range(150)]
        await watchers[-1].until(lambda: all(watcher.events for watcher in watchers))
        node.write((b"k", b"v"))
        for watcher in watchers:
            await watcher.until(has(watcher, 1))
            await watcher.close()

    run()


def test_progress_events_continue_while_storage_is_unresponsive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: progress events are sent periodically, even to a watch that is behind, and however many watches are
    waiting for a page. Planted bug: the watch waits for its page without a timeout.
    """
    monkeypatch.setattr(watches, "BEGIN_BACK", 10)
    monkeypatch.setattr(watch_stream, "PROGRESS_S", 0.05)
    monkeypatch.setattr(watch_stream, "PAGE_S", 0.05)

    def marked(watcher: Watcher) -> bool:
        return len(watcher.events) > 3

    @with_range_node
    async def run(node: RangeNode) -> None:
        node.storage.write(*[{b"k": b"v"}] * 1_000)
        streams = [
            await node.gateway.watches.open(WatchSpec(ALL, 0), sse) for _ in range(3 * watch_history.FETCHES_MAX)
        ]
        node.storage.held = True
        watchers = [Watcher(stream) for stream in streams]
        for watcher in watchers:
            await watcher.until(partial(marked, watcher), "marks")
            assert {(event.kind, event.id) for event in watcher.events} == {("progress", 0)}
        node.storage.held = False
        node.storage.restart()
        for watcher in watchers:
            await watcher.until(reached(watcher, 1_000))
            check_chain(watcher, 0)
            await watcher.close()

    run()


@with_range_node
async def test_storage_is_not_polled_when_no_watches_remain(node: RangeNode) -> None:
    """Promise: storage is not polled while there are no watches. Planted bug: this is checked only when a watch closes,
    which misses the case where another is still opening and then fails.
    """
    hub = node.gateway.watches
    last = await watch(node, WatchSpec(ALL))
    await last.until(lambda: last.events)
    failing = asyncio.ensure_future(hub.open(WatchSpec(ALL, 1_000), sse))
    await asyncio.sleep(0)
    assert hub._opening == 1
    await last.close()
    with pytest.raises(BadRequest, match="not there yet"):
        await failing
    assert not hub.ring.is_running


@with_range_node
async def test_an_early_empty_reply_does_not_speed_up_polling(node: RangeNode) -> None:
    """Promise: empty replies cause only a few polls a second, however quickly they arrive. Planted bug: storage is
    polled again immediately after an empty reply.
    """
    watcher = await watch(node, WatchSpec(ALL))
    await watcher.until(lambda: watcher.events and polls_from(node, 1))
    storage = node.storage
    turns = 20
    for _ in range(turns):
        storage.send(ipc.Changes, storage.sent[-1].batch, 0, 1, [])
        await asyncio.sleep(0.005)
    assert [*map(type, storage.sent)].count(ipc.PollChanges) < turns // 2
    node.write((b"k", b"v"))
    await watcher.until(has(watcher, 1))
    await watcher.close()


@pytest.mark.parametrize("last", [b"~", None])
def test_one_event_of_many_keys_and_thousands_of_watches(last: bytes | None) -> None:
    """Promise: the cost of a write is not proportional to its keys times the watches. Planted bug: every key of the
    event is compared with every range, or the matching keys are copied for each range (about 10,000,000 here).
    """
    channels = ChannelIndex()
    keys = [b"%05d" % number for number in range(10_000)]
    for start in keys[:2_000]:
        channels.get_or_create(
            WatchFilter(Range(start, start + b"\x00" if last is None else last), False, sse.change_body)
        )
    looks = 0

    class Key(bytes):
        def __lt__(self, other: bytes) -> bool:
            nonlocal looks
            looks += 1
            return bytes(self) < other

        def __ge__(self, other: bytes) -> bool:
            return not self < other

    flat: list[bytes | None] = [part for key in keys for part in (Key(key), b"v")]
    event = (1, 0, flat, None)
    taken = channels.publish(event)
    assert len(taken) == 2_000
    assert looks <= 2_000 * 2 * 15
    assert all(frame.event is event for channel in taken for frame in channel.since(0))
    number = 1_234
    (frame,) = channels.get_or_create(
        WatchFilter(Range(keys[number], last or keys[number] + b"\x00"), False, sse.change_body)
    ).since(0)
    assert frame.flat[::2] == (keys[number : number + 1] if last is None else keys[number:])


@with_range_node
async def test_the_changes_of_an_event_are_found_in_whatever_order_they_were_written(node: RangeNode) -> None:
    """Promise: no change is missed. Planted bug: a range is searched for in unsorted keys."""
    watcher = await watch(node, WatchSpec(Range(b"b", b"d")))
    await watcher.until(lambda: watcher.events)
    node.write((b"c2", b"1"), (b"z", b"2"), (b"b", None), (b"a", b"4"), (b"c1", b"5"))
    await watcher.until(has(watcher, 1))
    assert watcher.changes[0].data["changes"] == [
        {"key": "b", "deleted": True}, {"key": "c1", "value": "5"}, {"key": "c2", "value": "1"},
    ]  # fmt: skip
    await watcher.close()


@with_range_node
async def test_internal_keys_are_hidden_from_watches(node: RangeNode) -> None:
    watcher = await watch(node, WatchSpec(Range()))
    await watcher.until(lambda: watcher.events)
    node.write((limits.KEYS_END + b"own", b"1"))
    node.write((limits.KEYS_END + b"own", b"1"), (b"a", b"2"), (limits.KEYS_END + b"more", b"3"))
    node.write((limits.KEYS_END + b"own", None), (limits.KEYS_END + b"more", None))
    node.write((b"a", b"4"))
    await watcher.until(has(watcher, 2))
    assert [change.data["changes"] for change in watcher.changes] == [
        [{"key": "a", "value": "2"}], [{"key": "a", "value": "4"}],
    ]  # fmt: skip
    await watcher.close()


def text_bytes(hub: watches.WatchHub) -> tuple[int, int]:
    """Return the bytes that the encoded frames really occupy, and the bytes that are accounted for."""
    frames = {frame for channel in hub._channels for frame in channel.since(channel.first)}
    frames |= {watch._borrowed for watch in hub._watches if watch._borrowed is not None}
    return sum(len(frame.encoded or b"") for frame in frames), hub.encoded.cached_bytes + hub.encoded.borrowed_bytes


@pytest.mark.long
def test_serialised_data_is_bounded_across_all_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: memory does not grow with the number of ranges that match a large value. Planted bugs: each channel
    keeps its own encoded copy; the byte count is not reduced when a frame leaves the ring.
    """
    monkeypatch.setattr(limits, "WATCH_TEXT_BYTES_MAX", 500_000)
    monkeypatch.setattr(watch_tail, "RING_EVENTS_MAX", 5)

    @with_range_node
    async def run(node: RangeNode) -> None:
        hub = node.gateway.watches
        sizes = (300, 10_000, 100_000)
        watchers = [await watch(node, WatchSpec(Range(b"", b"z%d" % number))) for number in range(20)]
        for number in range(1, 31):
            node.write((b"k", b"x" * sizes[number % 3]))
            for watcher in watchers:
                await watcher.until(has(watcher, number))
                held, counted = text_bytes(hub)
                assert held == counted <= 500_000
        for watcher in watchers:
            check_chain(watcher, 0)
            assert [len(change.data["changes"][0]["value"]) for change in watcher.changes[:3]] == [10_000, 100_000, 300]
            await watcher.close()
        assert text_bytes(hub) == (0, 0)

    run()


@pytest.mark.long
@pytest.mark.parametrize("conflate", [False, True])
def test_a_large_change_is_handed_out_in_slices_and_to_a_few_ranges_at_a_time(
    monkeypatch: pytest.MonkeyPatch, conflate: bool
) -> None:
    """Promise: stalled readers neither exhaust memory nor block others forever. Planted bugs: the chunk size is
    unlimited; each watch gets its own copy; a closed watch does not release its memory; a watch that waits for memory
    is never woken.
    """
    monkeypatch.setattr(limits, "WATCH_TEXT_BYTES_MAX", 2_500_000)
    # On a busy machine, a progress event could precede the change.
    monkeypatch.setattr(watch_stream, "PROGRESS_S", 3_600)

    @with_range_node
    async def run(node: RangeNode) -> None:
        hub = node.gateway.watches
        stalled = [
            await hub.open(WatchSpec(Range(b"", b"z%d" % number), conflate=conflate), sse) for number in range(3)
        ]
        readers = [stream.chunks() for stream in stalled]
        for reader in readers:
            await anext(reader)
        same = [await watch(node, WatchSpec(Range(b"", b"z0"), conflate=conflate)) for _ in range(20)]
        await same[0].until(lambda: all(watcher.events for watcher in same))
        node.write((b"k", b"x" * 1_000_000))
        for reader in readers[:2]:
            assert len(await anext(reader)) < 200
            assert len(await anext(reader)) == watch_stream.CHUNK_BYTES
        for watcher in same:
            await watcher.until(has(watcher, 1))
            assert watcher.pieces > 15
        other = await watch(node, WatchSpec(Range(b"a", b"zz"), 0, conflate=conflate))
        await other.until(lambda: hub.encoded.has_waiters)
        assert not other.changes, "there was no room"
        assert 2_000_000 < hub.encoded.borrowed_bytes < 2_500_000
        stalled[1].close()
        await other.until(has(other, 1))
        for stream in stalled:
            stream.close()
        for watcher in (other, *same):
            check_chain(watcher, 0)
            await watcher.close()
        assert hub.encoded.borrowed_bytes == 0

    run()


@with_range_node
async def test_a_slow_reader_of_a_large_change_is_dropped_when_others_wait(node: RangeNode) -> None:
    """Promise: a client never takes a partial event for a complete one, and memory for large events is eventually
    freed. Planted bug: a slow reader keeps the memory for as long as it reads anything.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "WATCH_TEXT_BYTES_MAX", 1)
        patch.setattr(watch_stream, "LENT_S", -1)
        stream = await node.gateway.watches.open(WatchSpec(ALL), sse)
        slow = stream.chunks()
        await anext(slow)
        node.write((b"k", b"x" * 1_000_000))
        text = await anext(slow) + await anext(slow)
        text += await anext(slow)
        other = await watch(node, WatchSpec(Range(b"a"), 0))
        await other.until(lambda: node.gateway.watches.encoded.has_waiters)
        assert [piece async for piece in slow] == []
        assert b"\n\n" not in text
        stream.close()
        await other.until(has(other, 1))
        await other.close()


def test_a_reader_failure_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a bug never stalls the watches permanently, because the process exits and is restarted. Planted bug: the
    task's exception is never retrieved.
    """

    def fail(*_: object) -> list[object]:
        raise ArithmeticError("a bug")

    @with_range_node
    async def run(node: RangeNode) -> None:
        results: list[dict[str, object]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: results.append(context))
        watcher = await watch(node, WatchSpec(ALL))
        await watcher.until(lambda: watcher.events)
        monkeypatch.setattr(ChannelIndex, "publish", fail)
        node.write((b"k", b"v"))
        await watcher.until(lambda: results, "report")
        assert isinstance(results[0]["exception"], ArithmeticError)
        assert not results[0].keys() & {"task", "future"}, "which the process takes for a connection's trouble"
        await watcher.close()

    run()


@with_range_node
async def test_a_stop_ends_every_watch_at_once(node: RangeNode) -> None:
    """Promise: watches do not delay a node's shutdown, even those that are waiting for a page of history."""
    node.storage.write(*[{b"k": b"v"}] * 3_000)
    live = await watch(node, WatchSpec(ALL))
    await live.until(lambda: live.events)
    node.storage.held = True
    behind = await watch_at(node, 0)
    await behind.until(lambda: behind.events)
    node.gateway.stop_streams()
    await settle()
    for watcher in (live, behind):
        assert watcher.ended
        assert watcher.events[-1].kind == "dropped"
        assert "stopping" in watcher.events[-1].data["reason"]
        await watcher.close()
    with pytest.raises(Unavailable, match="stopping"):
        await node.gateway.watches.open(WatchSpec(ALL), sse)


async def watch_at(node: RangeNode, position: int) -> Watcher:
    """Open a watch at `position` without asking storage for the current revision."""
    hub = node.gateway.watches
    stream = watch_stream.WatchStream(
        hub, WatchFilter(ALL, False, sse.change_body), position, conflates=False, encoder=sse
    )
    hub._watches.add(stream)
    return Watcher(stream)


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(20))
def test_channels_are_found_by_the_keys_they_match(seed: int) -> None:
    """Promise: the index finds the same channels as a linear search."""
    rng = random.Random(seed)

    def key(shortest: int = 0) -> bytes:
        return bytes(rng.choice(b"ab\xff") for _ in range(rng.randint(shortest, 3)))

    channels = ChannelIndex()
    subjects = []
    for _ in range(60):
        start = key()
        ranges = [Range(start, start + b"\x00"), Range(start, end_of_prefix(start)), Range(start, start + key(1))]
        subject = WatchFilter(rng.choice(ranges), rng.random() < 0.5, sse.change_body)
        subjects.append(subject)
        channels.get_or_create(subject)
    for subject in rng.sample(sorted(set(subjects)), len(set(subjects)) // 2):
        channels.remove(channels.get_or_create(subject))
    for revision in range(200):
        keys = {key(1) for _ in range(rng.randint(1, 3))}
        flat: list[bytes | None] = [part for one in sorted(keys) for part in (one, b"v")]
        found = {channel.watch_filter for channel in channels.publish((revision, 0, flat, None))}
        assert found == {c.watch_filter for c in channels if any(c.watch_filter.matches(one) for one in keys)}
    for channel in list(channels):
        channels.remove(channel)
    assert (channels._by_key, channels._by_prefix, channels._others) == ({}, {}, [])


def test_history_pages_are_discarded_if_a_purge_may_have_been_missed() -> None:
    """Storage installed a snapshot, so the purge event never arrived. Planted bug: a watch receives the purged
    value.
    """
    answers = [(9, 1, [[1, 0, [b"a", b"hunter2"]]]), (90, 80, []), (90, 80, [])]

    class Storage:
        def submit(self, question: Any) -> None:
            question.on_reply(ipc.Changes(1, 1, *answers.pop(0)))

    async def scenario() -> None:
        history = watch_history.ChangeReader(cast(Any, Storage()))
        for _ in range(2):
            page = await history.page(1)
            assert page is not None
            assert page.events, "kept"
        assert await history.fetch(10) == (90, 80, [], False, False)
        assert vars(await history.page(1)) == {"events": [], "oldest": 80}

    asyncio.run(scenario())


@with_range_node
async def test_frequent_progress_reports_new_revisions_with_one_timer(node: RangeNode) -> None:
    """Promise: a watch with `progress_ms` learns of writes to other keys without a sweep, and an unchanged revision is
    only repeated as a heartbeat.
    """
    hub = node.gateway.watches
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "WATCH_HEARTBEAT_MS", 3_600_000)
        watchers = [await watch(node, WatchSpec(Range(b"a", b"b"), progress_ms=5)) for _ in range(3)]
    assert len(hub._timers._timers) == 1
    assert [watcher.stream.idle_ns for watcher in watchers] == [3_600 * NS_PER_S] * 3
    first = watchers[0]
    for revision in (1, 2):
        node.write((b"x", b"v"))
        await first.until(lambda revision=revision: first.events and first.events[-1].id == revision)
        await settle()
    assert [event.id for event in first.events] == [0, 1, 2]
    first.stream.sent_ns -= first.stream.idle_ns
    node.later(0)
    await first.until(lambda: len(first.events) == 4, "a heartbeat")
    check_chain(first, 0)
    for watcher in watchers:
        await watcher.close()
    assert not hub._timers._timers


@pytest.mark.parametrize("in_ring", [0, 3_000])
def test_watches_that_resume_together_share_the_work(monkeypatch: pytest.MonkeyPatch, in_ring: int) -> None:
    """Promise: a missed change is fetched once, and is not compared with each watch. Planted bugs: a page returns all
    its events as candidates; each watch fetches a page that another one is already fetching.
    """
    monkeypatch.setattr(watches, "BEGIN_BACK", in_ring)

    @with_range_node
    async def run(node: RangeNode) -> None:
        node.storage.write(*({b"quote/%d" % number: b"1"} for number in range(3_000)))
        last = node.storage.write(*({b"limit/%d" % number: b"5"} for number in range(50)))
        first = await watch(node, WatchSpec(Range.of_key(b"none"), 0))
        await first.until(lambda: node.gateway.watches.ring.position == last == first.stream.position)
        node.gateway.watches.changes.clear_cache()
        node.storage.sent.clear()
        specs = [WatchSpec(Range.of_key(b"limit/%d" % number), 0) for number in range(50)]
        streams = [await node.gateway.watches.open(spec, sse) for spec in specs]
        with patch.object(WatchFilter, "match", autospec=True, side_effect=WatchFilter.match) as match:
            watchers = [*map(Watcher, streams)]
            for number, watcher in enumerate(watchers):
                await watcher.until(reached(watcher, 3_001 + number))
                check_chain(watcher, 0)
        assert match.call_count < 3_000
        assert [getattr(message, "from_revision", 0) for message in node.storage.sent].count(1) == 1
        for watcher in (first, *watchers):
            await watcher.close()

    run()


@with_range_node
async def test_a_slow_or_very_old_watch_holds_up_no_other(node: RangeNode) -> None:
    """Planted bug: a watch needs one of the slots for fetching although its page is cached."""
    last = node.storage.write(*({b"k%d" % (number % 2): b"1"} for number in range(4_000)))
    unread = await node.gateway.watches.open(WatchSpec(ALL, 2_000), sse)
    chunks = unread.chunks()
    for _ in range(2):
        await anext(chunks)
    await Watcher.until(Mock(events=[]), lambda: node.gateway.watches.ring.position == last)
    streams = [
        await node.gateway.watches.open(WatchSpec(ALL, start), sse) for start in range(watch_history.FETCHES_MAX)
    ]
    recent_stream = await node.gateway.watches.open(WatchSpec(Range.of_key(b"k1"), 2_500), sse)
    node.storage.held = True
    with patch.object(watch_stream, "PAGE_S", 3_600):
        old = [*map(Watcher, streams)]
        await settle()
    recent = Watcher(recent_stream)
    await recent.until(reached(recent, last))
    assert recent.revisions == [*range(2_502, last + 1, 2)]
    assert not any(watcher.changes for watcher in old)
    unread.close()
    for watcher in (recent, *old):
        await watcher.close()


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(10))
def test_a_page_leaves_out_only_events_of_other_keys(seed: int) -> None:
    """Planted bugs: events with many keys are left out; the last event is left out, so a watch never passes it."""
    rng = random.Random(seed)
    keys = [b"%03d" % number for number in range(1_000)]

    def flat() -> list[bytes | None]:
        chosen = rng.sample(keys, rng.choice([0, 2, 3, INDEXED_KEYS_MAX, INDEXED_KEYS_MAX + 1] + 20 * [1]))
        return [part for key in sorted(chosen) for part in (key, None)]

    page = EventPage([(revision, 0, flat(), None) for revision in range(1, 301)])
    for key in rng.sample(keys, 30):
        watched = rng.choice([Range.of_key(key), Range.of_prefix(key[:2]), Range(key, b""), Range(b"", key)])
        matches = WatchFilter(watched, False, sse.change_body).match
        position = start = rng.randrange(300)
        found = []
        while position < 300:
            events = page.candidates(watched, position, 50)
            assert 0 < len(events) <= 50
            found += filter(matches, events)
            position = events[-1][0]
        assert found == [*filter(matches, page.events[start:])]
