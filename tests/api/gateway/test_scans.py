"""Scans over a node in memory: views are shared, kept and released, and concurrent scans are limited."""

from __future__ import annotations

import asyncio
import json
from typing import Any, cast

import pytest

from tests.api.links import ME, read_one
from tests.api.ranges import RangeNode, in_world, settle
from vaultdb import limits
from vaultdb.api.gateway.scans import scanner, views
from vaultdb.api.gateway.scans.cursors import CursorCodec, ScanCursor
from vaultdb.api.http.endpoints import scans
from vaultdb.api.http.endpoints.scans import ScanPlan
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.model.node import Node
from vaultdb.api.model.scans import ScanSpec
from vaultdb.errors import Busy, CursorExpired, Unavailable
from vaultdb.wire import ipc


def fill(world: RangeNode, count: int) -> None:
    world.storage.write(*({b"k%05d" % number: b"v"} for number in range(count)))


async def respond(world: RangeNode, plan: ScanPlan) -> HttpResponse | ResponseStream:
    return await scans.respond(cast(Node, world.gateway), plan)


async def page(world: RangeNode, scan: ScanSpec | ScanPlan) -> dict[str, Any]:
    response = await respond(world, scan if isinstance(scan, ScanPlan) else ScanPlan(scan))
    assert isinstance(response, HttpResponse)
    found: dict[str, Any] = json.loads(response.body)
    return found


async def following(world: RangeNode, cursor: str, limit: int = 10) -> dict[str, Any]:
    return await page(world, ScanSpec(cursor=cursor, limit=limit))


@in_world
async def test_the_same_page_can_be_read_again(world: RangeNode) -> None:
    """Promise: a client can retry a page whose response was lost, even while another request uses the view."""
    fill(world, 50)
    first = await page(world, ScanSpec(limit=10))
    one, two = await asyncio.gather(following(world, first["cursor"]), following(world, first["cursor"]))
    assert one["keys"] == two["keys"]
    assert (await following(world, first["cursor"]))["keys"] == one["keys"]
    assert world.storage.views == 1


@in_world
async def test_cursors_are_bounded_and_the_longest_idle_is_evicted(world: RangeNode) -> None:
    """Promise: clients that fetch only the first page do not prevent others from scanning."""
    fill(world, 50)
    pages = [await page(world, ScanSpec(limit=10)) for _ in range(views.CURSORS_MAX)]
    await following(world, pages[0]["cursor"])
    pages.append(await page(world, ScanSpec(limit=10)))
    await asyncio.sleep(0)
    assert world.storage.views == views.CURSORS_MAX
    with pytest.raises(CursorExpired):
        await following(world, pages[1]["cursor"])
    assert (await following(world, pages[0]["cursor"]))["revision"] == 50


@in_world
async def test_a_view_of_another_storage_instance_is_not_mistaken_for_ours(world: RangeNode) -> None:
    """Promise: all pages show the same state. Planted bug: a view is identified only by its number, which a restarted
    storage process reuses.
    """
    fill(world, 50)
    first = await page(world, ScanSpec(limit=10))
    decode = world.gateway.scans.cursors.decode
    number = decode(first["cursor"]).view
    world.storage.restart()
    world.write((b"new", b"v"))
    second = await page(world, ScanSpec(limit=10))
    assert decode(second["cursor"]).view == number
    with pytest.raises(CursorExpired):
        await following(world, first["cursor"])


@in_world
async def test_a_page_outlives_a_restart_of_storage(world: RangeNode) -> None:
    """Promise: a request in flight is resent. This is safe because the client has not seen any of the page yet."""
    fill(world, 50)
    world.storage.held = True
    asked = asyncio.ensure_future(page(world, ScanSpec(limit=10, level=STALE)))
    await settle()
    world.storage.held = False
    world.storage.restart()
    assert len((await asked)["keys"]) == 10


@in_world
async def test_a_view_whose_caller_is_gone_is_released(world: RangeNode) -> None:
    """Promise: a cancelled request does not leak its view."""
    fill(world, 50)
    world.storage.held = True
    asked = asyncio.ensure_future(page(world, ScanSpec(limit=10, level=STALE)))
    await settle()
    asked.cancel()
    await asyncio.sleep(0)
    world.storage.held = False
    world.storage.answer(world.storage.sent[-1])
    assert world.storage.views == 1
    await settle()
    assert not world.storage.views


