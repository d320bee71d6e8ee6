"""Measures linearizable reads at nodes that hold read leases, and the pause of writes when such a node fails.

    python -m bench local-reads [--rounds 5] [--seconds 1] [--rows lone concurrent]

lone, concurrent    One or 32 HTTP connections read at a follower, while 100 other keys are written per second. The
                    baseline is the same load with stale reads, measured in turns.
killed-holder, frozen-holder
                    The longest time without an acknowledged write after the fault. Writes go to the other nodes, 200
                    per second, and all nodes get linearizable reads.
first-read          A follower's first linearizable read after 11 s without readers, while the leader gets 1,500
                    writes per second. The baseline is a second read of the same follower.
new-keys            Writes new keys, and reads five times as many at random on all nodes, in 64 pipelines of 16. The
                    baseline is the same reads again, when each node has read those keys before.

All rows use one cluster of five nodes. A ratio below 1 means slower than the baseline. The exit status is 0 only if
no request failed, no write was lost, and no checked read was stale or wrong.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

from bench.faults.leader_faults import killed
from bench.harness import tables
from bench.harness.cluster import QUICK_RESTARTS, LocalCluster, wait_until
from bench.harness.results import plain_parser
from bench.load.dialects import KEYS_PER_REQUEST, Dialect, HttpDialect, RespDialect, key_of, value_of
from bench.load.player import PlayResult, RequestTape, TapeRequest, compile_player
from bench.load.steady import Reader, Writer, lost_writes, running
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

COLUMNS = ("measurement", "median", "worst", "baseline", "ratio")
NODES = 5
_FOLLOWER_KEYS = 1_000
"""The number of keys that are read at the follower."""
_READS_PER_NEW_KEY = 5
_WRITES_BESIDE_READS_PER_S, _WRITES_IN_FAULTS_PER_S, _READS_IN_FAULTS_PER_S = 100, 200, 100
_WRITES_IN_QUIET_PER_S = 1_500
_QUIET_MS = 11_000
"""A follower begins to defer its work after 10 s without reads."""
_AFTER_FAULT_MS = 500
"""How long a fault is still observed after writes have resumed, in case they pause again."""


class Sample(NamedTuple):
    """The result of one repetition of a measurement, and the baseline that it is compared with, if it has one."""

    value: float
    baseline: float | None = None


class _UniqueWriter(Writer):
    """Writes values that no earlier round wrote to the same keys, so that a lost write or a stale read shows."""

    def _prepare(self, number: int) -> tuple[str, str, str]:
        return "PUT", f"write/{number}", str(monotonic_ns())


class LocalReadsBenchmark:
    """Measures reads under read leases on a running cluster. Each public method performs one repetition of one
    measurement, and leaves all nodes running.
    """

    def __init__(self, cluster: LocalCluster, player: Path, seconds: float, keys: int) -> None:
        """`seconds` is the length of a timed round, and `keys` is the number of keys that `new_keys` writes."""
        self._cluster = cluster
        self._player = player
        self._seconds = seconds
        self._keys = keys
        self._records = count()
        self._turns = count()
        self.faults: list[str] = []
        """A message for each request that failed, and for each broken guarantee."""
        self._follower_keys = self._unused_keys(_FOLLOWER_KEYS)
        self._write(self._follower_keys)
        warm_up = RequestTape(player, "redis", _reads(self._follower_keys, RespDialect()), connections=1, pipeline=64)
        for port in self._ports("native"):
            self._play(warm_up, [port])

    def lone(self) -> Sample:
        """Return the median latency of linearizable reads at a follower over one connection, with that of stale reads
        as the baseline.
        """
        return Sample(*(played.kinds[0].p50_ms for played in self._read_at_follower(1)))

    def concurrent(self) -> Sample:
        """Return the throughput of linearizable reads at a follower over 32 connections, with that of stale reads as
        the baseline.
        """
        return Sample(*(played.per_second for played in self._read_at_follower(32)))

    def first_read(self) -> Sample:
        """Return the mean latency of each follower's first read after a quiet spell, and of the read after it."""
        leader = self._cluster.leader_of_all()
        writes = [TapeRequest(0, HttpDialect().write([key])) for key in self._follower_keys]
        tape = RequestTape(self._player, "http", writes, connections=256, rate=_WRITES_IN_QUIET_PER_S)
        with ThreadPoolExecutor(1) as thread:
            writing = thread.submit(self._play, tape, [self._ports("http")[leader]], _QUIET_MS / 1000 + 1)
            sleep_ms(_QUIET_MS)
            times = [(self._read_ms(node), self._read_ms(node)) for node in range(NODES) if node != leader]
            writing.result()
        return Sample(*map(statistics.fmean, zip(*times, strict=True)))

    def _read_ms(self, node: int) -> float:
        key, begun_ns = self._follower_keys[0], monotonic_ns()
        if self._cluster.get(node, key) != value_of(key):
            self.faults.append(f"node{node} returned a wrong value")
        return (monotonic_ns() - begun_ns) / NS_PER_MS

    def new_keys(self) -> Sample:
        """Return the rate of the first reads after the keys were written, and of the same reads again."""
        keys = self._unused_keys(self._keys)
        reads = Random(0).choices(_reads(keys, RespDialect()), k=_READS_PER_NEW_KEY * len(keys))
        tape = RequestTape(self._player, "redis", reads, connections=64, pipeline=16)
        self._write(keys)
        return Sample(*(self._play(tape, self._ports("native")).per_second for _ in range(2)))

    def pause_of_writes(self, *, is_killed: bool) -> Sample:
        """Kill or freeze a follower while all followers hold leases, and return the longest pause."""
        cluster = self._cluster
        leader = cluster.leader_of_all()
        victim = (leader + 1) % NODES
        writer = _UniqueWriter(cluster, _WRITES_IN_FAULTS_PER_S, [node for node in range(NODES) if node != victim])
        reader = Reader(cluster, _READS_IN_FAULTS_PER_S, writer)
        with running(writer):
            writer.wait_for_success(0)  # until then, the reader would read a missing key
            with running(reader):
                for node in set(range(NODES)) - {leader}:
                    wait_until(partial(self._holds_lease, node), f"node{node} holds a read lease")
                fault = killed(cluster, victim) if is_killed else cluster.paused(victim)
                pause_ms = writer.gap_during(fault, _AFTER_FAULT_MS)
        counts = {
            "requests were given up": writer.given_up + reader.given_up,
            "reads were stale": reader.stale,
            "writes were lost": len(lost_writes(cluster, writer)),
        }
        self.faults += [f"{number} {what}" for what, number in counts.items() if number]
        return Sample(pause_ms)

    def _holds_lease(self, node: int) -> bool:
        consensus = self._cluster.status(node)["consensus"]
        return bool(consensus and consensus["read_lease"]["held"])

    def _read_at_follower(self, connections: int) -> list[PlayResult]:
        """Measure linearizable and stale reads, and return them in that order. They take turns to go first."""
        port = self._ports("http")[(self._cluster.leader_of_all() + 1) % NODES]
        levels, played = ("linearizable", "stale"), {}
        writer = Writer(self._cluster, _WRITES_BESIDE_READS_PER_S)
        with running(writer):
            for level in reversed(levels) if next(self._turns) % 2 else levels:
                reads = _reads(self._follower_keys, HttpDialect(level))
                tape = RequestTape(self._player, "http", reads, connections=connections)
                played[level] = self._play(tape, [port], self._seconds)
        if writer.given_up:
            self.faults.append(f"{writer.given_up} writes were given up")
        return [played[level] for level in levels]

    def _unused_keys(self, number: int) -> list[str]:
        return [key_of(next(self._records)) for _ in range(number)]

    def _write(self, keys: Sequence[str]) -> None:
        groups = [keys[at : at + KEYS_PER_REQUEST] for at in range(0, len(keys), KEYS_PER_REQUEST)]
        writes = [TapeRequest(0, RespDialect().write(group)) for group in groups]
        self._play(RequestTape(self._player, "redis", writes, connections=min(8, len(writes))), self._ports("native"))

    def _play(self, tape: RequestTape, ports: Sequence[int], seconds: float = 0.0) -> PlayResult:
        played = tape.play(ports, seconds)
        self.faults += played.faults
        return played

    def _ports(self, kind: str) -> list[int]:
        return [self._cluster.ports(node)[kind] for node in range(self._cluster.nodes)]


