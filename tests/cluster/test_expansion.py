"""Tests that nodes without data are added to an existing cluster step by step, based on their /status."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.fake_cluster import FakeMembers, row
from vaultdb.cluster import view
from vaultdb.cluster.expansion import ClusterExpansion, add_node
from vaultdb.cluster.view import ClusterView, ProbedNode
from vaultdb.config import Config, NodeAddress
from vaultdb.errors import ChangeRefused, Forbidden, Unavailable
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.node_status import parse_status
from vaultdb.runtime import clock

NODES = tuple(
    NodeAddress(id=i, name=f"node{i}", host="127.0.0.1", http_port=100 + i, peer_port=200 + i, native_port=300 + i)
    for i in range(3)
)


def expansion_in(directory: Path, cluster: FakeMembers, progress: Callable[[str], None] = print) -> ClusterExpansion:
    """Return a ClusterExpansion for nodes that all have a data directory in `directory`."""
    config = Config(nodes=NODES, data_dir=str(directory))
    for node in NODES:
        config.node(node.id).data_dir.mkdir(exist_ok=True)
    return ClusterExpansion([config.node(node.id) for node in NODES], cluster, progress)


def seen(cluster: FakeMembers, waiting: list[int]) -> ClusterView:
    """Return a view in which node 0 leads and the nodes in `waiting` have no data."""
    config = Config(nodes=NODES)
    nodes = []
    for node in NODES:
        consensus: dict[str, Any] = {"membership": cluster.members()}
        if node.id in waiting:
            consensus = {"awaited_cluster_id": cluster.cluster_id}
        role = "waiting" if node.id in waiting else "leader" if node.id == 0 else "follower"
        answer = {"role": role, "leader": {"id": "node0"}, "leader_id": 0, "term": 3, "consensus": consensus}
        nodes.append(ProbedNode(config.node(node.id), parse_status(answer), None))
    return ClusterView(nodes)


def test_new_nodes_are_added_and_promoted_once_they_have_caught_up(tmp_path: Path) -> None:
    """Planted bugs: a node is promoted before it has any data; an existing member is added again."""
    cluster, messages = FakeMembers(row(0, "node0", 100)), list[str]()
    expansion = expansion_in(tmp_path, cluster, messages.append)
    for _ in range(2):
        expansion.step(seen(cluster, [1, 2]))
        cluster.rows[-1]["caught_up"] = False
    assert [(change["change"], change["id"]) for change in cluster.admin_requests] == [("add", 1), ("add", 2)]
    assert expansion.is_in_progress(seen(cluster, []))
    for one in cluster.rows[1:]:
        one |= {"caught_up": one["id"] == 2, "incarnation": "00ff"}
    expansion.step(seen(cluster, []))
    assert cluster.admin_requests[2:] == [{"change": "promote", "id": 2}]
    cluster.rows[1]["caught_up"] = True
    expansion.step(seen(cluster, []))
    expansion.step(seen(cluster, []))
    assert not expansion.is_in_progress(seen(cluster, []))
    assert [one["role"] for one in cluster.rows] == ["voter"] * 3
    assert len(messages) == 4


def test_a_refused_change_is_retried_and_reported_if_it_keeps_failing(tmp_path: Path) -> None:
    cluster, messages = FakeMembers(row(0, "node0", 100)), list[str]()
    expansion = expansion_in(tmp_path, cluster, messages.append)
    for _ in range(25):
        view = seen(cluster, [1])
        cluster.failure = Unavailable("the leader has no time")
        expansion.step(view)
    assert messages == ["node1 cannot join the cluster yet: the leader has no time"]
    expansion.step(seen(cluster, [1]))
    assert [change["id"] for change in cluster.admin_requests] == [1]


def test_a_refused_node_does_not_block_the_others(tmp_path: Path) -> None:
    """Planted bug: the first node, whose address belongs to another member, is retried forever and blocks the rest."""
    cluster = FakeMembers(row(0, "node0", 100))
    expansion = expansion_in(tmp_path, cluster)
    current_view = seen(cluster, [1, 2])
    cluster.failure = ChangeRefused("that address is taken")
    expansion.step(current_view)
    expansion.step(current_view)
    assert [change["id"] for change in cluster.admin_requests] == [2]


def test_a_node_added_before_a_stop_is_promoted_after_the_restart(tmp_path: Path) -> None:
    """Planted bug: a restarted launcher forgets which nodes it has added, so they are never promoted."""
    cluster = FakeMembers(row(0, "node0", 100))
    expansion_in(tmp_path, cluster).step(seen(cluster, [1]))
    cluster.rows[1] |= {"caught_up": True, "incarnation": "00ff"}
    expansion = expansion_in(tmp_path, cluster)
    for _ in range(2):
        assert expansion.is_in_progress(seen(cluster, []))
        expansion.step(seen(cluster, []))
    assert cluster.admin_requests[1:] == [{"change": "promote", "id": 1}]
    assert not expansion_in(tmp_path, cluster).is_in_progress(seen(cluster, []))


def test_a_node_that_is_just_starting_is_waited_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a node that is not yet waiting to be added is reported as not running."""
    cluster = FakeMembers(row(0, "node0", 100))
    views = iter([seen(cluster, []), seen(cluster, [])])

    def fetch_view(_config: Config) -> ClusterView:
        for member in cluster.rows[1:]:
            member |= {"caught_up": True, "incarnation": "00ff"}
        return next(views, None) or seen(cluster, [] if len(cluster.rows) > 1 else [1])

    monkeypatch.setattr(view, "probe_cluster", fetch_view)
    monkeypatch.setattr(clock, "sleep_ms", lambda _ms: None)
    add_node(Config(nodes=NODES, data_dir=str(tmp_path)), "node1", cluster, print)
    assert [change["change"] for change in cluster.admin_requests] == ["add", "promote"]