@in_world
async def test_later_pages_are_never_read_from_a_different_state(world: RangeNode) -> None:
    """Planted bug: a page has more rows but no view, so the next page opens a new view and shows a different state."""
    world.storage.held = True
    asked = asyncio.ensure_future(page(world, ScanSpec(limit=10, level=STALE)))
    await settle()
    world.storage.say(ipc.PAGE, world.storage.sent[-1][2], 1, 1, 0, [[b"a", b"v", 1]], True, 1, b"a\0")
    with pytest.raises(CursorExpired):
        await asked


@in_world
async def test_streams_and_counts_are_bounded(world: RangeNode) -> None:
    fill(world, 5_000)
    streams = [await respond(world, ScanPlan(ScanSpec(), streamed=True)) for _ in range(scanner.STREAMS_MAX)]
    for plan in (ScanPlan(ScanSpec(), streamed=True), ScanPlan(ScanSpec(), counted=True)):
        with pytest.raises(Busy, match="in progress"):
            await respond(world, plan)
    assert (await page(world, ScanSpec(limit=10)))["more"]
    for stream in streams:
        assert not isinstance(stream, HttpResponse)
        stream.close()
        stream.close()
    await settle()
    assert (await page(world, ScanPlan(ScanSpec(), counted=True)))["count"] == 5_000
    assert world.storage.views == 1  # Only the cursor's view remains.


@in_world
async def test_an_abandoned_count_keeps_its_slot(world: RangeNode) -> None:
    """Promise: storage never runs more than STREAMS_MAX counts. Planted bug: a slot is freed when its client
    disconnects, although storage is still counting.
    """
    world.storage.held = True
    plan = ScanPlan(ScanSpec(level=STALE), counted=True)
    asked = [asyncio.ensure_future(page(world, plan)) for _ in range(scanner.STREAMS_MAX)]
    await settle()
    for one in asked:
        one.cancel()
    await asyncio.gather(*asked, return_exceptions=True)
    with pytest.raises(Busy):
        await page(world, plan)
    world.storage.say(ipc.PAGE, world.storage.sent[-1][2], 1, 1, 0, [], False, 7, b"")
    await settle()
    assert world.gateway.scans.streams == scanner.STREAMS_MAX - 1
    world.later(scanner.COUNT_TIMEOUT_MS + 1)
    await settle()
    assert world.gateway.scans.streams == 0


@in_world
async def test_a_page_has_one_deadline_for_all_its_requests(world: RangeNode) -> None:
    """Promise: a page is returned or rejected within `request_timeout_ms`. Planted bug: each request to storage gets a
    new deadline.
    """
    fill(world, 500)
    assert len((await page(world, ScanSpec(limit=450, level=STALE)))["keys"]) == 450
    questions = [message for message in world.storage.sent if message[0] == ipc.SCAN]
    assert len(questions) == 5
    assert len({question[5] for question in questions}) == 1


