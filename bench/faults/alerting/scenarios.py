"""Defines the fault scenarios, each with the message that the operator must get.

    @scenario("a clock is 30 s off")
    def clock(cluster: MonitoredCluster) -> Iterator[Expectation]:
        ...                             inject the fault
        yield Expectation(3, "The clock of node3 is 30s ahead of")
        ...                             undo it

A scenario resumes after `yield` once all observers report the message, or the time limit has passed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from bench.faults.alerting.cluster import MonitoredCluster
from bench.faults.alerting.observers import ALL, MONITOR, WEBHOOK
from bench.harness.cluster import ROOT
from bench.harness.strace import SyscallFault
from vaultdb.cluster.provisioning.authority import CertificateAuthority
from vaultdb.health.rules.members import STARTS_MAX
from vaultdb.limits import KIB
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms

FILLING_NODE = 4
"""The node whose disk fills up during the whole run. Scenarios avoid restarting this node, because a restart discards
the measurements from which it forecasts when its disk will be full.
"""
FULL_IN_S = 3.3 * 3600
_RESTARTED_S = 240
"""The extra time allowed for the forecast of a full disk. The rolling restart makes the node with the filling disk
discard its measurements, which delays the forecast.
"""
_NO_LEADER = ("There is no leader", "There is no quorum", "No node ")
_STARTED_S = 20
"""The time limit for reporting a fault that is only detected when a node starts."""
_DOWN_S = 5
"""The time for which a restarting node must be unavailable before a report that it is down no longer counts as a false
alarm.
"""
_KILL_EVERY_MS = 20_000
_KILLS = 6


class Expectation(NamedTuple):
    """A message that the health command, the monitor and the other `observers` must report while a fault lasts."""

    node: int
    """The affected node."""
    pattern: str
    """A regular expression for the message. If it is empty, nothing may be reported for `within_s`."""
    observers: Collection[str] = ALL
    within_s: float | None = None
    """The time within which the message must be reported everywhere, or None for the default."""
    since_ns: int | None = None
    """When the fault began, by the monotonic clock, or None for now."""
    moves_leader: bool = False
    """Whether another node must become leader within the time limit."""


class Scenario(NamedTuple):
    """A fault to inject, with the messages that are allowed and forbidden while it lasts."""

    what: str
    run: Callable[[MonitoredCluster], Iterator[Expectation]]
    allowed: Collection[str]
    """Patterns of further messages that are correct in this scenario."""
    forbidden: Collection[str]
    """Patterns of messages that must be neither reported nor logged."""


SCENARIOS: dict[str, Scenario] = {}


def scenario(
    what: str, *, allowed: Collection[str] = (), forbidden: Collection[str] = ()
) -> Callable[
    [Callable[[MonitoredCluster], Iterator[Expectation]]], Callable[[MonitoredCluster], Iterator[Expectation]]
]:
    def register(
        run: Callable[[MonitoredCluster], Iterator[Expectation]],
    ) -> Callable[[MonitoredCluster], Iterator[Expectation]]:
        SCENARIOS[run.__name__.replace("_", "-")] = Scenario(what, run, allowed, (*forbidden, *_NO_LEADER))
        return run

    return register


def _slow_disk(cluster: MonitoredCluster, delay_ms: int, pattern: str) -> Iterator[Expectation]:
    leader = cluster.leader()
    pids = cluster.pids(leader)
    with contextlib.ExitStack() as injections:
        for name in ("consensus", "storage"):
            fault = SyscallFault(pids[name], "fsync,fdatasync", f"delay_enter={1000 * delay_ms}")
            injections.enter_context(fault)
        yield Expectation(leader, f"[Tt]he disk of node{leader} takes {pattern} ms per sync", moves_leader=True)


@scenario("A rolling upgrade")
def upgrade(cluster: MonitoredCluster) -> Iterator[Expectation]:
    """Upgrade one node after another from the released version, with which the cluster was started."""
    for node in range(cluster.nodes):
        yield from _restarted(cluster, node, lambda node: cluster.install(node, ROOT))


@scenario("Normal load")
def quiet(cluster: MonitoredCluster) -> Iterator[Expectation]:
    yield Expectation(0, "", within_s=cluster.quiet_s)


@scenario("A rolling restart")
def rolling_restart(cluster: MonitoredCluster) -> Iterator[Expectation]:
    for node in range(cluster.nodes):
        yield from _restarted(cluster, node, lambda _node: None)


def _restarted(cluster: MonitoredCluster, node: int, change: Callable[[int], None]) -> Iterator[Expectation]:
    """Stop the node, call `change`, and start the node again."""
    begun_ns = monotonic_ns()
    cluster.terminate(node)
    change(node)
    cluster.run(node)
    cluster.wait_until_healthy(node)
    if monotonic_ns() - begun_ns > _DOWN_S * NS_PER_S:  # on a busy machine
        yield Expectation(node, f"node{node} is down", observers=())


@scenario("The leader's syncs take 300 ms")
def slow_disk(cluster: MonitoredCluster) -> Iterator[Expectation]:
    yield from _slow_disk(cluster, 300, r"3\d\d")


@scenario("The leader's syncs take 1 s")
def very_slow_disk(cluster: MonitoredCluster) -> Iterator[Expectation]:
    yield from _slow_disk(cluster, 1_000, r"1,?\d\d\d")


@scenario("The leader loses 20% of its packets", allowed=("is not serving", "no working link"))
def lost_packets(cluster: MonitoredCluster) -> Iterator[Expectation]:
    leader = cluster.leader()
    links = [
        link for other in range(cluster.nodes + 1) if other != leader for link in ((leader, other), (other, leader))
    ]
    cluster.network.cut(*links, percent=20)
    yield Expectation(leader, rf"The link from node({leader} to node\d|\d to node{leader}) loses", moves_leader=True)
    cluster.network.heal(*links, percent=20)


@scenario("The monitor's token is revoked")
def no_token(cluster: MonitoredCluster) -> Iterator[Expectation]:
    cluster.revoke_token()
    place = f"The monitor has no valid token.*{cluster.monitor_token}"
    yield Expectation(0, place, observers=(MONITOR, WEBHOOK))
    cluster.give_token()


@scenario("A node is frozen", forbidden=("its key differs",))
def frozen_node(cluster: MonitoredCluster) -> Iterator[Expectation]:
    node = _follower(cluster)
    pids = cluster.pause(node)
    yield Expectation(node, f"node{node} is not responding")
    cluster.resume(pids)


@scenario("A node is killed every 20 s", allowed=("node. is down", "node. is not responding, although"))
def flapping(cluster: MonitoredCluster) -> Iterator[Expectation]:
    node = _follower(cluster)
    for _ in range(_KILLS):
        cluster.kill(node)
        cluster.restart(node)
        starts = cluster.status(node)["starts"]
        if starts and starts["last_hour"] > STARTS_MAX:  # after a quiet hour, a single restart is not reported
            yield Expectation(node, rf"node{node} was started \d+ times in the last hour; last exit: SIGKILL")
        sleep_ms(_KILL_EVERY_MS)
    cluster.restart_service(node)


@scenario(
    "A log is damaged while another node is down",
    allowed=(
        "node. is down",
        "Only 3 of 5 voters are up",
        "node. has lost data and is being rebuilt",
        "was (re)?started",
    ),
)
def damaged_log(cluster: MonitoredCluster) -> Iterator[Expectation]:
    """Damage the log of a node. Its automatic rebuild must wait until another node, which is down, is back."""
    node = _follower(cluster)
    queried = (node + 1) % cluster.nodes
    other = next(
        other for other in range(cluster.nodes) if other not in (node, queried, cluster.leader(), FILLING_NODE)
    )
    cluster.stop_service(other)
    cluster.stop_service(node)
    for path in (cluster.data_of(node) / "log").iterdir():
        path.write_bytes(b"damaged" * KIB)
    cluster.run(node, "--config", str(cluster.config_of(node)), "--id", str(node), "--set", "cluster.auto_rebuild=true")
    pattern = f"node{node} has lost data and is not being rebuilt automatically.*: node{other} must be up"
    yield Expectation(node, pattern, within_s=_STARTED_S)
    cluster.run(other)
    cluster.wait_until_healthy(node)


@scenario("A certificate expires in 5 days")
def certificate_ends(cluster: MonitoredCluster) -> Iterator[Expectation]:
    yield from _certificate(cluster, 5.01, "expires in 5 days")


@scenario("A certificate has expired")
def certificate_ended(cluster: MonitoredCluster) -> Iterator[Expectation]:
    yield from _certificate(cluster, -0.01, "has expired")


def _certificate(cluster: MonitoredCluster, days: float, pattern: str) -> Iterator[Expectation]:
    node = _follower(cluster)
    files = [cluster.keys / f"node{node}.{kind}" for kind in ("crt", "key")]
    before = [file.read_bytes() for file in files]
    authority = CertificateAuthority.read(cluster.keys / "ca.crt")
    authority.issue(files[0], files[1], f"node{node}", [cluster.host_of(node)], days=days)
    yield Expectation(node, f"The certificate of node{node} {pattern}")
    for file, content in zip(files, before, strict=True):
        file.write_bytes(content)


@scenario("A clock is 30 s ahead")
def clock(cluster: MonitoredCluster) -> Iterator[Expectation]:
    node = _follower(cluster)
    cluster.clocks[node].set_ahead(30)
    yield Expectation(node, rf"The clock of node{node} is (29|30|31)s ahead of")
    cluster.clocks[node].set_ahead(0)


@scenario("A disk will be full in 3 hours")
def filling_disk(cluster: MonitoredCluster) -> Iterator[Expectation]:
    """Expect a forecast for the disk that has been filling since the run began.

    This comes last, because a node forecasts at most 20 times as far ahead as it has observed its disk.
    """
    pattern = f"The disk of node{FILLING_NODE} will be full in about 3 hours"
    yield Expectation(FILLING_NODE, pattern, within_s=FULL_IN_S / 20 + _RESTARTED_S, since_ns=cluster.filling_since_ns)
    cluster.stop_filling()


def _follower(cluster: MonitoredCluster) -> int:
    leader = cluster.leader()
    return next(node for node in range(cluster.nodes) if node not in (leader, FILLING_NODE))
