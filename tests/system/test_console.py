"""The monitor's console in a real browser, on a real cluster: load, keys, nodes, and the loss of the quorum."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Iterator

import pytest
from axe_playwright_python.sync_playwright import Axe

from bench.harness.cluster import LocalCluster, kill_now
from tests.monitor.browser import WatchedPage
from vaultdb import Client
from vaultdb.errors import VaultError
from vaultdb.files.redis_client import RedisAddress, RedisClient

pytestmark = [pytest.mark.system, pytest.mark.long]

FLOODER, HOT_KEY = "<b>flooder</b>", "quotes/<b>hot</b>"
SCREENS = (("dark", 390), ("light", 1440))


def test_an_operator_works_in_the_console(watched_page: WatchedPage) -> None:
    """The steps share one cluster and one browser, because starting those takes most of the time."""
    with LocalCluster(3) as cluster, Client(f"http://127.0.0.1:{cluster.base_port}", timeout_s=60) as client:
        cluster.wait_for_monitor()
        watched_page.page.goto(f"http://127.0.0.1:{cluster.monitor_port}/")
        find_the_flood(cluster, watched_page)
        find_the_largest_folder(client, watched_page)
        follow_a_key(client, watched_page)
        inspect_a_tape(client, watched_page)
        silence_a_node(watched_page)
        assert [error for error in watched_page.errors if "Failed to load resource" not in error] == []
        read_without_a_quorum(cluster, watched_page)


def check_accessibility(watched: WatchedPage) -> None:
    page = watched.page
    assert page.locator("main b").count() == 0
    for scheme, width in SCREENS:
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        page.set_viewport_size({"width": width, "height": 900})
        found = Axe().run(page)
        assert found.violations_count == 0, f"{page.url} {scheme}: {found.generate_report()}"
        assert page.evaluate("() => document.documentElement.scrollWidth") <= width


def go(watched: WatchedPage, place: str) -> None:
    watched.page.evaluate("place => { location.hash = place; }", place)


@contextlib.contextmanager
def flooding(cluster: LocalCluster) -> Iterator[None]:
    """Run five clients that read a key now and then, and one that reads its key fifty times as often."""
    stop = threading.Event()
    address = RedisAddress("127.0.0.1", cluster.ports(0)["native"])

    def run() -> None:
        with contextlib.ExitStack() as closing:
            clients = [closing.enter_context(RedisClient(address)) for _ in range(6)]
            for name, redis in zip((FLOODER, *(f"desk{i}" for i in range(5))), clients, strict=True):
                redis.execute("CLIENT", "SETNAME", name)
            while not stop.wait(0.1):
                with contextlib.suppress(VaultError):  # a busy machine may cause an election
                    for i, redis in enumerate(clients[1:]):
                        redis.execute("GET", f"positions/{i}")
                    for _ in range(50):
                        clients[0].execute("GET", HOT_KEY)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def find_the_flood(cluster: LocalCluster, watched: WatchedPage) -> None:
    with flooding(cluster):
        watched.page.get_by_role("link", name="Load").click()
        watched.wait_for_text('table[aria-label="Top clients"] tbody th', FLOODER)
        watched.wait_for_text('table[aria-label="Top clients"]', "desk4")
        watched.wait_for_text('table[aria-label="Hot keys"] tbody th', HOT_KEY)
    check_accessibility(watched)


def find_the_largest_folder(client: Client[bytes], watched: WatchedPage) -> None:
    client.put_many({"config/a": b"1", **{f"logs/<b>/{i:03}": b"x" * 988 for i in range(200)}})
    go(watched, "#/keys")
    watched.wait_for_text(".folders tbody tr", "logs/")
    assert watched.text(".folders tbody tr:first-child").split() == ["logs/", "200", "200", "kB"]
    watched.page.get_by_role("link", name="logs/", exact=True).click()
    watched.wait_for_text(".folders tbody tr", "logs/<b>/")
    client.put("logs/<b>/001", b"rotated")
    watched.wait_for_text(".keys-list tbody", "rotated")
    assert watched.page.get_by_role("button", name="Next").is_enabled()


def follow_a_key(client: Client[bytes], watched: WatchedPage) -> None:
    page = watched.page
    limits = {"desk": "<b>rates</b>", "limit": 500, "note": "n" * 300}
    first = client.put("config/risk", json.dumps(limits).encode())
    go(watched, "#/keys?prefix=config/&key=config/risk")
    watched.wait_for_text(".key-value", '"limit": 500')
    page.get_by_role("button", name="History").click()
    page.get_by_role("button", name=f"Show revision {first}").wait_for()
    client.put("config/risk", json.dumps(limits | {"limit": 900}).encode())
    client.put("config/later", b"1")
    watched.wait_for_text(".key-value", '"limit": 900')
    watched.wait_for_text(".keys-list tbody", "config/later")
    page.get_by_role("button", name="Compare").click()
    assert page.locator(".key-diff :is(del, ins)").all_inner_texts() == ['-   "limit": 500,', '+   "limit": 900,']
    check_accessibility(watched)

    page.get_by_role("button", name=f"Show revision {first}").click()
    assert json.loads(watched.text(".key-detail .key-value")) == limits
    page.get_by_role("link", name="Browse the store at this revision").click()
    watched.wait_for_text("#link-text", "past state")
    watched.wait_for_text(".key-value", '"limit": 500')
    watched.wait_for_text(".keys-list tbody", "config/risk")
    assert "config/later" not in watched.text(".keys-list")
    page.fill("#keys-time", "2001-02-03T04:05:06")
    page.get_by_role("button", name="Search").click()
    watched.wait_for_text("#keys-past", "as it was at 2001-02-03 04:05:06 UTC")
    page.get_by_role("link", name="Back to now").click()
    watched.wait_for_text(".key-value", '"limit": 900')


def inspect_a_tape(client: Client[bytes], watched: WatchedPage) -> None:
    for _ in range(3):
        client.append("trades/", b"buy")
    client.put("consumer/risk/trades/", b"1")
    go(watched, "#/keys?prefix=trades/")
    watched.wait_for_text(".tapes tbody", "trades/\t3\trisk\t1\t2")


def silence_a_node(watched: WatchedPage) -> None:
    page = watched.page
    page.get_by_role("link", name="Nodes").click()
    page.get_by_role("button", name="Silence alerts of node1").click()
    page.fill("#silence-reason", "new disk")
    page.click("#silence-submit")
    watched.wait_for_text("#silences", "No alerts about node1 are sent until")
    page.get_by_role("link", name="node1").click()
    watched.wait_for_text("#node-chart-data .legend", "B")
    page.get_by_role("button", name="End silence of node1").click()
    page.click("#silence-submit")
    page.wait_for_selector("#silences", state="hidden")


def read_without_a_quorum(cluster: LocalCluster, watched: WatchedPage) -> None:
    for pids in [cluster.pids(node) for node in (1, 2)]:
        kill_now(pids)
    go(watched, "#/")
    watched.wait_for_text("#headline-detail", "1 of 3 nodes running, 0 serving")
    go(watched, "#/keys?prefix=config/&key=config/risk")
    watched.wait_for_text("#keys-stale", "This is the copy on node0")
    watched.wait_for_text(".key-value", '"limit": 900')
    watched.wait_for_text("#link-text", "stale")
