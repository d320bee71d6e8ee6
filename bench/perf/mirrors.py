"""Measures how well mirrors keep their bound under a feed of quotes, and how soon they have each quote.

    python -m bench mirrors [--rounds 5] [--seconds 10] [--rate 2000] [--symbols 5000] [--mirrors 4] [--bound-ms 100]

One AsyncClient puts the quotes at a fixed rate on five nodes. Each mirror runs in its own process, which reads a random
symbol 500 times a second. Every accepted read is checked against the writer's acknowledgements: its age is the time
since the first acknowledgement of a write that it lacks. The run fails if that age ever exceeds the bound.

A mirror may have a quote before the writer has its acknowledgement. That counts as a delay of 0.

Each figure is the median of the rounds, but the maximum staleness and the reads that exceed the bound cover all rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import multiprocessing
import random
import select
import statistics
import sys
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from itertools import accumulate
from multiprocessing.connection import Connection
from typing import NamedTuple

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.harness.results import percentile, plain_parser
from bench.load.paced import schedule
from vaultdb import AsyncClient, Client
from vaultdb.errors import TooStale
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

COLUMNS = (
    "quotes/s",
    "mirrors",
    "staleness bound (ms)",
    "reads",
    "reads refused",
    "reads exceeding the bound",
    "maximum staleness (ms)",
    "delay after acknowledgement (ms)",
)
_NODES = 5
_PREFIX = "quotes/"
_VALUE_BYTES = 100
_READ_PAUSE_MS = 2


class Quote(NamedTuple):
    """An acknowledged write of a price quote. `symbol` identifies the key, and `number`, the quote's sequence number,
    is the value that was written.
    """

    number: int
    symbol: int
    revision: int
    acknowledged_ns: int


class MirrorRead(NamedTuple):
    """A successful read of a mirror: when it began, which key (`symbol`) it read, the sequence number of the quote that
    it returned, and the mirror's revision.
    """

    at_ns: int
    symbol: int
    number: int
    revision: int


class MirrorLog(NamedTuple):
    reads: list[MirrorRead]
    refused: int
    applied_ns: dict[int, int]
    """When the mirror applied each revision."""


class MirrorRound(NamedTuple):
    """The figures of all mirrors in one round."""

    quotes_per_s: float
    reads: float
    refused_share: float
    too_old: float
    """The number of accepted reads that exceeded the bound."""
    age_ms_max: float
    delay_p50_ms: float
    delay_p99_ms: float


class FirstAcknowledged:
    """Finds the earliest acknowledgement among the writes that come after a given one."""

    def __init__(self, writes: Iterable[tuple[int, int]]) -> None:
        """Each write is given as its position in the order of writes, and the time of its acknowledgement."""
        ordered = sorted(writes)
        self._positions = [position for position, _ in ordered]
        self._earliest_ns = [*accumulate((at_ns for _, at_ns in reversed(ordered)), min)][::-1]

    def age_ns(self, position: int, at_ns: int) -> int:
        """Return how stale a state is at the time `at_ns` if it contains the writes up to `position`. That is the time
        since the first acknowledgement of a later write, or 0 if none had been acknowledged yet.
        """
        index = bisect_right(self._positions, position)
        return max(at_ns - self._earliest_ns[index], 0) if index < len(self._positions) else 0


def ages_ms(quotes: Sequence[Quote], reads: Iterable[MirrorRead]) -> list[float]:
    """Return the staleness of each read in ms: the time since the first acknowledgement of a write that the read
    missed. It is computed both from the mirror's revision and from the returned value, and the larger result counts.
    """
    by_revision = FirstAcknowledged((quote.revision, quote.acknowledged_ns) for quote in quotes)
    of_symbol = defaultdict(list)
    for quote in quotes:
        of_symbol[quote.symbol].append((quote.number, quote.acknowledged_ns))
    by_symbol = defaultdict(lambda: FirstAcknowledged(()), {s: FirstAcknowledged(w) for s, w in of_symbol.items()})
    return [
        max(by_revision.age_ns(revision, at_ns), by_symbol[symbol].age_ns(number, at_ns)) / NS_PER_MS
        for at_ns, symbol, number, revision in reads
    ]


def _key(symbol: int) -> str:
    return f"{_PREFIX}{symbol}"


def _value(number: int) -> bytes:
    return b"%0*d" % (_VALUE_BYTES, number)


async def _feed(nodes: str, options: argparse.Namespace) -> list[Quote]:
    """Put quotes at the given rate, without waiting for one before sending the next."""
    quotes: list[Quote] = []
    generator = random.Random(1)

    async def put(number: int, symbol: int) -> None:
        revision = await client.put(_key(symbol), _value(number))
        quotes.append(Quote(number, symbol, revision, monotonic_ns()))

    async with AsyncClient(nodes) as client, asyncio.TaskGroup() as puts:
        async for number, _ in schedule(options.rate, options.seconds):
            puts.create_task(put(number + 1, generator.randrange(options.symbols)))
    return quotes


def _read(nodes: str, options: argparse.Namespace, parent: Connection) -> None:
    """Read random keys from a mirror until the parent process sends the final revision. Then wait for the mirror to
    reach that revision, and send the parent a MirrorLog of the reads.
    """
    reads: list[MirrorRead] = []
    applied_ns: dict[int, int] = {}
    refused = 0
    with Client(nodes).mirror(
        _PREFIX,
        on_change=lambda event: applied_ns.setdefault(event.revision, monotonic_ns()),
        max_staleness_s=options.bound_ms / 1000,
    ) as mirror:
        parent.send(None)
        parent.recv()
        while not select.select([parent], [], [], _READ_PAUSE_MS / 1000)[0]:  # cheaper than `parent.poll`
            symbol, at_ns = random.randrange(options.symbols), monotonic_ns()
            try:
                reads.append(MirrorRead(at_ns, symbol, int(mirror[_key(symbol)]), mirror.revision))
            except TooStale:
                refused += 1
        mirror.wait(parent.recv())
    parent.send(MirrorLog(reads, refused, applied_ns.copy()))


def measure(nodes: str, options: argparse.Namespace) -> tuple[list[Quote], list[MirrorLog], float]:
    """Run the feed and the mirrors, and return their records and the seconds that the feed took."""
    with Client(nodes) as client:
        for first in range(0, options.symbols, 1_000):
            client.put_many({_key(symbol): _value(0) for symbol in range(options.symbols)[first : first + 1_000]})
    spawn = multiprocessing.get_context("spawn")
    with ExitStack() as stack:
        readers = []
        for _ in range(options.mirrors):
            near, far = spawn.Pipe()
            process = spawn.Process(target=_read, args=(nodes, options, far), daemon=True)
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            far.close()
            readers.append(near)
        for reader in readers:
            reader.recv()
        for reader in readers:
            reader.send(None)
        gc.disable()  # a collection of the recorded quotes would stop the feed, which would then send a burst
        stack.callback(gc.enable)
        start_ns = monotonic_ns()
        quotes = asyncio.run(_feed(nodes, options))
        seconds = (monotonic_ns() - start_ns) / NS_PER_S
        for reader in readers:
            reader.send(max(quote.revision for quote in quotes))
        return quotes, [reader.recv() for reader in readers], seconds


def evaluate(quotes: Sequence[Quote], logs: Sequence[MirrorLog], seconds: float, bound_ms: int) -> MirrorRound:
    ages = ages_ms(quotes, (read for log in logs for read in log.reads))
    refused = sum(log.refused for log in logs)
    delays_ms = [
        max(log.applied_ns[quote.revision] - quote.acknowledged_ns, 0) / NS_PER_MS
        for log in logs
        for quote in quotes
        if quote.revision in log.applied_ns  # a mirror that loads again skips revisions
    ]
    return MirrorRound(
        len(quotes) / seconds,
        len(ages) + refused,
        refused / max(len(ages) + refused, 1),
        sum(age > bound_ms for age in ages),
        max(ages, default=0),
        percentile(delays_ms, 0.5),
        percentile(delays_ms, 0.99),
    )


def cells(rounds: Sequence[MirrorRound], mirrors: int, bound_ms: int) -> list[object]:
    """Return the row of COLUMNS. The share of refused reads varies widely, so its range is shown too."""
    median = MirrorRound(*map(statistics.median, zip(*rounds, strict=True)))
    refused = [one.refused_share for one in rounds]
    return [
        f"{median.quotes_per_s:,.0f}",
        mirrors,
        bound_ms,
        f"{median.reads:,.0f}",
        f"{median.refused_share:.1%} ({min(refused):.1%} to {max(refused):.1%})",
        sum(one.too_old for one in rounds),
        f"{max(one.age_ms_max for one in rounds):.0f}",
        f"{median.delay_p50_ms:.1f} / {median.delay_p99_ms:.1f}",
    ]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=10.0, help="of each round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rate", type=int, default=2_000, help="quotes per second")
    parser.add_argument("--symbols", type=int, default=5_000)
    parser.add_argument("--mirrors", type=int, default=4)
    parser.add_argument("--bound-ms", type=int, default=100)
    options = parser.parse_args()
    if min(vars(options).values()) <= 0 or options.rate * options.seconds < 1:
        parser.error("all options must be above 0, and the run must be long enough for one quote")
    with LocalCluster(_NODES) as cluster:
        cluster.leader_of_all()
        nodes = ",".join(f"127.0.0.1:{cluster.base_port + node}" for node in range(_NODES))
        rounds = [evaluate(*measure(nodes, options), options.bound_ms) for _ in range(options.rounds)]
    print(tables.table(COLUMNS, [cells(rounds, options.mirrors, options.bound_ms)]))
    if too_old := sum(one.too_old for one in rounds):
        print(f"WRONG: {too_old:,} accepted reads were older than the bound", file=sys.stderr)
    return 1 if too_old else 0
