"""Faults on real nodes: each one bites, and nothing of it is left once it is undone."""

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

from bench.chaos.faults import FAULTS, Scene
from bench.chaos.nemesis import Nemesis
from bench.chaos.site import Site
from bench.harness.machines import MEMBERS, missing_requirement
from tests.processes import wait_until
from vaultdb.errors import ExitCode, Unavailable, Unknown
from vaultdb.runtime.clock import wall_ms

pytestmark = [pytest.mark.system, pytest.mark.long]

SEED = 1
PATIENCE_S = 120.0


@pytest.fixture(scope="module")
def shared() -> Iterator[Site]:
    if reason := missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")
    with Site() as running:
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


@pytest.fixture
def site(shared: Site) -> Iterator[Site]:
    """All members are well, before each test and after it."""
    nemesis = Nemesis(shared, SEED)
    yield shared
    nemesis.heal()
    assert nemesis.complaints() == []
    assert shared.members == {*range(MEMBERS)}


def hit(site: Site, name: str, *nodes: int, seed: int = SEED) -> AbstractContextManager[str]:
    """One fault, on chosen nodes."""
    return FAULTS[name].begin(Scene(site, list(nodes), random.Random(seed)))


def tended(site: Site, condition: Callable[[], object], what: str) -> None:
    def happens() -> bool:
        said.extend(site.tend())
        return bool(condition())

    said: list[str] = []
    wait_until(happens, what, PATIENCE_S)


def roles(site: Site) -> dict[int, str]:
    """As the leader knows them."""
    leader = site.leader_now()
    seen = None if leader is None else site.probe(leader)
    membership = (seen or {}).get("consensus", {}).get("membership", {"members": []})
    return {row["id"]: row["role"] for row in membership["members"]}


def states(site: Site, node: int) -> set[str]:
    found: set[str] = set()
    for pid in site.pids(node).values():
        with contextlib.suppress(psutil.Error):
            found.add(psutil.Process(pid).status())
    return found


def connected(site: Site, node: int) -> set[int]:
    """The peers that the node hears."""
    seen = site.probe(node)
    return {peer["id"] for peer in seen["consensus"]["peers"] if peer["connected"]} if seen else set()


def test_every_fault_has_a_test() -> None:
    assert [name for name in FAULTS if f"test_{name.replace('-', '_')}" not in globals()] == []


def test_a_healed_cluster_converges(site: Site) -> None:
    """After many faults of all kinds at once."""
    nemesis = Nemesis(site, SEED, every_s=2.0)
    site.put(0, "before", "1")
    nemesis.run(60.0)
    nemesis.heal()
    assert len(nemesis.events) > 20
    assert [site.get(node, "before") for node in site.members] == ["1"] * MEMBERS


# Processes.


def test_killed_process(site: Site) -> None:
    """One of the children, with this seed."""
    before = site.pids(1)
    with hit(site, "killed-process", 1, seed=2):
        wait_until(lambda: len(site.pids(1)) == len(before) and site.pids(1) != before, "another process", PATIENCE_S)
        assert len({*site.pids(1).values()} - {*before.values()}) == 1


def test_killed_node(site: Site) -> None:
    with hit(site, "killed-node", 1, 2):
        assert [site.pids(node) for node in (1, 2)] == [{}, {}]
        assert site.is_running(0)
    assert site.is_running(1)


def test_killed_cluster(site: Site) -> None:
    with hit(site, "killed-cluster", *range(MEMBERS)):
        assert not any(site.is_running(node) for node in range(MEMBERS))
    assert all(site.is_running(node) for node in range(MEMBERS))


def test_paused_process(site: Site) -> None:
    with hit(site, "paused-process", 1):
        wait_until(lambda: psutil.STATUS_STOPPED in states(site, 1), "a stopped process")
    wait_until(lambda: psutil.STATUS_STOPPED not in states(site, 1), "none is stopped")


