"""The cluster states in which requests are recorded. Each context manager yields a cluster whose node 0 has just
started, and takes additional settings.
"""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from bench.harness.cluster import wait_until
from bench.harness.nodes import StandaloneCluster
from tests.patient import PatientNodes
from vaultdb.net import tokens

HISTORY_REVISIONS = "20"
"""The history is short enough that a watch from revision 1 fails, but long enough for all other recorded watches."""

ROOT_TOKEN = "the-root-token-of-the-recordings"

RESERVE_BYTES = 1 << 44
"""The largest disk reserve that can be configured. A disk with less free space counts as full."""


@contextmanager
def one_node(**extra: str) -> Iterator[StandaloneCluster]:
    # On a busy machine, SLOWLOG would otherwise have entries.
    settings = {"storage.history_revisions": HISTORY_REVISIONS, "api.slow_request_ms": "3600000"}
    with PatientNodes(1, settings=settings | extra) as cluster:
        yield cluster


@contextmanager
def with_tokens(**extra: str) -> Iterator[StandaloneCluster]:
    settings = {"security.tokens": "true", "security.root_token_sha256": tokens.digest_of(ROOT_TOKEN)}
    nodes = PatientNodes(1, settings=settings | extra)
    try:
        nodes.run(0)
        wait_until(lambda: nodes.request(0, "GET", "/health/ready").status == 200, "the node serves")
        yield nodes
    finally:
        nodes.close()


@contextmanager
def full_disk(**extra: str) -> Iterator[StandaloneCluster]:
    if shutil.disk_usage(tempfile.gettempdir()).free >= RESERVE_BYTES:
        pytest.skip("this disk has so much room that no setting makes it a full one")
    with StandaloneCluster(1, settings={"disk.reserve_bytes": str(RESERVE_BYTES)} | extra) as cluster:
        yield cluster


@contextmanager
def no_leader(**extra: str) -> Iterator[StandaloneCluster]:
    """Yield a cluster of three nodes, of which only one is running."""
    nodes = StandaloneCluster(3, settings={"api.leader_wait_ms": "100"} | extra)
    try:
        nodes.run(0)
        nodes.wait_until_up([0])
        yield nodes
    finally:
        nodes.close()


@contextmanager
def storage_hangs(**extra: str) -> Iterator[StandaloneCluster]:
    settings = {"api.request_timeout_ms": "300", "supervisor.silence_timeout_ms": "3600000"}
    with StandaloneCluster(1, settings=settings | extra) as cluster:
        storage = cluster.pids(0)["storage"]
        os.kill(storage, signal.SIGSTOP)
        try:
            yield cluster
        finally:
            os.kill(storage, signal.SIGCONT)


WORLDS: dict[str, Callable[..., AbstractContextManager[StandaloneCluster]]] = {
    "one node": one_node,
    "tokens": with_tokens,
    "full disk": full_disk,
    "no leader": no_leader,
    "storage hangs": storage_hangs,
}
"""The cluster states, by the names used in recordings."""
