"""Measures commands on large Redis collections, on three nodes and on one Redis server that syncs every write.

    python -m bench collections [--elements 1000000] [--seconds 2] [--rounds 3] [--rows PATTERN] [--compare COMMIT]

Elements have 100 bytes. The CPU time is that of all server processes, per command. Each figure is the median of the
rounds. An error or nil ends the run. With --compare, another version of VaultDB takes the place of Redis.
"""

from __future__ import annotations

import random
import re
import statistics
import tempfile
import time
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import hiredis

from bench.harness import tables
from bench.harness.builds import checkout
from bench.harness.cluster import LocalCluster
from bench.harness.results import plain_parser
from bench.load.player import PlayResult, RequestTape, TapeRequest, compile_player
from bench.perf.ycsb import systems

COLUMNS = ("command", "VaultDB (ops/s)", "CPU time (µs)", "Redis (ops/s)", "CPU time (µs)", "ratio")
_NODES = 3
_DEPTH = 500
_HOT_ELEMENTS = 100
_ELEMENTS_PER_PAGE_MIN = 16
_Request = tuple[str | int, ...]
_Requests = Callable[[int], _Request]
"""Returns the request with a given number."""


class Row(NamedTuple):
    name: str
    requests: _Requests
    depth: int = 1
    connections: int = 1
    nodes: int = 1
    """The number of nodes over which the connections are spread, beginning with the leader."""
    warm_up: Callable[[], Iterable[_Request]] = tuple
    """Returns the requests that fill the caches."""
    follows_restart: bool = False
    """Whether only two pipelines are measured, at a restarted follower whose scrubber is refilling its cache."""


class Store(NamedTuple):
    ports: Sequence[int]
    pids: Sequence[int]
    cluster: LocalCluster | None = None

    @classmethod
    def of(cls, cluster: LocalCluster, first: int) -> Store:
        ports = [cluster.ports((first + offset) % _NODES)["native"] for offset in range(_NODES)]
        return cls(ports, [pid for node in range(_NODES) for pid in cluster.pids(node).values()], cluster)

    def prepared(self, row: Row) -> Store:
        """Return the store with the node first that gets the row's requests."""
        if self.cluster is None:
            return self
        node = (self.cluster.leader_of_all() + row.follows_restart) % _NODES
        if row.follows_restart:
            self.cluster.restart(node)
        return self.of(self.cluster, node)

    def cpu_s(self) -> float:
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)  # See clock_getcpuclockid(3).


def _element(number: int) -> str:
    return f"{number:010}".ljust(100, "x")


def rows(elements: int) -> list[Row]:
    def scattered() -> int:
        return random.randrange(elements)

    def hot(number: int) -> int:
        return number % _HOT_ELEMENTS * elements // _HOT_ELEMENTS

    def queue(run: int) -> _Requests:
        return lambda number: ("LPOP", "list") if number // run % 2 else ("RPUSH", "list", _element(number))

    def hget(_: int) -> _Request:
        return "HGET", "hash", f"{scattered():010}"

    def each_page() -> Iterator[_Request]:
        return (("HGET", "hash", f"{number:010}") for number in range(0, elements, _ELEMENTS_PER_PAGE_MIN))

    writes: dict[str, _Requests] = {
        "`SET`": lambda number: ("SET", f"key:{number % 10_000}", _element(number)),
        "`XADD`": lambda number: ("XADD", "stream", "*", "f", _element(number)),
        "random `ZADD`": lambda _: ("ZADD", "zset", scattered(), _element(scattered())),
        "random `HSET`": lambda _: ("HSET", "hash", f"{scattered():010}", _element(scattered())),
    }
    return [
        *(Row(name, requests) for name, requests in writes.items()),
        Row("`RPUSH` and `LPOP`", queue(1)),
        *(Row(f"{name}, pipelined", requests, _DEPTH) for name, requests in writes.items()),
        Row("`RPUSH` and `LPOP`, pipelined", queue(_DEPTH), _DEPTH),
        *(Row(f"{name}, 64 connections", writes[name], connections=64) for name in writes if name != "`XADD`"),
        Row("`RPUSH` and `LPOP`, 32 connections to all nodes", queue(1), connections=32, nodes=_NODES),
        Row("cached `GET`", lambda number: ("GET", f"key:{number % _HOT_ELEMENTS}")),
        Row("cached `HGET`", lambda number: ("HGET", "hash", f"{hot(number):010}")),
        Row("cached `ZSCORE`", lambda number: ("ZSCORE", "zset", _element(hot(number)))),
        Row("cached `LINDEX`", lambda number: ("LINDEX", "list", hot(number))),
        Row("random `HGET`", hget, warm_up=each_page),
        Row("random `HGET` after a restart, pipelined", hget, _DEPTH, follows_restart=True),
    ]


