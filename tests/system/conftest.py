"""Real five-node clusters for the system tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

import pytest

from bench.harness.cluster import LocalCluster
from tests import fork_server
from tests.monitor.browser import browser, watched_page

__all__ = ["browser", "cluster", "fresh_cluster", "is_secure", "watched_page"]


REQUEST_TIMEOUT_MS = 600_000
"""This is so long that requests never time out. A request that fails must do so for another reason."""


@pytest.fixture(
    scope="module", params=[pytest.param(False, id="plain"), pytest.param(True, id="secure", marks=pytest.mark.long)]
)
def is_secure(request: pytest.FixtureRequest) -> bool:
    """Runs a test twice: on a plain cluster and, as a long test, on a cluster with encryption and tokens."""
    return bool(request.param)


def secure_in_ci(test: Any) -> Any:
    """Leave a long test's plain run to `make test-release`. Use it if the secure run makes all the same checks."""
    kinds = [pytest.param(False, id="plain", marks=pytest.mark.release), pytest.param(True, id="secure")]
    return pytest.mark.parametrize("is_secure", kinds, indirect=True)(test)


def short_start_wait() -> AbstractContextManager[object]:
    """Return a context in which `start` and `restart` give up sooner, for nodes that are not expected to serve."""
    names = (f"vaultdb.cluster.launcher.{module}:START_DEADLINE_MS" for module in ("runner", "node_control"))
    return patch.dict(fork_server.CONSTANTS, dict.fromkeys(names, 3_000))


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Five healthy nodes, shared by the tests of a module. Each test must leave them healthy."""
    with LocalCluster(5, settings={"api.request_timeout_ms": str(REQUEST_TIMEOUT_MS)}) as running:
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


@pytest.fixture
def fresh_cluster() -> Iterator[LocalCluster]:
    """Five nodes for one test, which may leave them in any state."""
    with LocalCluster(5) as running:
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"
