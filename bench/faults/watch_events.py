"""Runs watchers through kills, restarts, installed snapshots and compacted history, and checks that no event is
missing, repeated or out of order.

    python -m bench watch-events [--revisions 50000] [--watchers 10] [--seed S] [--nodes 5]

Writers put, delete and transact with Idempotency-Keys until they know the revision of every write, so the whole history
is known. Meanwhile leaders and other nodes, or only their storage or api, are killed (-9) and started again. One node
is kept away until it needs a snapshot, and only a short history is kept. Watchers of one key, of prefixes, of a range
and of everything move from node to node with Last-Event-ID; one sleeps until the history that it lacks is compacted.
Each watcher's trace is judged by the nine properties in bench/checkers/watches.py. The exit status is 0 only if none is
broken, every watcher has reached the end, and snapshots and compaction did occur.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import threading
from collections import Counter
from functools import partial
from typing import Any

from bench.checkers.history import Changes
from bench.checkers.watches import WatchTrace, violation_messages
from bench.harness import results
from bench.harness.cluster import QUICK_RESTARTS, LocalCluster, kill_now
from bench.harness.results import CampaignResult
from bench.load.retrying_client import RetryingClient
from bench.load.steady import running
from bench.load.watcher import FailoverWatcher
from vaultdb.api.gateway.watches.ring import RING_EVENTS_MAX
from vaultdb.errors import VaultError
from vaultdb.limits import KIB
from vaultdb.runtime.clock import sleep_ms

_WRITERS = 8
_KEYS = 100
"""The number of keys under each prefix."""
_PREFIXES = ("a", "b", "c")
_VALUE_BYTES_MAX = 300
_BATCH = 25
_BETWEEN_TRIES_S = 0.02
_REVISIONS_PER_S = 1_500
_STANDSTILL_S = 60.0
"""How long a watcher may go without progress after the last write. There is no limit on the total time, because on a
busy machine a lagging watcher needs longer to catch up.
"""
_FINISH_S = 600.0
_LEAVE_SHARE = 0.0005
_LEAVE_SHARE_OF_SLEEPER = 0.02
_SETTLE_MS = 1_500
_POLL_MS = 50

RANGES = (
    ("prefix=a/", "a/", "a0"),
    ("prefix=b/", "b/", "b0"),
    ("prefix=", "", ""),
    ("key=c/7", "c/7", "c/7\0"),
    ("start=a/5&end=b/3", "a/5", "b/3"),
)


SETTINGS = {
    "log.segment_bytes": "65536",
    "log.retain_bytes": "65536",
    "storage.memtable_bytes": str(256 * KIB),
    "storage.flush_interval_ms": "1000",
    **QUICK_RESTARTS,
}


class HistoryWriter:
    """Writes until `revisions` writes have taken effect, and records the changes of each revision."""

    def __init__(self, ports: list[int], revisions: int, rng: random.Random) -> None:
        self._ports = ports
        self._revisions = revisions
        self._generator = rng
        self._count = 0
        self.history: dict[int, Changes] = {}
        self.last = 0
        """The highest revision that took effect. It is cached because every watcher needs it after every event."""
        self.violations: list[str] = []
        self.is_done = threading.Event()

    async def run(self, _until: asyncio.Event) -> None:
        try:
            await asyncio.gather(*(self._write(number) for number in range(_WRITERS)))
        except VaultError as error:
            self.violations.append(f"writing was given up: {error}")
        finally:
            self.is_done.set()

    async def _write(self, number: int) -> None:
        client = RetryingClient(self._ports, number)
        loop = asyncio.get_running_loop()
        next_at = loop.time()
        while len(self.history) < self._revisions:
            before = len(self.history)
            await self._generator.choice((self._batch, self._batch, self._pairs, self._transaction))(client)
            next_at = max(next_at, loop.time() - 1) + (len(self.history) - before) * _WRITERS / _REVISIONS_PER_S
            await asyncio.sleep(max(0.0, next_at - loop.time()))
        client.close()

    async def _post(self, client: RetryingClient, path: str, document: Any) -> Any:
        self._count += 1
        name = (("Idempotency-Key", f"write-{self._count}"), ("Content-Type", "application/json"))
        body = json.dumps(document).encode()
        while True:
            response = await client.request("POST", path, body, name)
            answer = json.loads(response.body)
            if response.status != 200:
                self.violations.append(f"{path}: {response.status} {answer}")
                return None
            if path != "/batch" or all(result["status"] == 200 for result in answer["results"]):
                return answer
            # Retry the whole batch. The idempotency key keeps completed operations from being repeated.
            await asyncio.sleep(_BETWEEN_TRIES_S)

    def _key(self) -> str:
        return f"{self._generator.choice(_PREFIXES)}/{self._generator.randrange(_KEYS)}"

    def _value(self) -> str:
        return f"{self._count}/" + "v" * self._generator.randrange(_VALUE_BYTES_MAX)

    async def _batch(self, client: RetryingClient) -> None:
        operations: list[dict[str, str]] = [
            {"put": self._key(), "value": self._value()} if self._generator.random() < 0.8 else {"delete": self._key()}
            for _ in range(_BATCH)
        ]
        answer = await self._post(client, "/batch", {"operations": operations})
        for operation, result in zip(operations, answer["results"] if answer else [], strict=False):
            if "put" in operation:
                self._record(result["revision"], {operation["put"]: operation["value"]})
            elif result["deleted"]:
                self._record(result["revision"], {operation["delete"]: None})

    async def _pairs(self, client: RetryingClient) -> None:
        """Write several keys of all prefixes at once."""
        pairs: dict[str, str | None] = {self._key(): self._value() for _ in range(6)}
        answer = await self._post(client, "/key", pairs)
        if answer:
            self._record(answer["revision"], pairs)

    async def _transaction(self, client: RetryingClient) -> None:
        put, other = self._key(), self._key()
        then: list[dict[str, str]] = [{"put": put, "value": self._value()}]
        if other != put:
            then.append({"delete": other})
        answer = await self._post(client, "/txn", {"compare": [], "then": then})
        if answer:
            is_deleted = len(then) > 1 and answer["results"][1]["deleted"]
            self._record(answer["revision"], {put: then[0]["value"]} | ({other: None} if is_deleted else {}))

    def _record(self, revision: int, changes: Changes) -> None:
        if revision in self.history:
            self.violations.append(f"revision {revision} was returned for two writes")
        self.history[revision] = changes
        self.last = max(self.last, revision)


class WatcherGroup:
    """Runs all watchers, each until it has seen the last revision or stops making progress.

    The last watcher sleeps between its connections, so that the history it needs gets compacted.
    """

    def __init__(
        self, ports: list[int], watchers: int, writer: HistoryWriter, sleep_revisions: int, rng: random.Random
    ) -> None:
        self._writer = writer
        self._sleep_revisions = sleep_revisions
        self._done_at: float | None = None
        """The time at which a watcher first noticed that the writer was done."""
        self.lag_s = 0.0
        """How long the watchers took to finish after the writer was done."""
        self._steps: dict[FailoverWatcher, tuple[int | None, float]] = {}
        """The last revision that each watcher has reached, and when it got there."""
        self.is_over = False
        self._ranges = [RANGES[number % len(RANGES)] for number in range(watchers)]
        nodes = [("127.0.0.1", port) for port in ports]
        shares = [_LEAVE_SHARE] * (watchers - 1) + [_LEAVE_SHARE_OF_SLEEPER]
        self.watchers = [
            FailoverWatcher(nodes, self._ranges[number][0], number, share, random.Random(rng.random()))
            for number, share in enumerate(shares)
        ]

    async def run(self, _until: asyncio.Event) -> None:
        pauses = [_no_pause] * (len(self.watchers) - 1) + [self._sleep]
        runs = zip(self.watchers, pauses, strict=True)
        await asyncio.gather(*(watcher.run(partial(self._is_over, watcher), pause) for watcher, pause in runs))
        now = asyncio.get_running_loop().time()
        self.lag_s = now - (self._done_at or now)
        self.is_over = True

    async def _sleep(self) -> None:
        """Sleep until the writer has written another `_sleep_revisions` revisions, or is done. This lets the history
        that the sleeping watcher needs get compacted.
        """
        until = len(self._writer.history) + self._sleep_revisions
        while len(self._writer.history) < until and not self._writer.is_done.is_set():
            await asyncio.sleep(0.05)

    def _is_over(self, watcher: FailoverWatcher) -> bool:
        if not self._writer.is_done.is_set():
            return False
        watcher.leave_share = 0.0
        now = asyncio.get_running_loop().time()
        if self._done_at is None:
            self._done_at = now
        if (watcher.position or 0) >= self._writer.last:
            return True
        position, since = self._steps.get(watcher, (-1, now))
        if position != watcher.position:
            self._steps[watcher] = watcher.position, (since := now)
        return now > min(since + _STANDSTILL_S, self._done_at + _FINISH_S)

    def traces(self) -> list[WatchTrace]:
        return [
            WatchTrace(f"watcher {number} ({query})", start, end, watcher.segments, self._writer.history)
            for number, (watcher, (query, start, end)) in enumerate(zip(self.watchers, self._ranges, strict=True))
        ]

    def check(self) -> list[str]:
        """Return a message for each violated property, and for each watcher that did not reach the last revision."""
        found = [message for trace in self.traces() for message in violation_messages(trace)]
        return found + [
            f"watcher {number} has come to {watcher.position}, not {self._writer.last};"
            f" the last failure: {watcher.last_failure}; the last connection: {str(watcher.segments[-1:])[:500]}"
            for number, watcher in enumerate(self.watchers)
            if (watcher.position or 0) < self._writer.last
        ]


async def _no_pause() -> None:
    pass


class NodeKiller:
    """Kills and restarts nodes and their processes in a fixed rotation, while writers and watchers run."""

    def __init__(self, cluster: LocalCluster, writer: HistoryWriter, away_revisions: int, rng: random.Random) -> None:
        self._cluster = cluster
        self._writer = writer
        self._away_revisions = away_revisions
        self._generator = rng
        self.kills: Counter[str] = Counter()
        self.snapshots = 0

    def run(self) -> None:
        """Kill and restart nodes until everything is written. All nodes are up afterwards."""
        kinds = itertools.cycle(("away", "leader", "storage", "follower", "api", "consensus"))
        while not self._writer.is_done.is_set():
            sleep_ms(_SETTLE_MS)
            kind = next(kinds)
            self._kill(kind)
            self.kills[kind] += 1

    def _kill(self, kind: str) -> None:
        cluster = self._cluster
        leader = cluster.leader()
        follower = self._generator.choice([node for node in range(cluster.nodes) if node != leader])
        node = leader if kind in ("leader", "consensus") else follower
        whole = kind in ("leader", "follower", "away")
        kill_now(cluster.pids(node), None if whole else kind)
        if kind == "away":
            back_at = len(self._writer.history) + self._away_revisions
            while len(self._writer.history) < back_at and not self._writer.is_done.is_set():
                sleep_ms(_POLL_MS)
        if whole:
            cluster.restart(node)
        if kind == "away":
            sleep_ms(_SETTLE_MS)
            self.snapshots += cluster.full_status(node)["consensus"]["counters"]["snapshots_received_total"]


def campaign(revisions: int, watchers: int, seed: int, nodes: int) -> CampaignResult:
    rng = random.Random(seed)
    kept = max(1_000, revisions // 5)
    with LocalCluster(nodes, settings={**SETTINGS, "storage.history_revisions": str(kept)}) as cluster:
        ports = [cluster.base_port + node for node in range(nodes)]
        writer = HistoryWriter(ports, revisions, random.Random(rng.random()))
        group = WatcherGroup(
            ports, watchers, writer, max(kept * 4 // 3, RING_EVENTS_MAX + 2_000), random.Random(rng.random())
        )
        killer = NodeKiller(cluster, writer, kept * 2 // 3, random.Random(rng.random()))
        with running(writer, group):
            killer.run()
            while not group.is_over:
                sleep_ms(_POLL_MS)
        digest = cluster.digests()
    violations = [*writer.violations, *group.check()]
    if sorted(writer.history) != list(range(1, digest["revision"] + 1)):
        violations.append(f"{len(writer.history)} writes took effect, but the revision is {digest['revision']}")
    gaps, events_wrong = sum(watcher.gaps for watcher in group.watchers), len(violations)
    if not gaps or not killer.snapshots:
        violations.append("no history was compacted under a watcher, or no snapshot installed: the run is void")
    figures = {
        "revisions": digest["revision"],
        "events_received": sum(len(trace.change_events) for trace in group.traces()),
        "events_wrong": events_wrong,
        "connections": sum(len(watcher.segments) for watcher in group.watchers),
        "gaps_announced": gaps,
        "kills": killer.kills.total(),
        "snapshots_installed": killer.snapshots,
        "lag_s": group.lag_s,
    }
    return CampaignResult(figures, violations, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--revisions", type=int, default=50_000)
    parser.add_argument("--watchers", type=int, default=11)
    parser.add_argument("--nodes", type=int, default=5)
    arguments = results.parse(parser)
    found = campaign(arguments.revisions, arguments.watchers, arguments.seed, arguments.nodes)
    return results.report(found, arguments.json)
