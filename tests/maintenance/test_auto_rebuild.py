"""Tests of when a node may be rebuilt automatically, and that the result is the same as with `rebuild`."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.fake_nodes import FakeNode
from tests.maintenance.test_rebuild import Members, assert_rebuilt, cluster, config, short_timeouts
from vaultdb.config import Config, NodeAddress
from vaultdb.errors import NotRebuilt
from vaultdb.maintenance import auto_rebuild
from vaultdb.runtime import clock, disks
from vaultdb.supervisor.ownership import DataLock

__all__ = ["cluster", "config", "short_timeouts"]


def replace(config: Config, cluster: Members) -> None:
    """Call `auto_rebuild.replace` with the data lock held, as the supervisor holds it in a real node."""
    lock = DataLock.acquire(config.node(2).lock_path)
    try:
        auto_rebuild.replace(config.node(2), cluster, lambda _: None)
    finally:
        lock.release()


def test_the_two_steps_are_equivalent_to_the_rebuild_command(config: Config, cluster: Members) -> None:
    replace(config, cluster)
    assert [change["change"] for change in cluster.admin_requests] == ["remove", "add"]
    assert not config.node(2).log_dir.exists()
    auto_rebuild.rejoin(config.node(2), cluster, lambda _: None)
    assert_rebuilt(config, cluster)


def test_nothing_is_left_to_do_for_a_healthy_node(config: Config, cluster: Members) -> None:
    auto_rebuild.rejoin(config.node(2), cluster, lambda _: None)
    assert cluster.admin_requests == []


def assert_refused(config: Config, cluster: Members, why: str) -> None:
    with pytest.raises(NotRebuilt, match=why):
        replace(config, cluster)
    assert cluster.admin_requests == []
    assert config.node(2).log_dir.exists()


def test_all_other_voters_must_be_healthy(config: Config, cluster: Members) -> None:
    """Planted bug: a quorum of the other nodes is considered enough, as it is for the `rebuild` command."""
    cluster.rows.append(dict(cluster.rows[1]) | {"id": 3, "name": "node3", "host": "127.0.0.3", "caught_up": False})
    cluster.rows.append(dict(cluster.rows[1]) | {"id": 4, "name": "node4", "host": "127.0.0.4"})
    assert_refused(config, cluster, "node3 must be up and caught up first")
    cluster.rows[3] |= {"role": "learner", "connected": False}
    replace(config, cluster)
    assert cluster.admin_requests


@contextlib.contextmanager
def reporting_lost_data(cluster: Members, node: int, how: str = "rebuild") -> Iterator[None]:
    """Grow the cluster to five voters, and let one answer as a node with lost data does."""
    for number in range(len(cluster.rows), 5):
        cluster.rows.append(cluster.rows[0] | {"id": number, "name": f"node{number}", "host": f"127.0.0.{number}"})
    fields = ("id", "name", "host", "http_port", "peer_port", "native_port")
    address = NodeAddress(*(cluster.rows[node][field] for field in fields))
    with contextlib.closing(FakeNode(address, cluster.members())) as fake:
        fake.status["consensus"]["lost_data"] = how == "wiped"
        fake.status["processes"] = [{"name": "rebuild"}] * (how == "rebuild")
        problems = {"secure wiped": {"lost_data": True}, "secure rebuild": {"rebuild": ""}, "other error": {}}
        fake.problem = (503, {"detail": "no leader"} | problems[how]) if how in problems else None
        yield


@pytest.mark.parametrize("how", ["wiped", "rebuild", "secure wiped", "secure rebuild"])
def test_only_a_voter_that_reports_lost_data_is_exempt(config: Config, cluster: Members, how: str) -> None:
    for other in ("intact", "other error"):
        with reporting_lost_data(cluster, 3, other):
            cluster.rows[3] |= {"connected": False, "caught_up": False}
            assert_refused(config, cluster, "node3 must be up")
    assert_refused(config, cluster, "node3 must be up")
    with reporting_lost_data(cluster, 3, how):
        cluster.rows[4]["caught_up"] = False
        assert_refused(config, cluster, "^node4 must be up")
        cluster.rows[4]["caught_up"] = True
        replace(config, cluster)
    assert [change["change"] for change in cluster.admin_requests] == ["remove", "add"]


def test_voters_with_lost_data_do_not_count_towards_the_majority(config: Config, cluster: Members) -> None:
    """The leader may still list them as connected and caught up."""
    with reporting_lost_data(cluster, 3), reporting_lost_data(cluster, 4):
        assert_refused(config, cluster, "only 2 of the 5 voters")


def test_the_node_with_the_lower_id_is_rebuilt_first(config: Config, cluster: Members) -> None:
    with reporting_lost_data(cluster, 1):
        for role in ("voter", "learner"):
            cluster.rows[1]["role"] = role
            assert_refused(config, cluster, "node1 has lost data too")
    with reporting_lost_data(cluster, 1, "wiped"):  # A learner that nobody rebuilds does not hold up a voter.
        replace(config, cluster)
    assert cluster.admin_requests


def test_auto_rebuild_runs_at_most_once_a_day(config: Config, cluster: Members) -> None:
    """Planted bug: a node whose disk corrupts every new copy of the data is rebuilt over and over."""
    now_s = clock.wall_ms() // 1000
    (config.data_path / f"node2.damaged-{now_s - 3600}").mkdir()
    assert_refused(config, cluster, "within the last 24 hours")
    (config.data_path / f"node2.damaged-{now_s - 3600}").rename(config.data_path / f"node2.damaged-{now_s - 90_000}")
    replace(config, cluster)
    assert cluster.admin_requests


def test_there_must_be_disk_space_for_the_old_and_the_new_data(
    config: Config, cluster: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: the new data fills the disk, because the damaged data is kept."""
    free = config.disk.reserve_bytes + 1_000_000

    def free_bytes(_path: Path) -> int:
        return free

    monkeypatch.setattr(disks, "free_bytes", free_bytes)
    with (config.node(2).log_dir / "0000000000000002.log").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, 2_000_000)
    assert_refused(config, cluster, "not enough disk space for a new copy")
