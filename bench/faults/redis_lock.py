"""Changes a counter under a lock of redis-py while leaders are killed, and checks that no change is lost.

    python -m bench redis-lock [--seconds 300] [--kills-every 5] [--processes 8] [--nodes 5] [--seed S]

The lock has no timeout: it must hold until its owner releases it. Each process asks the nodes in turn, takes the lock,
reads the counter, and writes it back with one more, by plain GET and SET. The leader is killed (-9) and started again
all the while. The run lasts until the time is up, two leaders have been killed, and every process has made a change.
The exit status is 0 only if the counter equals the number of changes.
"""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import random
import uuid
from collections.abc import Callable, Iterator, Sequence
from multiprocessing.synchronize import Event
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.harness import results
from bench.harness.cluster import QUICK_RESTARTS, LocalCluster
from bench.harness.results import CampaignResult
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms

LOCK, COUNTER = "lock", "counter"
_PAUSE_MS = 10
_KILLS_MIN = 2


class LockWorker:
    """A client that increments the counter under the lock.

    After an error it moves to the next node, and first finds out whether its last command took effect.
    """

    def __init__(self, ports: Sequence[int], first: int) -> None:
        clients = [redis.Redis(port=port, retry=Retry(NoBackoff(), 0), socket_timeout=10) for port in ports]
        self._clients = itertools.cycle(clients[first % len(ports) :] + clients[: first % len(ports)])
        self._client = next(self._clients)
        self.errors = 0

    def increment(self) -> None:
        """Add one to the counter under the lock."""
        token = uuid.uuid4().hex
        while not self._try(lambda client: client.lock(LOCK).acquire(blocking=False, token=token)):
            if self._retry(lambda client: client.get(LOCK)) == token.encode():
                break  # an earlier attempt acquired the lock, but its reply was lost
            sleep_ms(_PAUSE_MS)
        value = int(self._retry(lambda client: client.get(COUNTER)) or 0)
        self._retry(lambda client: client.set(COUNTER, value + 1))
        self._retry(lambda client: self._release(client, token))

    @staticmethod
    def _release(client: redis.Redis, token: str) -> bool:
        lock = client.lock(LOCK)
        lock.local.token = token.encode()
        # If the lock is no longer ours, an earlier attempt released it, but its reply was lost.
        with contextlib.suppress(redis.exceptions.LockNotOwnedError):
            lock.release()
        return True

    def _try(self, call: Callable[[redis.Redis], Any]) -> Any:
        """Return the result of `call`. After an error, move to the next node and return None."""
        try:
            return call(self._client)
        except redis.RedisError:
            self.errors += 1
            self._client = next(self._clients)
            return None

    def _retry(self, call: Callable[[redis.Redis], Any]) -> Any:
        while True:
            errors = self.errors
            answer = self._try(call)
            if self.errors == errors:
                return answer
            sleep_ms(_PAUSE_MS)


def work(ports: Sequence[int], number: int, stop: Event, done: multiprocessing.Queue[tuple[int, int]]) -> None:
    worker = LockWorker(ports, number)
    changes = 0
    while not (changes and stop.is_set()):
        worker.increment()
        changes += 1
    done.put((changes, worker.errors))


def kill_turns(seconds: float, every_s: float, generator: random.Random) -> Iterator[None]:
    """Yield a turn of `kill_leaders` about every `every_s` seconds."""
    until_ns, kills = monotonic_ns() + seconds * NS_PER_S, 0
    while kills < _KILLS_MIN or monotonic_ns() + every_s * NS_PER_S < until_ns:
        sleep_ms(1_000 * every_s * generator.uniform(0.8, 1.2))
        yield None
        kills += 1


def campaign(seconds: float, kills_every: float, processes: int, nodes: int, seed: int) -> CampaignResult:
    context = multiprocessing.get_context("spawn")
    with LocalCluster(nodes, settings=QUICK_RESTARTS) as cluster:
        ports = [cluster.ports(node)["native"] for node in range(nodes)]
        stop, done = context.Event(), context.Queue()
        workers = [context.Process(target=work, args=(ports, number, stop, done)) for number in range(processes)]
        for worker in workers:
            worker.start()
        kills = cluster.kill_leaders(kill_turns(seconds, kills_every, random.Random(seed)))
        stop.set()
        found = [done.get() for _ in workers]
        for worker in workers:
            worker.join()
        counter = int(cluster.get(0, COUNTER) or 0)
    changes, errors = (sum(column) for column in zip(*found, strict=True))
    violations = [] if counter == changes else [f"the counter is {counter} after {changes} changes"]
    figures = {"changes": changes, "counter": counter, "leaders_killed": kills, "commands_without_answer": errors}
    return CampaignResult(figures, violations, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=300)
    parser.add_argument("--kills-every", type=float, default=5, metavar="SECONDS")
    parser.add_argument("--processes", type=int, default=8)
    parser.add_argument("--nodes", type=int, default=5)
    arguments = results.parse(parser)
    found = campaign(arguments.seconds, arguments.kills_every, arguments.processes, arguments.nodes, arguments.seed)
    return results.report(found, arguments.json)
