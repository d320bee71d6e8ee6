"""Scans over a node in memory: views are shared, kept and released, and concurrent scans are limited."""

from __future__ import annotations

import asyncio
import json
from contextlib import ExitStack
from typing import Any
from unittest import mock

import pytest

from tests.api.conversation import until
from tests.api.links import ME, read_one
from tests.api.ranges import RangeNode, settle, with_range_node
from tests.time_slices import expire_after, most_per_iteration
from vaultdb import limits
from vaultdb.api.gateway.scans import cursor_table, scanner
from vaultdb.api.gateway.scans.cursor_table import ALL_CURSORS_MAX, CURSORS_MAX
from vaultdb.api.gateway.scans.cursors import CursorCodec, ScanCursor
from vaultdb.api.http.protocol import json_rows, ndjson
from vaultdb.api.model.concurrency import Requester, serving
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import OpenScan, ScanSpec
from vaultdb.errors import Busy, CursorExpired, Unavailable
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc


@pytest.fixture(autouse=True)
def _still_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cursors age only in `age_cursors`."""
    monkeypatch.setattr(cursor_table, "monotonic_ns", lambda: 0)


def age_cursors(node: RangeNode, ms: int) -> None:
    node.gateway.scans.views.cursors.sweep(ms * NS_PER_MS)


async def first_page(node: RangeNode, token: str = "", connection: object = None) -> dict[str, Any]:
    with serving(Requester(token, connection)):
        return await page(node, ScanSpec(limit=10))


async def waiting_scans(node: RangeNode, count: int, token: str = "") -> list[asyncio.Task[dict[str, Any]]]:
    """Start scans, and return once they all wait for a cursor."""
    limit = node.gateway.scans.views.cursors.limit
    expected, tasks = limit.waiting + count, [asyncio.create_task(first_page(node, token)) for _ in range(count)]
    await until(lambda: limit.waiting == expected)
    return tasks


def fill(node: RangeNode, count: int) -> None:
    node.storage.write(*({b"k%05d" % number: b"v"} for number in range(count)))


async def open_stream(node: RangeNode, spec: ScanSpec) -> OpenScan:
    return await node.gateway.scans.stream(spec, ndjson.Encoder())


async def page(node: RangeNode, spec: ScanSpec) -> dict[str, Any]:
    state, cursor, rows = await node.gateway.scans.page(spec, json_rows.rows)
    return {"revision": state.revision, "keys": [*map(json.loads, rows)], "more": cursor is not None, "cursor": cursor}


async def following(node: RangeNode, cursor: str, limit: int = 10) -> dict[str, Any]:
    return await page(node, ScanSpec(cursor=cursor, limit=limit))


@with_range_node
async def test_the_same_page_can_be_read_again(node: RangeNode) -> None:
    """Promise: a client can retry a page whose response was lost, even while another request uses the view."""
    fill(node, 50)
    first = await page(node, ScanSpec(limit=10))
    one, two = await asyncio.gather(following(node, first["cursor"]), following(node, first["cursor"]))
    assert one["keys"] == two["keys"]
    assert (await following(node, first["cursor"]))["keys"] == one["keys"]
    assert node.storage.views == 1


@with_range_node
async def test_a_new_scan_waits_until_the_longest_idle_cursor_is_two_seconds_old(node: RangeNode) -> None:
    """Promise: scans that start together do not evict each other, but abandoned cursors prevent nobody from
    scanning. Planted bugs: a new scan evicts at once; the gateway does not sweep the cursors.
    """
    fill(node, 50)
    pages = [await first_page(node) for _ in range(CURSORS_MAX)]
    await following(node, pages[0]["cursor"])
    (waiting,) = await waiting_scans(node, 1)
    age_cursors(node, 1_999)
    await settle()
    assert not waiting.done()
    node.later(2_000)
    assert (await waiting)["more"]
    await settle()
    assert node.storage.views == CURSORS_MAX
    with pytest.raises(CursorExpired):
        await following(node, pages[1]["cursor"])
    assert (await following(node, pages[0]["cursor"]))["revision"] == 50


@with_range_node
async def test_waiting_scans_hold_nothing_that_other_requests_need(node: RangeNode) -> None:
    """Planted bug: a scan waits for a cursor in its place for a page, or with its snapshot."""
    fill(node, 50)
    pages = [await first_page(node) for _ in range(CURSORS_MAX)]
    waiting = await waiting_scans(node, CURSORS_MAX - 1)
    waiting.append(asyncio.create_task(open_stream(node, ScanSpec(limit=10))))
    await until(lambda: node.gateway.scans.views.cursors.limit.waiting == CURSORS_MAX == node.storage.views)
    assert node.gateway.scans.streams == 0
    assert not (await page(node, ScanSpec(limit=100)))["more"]
    assert not (await page(node, ScanSpec(limit=10, is_final=True)))["more"]
    for one in pages:
        assert len((await following(node, one["cursor"], 100))["keys"]) == 40
    *first_pages, stream = await asyncio.gather(*waiting)
    last_line = b"".join([chunk async for chunk in stream.chunks()]).splitlines()[-1]
    stream.close()
    for one in (*first_pages, json.loads(last_line)):
        assert len((await following(node, one["cursor"], 100))["keys"]) == 40
    assert node.gateway.scans.views.cursors.limit.in_flight == 0


@with_range_node
async def test_a_cursor_is_not_evicted_while_its_next_page_waits(node: RangeNode) -> None:
    fill(node, 50)
    pages = [await first_page(node) for _ in range(CURSORS_MAX)]
    (waiting,) = await waiting_scans(node, 1)
    with ExitStack() as places:
        for _ in range(scanner.PAGES_MAX):
            places.push(await node.gateway.scans._page_limit.acquire())
        continuation = asyncio.create_task(following(node, pages[0]["cursor"]))
        await settle()
        age_cursors(node, 2_000)
    assert (await following(node, (await continuation)["cursor"]))["more"]
    assert (await waiting)["more"]


@with_range_node
async def test_one_token_cannot_keep_all_cursors(node: RangeNode) -> None:
    fill(node, 50)
    others = [await first_page(node, "other") for _ in range(ALL_CURSORS_MAX - CURSORS_MAX - 1)]
    for _ in range(CURSORS_MAX):
        await first_page(node, "greedy")
    waiting = await waiting_scans(node, 2, "greedy")
    others.append(await first_page(node, "other"))
    age_cursors(node, 2_000)
    await asyncio.gather(*waiting)
    for one in others:  # Evicting these would not have helped.
        await following(node, one["cursor"])


@with_range_node
async def test_a_connection_that_abandons_cursors_replaces_its_own_without_waiting(node: RangeNode) -> None:
    fill(node, 50)
    other, connection = await first_page(node, "", object()), object()
    for _ in range(3 * CURSORS_MAX):
        await first_page(node, "", connection)
    await following(node, other["cursor"])


@with_range_node
async def test_a_token_that_abandons_cursors_waits_once_and_again_when_it_misses_one(node: RangeNode) -> None:
    fill(node, 50)
    other, continued = await first_page(node, "other"), await first_page(node)
    pages = [await first_page(node) for _ in range(CURSORS_MAX - 1)]
    await following(node, continued["cursor"])
    waiting = await waiting_scans(node, cursor_table.ABANDONED_MAX)
    age_cursors(node, 2_000)
    await asyncio.gather(*waiting)
    for _ in range(3 * CURSORS_MAX):
        await first_page(node)
    for one in (other, continued):
        await following(node, one["cursor"])
    with pytest.raises(CursorExpired):
        await following(node, pages[0]["cursor"])
    (again,) = await waiting_scans(node, 1)
    again.cancel()


@with_range_node
async def test_cursors_that_were_abandoned_long_ago_do_not_make_new_scans_evict_each_other(node: RangeNode) -> None:
    fill(node, 50)
    for _ in range(CURSORS_MAX):
        await first_page(node)
    waiting = await waiting_scans(node, CURSORS_MAX)
    age_cursors(node, 10_000)
    await asyncio.gather(*waiting)
    (following_scan,) = await waiting_scans(node, 1)
    following_scan.cancel()


@with_range_node
async def test_a_view_of_another_storage_instance_is_not_mistaken_for_ours(node: RangeNode) -> None:
    """Promise: all pages show the same state. Planted bug: a view is identified only by its number, which a restarted
    storage process reuses.
    """
    fill(node, 50)
    first = await page(node, ScanSpec(limit=10))
    decode = node.gateway.scans.cursors.decode
    number = decode(first["cursor"]).view
    node.storage.restart()
    node.write((b"new", b"v"))
    second = await page(node, ScanSpec(limit=10))
    assert decode(second["cursor"]).view == number
    with pytest.raises(CursorExpired):
        await following(node, first["cursor"])


@with_range_node
async def test_a_page_outlives_a_restart_of_storage(node: RangeNode) -> None:
    """Promise: a request in flight is resent. This is safe because the client has not seen any of the page yet."""
    fill(node, 50)
    node.storage.held = True
    pending = asyncio.ensure_future(page(node, ScanSpec(limit=10, level=STALE)))
    await settle()
    node.storage.held = False
    node.storage.restart()
    assert len((await pending)["keys"]) == 10


@with_range_node
async def test_a_view_whose_caller_is_gone_is_released(node: RangeNode) -> None:
    """Promise: a cancelled request does not leak its view."""
    fill(node, 50)
    node.storage.held = True
    pending = asyncio.ensure_future(page(node, ScanSpec(limit=10, level=STALE)))
    await settle()
    pending.cancel()
    await asyncio.sleep(0)
    node.storage.held = False
    node.storage.answer(node.storage.sent[-1])
    assert node.storage.views == 1
    await settle()
    assert not node.storage.views


@with_range_node
async def test_later_pages_are_never_read_from_a_different_state(node: RangeNode) -> None:
    """Planted bug: a page has more rows but no view, so the next page opens a new view and shows a different state."""
    node.storage.held = True
    pending = asyncio.ensure_future(page(node, ScanSpec(limit=10, level=STALE)))
    await settle()
    node.storage.send(ipc.Page, node.storage.sent[-1].batch, 1, 1, 0, [[b"a", b"v", 1]], True, 1, b"a\0")
    with pytest.raises(CursorExpired):
        await pending


@with_range_node
async def test_streams_are_bounded_and_delay_no_small_request(node: RangeNode) -> None:
    """Planted bugs: counts or listings share the limit of streams; a short listing waits for long ones."""
    fill(node, 5_000)
    streams = [await open_stream(node, ScanSpec()) for _ in range(scanner.STREAMS_MAX)]
    listings = [node.gateway.scans.rows(ScanSpec()) for _ in range(scanner.STREAMS_MAX + 1)]
    for listing in listings[1:]:
        await anext(listing)
    waiting = [asyncio.ensure_future(one) for one in (open_stream(node, ScanSpec()), anext(listings[0]))]
    assert (await node.gateway.scans.count(ScanSpec()))[0].keys == 5_000
    assert [len(rows) async for rows in node.gateway.scans.rows(ScanSpec(Range.of_prefix(b"k0000")))] == [10]
    assert (await page(node, ScanSpec(limit=10)))["more"]
    assert not any(one.done() for one in waiting)
    streams[0].close()
    streams.append(await waiting[0])
    for listing in listings[1:]:
        await listing.aclose()
    assert len(await waiting[1]) + sum([len(rows) async for rows in listings[0]]) == 5_000
    for stream in streams:
        stream.close()
        stream.close()
    await settle()
    assert (await node.gateway.scans.count(ScanSpec()))[0].keys == 5_000
    assert node.storage.views == 1  # Only the cursor's view remains.


@with_range_node
async def test_an_abandoned_count_keeps_its_slot(node: RangeNode) -> None:
    """Promise: storage never runs more than STREAMS_MAX counts. Planted bug: a slot is freed when its client
    disconnects, although storage is still counting.
    """
    node.storage.held = True
    spec = ScanSpec(level=STALE)
    pending = [asyncio.ensure_future(node.gateway.scans.count(spec)) for _ in range(scanner.STREAMS_MAX)]
    await settle()
    for one in pending:
        one.cancel()
    await asyncio.gather(*pending, return_exceptions=True)
    waiting = asyncio.ensure_future(node.gateway.scans.count(spec))
    await settle()
    assert len(node.storage.sent) == scanner.STREAMS_MAX
    waiting.cancel()
    await settle()
    node.storage.send(ipc.Page, node.storage.sent[-1].batch, 1, 1, 0, [], False, 7, b"")
    await settle()
    assert node.gateway.scans.streams == scanner.STREAMS_MAX - 1
    node.later(scanner.COUNT_TIMEOUT_MS + 1)
    await settle()
    assert node.gateway.scans.streams == 0


@with_range_node
async def test_a_page_has_one_deadline_for_all_its_requests(node: RangeNode) -> None:
    """Promise: a page is returned or rejected within `request_timeout_ms`. Planted bug: each request to storage gets a
    new deadline.
    """
    fill(node, 500)
    assert len((await page(node, ScanSpec(limit=450, level=STALE)))["keys"]) == 450
    questions = [message for message in node.storage.sent if type(message) is ipc.Scan]
    assert len(questions) == 5
    assert len({question.deadline_ns for question in questions}) == 1


def test_sparse_matches_come_in_pages_that_may_be_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a page is returned in time even if storage has found no match yet, and the cursor resumes where the
    search stopped. Planted bug: the cursor resumes after the last row, so the same keys are scanned forever.
    """
    monkeypatch.setattr(scanner, "ms_until", lambda _: 0)

    @with_range_node
    async def rare(node: RangeNode) -> None:
        fill(node, 350)
        found = await page(node, ScanSpec(revision_at_least=350))
        assert (found["keys"], found["more"]) == ([], True)
        for _ in range(2):
            found = await following(node, found["cursor"], 1_000)
            assert (found["keys"], found["more"]) == ([], True)
        found = await following(node, found["cursor"], 1_000)
        assert ([row["key"] for row in found["keys"]], found["more"]) == (["k00349"], False)

    rare()


