"""Browser tests of the page for a single node, and of the behavior that all pages share."""

from __future__ import annotations

import re

import pytest

from tests.monitor.browser import WatchedPage
from tests.monitor.fakes import FakeCluster, link, times
from tests.monitor.process import MonitorProcess
from vaultdb.runtime.clock import wall_ms

MARKUP = '<img src="/x" onerror="document.title=1"><b>bold</b>'
DAY_MS = 86_400_000
NAVIGATE = """place => location.hash === place || new Promise(resolve => {
    addEventListener("hashchange", () => requestAnimationFrame(resolve), {once: true});
    location.hash = place;
})"""


@pytest.mark.system
def test_the_page_of_a_node(cluster: FakeCluster, free_port: int, watched_page: WatchedPage) -> None:
    """The page shows the details of the node's machine. If the node is down, none of its processes is shown as
    running.
    """
    page = watched_page.page
    now = cluster.nodes[3].status
    now["consensus"]["sync"] = {"typical_ms": 310.0, "since_ms": wall_ms() - 60_000}
    now["consensus"]["peers"][1] = link(1, round_trip_ms=212.0, lost_percent=4.1, bad_ms=60_000)
    now["api"]["machine"]["certificate"] = {"ends_ms": wall_ms() + 40 * DAY_MS + DAY_MS // 2, "fault": None}
    now["starts"] = {"last_hour": 2, "last_end": MARKUP}
    stall = {"activity": "applying writes", "duration_ms": 48, "cpu_ms": 41, "time_ms": wall_ms()}
    # The other two processes report no loop, as in release 0.3.0.
    now["storage"]["loop"] = {**times(iterations=[0.9] * 99 + [48.0]), "stalls_total": 1, "last_stall": stall}
    cluster.nodes[3].status = now
    page.add_init_script("Object.defineProperty(navigator, 'clipboard', { value: undefined })")  # as on plain HTTP
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250) as monitor:
        page.goto(monitor.url)
        watched_page.wait_for_text("#nodes", "about 40")
        shown = page.locator('#picture .wire[data-state="bad"] title').text_content() or ""
        assert shown.replace("\u00a0", " ") == "node1 – node3: 212 ms, 4.1 % lost"
        page.locator('[data-member="node3"]').click()
        watched_page.wait_for_text("#node-view h1", "node3")
        for known in ("310 ms", "61.0 GB", "agrees with the monitor’s", "for 40 days", f"2; last exit: {MARKUP}"):
            watched_page.wait_for_text('[aria-label="Machine"]', known)
        assert re.search(r"valid until \d+ \w+ \d{4} ", watched_page.text('[aria-label="Machine"]'))
        watched_page.wait_for_text("#node-view .findings", "The disk of node3 takes 310 ms per sync")
        watched_page.wait_for_text('section[aria-label="Links"]', "212 ms\t4.1 %")
        watched_page.wait_for_text(
            'section[aria-label="Processes"]', "consensus\trunning\t4031\t1 min 1 s\t0.4 %\t6.2 MB"
        )
        for known in ("storage\t1 ms\t48 ms\t1\t", "48 ms (CPU 41 ms)\tapplying writes"):
            watched_page.wait_for_text('section[aria-label="Event loops"]', known)
        watched_page.wait_for_text("#node-chart-data .legend", "7.0 MB")
        watched_page.copy("#node-view .findings button")
        page.context.grant_permissions(["clipboard-read"])
        with_clipboard = page.context.new_page()
        with_clipboard.goto(monitor.url)
        copied = with_clipboard.evaluate("() => navigator.clipboard.readText()")
        assert copied == watched_page.text("#node-view .findings li:first-child code")
        with_clipboard.close()
        status_url = f"http://127.0.0.1:{cluster.nodes[3].port}/status"
        assert page.locator(f'#node-view a[href="{status_url}"]').is_visible()

        cluster.lose(3)
        watched_page.wait_for_text('section[aria-label="Processes"]', "Unknown: connection refused.")
        assert "4031" not in watched_page.text("#node-view")
        watched_page.wait_for_text("#node-view .events", "node3 is down")
        page.go_back()
        watched_page.wait_for_text("#headline-text", "Serving")
        page.goto(f"{monitor.url}/#/node/%E0%A4%A")
        watched_page.wait_for_text("#node-view", "The cluster has no node of this name.")
        assert page.locator("main b, main img").count() == 0
        assert watched_page.errors == []


@pytest.mark.system
def test_every_page_is_accessible(cluster: FakeCluster, free_port: int, watched_page: WatchedPage) -> None:
    """Promise: axe-core finds no violations in either theme, on wide screens or phones, or on the error and login
    screens.
    """
    page = watched_page.page
    cluster.lose(4)
    with MonitorProcess(cluster.http_ports, free_port) as monitor:
        page.goto(monitor.url)
        watched_page.wait_for_text("#finding-list", "node4 is down")
        for scheme, width in (("light", 1440), ("dark", 390)):
            page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
            page.set_viewport_size({"width": width, "height": 800})
            for place in ("#/", "#/nodes", "#/node/node0", "#/node/node4", "help"):
                if place == "help":
                    page.keyboard.press("?")
                else:
                    page.evaluate(NAVIGATE, place)
                watched_page.assert_accessible(f"{place} {scheme} {width}")
            page.keyboard.press("Escape")
        page.evaluate(NAVIGATE, "#/")
        assert page.evaluate("() => document.documentElement.scrollWidth") <= 390
        tops = [page.locator(part).bounding_box() for part in ("#findings", "#events", "#nodes")]
        places = [box["y"] for box in tops if box is not None]
        assert places == sorted(places)
        assert len(places) == 3
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        watched_page.wait_for_text("#lost", "The connection to the monitor is lost")
        watched_page.assert_accessible(f"without the monitor, {scheme}")
    with MonitorProcess(cluster.http_ports, free_port) as monitor:
        page.route("**/api/*", lambda route: route.fulfill(status=401))
        page.goto(f"{monitor.url}/?again")
        watched_page.wait_for_text("#login", "This cluster requires a token")
        watched_page.assert_accessible("login")


@pytest.mark.system
def test_page_without_a_valid_token(cluster: FakeCluster, free_port: int, watched_page: WatchedPage) -> None:
    """Nodes that reject the monitor's token are not shown as down, and the page names the actual problem."""
    for node in cluster.nodes:
        node.token = "vault_another"
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250) as monitor:
        watched_page.page.goto(monitor.url)
        watched_page.wait_for_text("#headline-text", "The monitor has no valid token")
        watched_page.wait_for_text('[data-node="node1"] .badge', "no report")
        watched_page.page.goto(f"{monitor.url}/#/node/node1")
        watched_page.wait_for_text("#node-view h1", "node1")
        assert watched_page.errors == []
