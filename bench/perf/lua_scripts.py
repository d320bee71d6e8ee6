"""Measures Lua scripts: their throughput compared with SET, and the latency of other clients while a script misbehaves.

    python -m bench lua-scripts [--nodes 5] [--requests 4000] [--rounds 5] [--seconds 10]

The script is the one with which most libraries release a lock: it deletes a key if the key has a certain value. Each
round sets as many keys as it then deletes. Each figure is the median of the rounds.
"""

from __future__ import annotations

import argparse
import statistics
import threading
from collections.abc import Callable

import redis

from bench.harness.cluster import LocalCluster
from bench.load.dialects import redis_command
from bench.load.player import play_once
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns, sleep_ms

CLIENTS = ((1, "the leader"), (1, "a follower"), (64, "the leader"), (64, "a follower"), (64, "all nodes"))
COMPARE_AND_DELETE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
HARMFUL = {
    "no script": "",
    "a loop without an end": "while true do end",
    "all memory": "local t = {} for i = 1, 1e9 do t[i] = i end",
    "a slow pattern": "return string.find(string.rep('a', 100000), string.rep('.-', 50) .. 'b')",
}
_PAUSE_MS = 5
"""The pause between the requests of a client whose latency is measured."""


def rates(ports: list[int], clients: int, count: int) -> tuple[float, float]:
    """Return how many SETs and how many scripts finish in a second."""
    sha = redis.Redis(port=ports[0]).script_load(COMPARE_AND_DELETE)
    keys = [f"lock:{number}" for number in range(count)]
    sets = [redis_command("SET", key, "token") for key in keys]
    scripts = [redis_command("EVALSHA", sha, "1", key, "token") for key in keys]
    return play_once("redis", sets, ports, connections=clients), play_once("redis", scripts, ports, connections=clients)


def p99s_ms(port: int, script: str, seconds: float) -> list[float]:
    """Return the 99th percentile of the latency of GET and of SET, while another client runs the script."""
    until_ns = monotonic_ns() + int(seconds * NS_PER_S)
    times_ms: list[list[float]] = [[], []]

    def measure(command: Callable[[redis.Redis], object], times: list[float]) -> None:
        client = redis.Redis(port=port)
        while monotonic_ns() < until_ns:
            begun_ns = monotonic_ns()
            command(client)
            times.append((monotonic_ns() - begun_ns) / NS_PER_MS)
            sleep_ms(_PAUSE_MS)

    def harm() -> None:
        client = redis.Redis(port=port)
        while monotonic_ns() < until_ns:
            try:
                client.eval(script, 0)
            except redis.ResponseError:
                continue

    threads = [
        threading.Thread(target=measure, args=(lambda client: client.get("key"), times_ms[0])),
        threading.Thread(target=measure, args=(lambda client: client.set("key", "value"), times_ms[1])),
        *([threading.Thread(target=harm)] if script else []),
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return [statistics.quantiles(times, n=100)[98] for times in times_ms]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--requests", type=int, default=4_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=10, help="for each harmful script")
    options = parser.parse_args()
    with LocalCluster(options.nodes) as cluster:
        ports = [cluster.ports(node)["native"] for node in range(options.nodes)]
        port = ports[cluster.leader()]
        places = {"the leader": [port], "a follower": [ports[cluster.leader() - 1]], "all nodes": ports}
        print(f"{'clients':24}{'SET/s':>10}{'scripts/s':>12}{'ratio':>8}")
        for clients, place in CLIENTS:
            rounds = [
                rates(places[place], clients, max(options.requests * clients // 64, options.requests // 8))
                for _ in range(options.rounds)
            ]
            sets, scripts = map(statistics.median, zip(*rounds, strict=True))
            ratio = statistics.median(two / one for one, two in rounds)
            print(f"{clients:2} at {place:18}{sets:10.0f}{scripts:12.0f}{ratio:8.2f}", flush=True)
        print(f"\n{'99th percentile':24}{'GET, ms':>10}{'SET, ms':>12}")
        for name, script in HARMFUL.items():
            get_ms, set_ms = p99s_ms(port, script, options.seconds)
            print(f"{name:24}{get_ms:10.1f}{set_ms:12.1f}", flush=True)
    return 0