def test_a_node_that_has_not_heard_of_the_cluster_yet_is_waited_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: the node's initial notice that its peers are silent is treated as final."""
    cluster = FakeMembers(row(0, "node0", 100))
    leader, waiting, _ = seen(cluster, [1]).nodes
    deaf = replace(waiting, status=parse_status({"role": "waiting", "consensus": {"notice": "silent: node0"}}))
    views = iter([ClusterView([leader, deaf]), ClusterView([leader, deaf])])

    def fetch_view(_config: Config) -> ClusterView:
        for member in cluster.rows[1:]:
            member |= {"caught_up": True, "incarnation": "00ff"}
        return next(views, None) or seen(cluster, [] if len(cluster.rows) > 1 else [1])

    monkeypatch.setattr(view, "probe_cluster", fetch_view)
    monkeypatch.setattr(clock, "sleep_ms", lambda _ms: None)
    add_node(Config(nodes=NODES, data_dir=str(tmp_path)), "node1", cluster, print)
    assert [change["change"] for change in cluster.admin_requests] == ["add", "promote"]


def test_add_names_a_token_that_is_invalid_or_too_weak(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the command waits for two minutes, and then blames the node."""

    def forbid(*_: object) -> None:
        raise Forbidden("the token lacks the right members")

    cluster, config = FakeMembers(row(0, "node0", 100)), Config(nodes=NODES, data_dir=str(tmp_path))
    leader, waiting, _ = seen(cluster, [1]).nodes
    monkeypatch.setattr(view, "probe_cluster", lambda _config: ClusterView([leader, waiting]))
    monkeypatch.setattr(clock, "sleep_ms", lambda _ms: pytest.fail("the command waits"))
    monkeypatch.setattr(cluster, "change", forbid)
    with pytest.raises(Forbidden):
        add_node(config, "node1", cluster, print)
    leader = replace(leader, status=None, error=NoAnswer("it was revoked", status=401))
    with pytest.raises(Unavailable, match=r"node0 denied access \(it was revoked"):
        add_node(config, "node1", cluster, print)


def test_an_existing_learner_is_not_promoted(tmp_path: Path) -> None:
    """An operator may have made it a learner on purpose."""
    cluster = FakeMembers(row(0, "node0", 100), row(1, "node1", 101, role="learner"))
    expansion = expansion_in(tmp_path, cluster)
    expansion.step(seen(cluster, []))
    assert cluster.admin_requests == []
