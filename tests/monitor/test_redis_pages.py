"""Tests how the Keys page shows Redis data, using a real browser and a real node."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

import pytest
from playwright.sync_api import Route

from bench.harness.ports import free_ports
from tests.api.resp.wire import Wire
from tests.monitor.browser import WatchedPage
from tests.monitor.process import MonitorProcess
from tests.monitor.waiting import eventually
from vaultdb.testing.real_node import RealNode

pytestmark = pytest.mark.system

HOUR_MS = 3_600_000
NAMES = ".keys-list tbody th"


class Console(NamedTuple):
    url: str
    port: int

    def write(self, database: int, *requests: tuple[str | int, ...]) -> None:
        with closing(Wire(self.port)) as wire:
            wire.ask_all([("SELECT", database), *requests])

    def open(self, watched: WatchedPage, database: int, place: str = "") -> None:
        watched.page.goto(f"{self.url}/#/keys?prefix=__redis_db{database}__/{place}")


@pytest.fixture(scope="module")
def console() -> Iterator[Console]:
    """Each test uses a database of its own."""
    with RealNode() as node, MonitorProcess([int(node.address.rpartition(":")[2])], free_ports(1)) as monitor:
        yield Console(monitor.url, node.redis_address[1])


def click(watched: WatchedPage, button: str) -> None:
    watched.page.get_by_role("button", name=button, exact=True).click()


def search(watched: WatchedPage, pattern: str) -> None:
    watched.page.get_by_label("Prefix or pattern").fill(pattern)
    click(watched, "Search")


def cells(watched: WatchedPage, table: str) -> list[list[str]]:
    rows = watched.page.locator(f"{table} tbody tr").evaluate_all(
        "rows => rows.map(row => [...row.cells].map(cell => cell.innerText))"
    )
    return [[" ".join(cell.split()) for cell in row] for row in rows]


def test_a_user_finds_the_oldest_stuck_entry_of_a_group_in_database_3(
    console: Console, watched_page: WatchedPage
) -> None:
    page, first_ms = watched_page.page, int(time.time()) * 1000 - 3 * HOUR_MS
    ids = [f"{first_ms + 1000 * number}-0" for number in range(100)]
    console.write(
        3,
        *(("XADD", "shop:orders", one, "order", f"order {number}") for number, one in enumerate(ids)),
        *(("XGROUP", "CREATE", "shop:orders", group, 0) for group in ("audit", "billing")),
        ("XREADGROUP", "GROUP", "audit", "auditor", "COUNT", 95, "STREAMS", "shop:orders", ">"),
        ("XREADGROUP", "GROUP", "billing", "worker-1", "COUNT", 40, "STREAMS", "shop:orders", ">"),
        ("XACK", "shop:orders", "billing", *ids[:30], *ids[31:38]),
        ("XCLAIM", "shop:orders", "billing", "worker-2", 0, ids[30], "IDLE", 2 * HOUR_MS),
        ("RPUSH", "shop:mail", *range(70)),
    )
    page.goto(console.url)
    page.get_by_role("link", name="Keys").click()
    watched_page.wait_for_text(".folders", "Database 3")
    watched_page.wait_for_text(".backlog", "db3shop:orders")
    page.get_by_label("Database").select_option("3")
    watched_page.wait_for_text(".folders", "shop:")
    backlog = [["shop:mail", "\u2013", "70", "\u2013"], ["shop:orders", "billing", "60", "3"]]
    eventually("the backlog of database 3 is shown", lambda: cells(watched_page, ".backlog")[:2] == backlog)
    page.locator(".backlog tr", has_text="billing").get_by_role("link").click()

    watched_page.wait_for_text(".key-pending", "worker-2")
    entry, age, idle, deliveries, consumer = cells(watched_page, ".key-pending")[0]
    assert (entry, age[:3] in ("2 h", "3 h"), idle[:3], deliveries, consumer) == (ids[30], True, "2 h", "2", "worker-2")
    assert [row[:2] for row in cells(watched_page, ".key-consumers")] == [["worker-1", "2"], ["worker-2", "1"]]
    newest = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(first_ms // 1000 + 99))
    assert cells(watched_page, ".key-elements")[0] == [f"{newest} {ids[99]}", "order order 99"]
    click(watched_page, ids[30])
    watched_page.wait_for_text(".key-elements tr:has([aria-current])", "order 30")
    for scheme, width in ("dark", 360), ("light", 1440):
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        page.set_viewport_size({"width": width, "height": 900})
        watched_page.assert_accessible(f"{scheme} {width}")
        assert page.evaluate("() => document.documentElement.scrollWidth") <= width

    console.write(3, ("XTRIM", "shop:orders", "MINID", ids[35]))
    watched_page.wait_for_text(".key-collection", f"The entry {ids[30]} has been deleted")
    click(watched_page, "Newest")
    console.write(3, ("XADD", "shop:orders", "*", "order", "the latest"))
    watched_page.wait_for_text(".key-elements tbody tr", "the latest")
    click(watched_page, "audit")
    watched_page.wait_for_text(".key-pending", "auditor")
    assert watched_page.errors == []


@pytest.mark.parametrize("kind", ["list", "stream"])
def test_pages_of_large_elements_leave_none_out(console: Console, watched_page: WatchedPage, kind: str) -> None:
    command = ("RPUSH", kind) if kind == "list" else ("XADD", kind, "*", "f")
    console.write(4, *((*command, f"job{number} " + "x" * 20_000) for number in range(40)))
    console.open(watched_page, 4, f"&key=__redis_db4__/{kind}")

    def shown() -> list[int]:
        return sorted(map(int, re.findall(r"job(\d+)", watched_page.text(".key-elements"))))

    def turn(button: str) -> list[int]:
        before = shown()
        click(watched_page, button)
        eventually("the page has turned", lambda: shown() != before)
        return shown()

    earlier, later = ("Earlier", "Later") if kind == "list" else ("Older", "Newer")
    found = turn("Last") if kind == "list" else shown()
    assert len(found) < 25, "the page must be limited by its size"
    while found[0]:
        found = turn(earlier) + found
    assert found == [*range(40)]
    found = shown()
    while found[-1] < 39:
        found += turn(later)
    assert found == [*range(40)]


def test_folders_patterns_types_and_small_hashes(console: Console, watched_page: WatchedPage) -> None:
    page = watched_page.page
    users = [("SET", f"user:{number}:name", "Ann") for number in range(200)]
    console.write(5, *users, ("SET", "logs/a:b", ""), ("SET", "a*b:c", ""), ("HSET", "user:7:card", "plan", "gold"))
    console.open(watched_page, 5)
    watched_page.wait_for_text(".folders", "user:")
    assert [row[0] for row in cells(watched_page, ".folders")] == ["user:", "logs/", "a*b:"]
    page.get_by_role("link", name="a*b:", exact=True).click()
    watched_page.wait_for_text(".keys-path", "a*b:")
    click(watched_page, "Search")
    assert (page.input_value("#keys-prefix"), "match" in page.url) == (r"a\*b:", False)

    search(watched_page, "user:1?:n*")
    watched_page.wait_for_text(".keys-progress", "Searched all 111 keys")
    assert page.locator(NAMES).all_inner_texts() == [f"user:{number}:name" for number in range(10, 20)]
    search(watched_page, "*:name")
    watched_page.wait_for_text(".keys-list .note", "50 keys")
    click(watched_page, "Show more")
    watched_page.wait_for_text(".keys-list .note", "100 keys")
    page.get_by_label("Prefix or pattern").fill("")
    page.get_by_label("Type").select_option("hash")
    watched_page.wait_for_text(".keys-list .note", "1 key,")
    page.get_by_role("link", name="user:7:card").click()
    watched_page.wait_for_text(".key-elements", "gold")
    assert (cells(watched_page, ".key-elements"), watched_page.text("[data-fact=Type]")) == ([["plan", "gold"]], "hash")
    page.get_by_text("Stored value").click()
    watched_page.wait_for_text(".key-value", '"plan": "gold"')
    assert watched_page.errors == []


def test_a_string_is_not_shown_as_a_hash(console: Console, watched_page: WatchedPage) -> None:
    console.write(14, ("SET", "k", '{"plan":"gold"}'), ("SET", "k2", '{"plan":"gold"}'))
    console.open(watched_page, 14, "&key=__redis_db14__/k")
    watched_page.wait_for_text(".key-value", '"plan": "gold"')
    assert not any(watched_page.page.locator(one).is_visible() for one in ("[data-fact=Type]", ".key-stored"))
    revision = watched_page.text("[data-fact=Revision]").replace(",", "")
    console.write(14, ("HSET", "k", "plan", "silver"))
    watched_page.wait_for_text("[data-fact=Type]", "hash")
    console.open(watched_page, 14, f"&key=__redis_db14__/k&at={revision}")
    watched_page.wait_for_text(".key-value", '"plan": "gold"')
    assert not watched_page.page.locator("[data-fact=Type]").is_visible()
    assert watched_page.errors == []


def test_a_search_shows_its_progress_and_can_be_stopped(console: Console, watched_page: WatchedPage) -> None:
    """The test holds back each further page. The last one fails, as if its cursor had expired during the pause."""
    page = watched_page.page
    console.write(6, ("MSET", *(part for number in range(4_000) for part in (f"k{number:04}", ""))))
    held: list[Route] = []
    page.route(re.compile("cursor="), lambda route: held.append(route))
    console.open(watched_page, 6, "&match=*777")

    def next_request() -> Route:
        eventually("the next page is requested", lambda: page.title() and held)
        return held.pop()

    next_request().continue_()
    watched_page.wait_for_text(".keys-progress", "Searching: 2 500")
    late = next_request()
    click(watched_page, "Stop")
    watched_page.wait_for_text(".keys-progress", "Searched 2 500")
    with page.expect_response(re.compile("cursor=")):
        late.continue_()
    assert page.locator(NAMES).all_inner_texts() == ["k0777", "k1777"]
    click(watched_page, "Continue")
    next_request().fulfill(status=410, json={"detail": "the cursor has expired"})
    watched_page.wait_for_text(".keys-progress", "Searched all 4 000 keys")
    assert page.locator(NAMES).all_inner_texts() == ["k0777", "k1777", "k2777", "k3777"]


def test_a_node_of_an_earlier_release_still_shows_folders_and_streams(
    console: Console, watched_page: WatchedPage
) -> None:
    console.write(7, ("XADD", "app/events", "1-1", "kind", "login"))
    new = re.compile("[?&](separators|backlog|reverse|group)=")
    watched_page.page.route(new, lambda route: route.fulfill(status=400, json={"detail": "the parameter is unknown"}))
    console.open(watched_page, 7, "&key=__redis_db7__/app/events")
    watched_page.wait_for_text(".folders", "app/")
    watched_page.wait_for_text(".key-elements", "login")
