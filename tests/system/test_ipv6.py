"""Tests of three nodes whose only address is ::1."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator

import pytest

from bench.harness.cluster import LocalCluster
from tests.ipv6 import needs_ipv6
from tests.monitor.browser import WatchedPage
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until

pytestmark = [pytest.mark.system, pytest.mark.long, needs_ipv6]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with PatientCluster(3, host="::1") as running:
        running.wait_for_monitor()
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


def monitor(cluster: LocalCluster, path: str) -> bytes:
    connection = http.client.HTTPConnection("::1", cluster.monitor_port, timeout=PATIENCE_S)
    try:
        connection.request("GET", path)
        return connection.getresponse().read()
    finally:
        connection.close()


def test_a_write_on_one_node_is_read_on_another_though_the_leader_is_killed(cluster: LocalCluster) -> None:
    assert cluster.put(0, "price", "100.50").status == 200
    leader = cluster.leader()
    cluster.kill(leader)
    successor = cluster.leader(but=leader, among=[node for node in range(3) if node != leader])
    assert cluster.get(successor, "price") == "100.50"
    assert cluster.put(successor, "price", "101").status == 200
    cluster.restart(leader)
    assert cluster.get(leader, "price") == "101"
    cluster.digests()


def test_addresses_are_reported_in_url_form(cluster: LocalCluster) -> None:
    """This covers a node's /status, the command line, and the monitor, whose page turns the addresses into links."""
    url = f"http://[::1]:{cluster.base_port + 1}"
    status = cluster.status(1)
    assert status["me"] == {"id": "node1", "address": f"[::1]:{cluster.ports(1)['peer']}", "http": url}
    other = cluster.full_status(0)
    assert url in {member["http"] for member in (*other["followers"], other["leader"]) if member}
    assert url in cluster.launch("status", "--wait", str(int(PATIENCE_S))).stdout
    assert url.removeprefix("http://") in cluster.launch("members").stdout
    assert b"<title>" in monitor(cluster, "/")

    def seen() -> bool:
        report = json.loads(monitor(cluster, "/api/state"))
        return bool(report["cluster"]["nodes_up"] == 3 and report["nodes"][1]["status_url"] == f"{url}/status")

    wait_until(seen, "the monitor sees three nodes")


def test_the_monitors_page_links_to_the_nodes(cluster: LocalCluster, watched_page: WatchedPage) -> None:
    watched_page.page.goto(f"http://[::1]:{cluster.monitor_port}/")
    watched_page.wait_for_text("#headline-detail", "3 of 3 nodes up")
    assert watched_page.errors == []
    watched_page.page.locator('[data-node="node2"] a').first.click()
    with watched_page.page.expect_response(f"http://[::1]:{cluster.base_port + 2}/status") as answer:
        watched_page.page.get_by_text("Full status of node2 as JSON").click()
    assert answer.value.json()["node"] == "node2"


def test_a_page_that_a_node_serves_may_write_there_and_no_other(cluster: LocalCluster) -> None:
    """The comparison of the Origin and Host headers handles the brackets of an IPv6 address."""
    own, foreign = f"http://[::1]:{cluster.base_port}", f"http://[::1]:{cluster.monitor_port}"
    assert cluster.request(0, "PUT", "/key/page", b"1", {"Origin": own}).status == 200
    assert cluster.request(0, "PUT", "/key/page", b"2", {"Origin": foreign}).status == 403
