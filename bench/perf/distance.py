"""Measures a cluster whose three voters are at different sites, with the settings of config/production.toml.

    python -m bench distance                               latencies in round trips, beside etcd
    python -m bench distance --large-minutes 10 [--secure] large writes on the worst supported links

A latency is the median at a round trip of 80 ms, less the median without distance. Each client is at the site of the
node that it uses. The large writes go through all voters in turn, while a learner 350 ms away falls behind; they must
cause no election, and none that was acknowledged may be lost. The exit status is 1 if a target is missed. It needs
root, iproute2, nftables and a C compiler.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import itertools
import json
import os
import random
import statistics
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import redis

from bench.harness import etcd, network, results, tables
from bench.harness.cluster import DEFAULT_PORTS, wait_until
from bench.harness.deployment import Deployment
from bench.harness.etcd import EtcdCluster
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult
from bench.harness.wire import WORST_LEARNER_LINK, WORST_VOTER_LINK, Distance
from vaultdb import Client
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import KIB

COLUMNS = ("round trips at the leader / at a follower", "VaultDB", "etcd", "target")
VOTERS = range(3)
_LEARNER = 3
_DISTANCE = Distance(80)
_WARM_UP_S = 2.0
_LARGE_KIB = (256, 512, 1_000)
_LARGE_KEYS = 30


class Sites(Deployment):
    """The hosts are configured by IP address, so that their certificates are valid for clients without DNS."""

    def host_of(self, node: int) -> str:
        return self.network.address(node)

    def write_configs(self, nodes: int) -> None:
        super().write_configs(nodes)
        name = f'name = "node{_LEARNER}"'
        for path in (self.config_path, *map(self.config_of, range(nodes))):
            path.write_text(path.read_text(encoding="utf-8").replace(name, f"{name}\nlearner = true"), encoding="utf-8")


Store = Deployment | EtcdCluster
Call = Callable[[], object]
Connect = Callable[[Store, int, contextlib.ExitStack], Sequence[Call]]
"""Returns one call for each thread at a site."""


def _http(store: Store, site: int, stack: contextlib.ExitStack) -> Callable[[str, str, bytes], None]:
    connection = stack.enter_context(contextlib.closing(http.client.HTTPConnection(*store.http_address(site), 30)))

    def request(method: str, path: str, body: bytes) -> None:
        connection.request(method, path, body or None)
        response = connection.getresponse()
        answer = response.read()
        if response.status != 200:
            raise Unavailable(f"node{site} answered {response.status}: {answer!r}")

    return request


def _etcd_body(**fields: str) -> bytes:
    return json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}).encode()


def _new_key() -> str:
    return f"k{random.getrandbits(48)}"


def _writer(store: Store, site: int, stack: contextlib.ExitStack) -> list[Call]:
    request = _http(store, site, stack)
    if isinstance(store, EtcdCluster):
        return [lambda: request("POST", "/v3/kv/put", _etcd_body(key=_new_key(), value="x"))]
    return [lambda: request("PUT", f"/key/{_new_key()}", b"x")]


def _twenty_writers(store: Store, site: int, stack: contextlib.ExitStack) -> list[Call]:
    if isinstance(store, EtcdCluster):
        return [call for _ in range(20) for call in _writer(store, site, stack)]
    client = stack.enter_context(Client([f"{host}:{port}" for host, port in map(store.http_address, VOTERS)]))
    return [lambda: client.put(_new_key(), b"x")] * 20


def _readers(store: Store, site: int, stack: contextlib.ExitStack) -> list[Call]:
    def reader() -> Call:
        request = _http(store, site, stack)
        if isinstance(store, EtcdCluster):
            return lambda: request("POST", "/v3/kv/range", _etcd_body(key="read"))
        return lambda: request("GET", "/key/read", b"")

    return [reader() for _ in range(4)]


def _appenders(store: Store, site: int, stack: contextlib.ExitStack) -> list[Call]:
    client = stack.enter_context(redis.Redis(store.network.address(site), DEFAULT_PORTS["native"], socket_timeout=30))
    return [lambda: client.xadd("stream", {"price": 1})] * 4


class Row(NamedTuple):
    title: str
    connect: Connect
    pause_s: float
    """The mean pause of a thread between its calls."""
    targets: tuple[float, float]
    """The most round trips at the leader and at a follower."""
    is_redis: bool = False


ROWS = (
    Row("a write", _writer, 0.05, (1.3, 2.3)),
    Row("a write from twenty threads of one client", _twenty_writers, 0.3, (1.3, 2.3)),
    Row("a linearizable read", _readers, 0.2, (0.2, 1.3)),
    Row("`XADD` to one stream from three sites", _appenders, 0.3, (6, 6), is_redis=True),
)


def _medians_ms(store: Store, row: Row, seconds: float) -> tuple[float, float]:
    """Run the row's threads at all sites, and return the median latencies at the leader and at the followers."""
    leader, from_s = store.leader(), time.monotonic() + _WARM_UP_S
    latencies_ms: dict[bool, list[float]] = {True: [], False: []}

    def repeat(site: int, call: Call) -> None:
        with store.network.inside(site):
            while (began_s := time.monotonic()) < from_s + seconds:
                call()
                if began_s >= from_s:
                    latencies_ms[site == leader].append(1_000 * (time.monotonic() - began_s))
                time.sleep(random.expovariate(1 / row.pause_s))

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(60) as threads:
        running = []
        for site in VOTERS:
            with store.network.inside(site):  # Threads that a client starts must be at its site too.
                running += [threads.submit(repeat, site, call) for call in row.connect(store, site, stack)]
        for future in running:
            future.result()
    return statistics.median(latencies_ms[True]), statistics.median(latencies_ms[False])


