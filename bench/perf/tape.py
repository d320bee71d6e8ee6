"""Checks a tape through kills of leaders and consumers, and compares the cost of appends with that of puts.

    python -m bench tape [--trades 100000] [--writers 8] [--kills 10] [--rounds 15] [--parts kills rates reads]

kills   Writer processes append trades, and a consumer sums them, with a second one on standby. The trades are divided
        into --kills rounds. In the middle of each, the leader and the active consumer are killed. Every number must be
        returned once and hold the trade that got it, and the consumer's sums must be exact.
rates   Appends to one tape at full speed, and puts of different keys with the same length, measured in turns.
reads   YCSB C on all nodes beside 200 appends a second, and beside 200 such puts, measured in turns.

All parts use one cluster of five nodes. A ratio is the quotient of the two medians shown. The exit status is 0 only if
no request failed and the tape is correct.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import logging
import multiprocessing
import os
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from itertools import count
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import TypeVar

from bench.harness import tables
from bench.harness.cluster import QUICK_RESTARTS, TIMEOUT_MS, LocalCluster, kill_now, wait_until
from bench.load.dialects import (
    KEYS_PER_REQUEST,
    HttpDialect,
    RespDialect,
    http_request,
    key_of,
    redis_command,
    requests,
)
from bench.load.player import RequestTape, TapeRequest, compile_player
from bench.perf.ycsb.main import operations
from bench.perf.ycsb.rows import HTTP, REDIS_PIPELINED, ClientSetup, YcsbRow
from vaultdb import AsyncClient, Client
from vaultdb.client import TEXT, Key
from vaultdb.errors import Lost, Unavailable, Undecided
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

COLUMNS = ("measurement", "appends", "puts", "ratio")
NODES = 5
TRADES = "trades/"
POSITION, CONSUMED = "sums/position", "sums/trades"
_PARTS = ("kills", "rates", "reads")
_CALLS_PER_WRITER, _CALLS_AT_FULL_SPEED = 16, 64
_CONSUMER_TTL_S = 2.0
_WRITES_BESIDE_READS_PER_S = 200
_VALUE = "x" * 100
_PUT_KEYS = 100_000
_SPAWN = multiprocessing.get_context("spawn")

T = TypeVar("T")
Row = Sequence[str]


# Kills.


def quantity_of(trade: int) -> int:
    """Return the signed quantity of the trade with this id."""
    return trade * 7_919 % 2_001 - 900


def _write(nodes: str, trades: range) -> dict[int, int]:
    """Append the id of each trade to the tape, and return a map from each id to the entry number that its append
    returned.
    """
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)  # it warns of every failover
    numbers: dict[int, int] = {}
    waiting = iter(trades)

    async def append(client: AsyncClient[str]) -> None:
        for trade in waiting:
            numbers[trade] = await client.append(TRADES, str(trade))

    async def run() -> None:
        async with AsyncClient(nodes, codec=TEXT, timeout_s=TIMEOUT_MS / 1000) as client:
            await asyncio.gather(*(append(client) for _ in range(_CALLS_PER_WRITER)))

    asyncio.run(run())
    return numbers


def _consume(nodes: str, parent: int) -> None:
    """Sum the trades until this process is killed, or its parent has ended."""
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)
    client = Client(nodes, codec=TEXT)
    while os.getppid() == parent:
        with (
            contextlib.suppress(Lost, Undecided, Unavailable),
            client.consume(TRADES, "position", ttl_s=_CONSUMER_TTL_S, owner=str(os.getpid())) as consumer,
        ):
            while entries := consumer.poll(100):
                quantity = sum(quantity_of(int(entry.value)) for entry in entries)
                consumer.commit(then=[Key(POSITION).increment(quantity), Key(CONSUMED).increment(len(entries))])


class _Consumers:
    """An active consumer and a standby, each in its own process."""

    def __init__(self, nodes: str, client: Client[str]) -> None:
        self._nodes = nodes
        self._client = client
        self._processes: dict[str | None, BaseProcess] = {}

    def start(self) -> None:
        """Start consumer processes until there are two, and wait until one of them is the active consumer."""
        while len(self._processes) < 2:
            process = _SPAWN.Process(target=_consume, args=(self._nodes, os.getpid()), daemon=True)
            process.start()
            self._processes[str(process.pid)] = process
        wait_until(self.active, "a consumer is active")

    def active(self) -> str | None:
        return next((one.owner for one in self._client.consumers(TRADES) if one.owner in self._processes), None)

    def kill(self, owner: str | None) -> bool:
        """Kill the consumer process whose owner name (its pid as a string) is `owner`, and return whether there was
        such a process.
        """
        if (process := self._processes.pop(owner, None)) is not None:
            process.kill()
            process.join()
        return process is not None

    def close(self) -> None:
        for owner in list(self._processes):
            self.kill(owner)


def tape_faults(numbers: Mapping[int, int], stored: Mapping[str, str], sums: Mapping[str, str]) -> list[str]:
    """Return a message for each way in which the tape or the consumer's results are wrong.

    `numbers` maps each trade to the entry number that its append returned. `stored` has the tape's keys and values, and
    `sums` has the totals that the consumer wrote.
    """
    faults = []
    if sorted(numbers.values()) != list(range(1, len(numbers) + 1)):
        faults.append(f"the appends did not return each number from 1 to {len(numbers):,} once")
    if stored != {f"{TRADES}{number:020}": str(trade) for trade, number in numbers.items()}:
        faults.append(f"the {len(stored):,} stored entries are not the {len(numbers):,} that were acknowledged")
    wanted = {POSITION: str(sum(map(quantity_of, numbers))), CONSUMED: str(len(numbers))}
    if sums != wanted:
        faults.append(f"the consumer has summed {sums}, not {wanted}")
    return faults


class TapeBenchmark:
    """Measures a running cluster. Each public method returns rows of the table, and leaves all nodes running."""

    def __init__(self, cluster: LocalCluster, player: Path, seconds: float, rounds: int) -> None:
        self._cluster = cluster
        self._player = player
        self._seconds = seconds
        self._rounds = rounds
        self._nodes = ",".join(f"{cluster.host}:{port}" for port in self._ports("http"))
        self.faults: list[str] = []

    def kills(self, trades: int, writers: int, kills: int) -> Iterator[Row]:
        cluster = self._cluster
        numbers: dict[int, int] = {}
        leaders_killed = consumers_killed = 0
        with (
            Client(self._nodes, codec=TEXT, timeout_s=TIMEOUT_MS / 1000) as client,
            contextlib.closing(_Consumers(self._nodes, client)) as consumers,
            ProcessPoolExecutor(writers, _SPAWN) as pool,
        ):
            for kill in range(kills):
                consumers.start()
                leader = cluster.leader_of_all()
                pids = cluster.pids(leader)
                first, end = trades * kill // kills, trades * (kill + 1) // kills
                jobs = [pool.submit(_write, self._nodes, range(first + n, end, writers)) for n in range(writers)]
                wait_until(partial(_has_reached, client, (first + end) // 2), "half of a round is appended")
                consumers_killed += consumers.kill(consumers.active())
                leaders_killed += not all(job.done() for job in jobs)
                kill_now(pids)
                for job in jobs:
                    numbers |= job.result()
                cluster.restart(leader)
            wait_until(lambda: client.consumers(TRADES)[0].lag == 0, "the consumer has caught up")
            faults = tape_faults(numbers, client.snapshot(TRADES).values, client.snapshot("sums/").values)
        faults += cluster.differing_states()
        self.faults += faults
        title = (
            f"{trades:,} trades from {writers} writers;"
            f" {leaders_killed} leaders and {consumers_killed} consumers killed"
        )
        yield title, "WRONG" if faults else "each processed once, sum correct", "–", "–"

    def rates(self) -> Iterator[Row]:
        for setup in (HTTP, REDIS_PIPELINED):
            appends, puts = self._writes(setup, _PUT_KEYS)
            yield self._compare(f"Writes: {setup.name}", partial(self._play, setup), appends, puts)
        title = f"Writes: Python, {_CALLS_AT_FULL_SPEED} calls in flight"
        yield self._compare(title, lambda is_append: asyncio.run(self._client_rate(is_append)), True, False)

    def reads(self, keys: int) -> Iterator[Row]:
        names = [key_of(record) for record in range(keys)]
        groups = [names[at : at + KEYS_PER_REQUEST] for at in range(0, keys, KEYS_PER_REQUEST)]
        load = [TapeRequest(0, RespDialect().write(group)) for group in groups]
        self.faults += RequestTape(self._player, "redis", load, connections=1).play(self._ports("redis")).faults
        beside = HTTP._replace(connections=8 * NODES, rate=_WRITES_BESIDE_READS_PER_S)
        writes = self._writes(beside, _PUT_KEYS)
        for setup, dialect in ((HTTP, HttpDialect()), (REDIS_PIPELINED, RespDialect())):
            reads = self._tape(setup, list(requests(operations(YcsbRow(setup, "C"), keys, keys), dialect)))
            for port in self._ports(setup.protocol):  # fills the caches
                self.faults += reads.play([port]).faults
            title = f"YCSB C with {beside.rate} writes/s: {setup.name}"
            yield self._compare(title, partial(self._play_beside, setup, reads, beside), *writes)

    def _compare(self, title: str, measure: Callable[[T], float], appends: T, puts: T) -> Row:
        """Call `measure` repeatedly with `appends` and with `puts`, alternating which goes first. Return a table row
        with both median rates and their ratio.
        """
        rates = []
        for number in range(self._rounds):
            order = -1 if number % 2 else 1
            rates.append([measure(writes) for writes in (appends, puts)[::order]][::order])
        append_rate, put_rate = map(statistics.median, zip(*rates, strict=True))
        return title, f"{append_rate:,.0f}/s", f"{put_rate:,.0f}/s", f"{append_rate / put_rate:.2f}"

    def _writes(self, setup: ClientSetup, number: int) -> tuple[RequestTape, RequestTape]:
        """Return two prepared request sequences of `number` requests each: one of appends, and one of puts to distinct
        keys.
        """
        keys = [f"puts/{position:020}" for position in range(number)]
        if setup.protocol == "http":
            append = http_request("POST", "/append?prefix=tape/", _VALUE)
            puts = [http_request("PUT", f"/key/{key}", _VALUE) for key in keys]
        else:
            append = redis_command("VAULT.APPEND", "tape/", _VALUE)
            puts = [redis_command("VAULT.PUT", key, _VALUE) for key in keys]
        appends = [TapeRequest(0, append)] * number
        return self._tape(setup, appends), self._tape(setup, [TapeRequest(0, put) for put in puts])

    def _tape(self, setup: ClientSetup, encoded: Sequence[TapeRequest]) -> RequestTape:
        return RequestTape(
            self._player,
            setup.protocol,
            encoded,
            connections=setup.connections,
            pipeline=setup.pipeline,
            rate=setup.rate,
        )

    def _play(self, setup: ClientSetup, tape: RequestTape) -> float:
        played = tape.play(self._ports(setup.protocol), self._seconds)
        self.faults += played.faults
        return played.per_second

    def _play_beside(self, setup: ClientSetup, reads: RequestTape, beside: ClientSetup, writes: RequestTape) -> float:
        """Return the rate of the reads. The writes are sent at the same time."""
        with ThreadPoolExecutor(1) as thread:
            written = thread.submit(self._play, beside, writes)
            rate = self._play(setup, reads)
        if written.result() < 0.9 * beside.rate:
            print(f"Only {written.result():.0f} writes a second were sent beside the reads.", file=sys.stderr)
        return rate

    async def _client_rate(self, is_append: bool) -> float:
        """Return the writes per second that the Python client achieves with appends, or with puts if `is_append` is
        false. The client makes each write exactly-once.
        """
        calls = count()

        async def write(client: AsyncClient[str], seconds: float) -> None:
            end_ns = monotonic_ns() + seconds * NS_PER_S
            while monotonic_ns() < end_ns:
                key = f"puts/{next(calls) % _PUT_KEYS:020}"
                await (client.append("tape/", _VALUE) if is_append else client.put(key, _VALUE))

        async with AsyncClient(self._nodes, codec=TEXT) as client:
            for seconds in (self._seconds / 4, self._seconds):  # the first pass opens the connections
                first, started_ns = next(calls), monotonic_ns()
                await asyncio.gather(*(write(client, seconds) for _ in range(_CALLS_AT_FULL_SPEED)))
            return (next(calls) - first - 1) * NS_PER_S / (monotonic_ns() - started_ns)

    def _ports(self, protocol: str) -> list[int]:
        return [self._cluster.ports(node)["http" if protocol == "http" else "native"] for node in range(NODES)]


def _has_reached(client: Client[str], number: int) -> bool:
    return client.last_number(TRADES) >= number


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--parts", nargs="+", choices=_PARTS, default=_PARTS, help="default: all")
    parser.add_argument("--trades", type=int, default=100_000)
    parser.add_argument("--writers", type=int, default=8)
    parser.add_argument("--kills", type=int, default=10, help="of leaders, and as many of consumers; default: 10")
    parser.add_argument("--rounds", type=int, default=15, help="of each comparison; default: 15")
    parser.add_argument("--seconds", type=float, default=1.0, help="of a round of a comparison; default: 1")
    parser.add_argument("--keys", type=int, default=100_000, help="of YCSB; default: 100,000")
    options = parser.parse_args()
    if (
        min(options.trades, options.writers, options.kills, options.rounds, options.seconds) <= 0
        or options.keys < 1_024
    ):
        parser.error("all numbers must be positive, and --keys must be at least 1024")
    with (
        tempfile.TemporaryDirectory(prefix="vdb") as directory,
        LocalCluster(NODES, settings=QUICK_RESTARTS) as cluster,
    ):
        bench = TapeBenchmark(cluster, compile_player(Path(directory)), options.seconds, options.rounds)
        parts = bench.kills(options.trades, options.writers, options.kills), bench.rates(), bench.reads(options.keys)
        print(tables.table(COLUMNS), flush=True)
        for name, rows in zip(_PARTS, parts, strict=True):
            for row in rows if name in options.parts else ():
                print(tables.row(row), flush=True)
    for fault in bench.faults:
        print(f"WRONG: {fault}", file=sys.stderr)
    return 1 if bench.faults else 0
