"""Measures whether other clients notice a flood of writes that a limit refuses.

    python -m bench flood [--seconds 10] [--rounds 3] [--nodes 5] [--rate 2000] [--limit 100]

Ordinary clients send 200 puts and 200 linearizable gets a second over HTTP, to all nodes. In turns, they run alone,
and beside a client that offers the leader --rate writes a second over HTTP or the Redis protocol, with a token that is
limited to --limit. Each turn takes --seconds. A percentile is the median of those of the rounds. The run fails if a
flood raises the 99th percentile of the others by more than half, or if the limit does not hold. The flood uses 16
connections. The node holds each of them up after a refusal, so fewer writes arrive than are scheduled.
"""

from __future__ import annotations

import json
import statistics
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from typing import NamedTuple

from bench.harness import results
from bench.harness.cluster import LocalCluster
from bench.load.paced import DONE, LoadStats, PacedClients, classify_http, classify_redis, percentile
from vaultdb.net import tokens

P99_RATIO_MAX = 1.5
ORDINARY_PER_S = 400
_ORDINARY_CONNECTIONS = 4
"""The number of connections that the ordinary clients, whose latency is measured, have to each node."""
_FLOOD_CONNECTIONS = 16
_KEYS = 100
_VALUE = b"x" * 100
_ALONE = "alone"
_REFUSALS = {"http": "429", "redis": "TRYAGAIN"}


class Flood(NamedTuple):
    protocol: str
    port: int
    token: str
    per_second: int
    seconds: int

    def run(self) -> dict[str, int]:
        """Offer the writes, and return their number by outcome."""
        classify = classify_http if self.protocol == "http" else classify_redis
        with PacedClients([self.port], _FLOOD_CONNECTIONS, classify) as clients:
            if self.protocol == "http":
                write = _http_request(b"PUT /key/flood", self.token, _VALUE)
            else:
                write = b"*3\r\n$3\r\nSET\r\n$5\r\nflood\r\n$%d\r\n%b\r\n" % (len(_VALUE), _VALUE)
                # The connections are used in rotation, so each of them logs in.
                clients.offer([b"AUTH %b\r\n" % self.token.encode()], 100 * _FLOOD_CONNECTIONS, 0.02, late_s=10)
            return clients.offer([write], self.per_second, self.seconds).counts()


def _http_request(line: bytes, token: str, body: bytes = b"") -> bytes:
    head = b"%b HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %b\r\n" % (line, token.encode())
    return b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body)


def _post(cluster: LocalCluster, path: str, document: object) -> dict[str, str]:
    reply = cluster.request(0, "POST", path, json.dumps(document).encode())
    assert reply.status in (200, 201), reply
    return reply.json


def measure(nodes: int, seconds: int, rounds: int, rate: int, limit: int) -> results.CampaignResult:
    cluster = LocalCluster(nodes)
    cluster.use_root_token(tokens.generate())
    ordinary: dict[str, list[LoadStats]] = {name: [] for name in (_ALONE, *_REFUSALS)}
    flooded: dict[str, Counter[str]] = {name: Counter() for name in _REFUSALS}
    with cluster, ProcessPoolExecutor(1) as flooder:
        desk, runaway = (
            _post(cluster, "/auth/tokens", {"name": name, "read": [""], "write": [""]})["token"]
            for name in ("desk", "runaway")
        )
        _post(cluster, "/auth/tokens/runaway/limits", {"writes": limit})
        leader_ports = cluster.ports(cluster.leader_of_all())
        requests = [
            _http_request(b"%b /key/desk/%d" % (method, number), desk, body)
            for number in range(_KEYS)
            for method, body in ((b"PUT", _VALUE), (b"GET", b""))
        ]
        flooder.submit(int).result()  # The process must not inherit the sockets of the ordinary clients.
        ports = [cluster.ports(node)["http"] for node in range(nodes)]
        with PacedClients(ports, _ORDINARY_CONNECTIONS, classify_http) as clients:
            clients.offer(requests, ORDINARY_PER_S, 1)  # warms up
            for _ in range(rounds):
                ordinary[_ALONE].append(clients.offer(requests, ORDINARY_PER_S, seconds, late_s=seconds))
                for protocol, port in (("http", leader_ports["http"]), ("redis", leader_ports["native"])):
                    outcomes = flooder.submit(Flood(protocol, port, runaway, rate, seconds).run)
                    ordinary[protocol].append(clients.offer(requests, ORDINARY_PER_S, seconds, late_s=seconds))
                    flooded[protocol].update(outcomes.result())
    return evaluate(ordinary, flooded, limit)


def evaluate(
    ordinary: dict[str, list[LoadStats]], flooded: dict[str, Counter[str]], limit: int
) -> results.CampaignResult:
    """Return the figures and violations of a run.

    `ordinary` has the statistics of the ordinary clients, measured alone and during a flood of writes over each
    protocol. `flooded` counts the outcomes of the flood's own writes, by protocol. `limit` is the number of writes per
    second that the flood's token is allowed.
    """
    figures: dict[str, float] = {}
    faults = []
    for name, rounds in ordinary.items():
        for label, share in (("p50", 0.5), ("p99", 0.99)):
            times_ms = [percentile(stats.times_ms(), share) for stats in rounds]
            figures[f"others_{name}_{label}_us"] = round(1_000 * statistics.median(times_ms))
        if failures := {outcome for stats in rounds for outcome in stats.counts()} - {DONE}:
            faults.append(f"{name}: the ordinary clients got {', '.join(sorted(failures))}")
    for name, outcomes in flooded.items():
        seconds = sum(stats.seconds for stats in ordinary[name])
        ratio = figures[f"others_{name}_p99_us"] / figures[f"others_{_ALONE}_p99_us"]
        figures[f"others_{name}_p99_percent"] = round(100 * ratio)
        figures[f"flood_{name}_answered_per_s"] = outcomes.total() / seconds
        figures[f"flood_{name}_done_per_s"] = outcomes[DONE] / seconds
        if ratio > P99_RATIO_MAX:
            faults.append(f"{name}: the flood raised the p99 of the others to {ratio:.2f} times")
        if outcomes[DONE] > limit * (seconds + 2 * len(ordinary[name])):  # A turn may begin with a full allowance.
            faults.append(f"{name}: {outcomes[DONE]} writes of the flood were done in {seconds} s")
        if unexpected := outcomes.keys() - {DONE, _REFUSALS[name]}:
            faults.append(f"{name}: the flood got {', '.join(sorted(unexpected))}")
    return results.CampaignResult(figures, faults)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--seconds", type=int, default=10, help="the duration of each turn")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--rate", type=int, default=2_000, help="the writes per second that the flood offers")
    parser.add_argument("--limit", type=int, default=100, help="the writes per second that its token may make")
    options = results.parse(parser)
    result = measure(options.nodes, options.seconds, options.rounds, options.rate, options.limit)
    return results.report(result, options.json)
