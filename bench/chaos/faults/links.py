"""Faults that drop packets between members. Clients still reach every member."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, TWO, FaultScope, fault
from bench.chaos.target import FaultableCluster
from bench.harness.partition import Link


@fault(LEADER, FOLLOWER, TWO, lasts_s=(0.5, 10.0))
def cut_off(scope: FaultScope) -> Iterator[str]:
    """Cuts members off from all others. Two members that are cut off together still reach each other."""
    with _cut(scope.cluster, _between(scope.nodes, scope.others)):
        yield "no packets from and to the others"


@fault(LEADER, FOLLOWER, TWO, lasts_s=(0.5, 10.0))
def one_way(scope: FaultScope) -> Iterator[str]:
    links = [link for link in _between(scope.nodes, scope.others) if link[0] in scope.nodes]
    description = "no packets to the others"
    if scope.rng.random() < 0.5:
        links, description = [(dst, src) for src, dst in links], "no packets from the others"
    with _cut(scope.cluster, links):
        yield description


@fault(TWO, lasts_s=(0.5, 10.0))
def bridge(scope: FaultScope) -> Iterator[str]:
    """Splits the cluster into two halves that cannot reach each other, except for one member that still reaches
    both.
    """
    middle = scope.rng.choice(scope.others)
    half = [node for node in scope.others if node != middle]
    with _cut(scope.cluster, _between(scope.nodes, half)):
        yield f"no packets from and to the others but node{middle}"


@fault(LEADER, FOLLOWER, TWO, ALL, lasts_s=(1.0, 10.0), disables_nodes=False, may_stall_nodes=True)
def lost_packets(scope: FaultScope) -> Iterator[str]:
    percent = scope.rng.choice((2, 10, 30))
    links = {link for node in scope.nodes for link in _between([node], scope.cluster.members - {node})}
    with _cut(scope.cluster, sorted(links), percent):
        yield f"{percent} % of the packets from and to other members lost"


@contextmanager
def _cut(cluster: FaultableCluster, links: list[Link], percent: int = 100) -> Iterator[None]:
    machines = [(cluster.machine_of(src), cluster.machine_of(dst)) for src, dst in links]
    if machines:
        cluster.network.cut(*machines, percent=percent)
    yield
    if machines:
        cluster.network.heal(*machines, percent=percent)


def _between(one_side: Iterable[int], other_side: Iterable[int]) -> list[Link]:
    """Returns all links between the two sides, in both directions."""
    return [link for a, b in itertools.product(one_side, other_side) for link in ((a, b), (b, a))]
