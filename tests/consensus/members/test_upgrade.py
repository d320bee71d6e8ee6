"""Tests of rolling upgrades, downgrades and enabling new formats, with a simulated next release."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consensus.cluster import Cluster, Member
from tests.consensus.members.test_membership import add_of, admin_request, formed, roster_of
from tests.consensus.programs import NEWER, NEXT, RELEASED, SAME, NextNode, Node, Program, SameNode, in_use
from vaultdb import versions
from vaultdb.consensus.members.administration import CHANGE, MEMBERS_HERE, UPGRADE, VERSIONS
from vaultdb.errors import WrongRelease
from vaultdb.raft.messages import NodeId
from vaultdb.versions import FIRST
from vaultdb.wire.codec import pack, unpack

LACKING = "peers 7, log 3, database 3, commands 12"


@pytest.fixture(autouse=True)
def _tests_read_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(versions, "NEWEST", NEWER)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes of the first release."""
    cluster = Cluster(3, tmp_path, member=Node)
    formed(cluster)
    yield cluster
    cluster.close()


def node(cluster: Cluster, n: NodeId) -> Node:
    found = cluster.members[n]
    assert isinstance(found, Node)
    return found


def check_writes(cluster: Cluster, batch: int) -> None:
    """Check that a write through each node is committed and applied on all nodes."""
    for member in cluster.members:
        member.propose(batch)
    wanted = {(member.node.id, batch) for member in cluster.members}
    cluster.until(lambda: all(wanted <= {*member.committed_batches()} for member in cluster.members))


def is_bound(member: Member) -> bool:
    """Return whether the member's own roster lists it with a bound log id."""
    known = roster_of(member).members.get(member.node.id)
    return known is not None and known.log_id != ""


def renew(cluster: Cluster) -> None:
    """Restart all nodes with the next release."""
    for n in range(3):
        node(cluster, n).restart_as(NEXT)


def upgrade(cluster: Cluster) -> None:
    """Restart all nodes with the next release, and enable its formats."""
    renew(cluster)
    assert admin_request(cluster, cluster.follower(), 900, UPGRADE)["in_use"] == NEWER._asdict()
    cluster.until(lambda: in_use(cluster) == [NEWER] * 3)


def test_clients_learn_of_read_leases_only_after_the_upgrade(cluster: Cluster) -> None:
    """Until then, the leader answers their reads more quickly than a follower does."""
    renew(cluster)
    assert admin_request(cluster, cluster.follower(), 800, MEMBERS_HERE)["read_leases"] is False
    upgrade(cluster)
    assert admin_request(cluster, cluster.follower(), 801, MEMBERS_HERE)["read_leases"] is True


def test_rolling_upgrade_and_downgrade(cluster: Cluster) -> None:
    """No new format is sent or written in the meantime, whichever node is the leader."""
    steps = [(0, NEXT), (1, NEXT), (2, NEXT), (2, SAME), (0, RELEASED), (1, RELEASED), (2, RELEASED)]
    for batch, (n, program) in enumerate(steps):
        node(cluster, n).restart_as(program)
        check_writes(cluster, batch)
    assert {version for n in range(3) for version in node(cluster, n).sent} == {FIRST.peers}
    assert '"versions"' not in cluster.elect().raft.membership.context
    assert in_use(cluster) == [FIRST] * 3


def test_newer_formats_are_enabled_once_all_members_have_reported(cluster: Cluster) -> None:
    """Planted bug: assuming that an unreachable member supports all formats."""
    node(cluster, 0).restart_as(NEXT)
    node(cluster, 1).restart_as(NEXT)
    code, message = admin_request(cluster, cluster.members[0], 10, UPGRADE)
    assert (code, f"node2 runs a release that does not support {LACKING}" in message) == ("change_refused", True)

    node(cluster, 2).restart_as(NEXT)
    cluster.members[2].kill()
    cluster.elect()
    assert "node2 is not responding" in admin_request(cluster, cluster.members[0], 11, UPGRADE)[1]
    assert in_use(cluster) == [FIRST] * 2

    node(cluster, 2).restart_as(NEXT)
    document = admin_request(cluster, cluster.follower(), 12, UPGRADE)
    assert (document["in_use"], document["obstacles"]) == (NEWER._asdict(), [])
    cluster.until(lambda: in_use(cluster) == [NEWER] * 3)
    for n in range(3):
        assert admin_request(cluster, cluster.members[n], 13, VERSIONS)["in_use"] == NEWER._asdict()
        node(cluster, n).sent.clear()
    check_writes(cluster, 14)
    assert {version for n in range(3) for version in node(cluster, n).sent} == {NEWER.peers}


def test_learners_must_support_the_newer_formats_too(cluster: Cluster) -> None:
    renew(cluster)
    admin_request(cluster, cluster.members[0], 20, CHANGE, [add_of(3)])
    assert "node3 is not responding" in admin_request(cluster, cluster.members[0], 21, UPGRADE)[1]
    joiner = cluster.join(3, member=Node)
    cluster.until(lambda: is_bound(joiner))
    assert "node3 runs a release" in admin_request(cluster, cluster.members[0], 22, UPGRADE)[1]
    node(cluster, 3).restart_as(NEXT)
    assert admin_request(cluster, cluster.members[0], 23, UPGRADE)["in_use"] == NEWER._asdict()