def test_paused_node(site: Site) -> None:
    with hit(site, "paused-node", 1):
        wait_until(lambda: states(site, 1) == {psutil.STATUS_STOPPED}, "all are stopped")
    wait_until(lambda: psutil.STATUS_STOPPED not in states(site, 1), "none is stopped")


# The network.


def test_cut_off(site: Site) -> None:
    with hit(site, "cut-off", 1, 2):
        wait_until(lambda: connected(site, 1) == {2}, "node1 hears node2 only", PATIENCE_S)
        wait_until(lambda: connected(site, 0) == {3, 4}, "node0 hears the others", PATIENCE_S)
    wait_until(lambda: connected(site, 1) == {0, 2, 3, 4}, "node1 hears all", PATIENCE_S)


def test_one_way(site: Site) -> None:
    """What a link carries shows in the packets that arrive, since no connection lives with one direction."""
    with hit(site, "one-way", 1):
        wait_until(lambda: connected(site, 1) == set(), "node1 is alone", PATIENCE_S)
        links = {link for link, _ in site.network.losses}
        assert links in ({(1, other) for other in (0, 2, 3, 4)}, {(other, 1) for other in (0, 2, 3, 4)})
    assert not site.network.losses


def test_bridge(site: Site) -> None:
    with hit(site, "bridge", 1, 2):
        wait_until(lambda: len(connected(site, 1) - {2}) == 1, "node1 hears one of the other half", PATIENCE_S)
        [middle] = connected(site, 1) - {2}
        wait_until(lambda: len(connected(site, middle)) == MEMBERS - 1, "the bridge hears all", PATIENCE_S)


def test_lost_packets(site: Site) -> None:
    """That a share of the packets is lost is shown in tests/bench/harness/test_network.py."""
    with hit(site, "lost-packets", 1):
        assert {link for link, percent in site.network.losses if percent < 100} == {
            link for other in (0, 2, 3, 4) for link in ((1, other), (other, 1))
        }
        assert site.put(1, "lossy", "1").status in (200, 503, 504)
    assert not site.network.losses


# Disks.


def test_slow_disk(site: Site) -> None:
    """Those who write are held up. That this makes a call late is shown in tests/bench/harness/test_strace.py."""

    def is_held_up(process: str) -> bool:
        return "\nTracerPid:\t0\n" not in Path(f"/proc/{site.pids(1)[process]}/status").read_text(encoding="utf-8")

    with hit(site, "slow-disk", 1):
        assert [is_held_up(process) for process in ("consensus", "storage", "api")] == [True, True, False]
        assert site.put(1, "slow", "1").status == 200
    assert not any(map(is_held_up, ("consensus", "storage")))


def test_failing_disk(site: Site) -> None:
    """The process ends with IO_FAILED, and another one takes its place."""

    def failed() -> bool:
        site.put(1, "failing", "1")
        seen = site.probe(1)
        return seen is not None and ExitCode.IO_FAILED in [entry["last_exit"] for entry in seen["processes"]]

    with hit(site, "failing-disk", 1):
        wait_until(failed, "a process ended of it", PATIENCE_S)


def test_full_disk(site: Site) -> None:
    """A write that finds no room at all ends the consensus process, and then it is 503 until there is some."""
    with hit(site, "full-disk", 1):
        wait_until(lambda: site.put(1, "full", "1").status in (503, 507), "the node refuses writes", PATIENCE_S)
    wait_until(lambda: site.put(1, "full", "1").status == 200, "the node takes writes", PATIENCE_S)