@with_range_node
async def test_a_page_that_waits_for_a_revision_reports_the_cause(node: RangeNode) -> None:
    node.storage.held = True
    pending = asyncio.ensure_future(page(node, ScanSpec(level=ConsistencyLevel("session", min_revision=9))))
    await settle()
    node.later(6_000)
    with pytest.raises(Unavailable, match="did not reach revision 9"):
        await pending


@with_range_node
async def test_pages_in_flight_are_bounded(node: RangeNode) -> None:
    fill(node, 50)
    node.storage.held = True
    pending = [asyncio.ensure_future(page(node, ScanSpec(limit=10, level=STALE))) for _ in range(scanner.PAGES_MAX + 1)]
    await settle()
    assert len(node.storage.sent) == scanner.PAGES_MAX
    node.storage.held = False
    node.storage.restart()
    await asyncio.gather(*pending)


@with_range_node
async def test_a_slow_client_has_one_page_read_ahead_and_no_more(node: RangeNode) -> None:
    """Promise: a stream uses constant memory. Planted bug: pages are read as fast as storage returns them."""
    fill(node, 5_000)
    node.storage.sent.clear()
    stream = await open_stream(node, ScanSpec(level=STALE))
    chunks = stream.chunks()
    for _ in range(2):
        await anext(chunks)
    await settle()
    assert len(node.storage.sent) == 2
    stream.close()


