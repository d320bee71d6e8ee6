"""The variant of a chaos run in which the members are at three distant sites, and some values are large."""

from __future__ import annotations

import contextlib
import itertools
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from bench.chaos.cluster import OperatedCluster
from bench.harness.wire import WORST_VOTER_LINK, Distance
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import KIB

_SITES = 3
"""Machine i is at site i modulo this. No site has a majority of the initial members."""
_LARGE_BYTES = (200 * KIB, 1_000 * KIB)
_PAUSE_S = 8.0
"""The pause between two large writes, each of which occupies the leader's links for up to three seconds."""


@contextlib.contextmanager
def separate_sites(cluster: OperatedCluster) -> Iterator[None]:
    """Put the worst supported link between the sites. The clients stay near all of them.

    The distance ends with the faults, because the final checks commit more data than such a link carries in time.
    """
    pairs = [(a, b) for a, b in itertools.combinations(range(cluster.nodes), 2) if a % _SITES != b % _SITES]
    cluster.network.separate(WORST_VOTER_LINK, *pairs)
    yield
    cluster.network.separate(Distance(0), *pairs)


@contextlib.contextmanager
def large_writes(cluster: OperatedCluster, seed: int, key: str, problems: list[str]) -> Iterator[None]:
    """Keep writing large values to `key` through random members. If none succeeds, add a message to `problems`."""
    rng, is_over = random.Random(seed), threading.Event()

    def write() -> int:
        acknowledged = 0
        while not is_over.wait(_PAUSE_S if acknowledged else 1.0):
            node, value = rng.choice(sorted(cluster.members)), rng.randbytes(rng.randint(*_LARGE_BYTES) // 2).hex()
            with contextlib.suppress(Unavailable, Unknown):
                acknowledged += cluster.put(node, key, value).status == 200
        return acknowledged

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write)
        try:
            yield
        finally:
            is_over.set()
        if not writer.result():
            problems.append("void: no large write succeeded")
