"""Tests of the chaos faults on real nodes: each fault takes effect, and leaves no trace once it is undone."""

from __future__ import annotations

import contextlib
import os
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import psutil
import pytest

from bench.chaos.cluster import OperatedCluster
from bench.chaos.faults import FAULTS, FaultScope
from bench.chaos.nemesis import ChaosNemesis
from bench.harness.machines import MEMBERS, missing_requirement
from tests.processes import wait_until
from vaultdb import __version__
from vaultdb.errors import ExitCode, Unavailable, Unknown
from vaultdb.runtime.clock import wall_ms

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(1_500)]

SEED = 1
PATIENCE_S = 120.0


@pytest.fixture(scope="module")
def shared() -> Iterator[OperatedCluster]:
    if reason := missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")
    with OperatedCluster() as running:
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


@pytest.fixture
def cluster(shared: OperatedCluster) -> Iterator[OperatedCluster]:
    """The shared cluster, whose members are all healthy before and after each test."""
    nemesis = ChaosNemesis(shared, SEED)
    yield shared
    nemesis.heal()
    assert nemesis.unexpected_failures() == []
    assert shared.members == {*range(MEMBERS)}


def hit(cluster: OperatedCluster, name: str, *nodes: int, seed: int = SEED) -> AbstractContextManager[str]:
    """Return a context manager that injects the fault `name` on the given nodes."""
    return FAULTS[name].inject(FaultScope(cluster, list(nodes), random.Random(seed)))


def tend_until(cluster: OperatedCluster, condition: Callable[[], object], what: str) -> None:
    def poll() -> bool:
        messages.extend(cluster.tend())
        return bool(condition())

    messages: list[str] = []
    wait_until(poll, what, PATIENCE_S)


def roles(cluster: OperatedCluster) -> dict[int, str]:
    """Return the role of each member, according to the leader."""
    leader = cluster.leader_now()
    seen = None if leader is None else cluster.probe(leader)
    membership = ((seen or {}).get("consensus") or {}).get("membership", {"members": []})
    return {row["id"]: row["role"] for row in membership["members"]}


def states(cluster: OperatedCluster, node: int) -> set[str]:
    found: set[str] = set()
    for pid in cluster.pids(node).values():
        with contextlib.suppress(psutil.Error):
            found.add(psutil.Process(pid).status())
    return found


def connected(cluster: OperatedCluster, node: int) -> set[int]:
    """Return the peers to which the node is connected."""
    return {peer["id"] for peer in consensus_of(cluster, node)["peers"] if peer["connected"]}


def test_every_fault_has_a_test() -> None:
    assert [name for name in FAULTS if f"test_{name.replace('-', '_')}" not in globals()] == []


def test_a_healed_cluster_converges(cluster: OperatedCluster) -> None:
    """The cluster is healed after many overlapping faults of all kinds."""
    nemesis = ChaosNemesis(cluster, SEED, every_s=2.0)
    cluster.put(0, "before", "1")
    nemesis.run(60.0)
    nemesis.heal()
    assert len(nemesis.events) > 20
    assert [cluster.get(node, "before") for node in cluster.members] == ["1"] * MEMBERS


# Processes.


def test_killed_process(cluster: OperatedCluster) -> None:
    """With this seed, the fault kills one of the supervisor's children."""
    before = cluster.pids(1)
    with hit(cluster, "killed-process", 1, seed=2):
        wait_until(
            lambda: len(cluster.pids(1)) == len(before) and cluster.pids(1) != before, "another process", PATIENCE_S
        )
        assert len({*cluster.pids(1).values()} - {*before.values()}) == 1


def test_killed_node(cluster: OperatedCluster) -> None:
    with hit(cluster, "killed-node", 1, 2):
        assert [cluster.pids(node) for node in (1, 2)] == [{}, {}]
        assert cluster.is_running(0)
    assert cluster.is_running(1)


def test_killed_cluster(cluster: OperatedCluster) -> None:
    with hit(cluster, "killed-cluster", *range(MEMBERS)):
        assert not any(cluster.is_running(node) for node in range(MEMBERS))
    assert all(cluster.is_running(node) for node in range(MEMBERS))


def test_paused_process(cluster: OperatedCluster) -> None:
    with hit(cluster, "paused-process", 1):
        wait_until(lambda: psutil.STATUS_STOPPED in states(cluster, 1), "a stopped process")
    wait_until(lambda: psutil.STATUS_STOPPED not in states(cluster, 1), "none is stopped")


def test_paused_node(cluster: OperatedCluster) -> None:
    with hit(cluster, "paused-node", 1):
        wait_until(lambda: states(cluster, 1) == {psutil.STATUS_STOPPED}, "all are stopped")
    wait_until(lambda: psutil.STATUS_STOPPED not in states(cluster, 1), "none is stopped")