def _round_trips(store: Store, rows: Sequence[Row], seconds: float) -> dict[str, list[float]]:
    store.put(store.leader(), "read", "x")
    store.network.separate(Distance(0), *itertools.combinations(VOTERS, 2))
    near = [_medians_ms(store, row, seconds / 2) for row in rows]
    store.network.separate(_DISTANCE, *itertools.combinations(VOTERS, 2))
    return {
        row.title: [
            max(0.0, far_ms - near_ms) / _DISTANCE.round_trip_ms
            for far_ms, near_ms in zip(_medians_ms(store, row, seconds), base, strict=True)
        ]
        for row, base in zip(rows, near, strict=True)
    }


def latencies(seconds: float) -> CampaignResult:
    """Print the table of latencies, and report the targets that were missed."""
    with Sites(len(VOTERS), len(VOTERS)) as cluster:
        ours = _round_trips(cluster, ROWS, seconds)
    theirs: dict[str, list[float]] = {}
    if etcd.missing_requirement() is None:
        with EtcdCluster(len(VOTERS), network=network.Network(len(VOTERS))) as other:
            theirs = _round_trips(other, [row for row in ROWS if not row.is_redis], seconds)
    cells = [
        [row.title, *(" / ".join(f"{n:.1f}" for n in pair) or "–" for pair in found)]
        for row in ROWS
        for found in [(ours[row.title], theirs.get(row.title, ()), row.targets)]
    ]
    print(tables.table(COLUMNS, cells), flush=True)
    missed = [
        f"{row.title} takes {found:.1f} round trips at {where}, not {target}"
        for row in ROWS
        for where, found, target in zip(("the leader", "a follower"), ours[row.title], row.targets, strict=True)
        if round(found, 1) > target
    ]
    return CampaignResult({}, missed)


def _match_index(cluster: Sites, node: int) -> int:
    peers = cluster.full_status(cluster.leader(among=VOTERS))["consensus"]["peers"]
    return next(peer["match_index"] or 0 for peer in peers if peer["id"] == node)


def large_writes(seconds: float, *, is_secure: bool) -> CampaignResult:
    """Write large values through each voter in turn, print their latencies, and report elections and lost writes."""
    cluster = Sites(_LEARNER + 1, _LEARNER + 1, is_secure=is_secure)
    cluster.network.separate(WORST_VOTER_LINK, *itertools.combinations(VOTERS, 2))
    cluster.network.separate(WORST_LEARNER_LINK, *((voter, _LEARNER) for voter in VOTERS))
    with cluster:
        leader = cluster.leader()
        term, end_s = cluster.status(leader)["term"], time.monotonic() + seconds
        learner_index = _match_index(cluster, _LEARNER)
        possible: defaultdict[str, set[bytes]] = defaultdict(lambda: {b""})
        """The beginnings of the values that each key may have. An empty one means that it may be missing."""
        latencies_s: defaultdict[tuple[int, bool], list[float]] = defaultdict(list)
        attempts, timeouts = Counter[int](), Counter[int]()
        for number, (size_kib, node) in enumerate(itertools.cycle(itertools.product(_LARGE_KIB, VOTERS))):
            if (began_s := time.monotonic()) > end_s:
                break
            key, value = f"large{number % _LARGE_KEYS}", os.urandom(size_kib * KIB // 2).hex()
            attempts[size_kib] += 1
            possible[key].add(value[:32].encode())
            with contextlib.suppress(Unavailable, Unknown):
                if cluster.put(node, key, value).status == 200:
                    possible[key] = {value[:32].encode()}
                    latencies_s[size_kib, node == leader].append(time.monotonic() - began_s)
                    continue
            timeouts[size_kib] += 1
        wait_until(lambda: cluster.put(leader, "last", "x").status == 200, "the links are idle again")
        elections = max(cluster.status(node)["term"] for node in VOTERS) - term
        lost = [key for key, values in possible.items() if (cluster.get(leader, key) or "")[:32].encode() not in values]
        learner_entries = _match_index(cluster, _LEARNER) - learner_index
    rows = [
        [
            f"{size_kib:,} KiB",
            " / ".join(f"{results.percentile(latencies_s[size_kib, at], 0.5):.1f}" for at in (True, False)),
            f"{timeouts[size_kib]} of {attempts[size_kib]}",
        ]
        for size_kib in _LARGE_KIB
    ]
    print(tables.table(["value", "seconds at the leader / at a follower", "timeouts"], rows), flush=True)
    faults = [f"the acknowledged value of {key} is lost" for key in lost]
    faults += [f"the large writes caused {elections} elections"] * (elections > 0)
    faults += ["void: no write was acknowledged"] * (not any(latencies_s.values()))
    faults += ["the learner has received nothing"] * (learner_entries <= 0)
    figures = {
        "writes": attempts.total(),
        "learner_entries": learner_entries,
        "load_of_the_machine": os.getloadavg()[0],
    }
    return CampaignResult({"elections": elections, "writes_lost": len(lost), **figures}, faults)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=10.0, help="for each latency")
    parser.add_argument("--large-minutes", type=float, help="write large values for this long instead")
    parser.add_argument("--secure", action="store_true", help="encrypt the links during the large writes")
    arguments = results.parse(parser)
    if reason := network.missing_requirement():
        print(f"NOT RUN: {reason}", file=sys.stderr)
        return SKIPPED
    if arguments.large_minutes:
        return results.report(large_writes(60 * arguments.large_minutes, is_secure=arguments.secure), arguments.json)
    return results.report(latencies(arguments.seconds), arguments.json)
