"""The core workloads of YCSB, the Yahoo! Cloud Serving Benchmark: the mix of operations, and the choice of records.

Records are numbered from 0. This module does no I/O. Both `vaultdb bench` and `make bench` use it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import accumulate
from random import Random
from typing import NamedTuple

READ, UPDATE, INSERT, SCAN, MODIFY = "read", "update", "insert", "scan", "modify"
"""The kinds of operations. MODIFY reads a record and then writes it."""
SCANNED_MAX = 100
"""The maximum number of records in a scan. All lengths up to it are equally likely."""


class YcsbWorkload(NamedTuple):
    shares: dict[str, float]
    """The share of each kind of operation."""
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
"""`_RANKS` is the number of popularity ranks, and `_RANKS_ZETA` is the precomputed sum of their Zipfian weights.

A record is chosen by drawing a rank and hashing it. There are far more ranks than records, so that every record can be
chosen.
"""


class Zipfian:
    """Draws ranks from 0 on, each with a probability proportional to 1 / (rank + 1) ** 0.99. See "Quickly Generating
    Billion-Record Synthetic Databases", Gray et al., 1994.
    """

    def __init__(self, random: Random, ranks: int, zeta: float = 0.0) -> None:
        """`zeta` is the sum of 1 / (rank + 1) ** 0.99 over all ranks. If it is 0, it is computed."""
        self._random = random
        self._ranks = ranks if zeta else 0
        self._zeta = zeta
        self.grow(ranks)

    def grow(self, ranks: int) -> None:
        """Increase the number of ranks to `ranks`."""
        for rank in range(self._ranks + 1, ranks + 1):
            self._zeta += rank**-_SKEW
        self._ranks = ranks
        if ranks > 2:  # with fewer ranks, `draw` does not use eta
            self._eta = (1 - (2 / ranks) ** (1 - _SKEW)) / (1 - _ZETA_OF_TWO / self._zeta)

    def draw(self) -> int:
        share = self._random.random()
        if share * self._zeta < _ZETA_OF_TWO:
            return int(share * self._zeta >= 1)
        return int(self._ranks * (self._eta * share - self._eta + 1) ** _POWER)


def scrambled(number: int) -> int:
    """Return the 64-bit FNV-1a hash of a number. YCSB uses it to scatter the popular records over the key space."""
    found = 0xCBF29CE484222325
    for byte in number.to_bytes(8, "little"):
        found = (found ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return found


def record_chooser(workload: YcsbWorkload, distribution: str, random: Random) -> Callable[[int], int]:
    """Return a function that picks a record, given the current number of records. A workload that prefers the newest
    records ignores `distribution`.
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
    """Yield an endless random sequence of operation kinds, in the workload's proportions."""
    names, bounds = list(workload.shares), list(accumulate(workload.shares.values()))
    while True:
        yield from random.choices(names, cum_weights=bounds, k=100)