def test_brief_pauses(cluster: OperatedCluster) -> None:
    with hit(cluster, "brief-pauses", 1):
        wait_until(lambda: psutil.STATUS_STOPPED in states(cluster, 1), "a stopped process", PATIENCE_S)
        wait_until(lambda: psutil.STATUS_STOPPED not in states(cluster, 1), "it runs again", PATIENCE_S)
    wait_until(lambda: psutil.STATUS_STOPPED not in states(cluster, 1), "none is stopped")


# The network.


def test_cut_off(cluster: OperatedCluster) -> None:
    with hit(cluster, "cut-off", 1, 2):
        wait_until(lambda: connected(cluster, 1) == {2}, "node1 hears node2 only", PATIENCE_S)
        wait_until(lambda: connected(cluster, 0) == {3, 4}, "node0 hears the others", PATIENCE_S)
    wait_until(lambda: connected(cluster, 1) == {0, 2, 3, 4}, "node1 hears all", PATIENCE_S)


def test_one_way(cluster: OperatedCluster) -> None:
    """The direction is checked in the packet loss rules, because no TCP connection survives with only one direction."""
    with hit(cluster, "one-way", 1):
        wait_until(lambda: connected(cluster, 1) == set(), "node1 is alone", PATIENCE_S)
        links = {link for link, _ in cluster.network.losses}
        assert links in ({(1, other) for other in (0, 2, 3, 4)}, {(other, 1) for other in (0, 2, 3, 4)})
    assert not cluster.network.losses


def test_bridge(cluster: OperatedCluster) -> None:
    with hit(cluster, "bridge", 1, 2):

        def is_bridged() -> bool:
            others = connected(cluster, 1) - {2}
            return len(others) == 1 and len(connected(cluster, *others)) == MEMBERS - 1

        wait_until(is_bridged, "node1 hears one of the other half, which hears all", PATIENCE_S)


def test_lost_packets(cluster: OperatedCluster) -> None:
    """tests/bench/harness/test_network.py checks that the packets are really dropped."""
    with hit(cluster, "lost-packets", 1):
        assert {link for link, percent in cluster.network.losses if percent < 100} == {
            link for other in (0, 2, 3, 4) for link in ((1, other), (other, 1))
        }
        assert cluster.put(1, "lossy", "1").status in (200, 503, 504)
    assert not cluster.network.losses


# Disks.


def test_slow_disk(cluster: OperatedCluster) -> None:
    """The processes that write to disk are traced. tests/bench/harness/test_strace.py checks that this delays their
    calls.
    """

    def is_held_up(process: str) -> bool:
        return "\nTracerPid:\t0\n" not in Path(f"/proc/{cluster.pids(1)[process]}/status").read_text(encoding="utf-8")

    with hit(cluster, "slow-disk", 1):
        assert [is_held_up(process) for process in ("consensus", "storage", "api")] == [True, True, False]
        wait_until(lambda: cluster.put(1, "slow", "1").status == 200, "the node takes writes", PATIENCE_S)
    assert not any(map(is_held_up, ("consensus", "storage")))


def test_failing_disk(cluster: OperatedCluster) -> None:
    """The process exits with IO_FAILED and is restarted."""

    def failed() -> bool:
        cluster.put(1, "failing", "1")
        seen = cluster.probe(1)
        return seen is not None and ExitCode.IO_FAILED in [entry["last_exit"] for entry in seen["processes"]]

    with hit(cluster, "failing-disk", 1):
        wait_until(failed, "a process ended of it", PATIENCE_S)


def test_full_disk(cluster: OperatedCluster) -> None:
    """A write to a completely full disk makes the consensus process exit. The node then responds 503 until space is
    freed.
    """
    with hit(cluster, "full-disk", 1):
        wait_until(lambda: cluster.put(1, "full", "1").status in (503, 507), "the node refuses writes", PATIENCE_S)
    wait_until(lambda: cluster.put(1, "full", "1").status == 200, "the node takes writes", PATIENCE_S)


