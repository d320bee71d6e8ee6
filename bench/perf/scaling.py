"""Checks whether time and memory grow faster than the work, by running everything that grows at ten times its usual
size.

    python -m bench scaling [--share 0.1]

One node does each kind of work at its usual size, and then at ten times that size: loading, scanning, counting, hashing
and backing up keys, and starting with them; open scans, watches and connections; imported files; keys in one command;
and history that a watch reads again. It measures the processor time of the node's processes and the client per unit of
work, and the largest memory growth of any process of the node. `--share` reduces both sizes.

No process of the node may have more than CAP_BYTES of data (RLIMIT_DATA). A process that needs more fails, and so does
the run. The exit status is 0 only if no unit of work costs more than 1.5 times as much at ten times the size, or takes
more memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
import resource
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness.cluster import LocalCluster
from bench.harness.results import plain_parser
from bench.load import paced
from bench.load.paced import DONE, PacedClients
from bench.load.sse import SseWatch
from bench.perf import large_data
from vaultdb import config

SCALE = 10
CAP_BYTES = 512 * 10**6
"""The RLIMIT_DATA of each process of the node."""
COST_MAX = 1.5
"""The largest allowed cost of a unit of work at ten times the size, relative to the usual size."""
_VALUE = "x" * 100
_NOISE_MB = 32.0
_WATCHED_WRITES = 50
_PAGES = 50
_REQUESTS_PER_CONNECTION = 5
_RATE = 2_000
_TRANSACTIONS = 10


class WorkCost(NamedTuple):
    """The resources that one workload used for its units of work."""

    units: int
    seconds: float
    """The CPU time of the node and the client together."""
    grown_mb: float
    """The memory growth of the process that grew most."""

    @property
    def unit_us(self) -> float:
        return self.seconds * 1e6 / self.units


class MeasuredNode:
    """A cluster of one node, with methods to send it requests and to measure their cost."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.configuration = config.load(cluster.config_path, environment={})
        self.port = cluster.ports(0)["http"]
        self.keys = 0
        """The number of keys in the store."""

    def pids(self) -> list[int]:
        return list(self.cluster.pids(0).values())

    def cost(self, work: Callable[[MeasuredNode, int], int], size: int) -> WorkCost:
        before = {}
        for pid in self.pids():
            resource.prlimit(pid, resource.RLIMIT_DATA, (CAP_BYTES, CAP_BYTES))
            Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")  # resets the peak resident set size
            before[pid] = _cpu_seconds(pid), _peak_mb(pid)
        client_seconds = _client_cpu_seconds()
        units = work(self, size)
        seconds, grown_mb = _client_cpu_seconds() - client_seconds, 0.0
        for pid in self.pids():
            seconds_before, mb_before = before.get(pid, (0.0, 0.0))
            seconds += _cpu_seconds(pid) - seconds_before
            grown_mb = max(grown_mb, _peak_mb(pid) - mb_before)
        return WorkCost(units, seconds, grown_mb)

    def request_lines(self, method: str, path: str, body: object = None, **headers: str) -> Iterator[bytes]:
        """Send a request and yield the lines of the answer."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            assert response.status == 200, f"{method} {path}: {response.status} {response.read(500)!r}"
            yield from response

    def request_json(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(b"".join(self.request_lines(method, path, body)))


def _cpu_seconds(pid: int) -> float:
    """Return the processor time of all threads, including those that have ended: clock_getcpuclockid(3)."""
    return time.clock_gettime(~pid << 3 | 2)


def _client_cpu_seconds() -> float:
    """Return the processor time of this process and of its children that have ended."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def _peak_mb(pid: int) -> float:
    text = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
    return int(text.partition("VmHWM:")[2].split()[0]) * 1_024 / 1e6


# The workloads. Each function does an amount of work given by `size`, and returns the number of units done.


def load(node: MeasuredNode, size: int) -> int:
    large_data.load(node.cluster, size)
    node.keys = size
    return size


def scan(node: MeasuredNode, _: int) -> int:
    last = b""
    for line in node.request_lines("GET", "/keys?prefix=key-", Accept="application/x-ndjson"):
        last = line
    return int(json.loads(last)["count"])


def count(node: MeasuredNode, _: int) -> int:
    return int(node.request_json("GET", "/keys?prefix=key-&count=true")["count"])


def digest(node: MeasuredNode, _: int) -> int:
    return int(node.request_json("GET", "/digest")["keys"])


def backup(node: MeasuredNode, _: int) -> int:
    assert sum(map(len, node.request_lines("POST", "/cluster/backup"))) > node.keys
    return node.keys


def start(node: MeasuredNode, _: int) -> int:
    """Restart the node after kill -9, and wait until it answers."""
    node.cluster.kill(0)
    large_data.start_ms(node.cluster, node.configuration, node=0)
    return node.keys


def open_scans(node: MeasuredNode, size: int) -> int:
    """Open `size` scans, each with its own snapshot, and read their pages in rotation."""
    cursors = [node.request_json("GET", "/keys?prefix=key-&limit=20")["cursor"] for _ in range(size)]
    for _ in range(_PAGES):
        cursors = [node.request_json("GET", f"/keys?cursor={cursor}&limit=20")["cursor"] for cursor in cursors]
    return size * _PAGES