def test_power_cut(site: Site) -> None:
    """What was not synced is gone, and the rest is there."""
    disk = site.disk_of(1)
    with (disk / "kept").open("wb", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
    (disk / "lost").write_bytes(b"not synced")
    with hit(site, "power-cut", 1):
        assert not site.is_running(1)
    assert (disk / "kept").read_bytes() == b"synced"
    assert not (disk / "lost").exists() or (disk / "lost").read_bytes() == b""
    assert site.is_running(1)


# Clocks.


def test_jumping_clock(site: Site) -> None:
    """The node's wall clock goes elsewhere while it runs, and comes back."""

    def ahead_s() -> float:
        seen = site.probe(1)
        return (seen["api"]["time_ms"] - wall_ms()) / 1000 if seen else 0.0

    with hit(site, "jumping-clock", 1, seed=3):
        wait_until(lambda: abs(ahead_s()) > 50, "it is another time there")
    wait_until(lambda: abs(ahead_s()) < 10, "it is the right time")


# Members.


def test_handover(site: Site) -> None:
    before = site.leader()
    with hit(site, "handover", before):
        assert site.leader(but=before) != before


def test_rebuilt_member(site: Site) -> None:
    def incarnation() -> str:
        members = site.request(0, "GET", "/cluster/members").json["members"]
        return next((str(row["incarnation"]) for row in members if row["id"] == 1), "")

    before = incarnation()
    with hit(site, "rebuilt-member", 1):
        tended(site, lambda: not site.changing, "the node is rebuilt")
        assert incarnation() not in ("", before)
        assert roles(site)[1] == "voter"


def test_grown_cluster(site: Site) -> None:
    with hit(site, "grown-cluster", *range(MEMBERS)):
        tended(site, lambda: [*roles(site).values()] == ["voter"] * (MEMBERS + 1), "a sixth voter")
        assert MEMBERS in site.addresses()
    assert MEMBERS not in site.addresses()
    tended(site, lambda: not site.changing, "the node has left")
    assert [*roles(site)] == [*range(MEMBERS)]


# Releases, and nodes that were away.


def test_other_release(site: Site) -> None:
    def version() -> str:
        seen = site.probe(1)
        return seen["version"] if seen and seen["ready"] else ""

    with hit(site, "other-release", 1):
        wait_until(lambda: version() == "0.1.0", "the released version serves", PATIENCE_S)
    wait_until(lambda: version() not in ("", "0.1.0"), "this version serves", PATIENCE_S)


def test_changed_retention(site: Site) -> None:
    """A cluster that can go back to the released version has no rules, and a new one does. With this seed the
    fault sets one.
    """
    with pytest.raises(Unavailable, match="no rules"), hit(site, "changed-retention", 0):
        pass
    with Site(is_new=True) as new:

        def has_rule() -> bool:
            with contextlib.suppress(Unavailable, Unknown), hit(new, "changed-retention", 0, seed=2):
                return bool(new.request(0, "GET", "/retention").json.get("rules"))
            return False

        wait_until(has_rule, "a rule", PATIENCE_S)
        assert new.rules_ordered > 0


def consensus_of(site: Site, node: int) -> dict[str, Any]:
    """Returns the status of the node's consensus process. A busy machine may have to be asked several times."""
    found: dict[str, Any] = {}

    def answers() -> bool:
        found.update((site.probe(node) or {}).get("consensus") or {})
        return bool(found)

    wait_until(answers, f"node{node} tells its status", PATIENCE_S)
    return found


def test_left_behind(site: Site) -> None:
    """The node stays down until the logs are cut. One that returns sooner catches up without a snapshot."""
    node = (site.leader() + 1) % MEMBERS
    others = site.members - {node}
    site.kill(node)
    lacking = 1 + max(consensus_of(site, other)["last_index"] for other in others)

    def is_dropped() -> bool:
        return all(consensus_of(site, other)["log_base_index"] >= lacking for other in others)

    def is_brought() -> bool:
        return bool(consensus_of(site, node)["counters"]["snapshots_received_total"])

    with hit(site, "left-behind", node):
        wait_until(is_dropped, "the others have dropped what the node lacks", PATIENCE_S)
    wait_until(is_brought, "the node is brought a snapshot", PATIENCE_S)