def _reads(keys: Sequence[str], dialect: Dialect) -> list[TapeRequest]:
    return [TapeRequest(0, dialect.read(key), dialect.expected(key)) for key in keys]


class Row(NamedTuple):
    """The definition of one row of the result table: its title, how it is measured, and how its values are
    formatted.
    """

    title: str
    measure: Callable[[LocalReadsBenchmark], Sample]
    template: str
    """The format of a value, with its unit."""
    worst: Callable[[Sequence[float]], float] = max

    def cells(self, samples: Sequence[Sample]) -> list[str]:
        values = [sample.value for sample in samples]
        cells = [self.title, *map(self.template.format, (statistics.median(values), self.worst(values)))]
        baselines = [sample.baseline for sample in samples if sample.baseline is not None]
        if not baselines:
            return [*cells, "–", "–"]
        baseline = statistics.median(baselines)
        quotient = statistics.median(values) / baseline
        return [*cells, self.template.format(baseline), f"{quotient if self.worst is min else 1 / quotient:.2f}"]


def _pause_row(fault: str, *, is_killed: bool = True) -> Row:
    measure = partial(LocalReadsBenchmark.pause_of_writes, is_killed=is_killed)
    return Row(f"Write pause when {fault}", measure, "{:,.0f} ms")


ROWS = {
    "lone": Row("Follower read latency, one connection", LocalReadsBenchmark.lone, "{:.3f} ms"),
    "concurrent": Row("Follower read throughput, 32 connections", LocalReadsBenchmark.concurrent, "{:,.0f}/s", min),
    "first-read": Row("First read at a follower that had no readers", LocalReadsBenchmark.first_read, "{:.1f} ms"),
    "killed-holder": _pause_row("a lease holder is killed"),
    "frozen-holder": _pause_row("a lease holder is frozen", is_killed=False),
    "new-keys": Row(
        "Read throughput for newly written keys, all nodes", LocalReadsBenchmark.new_keys, "{:,.0f}/s", min
    ),
}
"""The rows in the order in which they are measured. `new-keys` is last, because its data would slow restarts."""


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="of a round of lone and concurrent; default: 1")
    parser.add_argument("--keys", type=int, default=100_000, help="of a round of new-keys; default: 100,000")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS, help="default: all")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds <= 0 or arguments.keys < KEYS_PER_REQUEST:
        parser.error(f"--rounds and --seconds must be positive, and --keys must be at least {KEYS_PER_REQUEST}")
    with (
        tempfile.TemporaryDirectory(prefix="vdb") as directory,
        LocalCluster(NODES, settings=QUICK_RESTARTS) as cluster,
    ):
        bench = LocalReadsBenchmark(cluster, compile_player(Path(directory)), arguments.seconds, arguments.keys)
        print(tables.table(COLUMNS), flush=True)
        for name, row in ROWS.items():
            if name in arguments.rows:
                print(tables.row(row.cells([row.measure(bench) for _ in range(arguments.rounds)])), flush=True)
    for fault in bench.faults:
        print(f"WRONG: {fault}", file=sys.stderr)
    return 1 if bench.faults else 0