def watches(node: MeasuredNode, size: int) -> int:
    """Open `size` watches, each of which receives all writes."""

    async def run() -> None:
        opened = [await SseWatch.open("127.0.0.1", node.port, "prefix=watched") for _ in range(size)]
        seeing = asyncio.gather(*(_read_changes(watch, _WATCHED_WRITES) for watch in opened))
        for number in range(_WATCHED_WRITES):
            await asyncio.to_thread(node.request_json, "POST", "/key", {"watched": str(number)})
        await seeing

    asyncio.run(run())
    return size * _WATCHED_WRITES


def connections(node: MeasuredNode, size: int) -> int:
    """Open `size` connections, each of which sends a few requests."""
    request = b"GET /key/key-000000001 HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with PacedClients([node.port], size, paced.classify_http) as clients:
        tally = clients.offer([request], _RATE, size * _REQUESTS_PER_CONNECTION / _RATE, paced.ANSWER_TIMEOUT_S)
    assert tally.counts().keys() == {DONE}, tally.counts()
    return tally.counts()[DONE]


def import_csv(node: MeasuredNode, size: int) -> int:
    rows = [f"row-{number:09d},{_VALUE}" for number in range(size)]
    return _import(node, "rows.csv", ["key,value", *rows], size)


def import_json_lines(node: MeasuredNode, size: int) -> int:
    rows = [json.dumps({"key": f"row-{number:09d}", "value": _VALUE}) for number in range(size)]
    return _import(node, "rows.jsonl", rows, size)


def _import(node: MeasuredNode, name: str, lines: list[str], size: int) -> int:
    path = node.cluster.directory / name
    path.write_text("\n".join(lines), encoding="utf-8")
    node.cluster.launch("import", str(path), "--restart")
    return size


def transaction(node: MeasuredNode, size: int) -> int:
    """Send transactions one after another, with `size` keys each."""
    for _ in range(_TRANSACTIONS):
        node.request_json(
            "POST", "/txn", {"then": [{"put": f"txn-{number}", "value": _VALUE} for number in range(size)]}
        )
    return size * _TRANSACTIONS


def history(node: MeasuredNode, size: int) -> int:
    """Write `size` revisions, and then read them again with a watch."""
    revision = node.request_json("POST", "/key", {"replayed": "0"})["revision"]
    for first in range(0, size, 1_000):
        puts = [{"put": "replayed", "value": str(number)} for number in range(first, min(first + 1_000, size))]
        node.request_json("POST", "/batch", {"operations": puts})

    async def read() -> None:
        await _read_changes(
            await SseWatch.open("127.0.0.1", node.port, f"key=replayed&from_revision={revision + 1}"), size
        )

    asyncio.run(read())
    return size


async def _read_changes(watch: SseWatch, changes: int) -> None:
    """Read this many changes, and close the watch."""
    async for raw in watch.raw_chunks():
        changes -= raw.count(b"event: change")
        if changes == 0:
            break
    watch.close()
    assert changes == 0, f"the watch ended {changes} changes too early"


class WorkKind(NamedTuple):
    """A workload and its usual size."""

    work: Callable[[MeasuredNode, int], int]
    usual: int


KINDS = (
    WorkKind(load, 20_000),
    WorkKind(scan, 20_000),
    WorkKind(count, 20_000),
    WorkKind(digest, 20_000),
    WorkKind(backup, 20_000),
    WorkKind(start, 20_000),
    WorkKind(open_scans, 3),
    WorkKind(watches, 200),
    WorkKind(connections, 200),
    WorkKind(import_csv, 10_000),
    WorkKind(import_json_lines, 10_000),
    WorkKind(transaction, 1_000),
    WorkKind(history, 5_000),
)


def memory_mb_max(usual: WorkCost) -> float:
    """Return how much the memory may grow, in MB, when a workload runs at ten times its usual size. `usual` is its cost
    at the usual size.
    """
    return max(_NOISE_MB, SCALE * usual.grown_mb)


class ScalingResult(NamedTuple):
    """The cost of one kind of work at both sizes."""

    name: str
    usual: WorkCost
    large: WorkCost

    def violations(self) -> list[str]:
        faults = []
        if self.large.unit_us > COST_MAX * self.usual.unit_us:
            faults.append(f"a unit costs {self.large.unit_us / self.usual.unit_us:.1f} times as much")
        if self.large.grown_mb > memory_mb_max(self.usual):
            faults.append(f"memory grew by {self.large.grown_mb:.0f} MB")
        return faults

    def table_row(self) -> str:
        cells = [f"{cost.units:12,}{cost.unit_us:10.2f}{cost.grown_mb:9.1f}" for cost in (self.usual, self.large)]
        return f"{self.name:18}{''.join(cells)}  {'; '.join(self.violations())}"


def measure(share: float) -> list[ScalingResult]:
    """Measure every workload at its usual size, and then every workload at ten times that size. The order matters,
    because running on a large store is part of the test.
    """
    with LocalCluster(1, settings={"api.cache_percent": "0"}) as cluster:  # the same cache on every machine
        node = MeasuredNode(cluster)
        usual, large = (
            [node.cost(kind.work, max(1, int(kind.usual * share)) * times) for kind in KINDS] for times in (1, SCALE)
        )
    return [ScalingResult(kind.work.__name__, *costs) for kind, *costs in zip(KINDS, usual, large, strict=True)]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--share", type=float, default=1.0, help="of the sizes")
    options = parser.parse_args()
    found = measure(options.share)
    print(f"{'':18}{'usual size':>12}{'us each':>10}{'grew MB':>9}{'ten times':>12}{'us each':>10}{'grew MB':>9}")
    for result in found:
        print(result.table_row())
    return 1 if any(result.violations() for result in found) else 0
