"""Tests of the limits on waiting requests and on the size of an entry."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.consensus.cluster import PAYLOAD, Cluster, Member
from tests.consensus.members.test_membership import formed
from vaultdb import limits
from vaultdb.consensus.members.administration import MEMBERS, REQUESTS_MAX
from vaultdb.consensus.peers.format import Admin, AdminAnswer, decode, encode
from vaultdb.errors import Busy
from vaultdb.wire import ipc

pytestmark = pytest.mark.sources


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3, tmp_path)
    formed(cluster)
    yield cluster
    cluster.close()


def refusals(member: Member) -> dict[int, str]:
    return {answer.batch: answer.code for answer in member.answers if type(answer) is ipc.Rejected}


def test_a_write_beyond_the_limit_is_refused(cluster: Cluster) -> None:
    leader = cluster.elect()
    leader.driver.parts.requests.router._proposals._parked_bytes_max = len(PAYLOAD)
    leader.propose(1)
    leader.propose(2)
    cluster.run(50)
    assert (leader.committed_batches(), refusals(leader)) == ([(leader.node.id, 1)], {2: Busy.code})


def test_a_read_beyond_the_limit_is_refused(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "READS_WAITING_MAX", 1)
    follower = cluster.follower()
    follower.submit_read(1)
    follower.submit_read(2)
    cluster.until(lambda: bool(follower.answers_to(1)))
    assert refusals(follower) == {2: Busy.code}


def test_a_read_is_retried_if_the_core_is_busy(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    follower = cluster.follower()
    with monkeypatch.context() as patches:
        patches.setattr(type(follower.raft), "request_read", Mock(side_effect=Busy("too many reads")))
        follower.submit_read(1)
        cluster.step()
    assert follower.answers == []
    cluster.until(lambda: bool(follower.answers_to(1)), 50)
    assert refusals(follower) == {}


def test_forwarded_writes_are_split_into_entries_in_order(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_BATCH_BYTES", 2 * len(PAYLOAD))
    leader, follower = cluster.elect(), cluster.follower()
    before = leader.raft.last_index
    for batch in range(5):
        follower.propose(batch)
    cluster.run(100)
    assert leader.raft.last_index == before + 3
    assert [batch for _, batch in leader.committed_batches()] == [*range(5)]


def test_a_leader_holds_few_forwarded_writes_during_a_transfer(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PARKED_BYTES_MAX", len(PAYLOAD))
    leader = cluster.elect()
    follower, target = (member for member in cluster.members if member is not leader)
    cluster.isolated.add(target.node.id)
    leader.raft.transfer_leadership(target.node.id)
    for batch, refused in ((1, {}), (2, {1: Busy.code, 2: Busy.code})):
        follower.propose(batch)
        cluster.step()
        assert refusals(follower) == refused


def test_a_forwarded_admin_request_beyond_the_limit_is_refused(cluster: Cluster) -> None:
    leader, follower = cluster.elect(), cluster.follower()
    for number in range(REQUESTS_MAX + 1):
        leader.receive(encode(follower.sender, leader.node.id, [Admin(number, MEMBERS, None, False)]))
    [answer] = [item for *_, frame in cluster.network for item in decode(frame).items if type(item) is AdminAnswer]
    assert (answer.request, answer.answer[0]) == (REQUESTS_MAX, Busy.code)


def test_an_expiry_is_retried_if_the_core_is_busy(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    leader = cluster.elect()
    before = leader.raft.last_index
    monkeypatch.setattr(leader, "clock_and_due", lambda: (1, 2))
    with monkeypatch.context() as patches:
        patches.setattr(type(leader.raft), "propose", refusing := Mock(side_effect=Busy("too many writes")))
        cluster.until(lambda: refusing.called)
    cluster.until(lambda: leader.raft.commit_index > before, 50)
