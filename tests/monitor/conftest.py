from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from bench.harness.ports import free_ports
from tests.monitor.browser import chromium, watched_page
from tests.monitor.fakes import FakeCluster

__all__ = ["browser", "cluster", "free_port", "silent_port", "watched_page"]


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """One Chromium for all tests of a file. While Playwright runs, this thread cannot run another event loop."""
    yield from chromium()


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    fakes = FakeCluster()
    yield fakes
    fakes.stop()


@pytest.fixture
def silent_port() -> Iterator[int]:
    """Yield a port that refuses connections. It stays bound, so that no other process can take it."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


@pytest.fixture
def free_port() -> int:
    return free_ports(1)