def test_power_cut(cluster: OperatedCluster) -> None:
    """Synced data survives, and unsynced data is lost."""
    disk = cluster.disk_of(1)
    with (disk / "kept").open("wb", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
    (disk / "lost").write_bytes(b"not synced")
    with hit(cluster, "power-cut", 1):
        assert not cluster.is_running(1)
    assert (disk / "kept").read_bytes() == b"synced"
    assert not (disk / "lost").exists() or (disk / "lost").read_bytes() == b""
    assert cluster.is_running(1)


# Clocks.


def test_jumping_clock(cluster: OperatedCluster) -> None:
    """The running node's wall clock jumps, and is correct again after the fault."""

    def ahead_s() -> float:
        seen = cluster.probe(1)
        return (seen["api"]["time_ms"] - wall_ms()) / 1000 if seen else 0.0

    with hit(cluster, "jumping-clock", 1, seed=3):
        wait_until(lambda: abs(ahead_s()) > 50, "it is another time there")
    wait_until(lambda: abs(ahead_s()) < 10, "it is the right time")


# Members.


def test_handover(cluster: OperatedCluster) -> None:
    before = cluster.leader()
    with hit(cluster, "handover", before):
        assert cluster.leader(but=before) != before


def test_rebuilt_member(cluster: OperatedCluster) -> None:
    def incarnation() -> str:
        members = cluster.request(0, "GET", "/cluster/members").json["members"]
        return next((str(row["incarnation"]) for row in members if row["id"] == 1), "")

    before = incarnation()
    with hit(cluster, "rebuilt-member", 1):
        tend_until(cluster, lambda: not cluster.changing, "the node is rebuilt")
        assert incarnation() not in ("", before)
        wait_until(lambda: roles(cluster).get(1) == "voter", "the node is a voter", PATIENCE_S)


def test_grown_cluster(cluster: OperatedCluster) -> None:
    with hit(cluster, "grown-cluster", *range(MEMBERS)):
        tend_until(cluster, lambda: [*roles(cluster).values()] == ["voter"] * (MEMBERS + 1), "a sixth voter")
        assert MEMBERS in cluster.addresses()
    assert MEMBERS not in cluster.addresses()
    tend_until(cluster, lambda: not cluster.changing, "the node has left")
    wait_until(lambda: [*roles(cluster)] == [*range(MEMBERS)], "the leader lists the old members", PATIENCE_S)


# Other releases, and nodes that have fallen behind.


def test_other_release(cluster: OperatedCluster) -> None:
    def version() -> str:
        seen = cluster.probe(1)
        return seen["version"] if seen and seen["ready"] else ""

    with hit(cluster, "other-release", 1):
        wait_until(lambda: version() not in ("", __version__), "the released version serves", PATIENCE_S)
    wait_until(lambda: version() == __version__, "this version serves", PATIENCE_S)


def test_compaction(cluster: OperatedCluster) -> None:
    def is_compacted() -> bool:
        with contextlib.suppress(Unavailable, Unknown):
            state = cluster.request(1, "GET", "/compact").json["state"]
            if state in ("idle", "failed"):
                with hit(cluster, "compaction", 1):
                    pass
            return bool(state == "done")
        return False

    wait_until(is_compacted, "the node is compacted", PATIENCE_S)


def test_changed_retention(cluster: OperatedCluster) -> None:
    """With this seed, the fault sets a rule."""

    def has_rule() -> bool:
        with contextlib.suppress(Unavailable, Unknown), hit(cluster, "changed-retention", 0, seed=2):
            return bool(cluster.request(0, "GET", "/retention").json.get("rules"))
        return False

    for rule in cluster.request(0, "GET", "/retention").json["rules"]:  # Earlier tests may have set some.
        cluster.request(0, "DELETE", f"/retention?prefix={rule['prefix']}")
    wait_until(has_rule, "a rule", PATIENCE_S)
    assert cluster.retention_changes > 0


def consensus_of(cluster: OperatedCluster, node: int) -> dict[str, Any]:
    """Return the status of the node's consensus process. On a busy machine, this may take several requests."""
    found: dict[str, Any] = {}

    def answers() -> bool:
        found.update((cluster.probe(node) or {}).get("consensus") or {})
        return bool(found)

    wait_until(answers, f"node{node} tells its status", PATIENCE_S)
    return found


def test_left_behind(cluster: OperatedCluster) -> None:
    """The node stays down until the other logs are truncated. If it returned sooner, it would not need a snapshot."""
    node = (cluster.leader() + 1) % MEMBERS
    others = cluster.members - {node}
    cluster.kill(node)
    lacking = 1 + max(consensus_of(cluster, other)["last_index"] for other in others)

    def is_dropped() -> bool:
        return all(consensus_of(cluster, other)["log_base_index"] >= lacking for other in others)

    def has_received_snapshot() -> bool:
        return bool(consensus_of(cluster, node)["counters"]["snapshots_received_total"])

    with hit(cluster, "left-behind", node):
        wait_until(is_dropped, "the others have dropped what the node lacks", PATIENCE_S)
    wait_until(has_received_snapshot, "the node is brought a snapshot", PATIENCE_S)