def _initial_data(elements: int, keys: Container[str | int]) -> Iterator[_Request]:
    """Yield the requests that write the strings, and the collections that are named in `keys`."""
    yield from (("SET", f"key:{number}", _element(number)) for number in range(_HOT_ELEMENTS))
    for start in range(0, elements, _DEPTH):
        numbers = range(start, min(start + _DEPTH, elements))
        if "list" in keys:
            yield "RPUSH", "list", *map(_element, numbers)
        if "zset" in keys:
            yield "ZADD", "zset", *(str(word) for number in numbers for word in (number, _element(number)))
        if "hash" in keys:
            yield "HSET", "hash", *(word for number in numbers for word in (f"{number:010}", _element(number)))
        if "stream" in keys:
            yield from (("XADD", "stream", "*", "f", _element(number)) for number in numbers)


def play(player: Path, store: Store, row: Row, requests: Iterable[_Request], seconds: float = 0) -> PlayResult:
    """Send the requests once, or in a loop for `seconds`. Raises ValueError if a reply is an error or nil."""
    encoded = (TapeRequest(0, hiredis.pack_command(request)) for request in requests)  # type: ignore[arg-type]
    tape = RequestTape(player, "redis", encoded, connections=row.connections, pipeline=row.depth)
    played = tape.play(store.ports[: row.nodes], seconds)
    if played.faults:
        raise ValueError(f"{row.name}: {played.faults[0]}")
    return played


def send_all(player: Path, store: Store, requests: Iterable[_Request]) -> None:
    rest = iter(requests)
    while part := list(islice(rest, 4 * _DEPTH)):
        play(player, store, Row("loading", part.__getitem__, _DEPTH), part)


def warm_up(player: Path, store: Store, row: Row, seconds: float) -> int:
    """Fill the caches, and return the number of requests that the store needs about `seconds` for.

    A round sends that many requests once, because a repeated `ZADD` would change nothing and cost less.
    """
    unit = 2 * row.depth * row.connections  # Each connection pops as many elements as it pushes.
    if row.follows_restart:
        return unit
    send_all(player, store, row.warm_up())
    played = play(player, store, row, map(row.requests, range(unit * (20_000 // unit))), seconds / 4)
    return unit * max(1, 4 * played.answers // unit)


def measure(player: Path, stores: Sequence[Store], row: Row, seconds: float, rounds: int) -> list[str]:
    """Measure a row on VaultDB and on the other store in turns, and return its cells."""

    def sample(store: Store, count: int) -> tuple[float, float]:
        before_s = store.cpu_s()
        played = play(player, store, row, map(row.requests, range(count)))
        time.sleep(0.2)  # Followers without clients defer the last entries for up to 100 ms.
        return played.per_second, 1e6 * (store.cpu_s() - before_s) / count

    counts = [(store, warm_up(player, store.prepared(row), row, seconds)) for store in stores]
    figures = [[one for store, count in counts for one in sample(store.prepared(row), count)] for _ in range(rounds)]
    medians = [statistics.median(column) for column in zip(*figures, strict=True)]
    return [row.name, *(f"{median:,.0f}" for median in medians), f"{medians[0] / medians[2]:.2f}"]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--elements", type=int, default=1_000_000, help="in each of the four collections")
    parser.add_argument("--seconds", type=float, default=2, help="the length of one measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", type=re.compile, default="", metavar="PATTERN", help="only the rows that match")
    parser.add_argument("--compare", metavar="COMMIT", help="another version of VaultDB, instead of Redis")
    options = parser.parse_args()
    if min(options.elements, options.seconds, options.rounds) <= 0:
        parser.error("--elements, --seconds and --rounds must be positive")
    chosen = [row for row in rows(options.elements) if options.rows.search(row.name)]
    if not chosen:
        parser.error("--rows matches none of these:\n" + "\n".join(row.name for row in rows(1)))
    with tempfile.TemporaryDirectory(prefix="vdb") as directory, ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster(_NODES))
        ours = Store.of(cluster, cluster.leader())
        if options.compare:
            program = checkout(options.compare, Path(directory, "other"))
            cluster = stack.enter_context(LocalCluster(_NODES, program=program))
            peer = Store.of(cluster, cluster.leader())
        else:
            server = stack.enter_context(systems.redis({"auto-aof-rewrite-percentage": 0}))
            peer = Store(server.ports["redis"], server.pids)
        player, keys = compile_player(Path(directory)), {row.requests(0)[1] for row in chosen}
        for store in (ours, peer):
            send_all(player, store, _initial_data(options.elements, keys))
        print(tables.table([column.replace("Redis", options.compare or "Redis") for column in COLUMNS]))
        for row in chosen:
            print(tables.row(measure(player, (ours, peer), row, options.seconds, options.rounds)), flush=True)
    return 0