@with_range_node
async def test_a_shutdown_ends_a_stream_with_a_reason(node: RangeNode) -> None:
    fill(node, 5_000)
    stream = await open_stream(node, ScanSpec())
    chunks = stream.chunks()
    body = await anext(chunks)
    node.gateway.stop_streams()
    async for chunk in chunks:
        body += chunk
    assert json.loads(body.splitlines()[-1])["error"]["code"] == "unavailable"
    stream.close()
    with pytest.raises(Unavailable):
        await open_stream(node, ScanSpec())


@with_range_node
async def test_too_many_views_is_busy(node: RangeNode) -> None:
    fill(node, 500)
    # These views belong to another api process, so this one does not release them.
    for number in range(limits.VIEWS_MAX):
        node.storage.answer(ipc.Scan(ME + 1, number, 0, 0, 1, 0, b"", b"", 10, ipc.KEEP, 0))
    with pytest.raises(Busy):
        await page(node, ScanSpec(limit=10))


@with_range_node
async def test_concurrent_reads_wait_only_for_their_own_consistency_level(node: RangeNode) -> None:
    """Promise: a read that waits for a future revision does not delay other reads. Planted bug: reads of all levels
    share one request to storage.
    """
    fill(node, 3)
    far = read_one(node.gateway, b"k00000", ConsistencyLevel("session", min_revision=9))
    others = [
        read_one(node.gateway, b"k00000", level) for level in (LINEARIZABLE, STALE, ConsistencyLevel("bounded", 50))
    ]
    results = [await other for other in others]
    assert [result.staleness_ms for result in results] == [0, None, 0]
    assert not far.done()
    node.later(6_000)
    with pytest.raises(Unavailable, match="revision 9"):
        await far


