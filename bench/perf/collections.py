"""Measures commands on large Redis collections, on three nodes and on one Redis server that syncs every write.

    python -m bench collections [--elements 1000000] [--seconds 2] [--rounds 3] [--rows PATTERN] [--compare COMMIT]

Elements have 100 bytes. The cost of a command is the CPU time of all server processes, divided by that of a SET or GET
that is sent in the same way just after it. Each figure is the median of the rounds. An error or nil ends the run.
With --compare, another version of VaultDB takes the place of Redis.
"""

from __future__ import annotations

import asyncio
import random
import re
import statistics
import tempfile
import time
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import count, islice, takewhile
from pathlib import Path
from typing import NamedTuple

import hiredis

from bench.harness import tables
from bench.harness.builds import checkout
from bench.harness.cluster import LocalCluster
from bench.harness.results import plain_parser
from bench.perf.ycsb import systems

COLUMNS = ("command", "per second", "cost", "CPU time, relative to Redis", "rate, relative to Redis")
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
    baseline: _Requests
    depth: int = 1
    connections: int = 1
    nodes: int = 1
    """The number of nodes over which the connections are spread, beginning with the leader."""
    warm_up: Callable[[], Iterable[_Request]] = tuple
    """Returns the requests that fill the caches."""
    is_cold: bool = False
    """Whether only two pipelines are measured, at a follower that has just been restarted."""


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
        node = (self.cluster.leader_of_all() + row.is_cold) % _NODES
        if row.is_cold:
            self.cluster.restart(node)
        return self.of(self.cluster, node)

    def cpu_s(self) -> float:
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)  # See clock_getcpuclockid(3).


class Sample(NamedTuple):
    cpu_us: float
    per_s: float
    share_min: float
    """The smallest share of the commands that one node has served."""


def _element(number: int) -> str:
    return f"{number:010}".ljust(100, "x")


