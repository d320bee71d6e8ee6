"""The core workloads of YCSB, the Yahoo! Cloud Serving Benchmark: what is done how often, and to which record.

Records are numbered from 0. Pure: nothing here knows a clock or a cluster. `vaultdb bench` and `make bench` both draw
from it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import accumulate
from random import Random
from typing import NamedTuple

READ, UPDATE, INSERT, SCAN, MODIFY = "read", "update", "insert", "scan", "modify"
"""MODIFY reads a record and then writes it."""
SCANNED_MAX = 100
"""Records of one scan; as many as that, or fewer, are equally likely."""


class YcsbWorkload(NamedTuple):
    shares: dict[str, float]
    """Of the operations, by kind."""
    prefers_newest: bool = False


WORKLOADS = {
    "A": YcsbWorkload({READ: 0.5, UPDATE: 0.5}),
    "B": YcsbWorkload({READ: 0.95, UPDATE: 0.05}),
    "C": YcsbWorkload({READ: 1.0}),
    "D": YcsbWorkload({READ: 0.95, INSERT: 0.05}, prefers_newest=True),
    "E": YcsbWorkload({SCAN: 0.95, INSERT: 0.05}),
    "F": YcsbWorkload({READ: 0.5, MODIFY: 0.5}),
}
DISTRIBUTIONS = ("zipfian", "uniform")

_SKEW = 0.99
_POWER = 1 / (1 - _SKEW)
_ZETA_OF_TWO = 1 + 0.5**_SKEW
_RANKS, _RANKS_ZETA = 10_000_000_000, 26.46902820178302
"""Many more than there are records, so that each record has some."""


class Zipfian:
    """Ranks from 0, of which each is drawn in proportion to 1 / (rank + 1) ** 0.99: "Quickly Generating Billion-Record
    Synthetic Databases", Gray et al., 1994.
    """

    def __init__(self, random: Random, ranks: int, zeta: float = 0.0) -> None:
        """`zeta`: the sum of all 1 / (rank + 1) ** 0.99, where it is known."""
        self._random = random
        self._ranks = ranks if zeta else 0
        self._zeta = zeta
        self.grow(ranks)

    def grow(self, ranks: int) -> None:
        """From now on there are so many."""
        for rank in range(self._ranks + 1, ranks + 1):
            self._zeta += rank**-_SKEW
        self._ranks = ranks
        if ranks > 2:  # else no draw uses it
            self._eta = (1 - (2 / ranks) ** (1 - _SKEW)) / (1 - _ZETA_OF_TWO / self._zeta)

    def draw(self) -> int:
        share = self._random.random()
        if share * self._zeta < _ZETA_OF_TWO:
            return int(share * self._zeta >= 1)
        return int(self._ranks * (self._eta * share - self._eta + 1) ** _POWER)


def scrambled(number: int) -> int:
    """The FNV-1a hash of 64 bits that YCSB takes, so that neighbours are not equally popular."""
    found = 0xCBF29CE484222325
    for byte in number.to_bytes(8, "little"):
        found = (found ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return found


def record_chooser(workload: YcsbWorkload, distribution: str, random: Random) -> Callable[[int], int]:
    """Chooses one of so many records, which may become more. A workload that prefers the newest does so whatever the
    distribution.
    """
    if workload.prefers_newest:
        newest = Zipfian(random, 1)

        def choose(records: int) -> int:
            newest.grow(records)
            return records - 1 - newest.draw()

        return choose
    if distribution == "uniform":
        return random.randrange
    popular = Zipfian(random, _RANKS, _RANKS_ZETA)
    return lambda records: scrambled(popular.draw()) % records


def operation_kinds(workload: YcsbWorkload, random: Random) -> Iterator[str]:
    """The kinds of operations to carry out, one after another, without end."""
    names, bounds = list(workload.shares), list(accumulate(workload.shares.values()))
    while True:
        yield from random.choices(names, cum_weights=bounds, k=100)
