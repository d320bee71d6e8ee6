"""Two of five nodes lose their data at the same time, and are rebuilt under the conditions of an automatic rebuild."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from bench.harness.cluster import LocalCluster, kill_now, wait_until
from tests.system.test_auto_rebuild import SETTINGS, damage, is_voter_again
from vaultdb import config
from vaultdb.cli.admin_client import admin_of, http_addresses
from vaultdb.errors import NotRebuilt, Unavailable, Unknown
from vaultdb.maintenance import auto_rebuild
from vaultdb.runtime import failpoints

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(1800)]

LOST, INTACT = (3, 4), (0, 1, 2)
STEPS = ("planned", "removed", "emptied", "moved", "added", "identified", "caught_up", "ended")


def eventually(condition: Callable[[], object], what: str) -> None:
    def check() -> object:
        try:
            return condition()
        except (NotRebuilt, Unavailable, Unknown) as error:
            print(f"{what}: {error}")
            return False

    wait_until(check, what, within_ms=600_000, poll_ms=1000)


def write(cluster: LocalCluster, key: str) -> None:
    eventually(lambda: cluster.put(0, key, "written").status == 200, "a write succeeds")


def lose_volumes(cluster: LocalCluster) -> None:
    eventually(lambda: all(is_voter_again(cluster, node, seen_by=0) for node in LOST), "the cluster knows all logs")
    write(cluster, "before")
    for node in LOST:
        cluster.kill(node)
        damage(cluster, node, "all")
    for node in LOST:
        cluster.launch("restart", f"node{node}", is_checked=False)


def check_rebuilt(cluster: LocalCluster, keys: list[str]) -> None:
    eventually(lambda: len(list(cluster.directory.glob("*.damaged-*"))) == 2, "both nodes have been emptied")
    eventually(lambda: all(is_voter_again(cluster, node, seen_by=0) for node in range(5)), "there are five voters")
    eventually(lambda: all(cluster.request(node, "GET", "/health/rejoined").status == 200 for node in LOST), "rejoined")
    eventually(lambda: all(cluster.get(node, key) == "written" for node in LOST for key in keys), "all keys are read")
    cluster.digests()


def test_both_nodes_rebuild_themselves() -> None:
    with LocalCluster(5, settings=SETTINGS, is_secure=True) as cluster:
        lose_volumes(cluster)
        check_rebuilt(cluster, ["before"])


def test_the_leader_is_killed_after_each_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """The test takes the supervisor's part, so that it can act between the steps, and retry without delay."""
    keys = ["before"]

    def kill_leader(node: int, step: str) -> None:
        if (key := f"node{node}-{step}") not in keys:
            write(cluster, key)
            keys.append(key)
            kill_now(cluster.pids(cluster.leader(among=INTACT)), "consensus")  # Its supervisor starts it again.

    with LocalCluster(5, settings={"supervisor.crash_loop_restarts": "100"}) as cluster:
        lose_volumes(cluster)
        configuration = config.load(cluster.config_path, environment={})
        admin = admin_of(configuration, http_addresses(configuration))
        for node in LOST:
            for step in STEPS:
                monkeypatch.setitem(failpoints.armed, f"rebuild.{step}", partial(kill_leader, node, step))
            me = configuration.node(node)
            cluster.kill(node)
            eventually(lambda me=me: auto_rebuild.replace(me, admin, print) is None, "the data is replaced")
            cluster.launch("restart", me.name, is_checked=False)
            eventually(lambda me=me: auto_rebuild.rejoin(me, admin, print) is None, "the node votes")
        assert len(keys) == 1 + len(LOST) * len(STEPS)
        check_rebuilt(cluster, keys)
