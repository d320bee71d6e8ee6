"""Faults that drop packets between members. Clients still reach every member."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, TWO, Scene, fault
from bench.chaos.target import Target
from bench.harness.partition import Link


@fault(LEADER, FOLLOWER, TWO, lasts_s=(0.5, 10.0))
def cut_off(scene: Scene) -> Iterator[str]:
    """Cuts members off from all others. Two members that are cut off together still reach each other."""
    with _cut(scene.site, _between(scene.nodes, scene.others)):
        yield "no packets from and to the others"


@fault(LEADER, FOLLOWER, TWO, lasts_s=(0.5, 10.0))
def one_way(scene: Scene) -> Iterator[str]:
    links = [link for link in _between(scene.nodes, scene.others) if link[0] in scene.nodes]
    what = "no packets to the others"
    if scene.rng.random() < 0.5:
        links, what = [(dst, src) for src, dst in links], "no packets from the others"
    with _cut(scene.site, links):
        yield what


@fault(TWO, lasts_s=(0.5, 10.0))
def bridge(scene: Scene) -> Iterator[str]:
    """Splits the cluster into two halves. Only one member reaches both."""
    middle = scene.rng.choice(scene.others)
    half = [node for node in scene.others if node != middle]
    with _cut(scene.site, _between(scene.nodes, half)):
        yield f"no packets from and to the others but node{middle}"


@fault(LEADER, FOLLOWER, TWO, ALL, lasts_s=(1.0, 10.0), takes_out=False)
def lost_packets(scene: Scene) -> Iterator[str]:
    percent = scene.rng.choice((2, 10, 30))
    links = {link for node in scene.nodes for link in _between([node], scene.site.members - {node})}
    with _cut(scene.site, sorted(links), percent):
        yield f"{percent} % of the packets from and to other members lost"


@contextmanager
def _cut(site: Target, links: list[Link], percent: int = 100) -> Iterator[None]:
    machines = [(site.machine_of(src), site.machine_of(dst)) for src, dst in links]
    if machines:
        site.network.cut(*machines, percent=percent)
    yield
    if machines:
        site.network.heal(*machines, percent=percent)


def _between(one_side: Iterable[int], other_side: Iterable[int]) -> list[Link]:
    """Returns all links between the two sides, in both directions."""
    return [link for a, b in itertools.product(one_side, other_side) for link in ((a, b), (b, a))]
