"""Increments a counter with WATCH and MULTI while leaders are killed, and checks each transaction's reported outcome.

    python -m bench redis-transactions [--minutes 5] [--every 5] [--nodes 5] [--workers 8]

Workers use redis-py to read a counter under WATCH, and increment it in a transaction that also writes a unique mark.
After each failure they continue with the next node. The leader is killed (-9) every few seconds. In the end there must
be a mark for every transaction that was reported as done, and none for one that was reported as refused, and the
counter must equal the number of marks. So no increment was lost, and none counted twice. The exit status is 0 only
then.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.harness.cluster import QUICK_RESTARTS, LocalCluster
from bench.harness.results import plain_parser
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

COUNTER = "counter"
_MARK = "mark:"
_KEY_CHANGED = "Watched variable changed."
"""The message of the WatchError that redis-py raises when a watched key has really changed. It also raises WatchError,
with another message, for a lost connection; then the transaction may have been executed.
"""
_SOCKET_TIMEOUT_S = 10


class ReportedOutcomes(NamedTuple):
    """The marks (unique keys) of transactions, grouped by the outcome that the client saw."""

    done: set[str]
    refused: set[str]
    unknown: set[str]


def count(cluster: LocalCluster, worker: int, is_over: threading.Event) -> ReportedOutcomes:
    """Increment the counter in transactions until `is_over` is set, and return their outcomes."""
    ports = [cluster.ports((worker + node) % cluster.nodes)["native"] for node in range(cluster.nodes)]
    never = Retry(NoBackoff(), 0)
    clients = [redis.Redis(port=port, retry=never, socket_timeout=_SOCKET_TIMEOUT_S) for port in ports]
    reported = ReportedOutcomes(set(), set(), set())
    number = failures = 0
    while not is_over.is_set():
        number += 1
        mark = f"{_MARK}{worker}:{number}"
        outcome, is_sent = reported.refused, False
        try:
            with clients[failures % len(clients)].pipeline() as pipeline:
                pipeline.watch(COUNTER)  # type: ignore[no-untyped-call]
                value = int(pipeline.get(COUNTER) or 0)
                pipeline.multi()
                pipeline.set(COUNTER, value + 1)
                pipeline.set(mark, value + 1)
                is_sent = True
                pipeline.execute()
            outcome = reported.done
        except redis.WatchError as error:
            if str(error) != _KEY_CHANGED:
                failures += 1
                outcome = reported.unknown if is_sent else reported.refused
        except redis.ResponseError as error:
            failures += 1
            outcome = reported.unknown if str(error).startswith("UNKNOWN") else reported.refused
        except (redis.ConnectionError, redis.TimeoutError):
            failures += 1
            outcome = reported.unknown if is_sent else reported.refused
        outcome.add(mark)
    for client in clients:
        client.close()
    return reported


def kill_turns(minutes: float, every_s: float) -> Iterator[None]:
    """Yield a turn of `kill_leaders` every `every_s` seconds."""
    ends_ns = deadline_after_ms(minutes * 60_000)
    while ms_until(ends_ns) > 0:
        next_ns = deadline_after_ms(every_s * 1_000)
        yield None
        sleep_ms(max(0, ms_until(next_ns)))


def faults_of(reported: ReportedOutcomes, marks: set[str], counter: int) -> list[str]:
    """Return a message for each way in which the stored data contradicts the outcomes that clients saw. `marks` are the
    unique keys that the executed transactions wrote.
    """
    found = []
    if lost := reported.done - marks:
        found.append(f"{len(lost)} transactions were reported as done and are not there, such as {min(lost)}")
    if ghosts := marks & reported.refused:
        found.append(f"{len(ghosts)} transactions were reported as refused and are there, such as {min(ghosts)}")
    if counter != len(marks):
        found.append(f"the counter is {counter}, and {len(marks)} transactions are there")
    return found


def campaign(minutes: float, every_s: float, nodes: int, workers: int) -> int:
    with LocalCluster(nodes, settings=QUICK_RESTARTS) as cluster, ThreadPoolExecutor(workers) as threads:
        is_over = threading.Event()
        try:
            counting = [threads.submit(count, cluster, worker, is_over) for worker in range(workers)]
            kills = cluster.kill_leaders(kill_turns(minutes, every_s))
        finally:
            is_over.set()
        parts = [counted.result() for counted in counting]
        reported = ReportedOutcomes(*(set[str]().union(*some) for some in zip(*parts, strict=True)))
        with redis.Redis(port=cluster.ports(0)["native"], decode_responses=True) as client:
            marks = set(client.scan_iter(f"{_MARK}*", count=10_000))
            faults = faults_of(reported, marks, int(client.get(COUNTER) or 0))
        cluster.digests()
    for fault in faults:
        print(f"WRONG: {fault}")
    print(
        f"{len(reported.done):,} transactions done, {len(reported.refused):,} refused"
        f" and {len(reported.unknown):,} of unknown outcome, of which {len(marks & reported.unknown):,} had happened;"
        f" {kills} leaders of {nodes} nodes killed; {len(faults)} WRONG"
    )
    return 1 if faults or not kills or not reported.done else 0


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--every", type=float, default=5, help="seconds from one kill to the next")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--workers", type=int, default=8)
    arguments = parser.parse_args()
    return campaign(arguments.minutes, arguments.every, arguments.nodes, arguments.workers)
