"""Watches from a web page, through the EventSource of a real browser."""

from __future__ import annotations

import pytest

from bench.harness.cluster import LocalCluster
from tests.clients.conftest import HISTORY_REVISIONS
from tests.monitor.browser import WatchedPage
from tests.processes import wait_until

pytestmark = pytest.mark.system

WATCH = """(from) => new Promise((resolve) => {
    const told = [];
    const source = new EventSource(`/watch?prefix=events/&from_revision=${from}`);
    const end = () => { source.close(); resolve(told); };
    for (const kind of ["progress", "change", "compacted"]) {
        source.addEventListener(kind, (event) => {
            told.push(`${kind} ${event.lastEventId}`);
            if (told.length > 4) end();
        });
    }
    source.onerror = () => { if (source.readyState === EventSource.CLOSED) end(); };
})"""
"""JavaScript that returns the events of a watch once the EventSource has closed itself or received five events."""


def test_a_watch_of_compacted_revisions_ends(node: LocalCluster, watched_page: WatchedPage) -> None:
    """Promise: an EventSource receives `compacted` once, and does not keep reconnecting."""
    # While any watch is open, the node retains more changes than the configured history.
    wait_until(lambda: node.status(0)["api"]["watches"] == 0, "the watches of other tests have ended")
    for _ in range(2 * HISTORY_REVISIONS):
        node.request(0, "PUT", "/key/events/a", b"v")
    watched_page.page.goto(f"http://127.0.0.1:{node.base_port}/")
    assert watched_page.page.evaluate(WATCH, 1) == ["progress 0", "compacted -1"]
