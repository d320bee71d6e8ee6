"""Tests that the page shows the history and the silences from before the monitor was restarted."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import pytest

from tests.monitor.browser import WatchedPage
from tests.monitor.fakes import FakeCluster
from tests.monitor.process import MonitorProcess
from tests.monitor.waiting import eventually


@pytest.mark.system
def test_charts_events_and_silences_survive_sigkill(
    cluster: FakeCluster, free_port: int, watched_page: WatchedPage, tmp_path: Path
) -> None:
    """Planted bug: the restarted monitor shows an empty page."""
    page = watched_page.page
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250, history_dir=tmp_path) as monitor:
        eventually("it has samples", lambda: len(monitor.state()["samples"]) > 5)
        cluster.nodes[2].update(role="leader", leader_id=2, term=9)  # first, so that every poll finds a leader
        eventually("it sees the leader", lambda: monitor.state()["cluster"]["leader"] == "node2")
        cluster.elect(2, 9)
        order = json.dumps({"node": "node3", "duration_ms": 3_600_000, "reason": "<i>disk</i>"})
        connection = http.client.HTTPConnection("127.0.0.1", free_port)
        connection.request("POST", "/api/silences", order, {"Content-Type": "application/json"})
        assert connection.getresponse().status == 200
        connection.close()
        before = monitor.state()
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250, history_dir=tmp_path) as monitor:
        now = monitor.state()
        assert before["samples"][0] in now["samples"]
        page.goto(monitor.url)
        watched_page.wait_for_text("#events", "node0 → node2 is the new leader, term 3 → 9")
        watched_page.wait_for_text("#silences", "No alerts about node3 are sent until")
        watched_page.wait_for_text("#silences", "<i>disk</i>")
        watched_page.wait_for_text("#availability", "Writes accepted: last hour 100 % (of ")
        for minutes in ("60", "10080"):
            page.locator(f"input[name=window][value='{minutes}']").check(force=True)
            page.wait_for_function(
                "() => /M/.test(document.querySelector('#chart-writes .plot .line')?.getAttribute('d'))"
            )
        code, _, body = monitor.get("/api/history?minutes=60")
        assert (code, json.loads(body)["step_ms"]) == (200, 15_000)
        assert monitor.get("/api/history?minutes=-1")[0] == 400
    assert watched_page.errors == []