def test_sparse_matches_come_in_pages_that_may_be_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a page is returned in time even if storage has found no match yet, and the cursor resumes where the
    search stopped. Planted bug: the cursor resumes after the last row, so the same keys are scanned forever.
    """
    monkeypatch.setattr(scanner, "ms_until", lambda _: 0)

    @in_world
    async def rare(world: RangeNode) -> None:
        fill(world, 350)
        found = await page(world, ScanSpec(revision_at_least=350))
        assert (found["keys"], found["more"]) == ([], True)
        for _ in range(2):
            found = await following(world, found["cursor"], 1_000)
            assert (found["keys"], found["more"]) == ([], True)
        found = await following(world, found["cursor"], 1_000)
        assert ([row["key"] for row in found["keys"]], found["more"]) == (["k00349"], False)

    rare()


@in_world
async def test_a_page_that_waits_for_a_revision_reports_the_cause(world: RangeNode) -> None:
    world.storage.held = True
    asked = asyncio.ensure_future(page(world, ScanSpec(level=ConsistencyLevel("session", min_revision=9))))
    await settle()
    world.later(6_000)
    with pytest.raises(Unavailable, match="did not reach revision 9"):
        await asked


@in_world
async def test_pages_in_flight_are_bounded(world: RangeNode) -> None:
    fill(world, 50)
    world.storage.held = True
    asked = [asyncio.ensure_future(page(world, ScanSpec(limit=10, level=STALE))) for _ in range(scanner.PAGES_MAX)]
    await settle()
    with pytest.raises(Busy):
        await page(world, ScanSpec(limit=10))
    world.storage.held = False
    world.storage.restart()
    await asyncio.gather(*asked)


@in_world
async def test_a_slow_client_has_one_page_read_ahead_and_no_more(world: RangeNode) -> None:
    """Promise: a stream uses constant memory. Planted bug: pages are read as fast as storage returns them."""
    fill(world, 5_000)
    world.storage.sent.clear()
    stream = await respond(world, ScanPlan(ScanSpec(level=STALE), streamed=True))
    assert not isinstance(stream, HttpResponse)
    chunks = stream.chunks()
    for _ in range(2):
        await anext(chunks)
    await settle()
    assert len(world.storage.sent) == 2
    stream.close()


@in_world
async def test_a_shutdown_ends_a_stream_with_a_reason(world: RangeNode) -> None:
    fill(world, 5_000)
    stream = await respond(world, ScanPlan(ScanSpec(), streamed=True))
    assert not isinstance(stream, HttpResponse)
    chunks = stream.chunks()
    body = await anext(chunks)
    world.gateway.stop_streams()
    async for chunk in chunks:
        body += chunk
    assert json.loads(body.splitlines()[-1])["error"]["code"] == "unavailable"
    stream.close()
    with pytest.raises(Unavailable):
        await respond(world, ScanPlan(ScanSpec(), streamed=True))


@in_world
async def test_too_many_views_is_busy(world: RangeNode) -> None:
    fill(world, 500)
    # These views belong to another api process, so this one does not release them.
    for number in range(limits.VIEWS_MAX):
        world.storage.answer([ipc.SCAN, ME + 1, number, 0, 0, 1, 0, b"", b"", 10, ipc.KEEP, 0])
    with pytest.raises(Busy):
        await page(world, ScanSpec(limit=10))


@in_world
async def test_concurrent_reads_wait_only_for_their_own_consistency_level(world: RangeNode) -> None:
    """Promise: a read that waits for a future revision does not delay other reads. Planted bug: reads of all levels
    share one request to storage.
    """
    fill(world, 3)
    far = read_one(world.gateway, b"k00000", ConsistencyLevel("session", min_revision=9))
    others = [
        read_one(world.gateway, b"k00000", level) for level in (LINEARIZABLE, STALE, ConsistencyLevel("bounded", 50))
    ]
    results = [await other for other in others]
    assert [result.staleness_ms for result in results] == [0, None, 0]
    assert not far.done()
    world.later(6_000)
    with pytest.raises(Unavailable, match="revision 9"):
        await far


@in_world
async def test_a_foreign_cursor_is_rejected(world: RangeNode) -> None:
    """Promise: a client cannot forge a cursor's view or flags. Planted bug: the cursor's digest is computed without a
    secret.
    """
    fill(world, 50)
    first = await page(world, ScanSpec(limit=10))
    cursor = world.gateway.scans.cursors.decode(first["cursor"])
    for forged in (cursor, cursor._replace(flags=ipc.COUNT_ONLY)):
        with pytest.raises(CursorExpired):
            await following(world, CursorCodec().encode(forged))
    assert (await following(world, first["cursor"]))["keys"]


def test_a_cursor_round_trips() -> None:
    cursors = CursorCodec()
    cursor = ScanCursor(7, 1 << 50, 1 << 50, b"\x00\xff" * 2_000, b"", 9, 3, "stale")
    text = cursors.encode(cursor)
    assert cursors.decode(text) == cursor
    assert text.isascii()
    assert set(text).isdisjoint("+/=&?#%")
