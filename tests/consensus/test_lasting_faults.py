"""Tests of complete drivers under long-lasting faults: a wrong configuration file, a lost peer or a lost quorum.

Unaffected functions keep working, and each fault is logged once when it begins and once when it ends.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from tests.consensus.cluster import Cluster, Member, config
from tests.consensus.members.test_membership import admin_request, formed, roster_of, status_of
from vaultdb.config import Config, LoggingSettings
from vaultdb.consensus.members.administration import CHANGE, TRANSFER
from vaultdb.raft.messages import NodeId
from vaultdb.runtime import logs

LEADER, MISPLACED = 0, 2


@pytest.fixture(autouse=True)
def _all_levels(_quiet_logs: None) -> None:
    logs.configure(LoggingSettings(level="info"))


@contextmanager
def running(data_dir: Path, files: Mapping[NodeId, Config] | None = None) -> Iterator[tuple[Cluster, list[Any]]]:
    """Yield a three-node cluster and its captured log lines."""
    with capture_logs() as lines:
        cluster = Cluster(3, data_dir, files=files or {})
        try:
            yield cluster, lines
        finally:
            cluster.close()


def with_port(whole: Config, node: NodeId, peer_port: int) -> Config:
    """Return `whole` with the peer port of `node` changed."""
    return replace(whole, nodes=tuple(replace(m, peer_port=peer_port) if m.id == node else m for m in whole.nodes))


def led_by(cluster: Cluster, node: NodeId) -> Member:
    leader = formed(cluster)
    if leader.node.id != node:
        admin_request(cluster, leader, 900, TRANSFER, node)
        cluster.until(lambda: (found := cluster.leader()) is not None and found.node.id == node)
        cluster.run(300)
    return cluster.members[node]


def has_stored(member: Member, origin: NodeId) -> bool:
    """Return whether `member` has applied the batch that `origin` proposed with its node id as the batch number."""
    return (origin, origin) in member.committed_batches()


def events(lines: list[Any], event: str) -> list[Any]:
    return [line for line in lines if line["event"] == event]


@pytest.mark.parametrize("was_rebuilt", [False, True], ids=["founder", "rebuilt"])
def test_a_wrong_address_in_the_leaders_file_is_reported_and_isolates_no_node(
    tmp_path: Path, was_rebuilt: bool
) -> None:
    """Planted bugs: trusting only the configuration file; publishing its wrong address to all nodes."""
    wrong = with_port(config(3, tmp_path), MISPLACED, 9)
    with running(tmp_path, {LEADER: wrong}) as (cluster, lines):
        leader = led_by(cluster, LEADER)
        if was_rebuilt:
            cluster.run(1_500)
            leader.node.identity_path.write_text("{}")
            leader.kill()
            leader.start()
            leader = led_by(cluster, LEADER)
        leader.propose(LEADER)
        misplaced = cluster.members[MISPLACED]
        cluster.until(partial(has_stored, misplaced, LEADER))
        cluster.run(2_000)
        assert roster_of(misplaced).members[MISPLACED].peer_port == 2002
        message = "the configuration file of node0 lists node2 at 127.0.0.1:9, but its actual address is 127.0.0.1:2002"
        assert status_of(leader)["address_faults"] == [message]
        assert status_of(misplaced)["address_faults"] == []
        logged = events(lines, "a member's address is misconfigured")
        assert [line["sentence"] for line in logged] == [message] * (1 + was_rebuilt)


def test_nodes_move_to_other_ports_one_after_the_other(tmp_path: Path) -> None:
    """All configuration files are changed, then each node is restarted. Planted bug: keeping the roster's addresses."""
    with running(tmp_path) as (cluster, _):
        formed(cluster)
        moved = config(3, tmp_path)
        for node in range(3):
            moved = with_port(moved, node, 5000 + node)
        for member in cluster.members:
            member.kill()
            member.node = moved.node(member.node.id)
            member.start()
            cluster.elect()
            cluster.run(500)
            member.propose(member.node.id)
            cluster.until(partial(has_stored, member, member.node.id))
        cluster.run(2_000)
        assert [member.peer_port for member in roster_of(cluster.members[0]).members.values()] == [5000, 5001, 5002]
        assert [status_of(member)["address_faults"] for member in cluster.members] == [[], [], []]


def test_a_lost_quorum_and_a_lost_member_each_log_two_lines(tmp_path: Path) -> None:
    with running(tmp_path) as (cluster, lines):
        leader = formed(cluster)
        lost = [member for member in cluster.members if member is not leader]
        for member in lost:
            member.kill()
        cluster.run(6_000)
        [begin] = events(lines, "this node cannot serve writes or linearizable reads")
        assert begin["log_level"] == "error"
        assert "no quorum: 1 of 3" in begin["why"]
        assert "`vaultdb recover`" in begin["why"]
        absent = events(lines, "a member cannot be reached")
        assert [(line["log_level"], line["peer"]) for line in absent] == [("warning", m.node.id) for m in lost]
        for member in lost:
            member.start()
        cluster.elect()
        cluster.run(1_500)
        [end] = events(lines, "this node can serve writes and linearizable reads again")
        assert 5 < end["lasted_s"] < 10
        assert len(events(lines, "a member is reachable again or was removed")) == 2


@pytest.mark.long
def test_each_member_logs_a_still_running_removed_node_once(tmp_path: Path) -> None:
    """Planted bug: logging a line every second for as long as the removed node runs."""
    with running(tmp_path) as (cluster, lines):
        leader = formed(cluster)
        removed = cluster.follower()
        admin_request(cluster, leader, 1, CHANGE, [{"change": "remove", "id": removed.node.id}])
        cluster.run(5_000)
        result = events(lines, "ignoring messages from an excluded node")
        assert 1 <= len(result) <= 2
        assert len(events(lines, "this node is excluded from the cluster and does not vote")) == 1
        removed.kill()
        cluster.run(11_000)
        assert len(events(lines, "no longer receiving messages from an excluded node")) == len(result)


def test_no_membership_change_is_suggested_after_a_majority_was_wiped(tmp_path: Path) -> None:
    """A membership change would require a quorum."""
    with running(tmp_path) as (cluster, _):
        leader = formed(cluster)
        wiped = [member for member in cluster.members if member is not leader]
        for member in wiped:
            member.kill()
            member.wipe()
        for member in wiped:
            member.start()
        cluster.run(5_000)
        for notice in (status_of(member)["notice"] for member in wiped):
            assert "`vaultdb rebuild`" not in notice
            assert "`vaultdb restore`" in notice
        leader.propose(7)
        cluster.until(lambda: bool(leader.answers_to(7)))
        [answer] = leader.answers_to(7)
        assert "a majority of the voters has lost its data; use `vaultdb recover`" in answer.message
