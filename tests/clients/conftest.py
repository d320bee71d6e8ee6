"""Provides one real node that the tests of all clients share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from bench.harness.cluster import LocalCluster
from tests.monitor.browser import browser, watched_page
from tests.patient import PatientCluster

__all__ = ["browser", "node", "watched_page"]

HISTORY_REVISIONS = 10


@pytest.fixture(scope="package")
def node() -> Iterator[LocalCluster]:
    """A real node that keeps few revisions, so that a watch soon reaches compacted ones."""
    with PatientCluster(1, settings={"storage.history_revisions": str(HISTORY_REVISIONS)}) as running:
        yield running
