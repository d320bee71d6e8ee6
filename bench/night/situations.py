"""The troubles of a night, each with the words in which the operator must be told.

    @situation("a clock is 30 s off")
    def clock(site: Site) -> Iterator[Telling]:
        ...                             begin it
        yield Telling(3, "The clock of node3 is 30s ahead of")
        ...                             end it

The run goes on after `yield` once everybody says these words, or the time for that is over.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from bench.cluster import ROOT
from bench.faults import Injection
from bench.night.observers import ALL, MONITOR, WEBHOOK
from bench.night.site import Site
from vaultdb.clock import NS_PER_S, monotonic_ns, sleep_ms
from vaultdb.cluster.authority import Authority
from vaultdb.health.members import STARTS_MAX
from vaultdb.limits import KIB

FILLS = 4
"""The node whose disk is filling during the whole night. It is hardly restarted, since a node remembers only since its
start how its disk has filled.
"""
FULL_IN_S = 3.3 * 3600
_RESTARTED_S = 240
"""When the rolling restart is over at the latest, after which the node has to watch its disk anew."""
_NO_LEADER = ("There is no leader", "There is no quorum", "No node ")
_STARTED_S = 20
"""How soon everybody must say what only the start of a node brings to light."""
_DOWN_S = 5
"""It is right to say that a node is down if that lasts so long."""
_KILL_EVERY_MS = 20_000
_KILLS = 6


class Telling(NamedTuple):
    node: int
    """The node that is concerned."""
    words: str
    """A regular expression; empty: nobody may say anything for `within_s`."""
    by: Collection[str] = ALL
    within_s: float | None = None
    """When everybody must have said it; None: as soon as always."""
    since_ns: int | None = None
    """Since when it is so, by the monotonic clock; None: since now."""
    moves_leader: bool = False
    """Another node must lead soon."""


class Situation(NamedTuple):
    what: str
    happens: Callable[[Site], Iterator[Telling]]
    also: Collection[str]
    """Words that may be said too, since they are true."""
    never: Collection[str]
    """Words that nobody may say, nor write into a log."""


SITUATIONS: dict[str, Situation] = {}


def situation(
    what: str, *, also: Collection[str] = (), never: Collection[str] = ()
) -> Callable[[Callable[[Site], Iterator[Telling]]], Callable[[Site], Iterator[Telling]]]:
    def register(happens: Callable[[Site], Iterator[Telling]]) -> Callable[[Site], Iterator[Telling]]:
        SITUATIONS[happens.__name__.replace("_", "-")] = Situation(what, happens, also, (*never, *_NO_LEADER))
        return happens

    return register


def _slow_disk(site: Site, delay_ms: int, words: str) -> Iterator[Telling]:
    leader = site.leader()
    pids = site.pids(leader)
    with contextlib.ExitStack() as injections:
        for name in ("consensus", "storage"):
            fault = Injection(pids[name], "fsync,fdatasync", f"delay_enter={1000 * delay_ms}")
            injections.enter_context(fault)
        yield Telling(leader, f"[Tt]he disk of node{leader} takes {words} ms a sync", moves_leader=True)


@situation("an upgrade")
def upgrade(site: Site) -> Iterator[Telling]:
    """The site was founded with the released version."""
    for node in range(site.nodes):
        yield from _restarted(site, node, lambda node: site.install(node, ROOT))


@situation("nothing")
def quiet(site: Site) -> Iterator[Telling]:
    yield Telling(0, "", within_s=site.quiet_s)


@situation("a rolling restart")
def rolling_restart(site: Site) -> Iterator[Telling]:
    for node in range(site.nodes):
        yield from _restarted(site, node, lambda _node: None)


def _restarted(site: Site, node: int, change: Callable[[int], None]) -> Iterator[Telling]:
    """`change` is made while the node does not run."""
    begun_ns = monotonic_ns()
    site.terminate(node)
    change(node)
    site.run(node)
    site.wait_until_well(node)
    if monotonic_ns() - begun_ns > _DOWN_S * NS_PER_S:  # on a busy machine
        yield Telling(node, f"node{node} is down", by=())


@situation("the leader's disk takes 300 ms a sync")
def slow_disk(site: Site) -> Iterator[Telling]:
    yield from _slow_disk(site, 300, r"3\d\d")


@situation("the leader's disk takes 1 s a sync")
def very_slow_disk(site: Site) -> Iterator[Telling]:
    yield from _slow_disk(site, 1_000, r"1,?\d\d\d")


@situation("20 % of the packets of the leader's host are lost", also=("does not serve",))
def lost_packets(site: Site) -> Iterator[Telling]:
    leader = site.leader()
    links = [link for other in range(site.nodes + 1) if other != leader for link in ((leader, other), (other, leader))]
    site.network.cut(*links, percent=20)
    yield Telling(leader, rf"The link from node({leader} to node\d|\d to node{leader}) loses", moves_leader=True)
    site.network.heal(*links, percent=20)


@situation("the token of the monitor is revoked")
def no_token(site: Site) -> Iterator[Telling]:
    site.revoke_token()
    place = f"The monitor has no valid token.*{site.monitor_token}"
    yield Telling(0, place, by=(MONITOR, WEBHOOK))
    site.give_token()


@situation("a node is frozen", never=("another key",))
def frozen_node(site: Site) -> Iterator[Telling]:
    node = _follower(site)
    pids = site.pause(node)
    yield Telling(node, f"node{node} does not answer")
    site.resume(pids)


@situation("a node is killed every 20 s", also=("node. is down", "node. does not answer, although"))
def flapping(site: Site) -> Iterator[Telling]:
    node = _follower(site)
    for _ in range(_KILLS):
        site.kill(node)
        site.restart(node)
        starts = site.status(node)["starts"]
        if starts and starts["last_hour"] > STARTS_MAX:  # after a quiet hour, one more start is no finding
            yield Telling(node, rf"node{node} was started \d+ times in the last hour; last end: SIGKILL")
        sleep_ms(_KILL_EVERY_MS)
    site.restart_service(node)


@situation(
    "a log is damaged while another node is down",
    also=("node. is down", "Only 3 of 5 voters are up", "node. has lost data and is being rebuilt", "was (re)?started"),
)
def damaged_log(site: Site) -> Iterator[Telling]:
    """The node may be rebuilt by itself, and is as soon as the other one is back."""
    node = _follower(site)
    asked = (node + 1) % site.nodes
    other = next(other for other in range(site.nodes) if other not in (node, asked, site.leader(), FILLS))
    site.stop_service(other)
    site.stop_service(node)
    for path in (site.data_of(node) / "log").iterdir():
        path.write_bytes(b"damaged" * KIB)
    site.run(node, "--config", str(site.config_of(node)), "--id", str(node), "--set", "cluster.auto_rebuild=true")
    words = f"node{node} has lost data and is not rebuilt by itself.*: node{other} must be up"
    yield Telling(node, words, within_s=_STARTED_S)
    site.run(other)
    site.wait_until_well(node)


@situation("a certificate ends in 5 days")
def certificate_ends(site: Site) -> Iterator[Telling]:
    yield from _certificate(site, 5.01, "ends in 5 days")


@situation("a certificate has ended")
def certificate_ended(site: Site) -> Iterator[Telling]:
    yield from _certificate(site, -0.01, "has ended")


def _certificate(site: Site, days: float, words: str) -> Iterator[Telling]:
    node = _follower(site)
    files = [site.keys / f"node{node}.{kind}" for kind in ("crt", "key")]
    before = [file.read_bytes() for file in files]
    authority = Authority.read(site.keys / "ca.crt")
    authority.issue(files[0], files[1], f"node{node}", [site.host_of(node)], days=days)
    yield Telling(node, f"The certificate of node{node} {words}")
    for file, content in zip(files, before, strict=True):
        file.write_bytes(content)


@situation("a clock is 30 s ahead")
def clock(site: Site) -> Iterator[Telling]:
    node = _follower(site)
    site.clocks[node].set_ahead(30)
    yield Telling(node, rf"The clock of node{node} is (29|30|31)s ahead of")
    site.clocks[node].set_ahead(0)


@situation("a disk will be full in three hours")
def filling_disk(site: Site) -> Iterator[Telling]:
    """It has been filling since the run began: a forecast goes no further than 20 times as far as the node has watched
    its disk (vaultdb/api/machine.py).
    """
    words = f"The disk of node{FILLS} will be full in about 3 hours"
    yield Telling(FILLS, words, within_s=FULL_IN_S / 20 + _RESTARTED_S, since_ns=site.filling_since_ns)
    site.stop_filling()


def _follower(site: Site) -> int:
    leader = site.leader()
    return next(node for node in range(site.nodes) if node not in (leader, FILLS))
