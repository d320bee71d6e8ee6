"""Tests of when followers learn of a commit. Each message that carries only a commit index wakes two processes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from vaultdb.runtime.clock import NS_PER_MS


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    cluster.elect()
    cluster.run(200)
    yield cluster
    cluster.close()


@pytest.fixture
def origin(cluster: Cluster) -> Member:
    """Return a follower whose write has just been committed. Only the commit notifications can still be pending."""
    follower = cluster.follower()
    follower.propose(1)
    cluster.step(0)
    return follower


def other(cluster: Cluster, origin: Member) -> Member:
    return next(member for member in cluster.members if member not in (origin, cluster.leader()))


def test_a_waiting_node_is_notified_at_once_and_the_others_within_5_ms(cluster: Cluster, origin: Member) -> None:
    """Planted bugs: all followers are notified immediately; the other followers wait for a heartbeat."""
    leader, patient = cluster.leader(), other(cluster, origin)
    assert leader is not None
    assert origin.committed_batches() == [(origin.node.id, 1)]
    assert patient.committed_batches() == []
    due_ns = leader.driver.wakes_at_ns
    assert due_ns is not None
    assert due_ns <= cluster.now_ns + leader.boot_offset_ns + 5 * NS_PER_MS
    cluster.step(5)
    assert patient.committed_batches() == [(origin.node.id, 1)]


def test_the_next_entries_deliver_the_commit_index_sooner(cluster: Cluster, origin: Member) -> None:
    origin.propose(2)
    cluster.step(0)
    assert other(cluster, origin).committed_batches() == [(origin.node.id, 1)]


def test_a_read_index_brings_the_commit_with_it(cluster: Cluster, origin: Member) -> None:
    """Planted bug: the read waits for its index until the delayed commit notification is sent."""
    patient = other(cluster, origin)
    patient.submit_read(2)
    cluster.step(0)
    assert patient.answers_to(2)
    assert patient.committed_batches() == [(origin.node.id, 1)]
