"""Measures Redis pipelines that mix commands, at a follower of five nodes, and on durable Valkey and Redis.

    python -m bench pipelines [--seconds 1] [--rounds 3] [--rows PATTERN] [--compare COMMIT]

A pipeline repeats its commands 40 times, on keys that are chosen at random. The stores are those of the comparison, and
take turns. Each rate is the median of the rounds. An error or nil ends the run. With --compare, another version of
VaultDB takes the place of both other stores. That version runs from its sources, so also set BENCH_PROGRAM=. then.
"""

from __future__ import annotations

import hashlib
import random
import re
import statistics
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import NamedTuple

from bench.harness import tables
from bench.harness.builds import checkout
from bench.harness.cluster import LocalCluster
from bench.harness.results import plain_parser
from bench.load.dialects import redis_command
from bench.load.player import PlayResult, RequestTape, TapeRequest, compile_player
from bench.perf.ycsb import systems

COLUMNS = ("pipeline", "commits", "VaultDB", "Valkey", "ratio", "Redis")
_KEYS = 1_000
_VALUE = "x" * 100
_SCRIPT = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n"
_numbers = count()


class Row(NamedTuple):
    commands: str
    """The commands, separated by `;`. `#` stands for a random key, `@` for a new number, and `$` for a value."""
    title: str = ""
    connections: int = 1
    repeats: int = 40

    @property
    def name(self) -> str:
        names = self.title or ", ".join(f"`{command.split()[0]}`" for command in self.commands.split(";"))
        return names if self.connections == 1 else f"{names}, {self.connections} connections"

    def requests(self, pipelines: int) -> Iterator[list[str]]:
        for _ in range(pipelines * self.repeats):
            text = self.commands.replace("#", str(random.randrange(_KEYS))).replace("@", str(next(_numbers)))
            yield from (command.split() for command in text.replace("$", _VALUE).split(";"))


_MIXES = (
    Row("SET quote:# $; PUBLISH quotes $"),
    Row("HSET book:# bid @; XADD trades MAXLEN ~ 1000 * price @; PUBLISH quotes $"),
    Row("INCR rate:#; EXPIRE rate:# 600"),
    Row("SET quote:# $; SADD symbols @"),
    Row("HSET book:# bid @; INCR updates"),
    Row("HGET book:# bid; HSET book:# ask @"),
    Row("GET quote:#; SET quote:# $"),
    Row(f"EVALSHA {hashlib.sha1(_SCRIPT.encode()).hexdigest()} 1 calls:#"),
    Row("MULTI; HSET book:# bid @; INCR version:#; EXEC", "a `MULTI` block"),
)
ROWS = (
    Row("SET quote:# $", "a lone `SET`", repeats=1),
    Row("SET quote:# $"),
    Row("HSET book:# bid @"),
    Row("PUBLISH quotes $"),
    *_MIXES,
    *(row._replace(connections=64) for row in _MIXES),
)


class Store(NamedTuple):
    port: int
    protocol: str = "redis"
    cluster: LocalCluster | None = None

    @classmethod
    def of(cls, cluster: LocalCluster) -> Store:
        return cls(cluster.ports((cluster.leader_of_all() + 1) % systems.NODES)["native"], cluster=cluster)

    def commits(self) -> int:
        return 0 if self.cluster is None else self.cluster.status(self.cluster.leader())["commit_index"]

    def play(self, player: Path, requests: Iterable[list[str]], depth: int, connections: int = 1) -> PlayResult:
        """Send the requests once. Raises ValueError if a reply is an error or nil."""
        encoded = (TapeRequest(0, redis_command(*request), is_write=True) for request in requests)
        played = RequestTape(player, self.protocol, encoded, connections=connections, pipeline=depth).play([self.port])
        if played.faults:
            raise ValueError(played.faults[0])
        return played


def sample(player: Path, store: Store, row: Row, pipelines: int) -> tuple[float, float]:
    """Send this many pipelines on each connection. Return the commands per second, and the commits per pipeline."""
    total, before = pipelines * row.connections, store.commits()
    played = store.play(player, row.requests(total), row.repeats * (row.commands.count(";") + 1), row.connections)
    return played.per_second, (store.commits() - before) / total


def measure(player: Path, stores: list[Store], row: Row, seconds: float, rounds: int) -> list[str]:
    """Measure a row on all stores in turns, and return its cells."""
    commands = row.connections * row.repeats * (row.commands.count(";") + 1)
    warm_up = max(1, 160 // commands)
    turns = [(one, max(1, round(seconds * sample(player, one, row, warm_up)[0] / commands))) for one in stores]
    samples = [[sample(player, store, row, size) for store, size in turns] for _ in range(rounds)]
    ours, peer, *others = (statistics.median(rate for rate, _ in column) for column in zip(*samples, strict=True))
    commits = statistics.median(one[0][1] for one in samples)
    cells = f"{commits:.2f}", f"{ours:,.0f}", f"{peer:,.0f}", f"{ours / peer:.2f}"
    return [row.name, *cells, *(f"{rate:,.0f}" for rate in others)]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=1, help="the length of one measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", type=re.compile, default="", metavar="PATTERN", help="only the rows that match")
    parser.add_argument("--compare", metavar="COMMIT", help="another version of VaultDB, instead of the other stores")
    options = parser.parse_args()
    if min(options.seconds, options.rounds) <= 0:
        parser.error("--seconds and --rounds must be positive")
    if not (chosen := [row for row in ROWS if options.rows.search(row.name)]):
        parser.error("--rows matches none of these:\n" + "\n".join(row.name for row in ROWS))
    with tempfile.TemporaryDirectory(prefix="vdb") as directory, ExitStack() as stack:
        stores = [Store.of(stack.enter_context(LocalCluster(systems.NODES)))]
        if options.compare:
            program = checkout(options.compare, Path(directory, "other"))
            stores.append(Store.of(stack.enter_context(LocalCluster(systems.NODES, program=program))))
        else:
            for server in map(stack.enter_context, (systems.valkey(), systems.redis())):
                stores.append(Store(server.ports["redis"][0], server.dialects["redis"].protocol))
        player = compile_player(Path(directory))
        initial = [["SET", f"quote:{key}", _VALUE] for key in range(_KEYS)]
        initial += [["HSET", f"book:{key}", "bid", "0", "ask", "0"] for key in range(_KEYS)]
        for store in stores:
            store.play(player, initial, depth=100)
            store.play(player, [["SCRIPT", "LOAD", _SCRIPT]], depth=1)
        print(tables.table([*COLUMNS[:3], options.compare, COLUMNS[4]] if options.compare else COLUMNS))
        for row in chosen:
            print(tables.row(measure(player, stores, row, options.seconds, options.rounds)), flush=True)
    return 0
