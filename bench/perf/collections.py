"""Measures commands on large Redis collections, on three nodes and on one Redis server that syncs every write.

    python -m bench collections [--elements 1000000] [--seconds 2] [--rounds 3] [--rows TEXT]

Elements have 100 bytes. The cost of a command is the CPU time of all server processes, divided by that of a SET or GET
that is sent in the same way just before it. Each figure is the median of the rounds. An error or nil ends the run.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import statistics
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import count, islice, takewhile
from typing import NamedTuple

import hiredis

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.perf.ycsb import systems

COLUMNS = ("command", "cost", "CPU time, relative to Redis", "rate, relative to Redis")
_NODES = 3
_DEPTH = 500
_HOT_ELEMENTS = 100
_Request = tuple[str | int, ...]
_Requests = Callable[[int], _Request]
"""Returns the request with a given number."""


class Row(NamedTuple):
    name: str
    requests: _Requests
    baseline: _Requests
    depth: int = 1
    connections: int = 1


class Store(NamedTuple):
    ports: Sequence[int]
    pids: Sequence[int]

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
        Row("32 connections on one list", queue(1), put, connections=32),
        Row("cached `HGET`", lambda number: ("HGET", "hash", f"{hot(number):010}"), get),
        Row("cached `ZSCORE`", lambda number: ("ZSCORE", "zset", _element(hot(number))), get),
        Row("cached `LINDEX`", lambda number: ("LINDEX", "list", hot(number)), get),
        Row("random `HGET`", lambda _: ("HGET", "hash", f"{scattered():010}"), get),
    ]


def _initial_data(elements: int) -> Iterator[_Request]:
    yield from (("SET", f"key:{number}", _element(number)) for number in range(_HOT_ELEMENTS))
    for start in range(0, elements, _DEPTH):
        numbers = range(start, min(start + _DEPTH, elements))
        yield "RPUSH", "list", *map(_element, numbers)
        yield "ZADD", "zset", *(str(word) for number in numbers for word in (number, _element(number)))
        yield "HSET", "hash", *(word for number in numbers for word in (f"{number:010}", _element(number)))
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

    nodes = len(store.ports)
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


async def measure(ours: Store, redis: Store, row: Row, seconds: float, rounds: int) -> list[str]:
    await sample(ours, row, row.requests, seconds / 4)  # This fills the caches.
    figures = []
    for _ in range(rounds):
        baseline = await sample(ours, row, row.baseline, seconds)
        own = await sample(ours, row, row.requests, seconds)
        other = await sample(redis, row, row.requests, seconds / 2)
        figures.append(
            (own.cpu_us / baseline.cpu_us, own.share_min, own.cpu_us / other.cpu_us, own.per_s / other.per_s)
        )
    cost, share_min, cpu, rate = map(statistics.median, zip(*figures, strict=True))
    share = f"; each node serves at least {100 * share_min:.0f} %" if row.connections > 1 else ""
    return [row.name, f"{cost:.1f} × `{row.baseline(0)[0]}`{share}", f"{cpu:.0f}", f"{rate:.2f}"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--elements", type=int, default=1_000_000, help="in each of the four collections")
    parser.add_argument("--seconds", type=float, default=2, help="the length of one measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", default="", metavar="TEXT", help="only the rows whose name contains this text")
    options = parser.parse_args()
    if options.elements < 1 or options.rounds < 1:
        parser.error("there must be at least one element and one round")
    with LocalCluster(_NODES) as cluster, systems.redis({"auto-aof-rewrite-percentage": 0}) as server:
        leader = cluster.leader()
        ports = [cluster.ports((leader + offset) % _NODES)["native"] for offset in range(_NODES)]
        ours = Store(ports, [pid for node in range(_NODES) for pid in cluster.pids(node).values()])
        redis = Store(server.ports["redis"], server.pids)
        for store in (ours, redis):
            asyncio.run(send(store.ports[0], _initial_data(options.elements), _DEPTH))
        print(tables.table(COLUMNS))
        for row in rows(options.elements):
            if options.rows in row.name:
                print(tables.row(asyncio.run(measure(ours, redis, row, options.seconds, options.rounds))), flush=True)
    return 0