@with_range_node
async def test_a_foreign_cursor_is_rejected(node: RangeNode) -> None:
    """Promise: a client cannot forge a cursor's view or flags. Planted bug: the cursor's digest is computed without a
    secret.
    """
    fill(node, 50)
    first = await page(node, ScanSpec(limit=10))
    cursor = node.gateway.scans.cursors.decode(first["cursor"])
    for forged in (cursor, cursor._replace(flags=ipc.COUNT_ONLY)):
        with pytest.raises(CursorExpired):
            await following(node, CursorCodec().encode(forged))
    assert (await following(node, first["cursor"]))["keys"]


def test_a_cursor_round_trips() -> None:
    cursors = CursorCodec()
    cursor = ScanCursor(7, 1 << 50, 1 << 50, b"\x00\xff" * 2_000, b"", 9, 3, "stale")
    text = cursors.encode(cursor)
    assert cursors.decode(text) == cursor
    assert text.isascii()
    assert set(text).isdisjoint("+/=&?#%")


@pytest.mark.parametrize("is_streamed", [False, True])
def test_rows_are_encoded_in_time_slices(monkeypatch: pytest.MonkeyPatch, is_streamed: bool) -> None:
    expire_after(monkeypatch, 2)
    monkeypatch.setattr(loop_slices, "STEP_ITEMS", 1)
    monkeypatch.setattr(json_rows, "quoted", quoted := mock.Mock(wraps=json_rows.quoted))

    @with_range_node
    async def run(node: RangeNode) -> None:
        fill(node, 50)
        most = asyncio.create_task(most_per_iteration(lambda: quoted.call_count, 50))
        if is_streamed:
            stream = await open_stream(node, ScanSpec(keys_only=True))
            assert b"".join([chunk async for chunk in stream.chunks()]).count(b'"key"') == 50
            stream.close()
        else:
            assert len((await page(node, ScanSpec(keys_only=True)))["keys"]) == 50
        assert await most <= 4

    run()