def test_active_formats_survive_elections_and_restarts_and_reach_new_nodes(cluster: Cluster) -> None:
    upgrade(cluster)
    cluster.elect().kill()
    cluster.elect()
    assert in_use(cluster) == [NEWER] * 2
    for member in cluster.members:
        if member.is_up:
            member.kill()
    for member in cluster.members:
        member.start()
    leader = cluster.elect()
    cluster.until(lambda: in_use(cluster) == [NEWER] * 3)
    check_writes(cluster, 30)
    admin_request(cluster, leader, 31, CHANGE, [add_of(3)])
    joiner = cluster.join(3, member=NextNode)
    cluster.until(lambda: is_bound(joiner) and in_use(cluster) == [NEWER] * 4)


def test_storage_learns_of_the_upgrade_through_the_entry_stream(cluster: Cluster) -> None:
    """Planted bug: the state machine goes on refusing new commands, on this node alone."""
    upgrade(cluster)
    check_writes(cluster, 35)
    switches = [
        [index for index, payload in member.entries.items() if payload == pack([versions.to_dict(NEWER)])]
        for member in cluster.members
    ]
    assert len(switches[0]) == 1
    assert switches == [switches[0]] * 3


def test_entries_carry_the_time_of_day_after_the_upgrade(cluster: Cluster) -> None:
    """Planted bug: the next release writes such entries while other nodes would still treat them as corrupt."""

    def timestamped_indexes() -> list[int]:
        entries = cluster.members[0].entries.items()
        return [index for index, payload in entries if payload and len(unpack(payload)) == 3]

    renew(cluster)
    check_writes(cluster, 36)
    assert timestamped_indexes() == []
    assert admin_request(cluster, cluster.follower(), 900, UPGRADE)["in_use"] == NEWER._asdict()
    cluster.until(lambda: in_use(cluster) == [NEWER] * 3)
    for batch in (37, 38):
        check_writes(cluster, batch)
        assert len(timestamped_indexes()) == 1, "it has not changed"


def test_an_older_release_waiting_to_be_added_learns_of_the_upgrade(cluster: Cluster) -> None:
    """Planted bug: the node keeps running, cannot decode any message, and never reports why."""
    renew(cluster)
    cluster.join(3, member=SameNode)
    cluster.run(200)
    stranger = node(cluster, 3)
    assert stranger.ended is None
    admin_request(cluster, cluster.members[0], 36, UPGRADE)
    cluster.until(lambda: stranger.ended is not None)
    assert isinstance(stranger.ended, WrongRelease)


def test_upgrading_again_changes_nothing(cluster: Cluster) -> None:
    upgrade(cluster)
    before = cluster.elect().raft.last_index
    assert admin_request(cluster, cluster.follower(), 40, UPGRADE)["in_use"] == NEWER._asdict()
    assert cluster.elect().raft.last_index == before


def test_an_older_release_does_not_start_on_an_upgraded_log(cluster: Cluster) -> None:
    upgrade(cluster)
    cluster.members[1].kill()
    node(cluster, 1).program = SAME
    with pytest.raises(WrongRelease, match=r"peers format 7, .*, commands format 12\); install the release"):
        cluster.members[1].start()


def miss_the_switch(cluster: Cluster, program: Program) -> tuple[Node, Member]:
    """Restart a follower as `program`, with a log that ends before the upgrade. Return it and the leader."""
    renew(cluster)
    away = node(cluster, cluster.follower().node.id)
    cluster.isolated.add(away.node.id)
    leader = cluster.elect()
    admin_request(cluster, leader, 50, UPGRADE)
    away.kill()
    cluster.isolated.clear()
    away.program = program
    away.start()
    return away, leader


def test_a_released_version_that_missed_the_upgrade_is_notified_and_ignored(cluster: Cluster) -> None:
    """Planted bug: its votes are counted, although it drops everything that the leader sends."""
    away, leader = miss_the_switch(cluster, RELEASED)
    cluster.until(lambda: away.status()["notice"] is not None)
    assert f"does not support {LACKING}" in away.status()["notice"]
    next(member for member in cluster.members if member not in (away, leader)).kill()
    leader.propose(51)
    cluster.run(2_000)
    assert (leader.node.id, 51) not in leader.committed_batches()


def test_an_older_release_that_missed_the_upgrade_exits(cluster: Cluster) -> None:
    away, _ = miss_the_switch(cluster, SAME)
    cluster.until(lambda: away.ended is not None)
    assert isinstance(away.ended, WrongRelease)


def test_a_lost_version_announcement_is_requested_again(cluster: Cluster) -> None:
    """Planted bug: the node stays excluded until it reconnects."""
    upgrade(cluster)
    sender, receiver = cluster.members[0], cluster.members[1]
    receiver.driver.parts.members.admission.peer_versions.retain([1, 2])
    receiver.driver.parts.members.admission._assessments.clear()
    cluster.until(lambda: receiver.driver.parts.members.admission.peer_versions.get(sender.node.id) is not None)
    cluster.run(1_500)
    check_writes(cluster, 60)
    assert receiver.driver.parts.members.admission.peer_versions.get(
        0
    ) == sender.driver.parts.members.admission.peer_versions.get(0)


def test_a_new_cluster_starts_with_the_newest_formats(tmp_path: Path) -> None:
    cluster = Cluster(3, tmp_path, member=NextNode)
    formed(cluster)
    check_writes(cluster, 70)
    assert in_use(cluster) == [NEWER] * 3
    cluster.close()


def test_a_new_mixed_release_cluster_starts_with_formats_both_support(tmp_path: Path) -> None:
    class MixedVersionNode(Node):
        def start(self) -> None:
            self.program = RELEASED if self.node.id == 1 else NEXT
            super().start()

    cluster = Cluster(3, tmp_path, member=MixedVersionNode)
    formed(cluster)
    check_writes(cluster, 80)
    assert in_use(cluster) == [FIRST] * 3
    cluster.close()
