"""Tests of the monitor's main page, using a real browser and fake nodes."""

from __future__ import annotations

import re

import pytest

from tests.monitor.browser import WatchedPage
from tests.monitor.fakes import FakeCluster, FakeNode, member, status, with_members
from tests.monitor.process import MonitorProcess
from tests.monitor.waiting import eventually

DARK = "() => getComputedStyle(document.body).backgroundColor"


@pytest.mark.system
def test_page_shows_leader_changes_and_lost_nodes(
    cluster: FakeCluster, free_port: int, watched_page: WatchedPage
) -> None:
    """Promise: changes in the cluster appear on the page promptly, without console errors."""
    page = watched_page.page
    with MonitorProcess(cluster.http_ports, free_port) as monitor:
        page.goto(monitor.url)
        watched_page.wait_for_text("#headline-text", "Serving")
        watched_page.wait_for_text("#headline-detail", "5 of 5 nodes up")
        assert watched_page.text("#headline-detail") == "Leader node0 · term 3 · 5 of 5 nodes up · quorum 3"
        assert "leader" in watched_page.text('[data-node="node0"] .badge')
        assert page.locator('[data-member="node0"] .member-state').text_content() == "★ leader"
        watched_page.wait_for_text("#picture", "0.4 ms")

        unready = {"ready": False, "not_ready_reason": "no leader confirmed the read in time", "not_ready_ms": 15_000}
        cluster.nodes[3].update(**unready)
        watched_page.wait_for_text("#headline-detail", "5 of 5 nodes running, 4 serving")
        assert "not serving" in watched_page.text('[data-node="node3"] .badge')
        output = watched_page.text('[data-node="node3"] .condition').replace("\u00a0", " ")
        assert re.fullmatch(r"has not served for \d+ s: no leader confirmed the read in time", output)
        cluster.nodes[3].update(ready=True)
        watched_page.wait_for_text("#headline-text", "Serving")

        cluster.lose(0)
        cluster.elect(2, 4)
        watched_page.wait_for_text("#headline-detail", "Leader node2 · term 4")
        watched_page.wait_for_text("#headline-text", "Serving – node0 is down")
        assert "leader" in watched_page.text('[data-node="node2"] .badge')
        assert page.locator('[data-member="node0"]').get_attribute("data-kind") == "bad"
        assert re.search(r"down for \d+ s · data is \d+ s old", watched_page.text('[data-node="node0"] .condition'))
        watched_page.wait_for_text("#events", "node0 → node2 is the new leader, term 3 → 4")
        watched_page.wait_for_text("#events", "node0 is down (for")
        watched_page.wait_for_text("#finding-list", "node0 is down")
        assert re.search(r"for \d+ s, since \d\d:\d\d:\d\d", watched_page.text("#finding-list .finding-since"))
        assert "Effect: its clients have to use another node." in watched_page.text("#finding-list")
        page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        watched_page.copy("#finding-list button")
        command = watched_page.text("#finding-list code")
        assert " restart node0" in command
        assert page.evaluate("() => navigator.clipboard.readText()") == command

        def writes_show() -> bool:
            cluster.serve(writes=700, reads=1400)  # repeated, because a rate is shown only until the next poll
            has_rate = re.search("[1-9]", watched_page.text("#tile-writes")) is not None
            return has_rate and "25 ms" in watched_page.text("#tile-write-latency")  # upper bound of the bucket

        eventually("the writes and their latency show", writes_show)

        cluster.lose(1, 3)
        cluster.elect(None, 4)
        watched_page.wait_for_text("#headline-text", "There is no quorum")
        assert page.title().startswith("✕ There is no quorum")
        for node_id in (2, 4):
            cluster.nodes[node_id].update(ready=False, not_ready_reason="see `vaultdb health`")
        watched_page.wait_for_text("#headline-detail", "2 of 5 nodes running, 0 serving")
        watched_page.wait_for_text('[data-node="node2"] .condition code', "vaultdb health")
        assert "`" not in watched_page.text("main")
        assert page.locator("#picture .wire").count() == 4
        assert page.locator('#picture .wire[data-state="cut"]').count() == 3
        assert page.locator("#chart-lag .tick[text-anchor=end]").last.text_content() == "100"
        assert not page.locator("#outage").is_visible()
        for place in ("nodes", "node/node2"):
            page.goto(f"{monitor.url}/#/{place}")
            watched_page.wait_for_text("#outage", "There is no quorum")
        assert watched_page.errors == []