def rows(elements: int) -> list[Row]:
    def scattered() -> int:
        return random.randrange(elements)

    def hot(number: int) -> int:
        return number % _HOT_ELEMENTS * elements // _HOT_ELEMENTS

    def put(number: int) -> _Request:
        return "SET", f"key:{number % 10_000}", _element(number)

    def get(number: int) -> _Request:
        return "GET", f"key:{number % _HOT_ELEMENTS}"

    def queue(run: int) -> _Requests:
        return lambda number: ("LPOP", "list") if number // run % 2 else ("RPUSH", "list", _element(number))

    def hget(_: int) -> _Request:
        return "HGET", "hash", f"{scattered():010}"

    def each_page() -> Iterator[_Request]:
        return (("HGET", "hash", f"{number:010}") for number in range(0, elements, _ELEMENTS_PER_PAGE_MIN))

    writes: dict[str, _Requests] = {
        "`XADD`": lambda number: ("XADD", "stream", "*", "f", _element(number)),
        "random `ZADD`": lambda _: ("ZADD", "zset", scattered(), _element(scattered())),
        "random `HSET`": lambda _: ("HSET", "hash", f"{scattered():010}", _element(scattered())),
    }
    return [
        Row("`RPUSH` and `LPOP`", queue(1), put),
        *(Row(name, requests, put) for name, requests in writes.items()),
        Row("`RPUSH` and `LPOP`, pipelined", queue(_DEPTH), put, _DEPTH),
        *(Row(f"{name}, pipelined", requests, put, _DEPTH) for name, requests in writes.items()),
        *(Row(f"{name}, 64 connections", writes[name], put, connections=64) for name in writes if "random" in name),
        Row("32 connections on one list", queue(1), put, connections=32, nodes=_NODES),
        Row("cached `HGET`", lambda number: ("HGET", "hash", f"{hot(number):010}"), get),
        Row("cached `ZSCORE`", lambda number: ("ZSCORE", "zset", _element(hot(number))), get),
        Row("cached `LINDEX`", lambda number: ("LINDEX", "list", hot(number)), get),
        Row("random `HGET`", hget, get, warm_up=each_page),
        Row("random `HGET` after a restart, pipelined", hget, get, _DEPTH, is_cold=True),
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


async def send(port: int, requests: Iterable[_Request], depth: int) -> int:
    """Send the requests in pipelines of `depth`, and return their number. Raises ValueError for a wrong reply."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    replies, rest, done = hiredis.Reader(), iter(requests), 0
    with closing(writer):
        while pipeline := list(islice(rest, depth)):
            writer.write(b"".join(map(hiredis.pack_command, pipeline)))  # type: ignore[arg-type]
            for request in pipeline:
                while (reply := replies.gets()) is False:
                    replies.feed(await reader.read(1 << 16) or b"-the connection was closed\r\n")
                if reply is None or isinstance(reply, Exception):
                    raise ValueError(f"the reply to {request[:2]} was {reply!r}")
            done += len(pipeline)
    return done


async def sample(store: Store, row: Row, requests: _Requests, seconds: float) -> Sample:
    def is_due(number: int) -> bool:
        return bool(not number or number % (2 * row.depth) or time.monotonic() < began + seconds)

    nodes = min(row.nodes, len(store.ports))
    cpu_s, began = store.cpu_s(), time.monotonic()
    done = await asyncio.gather(
        *(
            send(store.ports[number % nodes], map(requests, takewhile(is_due, count())), row.depth)
            for number in range(row.connections)
        )
    )
    total, elapsed_s = sum(done), time.monotonic() - began
    await asyncio.sleep(0.05)  # The other nodes apply the last entries a little later.
    share_min = min(sum(done[node::nodes]) for node in range(nodes)) / total
    return Sample(1e6 * (store.cpu_s() - cpu_s) / total, total / elapsed_s, share_min)


def measure(ours: Store, peer: Store, row: Row, seconds: float, rounds: int) -> list[str]:
    def run(store: Store, requests: _Requests, duration_s: float) -> Sample:
        return asyncio.run(sample(store, row, requests, 0 if row.is_cold else duration_s))

    for store in () if row.is_cold else (ours.prepared(row), peer.prepared(row)):
        asyncio.run(send(store.ports[0], row.warm_up(), _DEPTH))
        run(store, row.requests, seconds / 4)
    figures = []
    for _ in range(rounds):
        ours = ours.prepared(row)
        own, baseline = run(ours, row.requests, seconds), run(ours, row.baseline, seconds)
        other = run(peer.prepared(row), row.requests, seconds)
        ratios = own.cpu_us / baseline.cpu_us, own.cpu_us / other.cpu_us, own.per_s / other.per_s
        figures.append((own.per_s, own.share_min, *ratios))
    per_s, share_min, cost, cpu, rate = map(statistics.median, zip(*figures, strict=True))
    share = f"; each node serves at least {100 * share_min:.0f} %" if row.nodes > 1 else ""
    return [row.name, f"{per_s:,.0f}", f"{cost:.1f} × `{row.baseline(0)[0]}`{share}", f"{cpu:.3g}", f"{rate:.2f}"]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--elements", type=int, default=1_000_000, help="in each of the four collections")
    parser.add_argument("--seconds", type=float, default=2, help="the length of one measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", type=re.compile, default="", metavar="PATTERN", help="only the rows that match")
    parser.add_argument("--compare", metavar="COMMIT", help="another version of VaultDB, instead of Redis")
    options = parser.parse_args()
    if options.elements < 1 or options.rounds < 1:
        parser.error("there must be at least one element and one round")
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
        keys = {row.requests(0)[1] for row in chosen}
        for store in (ours, peer):
            asyncio.run(send(store.ports[0], _initial_data(options.elements, keys), _DEPTH))
        print(tables.table([column.replace("Redis", options.compare or "Redis") for column in COLUMNS]))
        for row in chosen:
            print(tables.row(measure(ours, peer, row, options.seconds, options.rounds)), flush=True)
    return 0