@pytest.mark.long
@pytest.mark.system
def test_page_works_by_keyboard_and_in_dark_mode(
    cluster: FakeCluster, free_port: int, watched_page: WatchedPage
) -> None:
    """The page works without a mouse, remembers its settings, has a light and a dark theme, and fits on a phone."""
    page = watched_page.page
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250) as monitor:
        page.emulate_media(color_scheme="dark")
        page.goto(monitor.url)
        watched_page.wait_for_text("#headline-text", "Serving")
        by_system = page.evaluate(DARK)
        page.keyboard.press("t")
        assert page.evaluate(DARK) != by_system
        assert watched_page.text("#theme-name") == "light"
        page.keyboard.press("w")
        page.reload()
        watched_page.wait_for_text("#headline-text", "Serving")
        assert page.evaluate(DARK) != by_system
        assert page.locator("input[value='15']").is_checked()

        page.keyboard.press("Tab")
        assert page.evaluate("() => document.activeElement.className") == "skip"
        page.keyboard.press("?")
        assert page.locator("#help").is_visible()
        page.keyboard.press("Escape")
        assert not page.locator("#help").is_visible()

        page.wait_for_function(
            "() => document.querySelector('#chart-writes .line-total')?.getAttribute('d')?.includes('L')"
        )
        page.keyboard.press("c")
        page.keyboard.press("ArrowLeft")
        assert page.locator("#chart-reads .crosshair").count() == 1
        assert re.match(r"\d\d:\d\d:\d\d", watched_page.text("#chart-reads .chart-when"))
        page.keyboard.press("Escape")
        assert page.locator(".crosshair").count() == 0

        page.goto(f"{monitor.url}/#/node/node1")
        watched_page.wait_for_text("#node-view h1", "node1")
        page.keyboard.press("e")
        assert page.evaluate("() => document.activeElement.id") == "events"
        assert watched_page.text("#headline-text") == "Serving"

        page.set_viewport_size({"width": 360, "height": 740})
        assert page.evaluate("() => document.documentElement.scrollWidth") <= 360
        assert watched_page.errors == []


@pytest.mark.system
def test_page_reports_a_lost_monitor_connection_and_reconnects(
    cluster: FakeCluster, free_port: int, watched_page: WatchedPage
) -> None:
    """Stale figures are never presented as current, and the page reconnects without a reload."""
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250) as monitor:
        watched_page.page.goto(monitor.url)
        watched_page.wait_for_text("#link-text", "live")
        watched_page.wait_for_text("#headline-text", "Serving")
    watched_page.wait_for_text("#lost", "The connection to the monitor is lost; this data is")
    assert watched_page.text("#headline-text") == "Last known: Serving"
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250):
        watched_page.wait_for_text("#link-text", "live")
        watched_page.wait_for_text("#headline-text", "Serving")
        assert not watched_page.page.locator("#lost").is_visible()


@pytest.mark.long
@pytest.mark.system
def test_page_falls_back_to_polling_when_streaming_is_blocked(
    cluster: FakeCluster, free_port: int, watched_page: WatchedPage
) -> None:
    """The page stays up to date if something such as a proxy breaks event streams. Planted bug: there is no fallback to
    polling.
    """
    watched_page.page.route("**/api/stream*", lambda route: route.abort())
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250) as monitor:
        watched_page.page.goto(monitor.url)
        watched_page.wait_for_text("#link-text", "live, by polling")
        cluster.elect(1, 8)
        watched_page.wait_for_text("#headline-detail", "Leader node1 · term 8")


@pytest.mark.system
def test_page_follows_the_members(cluster: FakeCluster, free_port: int, watched_page: WatchedPage) -> None:
    """Without a reload, a node that joins appears as a learner in its own row, and a removed node disappears."""
    joined = FakeNode(status(5))
    members = [member(i, port=node.port) for i, node in enumerate(cluster.nodes)]
    try:
        with MonitorProcess(cluster.http_ports, free_port, poll_ms=250) as monitor:
            page = watched_page.page
            page.goto(monitor.url)
            watched_page.wait_for_text("#headline-text", "Serving")
            for now, index in ((members, 1), ([*members, member(5, role="learner", port=joined.port)], 9)):
                for node in (*cluster.nodes, joined):
                    node.status = with_members(node.status, *now, index=index)
            watched_page.wait_for_text("#nodes", "node5")
            page.wait_for_function(
                """() => document.querySelector('[data-node="node5"] .badge')?.innerText === "learner" """,
            )
            watched_page.wait_for_text("#headline-detail", "5 of 5 voters running · quorum 3 · 1 of 1 learner running")
            for node in (*cluster.nodes, joined):
                node.status = with_members(node.status, *members[:1], *members[2:], index=12)
            watched_page.wait_for_text("#headline-detail", "4 of 4 nodes up")
            watched_page.wait_for_text("#events", "node1 was removed from the cluster")
            names = page.locator("#nodes .node-name").all_inner_texts()
            assert names == ["node0", "node2", "node3", "node4"]
            assert "hue-1" in (page.locator('[data-node="node2"] .node-name').get_attribute("class") or "")
            assert page.locator("#chart-writes .legend li").count() == 6
            assert watched_page.errors == []
    finally:
        joined.stop()
