"""Runs a preset on a loopback cluster, and passes its history to the checkers."""

from __future__ import annotations

import asyncio
import itertools
import logging
import random
from argparse import Namespace
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any

from bench.chaos.record import ClientRecord
from bench.chaos.transports.base import OpTransport
from bench.chaos.workload.base import WorkloadOp, WorkloadState
from bench.chaos.workload.reads import ReadOp
from bench.chaos.workload.tapes import AppendOp
from bench.chaos.workload.writes import ExchangeOp
from bench.checkers.history import RecordedOp, State
from bench.checkers.suite import check_history
from bench.checkers.timeline import render
from bench.checkers.watches import WatchTrace
from bench.harness.cluster import QUICK_RESTARTS, TIMEOUT_MS, LocalCluster
from bench.harness.machines import MachineAddress
from bench.harness.results import CampaignResult
from bench.load.watcher import FailoverWatcher
from vaultdb.client import TEXT, Client
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns, ms_until

Figures = dict[str, float]
_POLL_S = 0.02
_KILLS_MIN = 2
_RECONNECT_CHANCE = 0.0005


class PresetRun:
    """The clients, watchers and faults of one run. Use it in a single event loop."""

    def __init__(self, cluster: LocalCluster, seed: int) -> None:
        self.cluster = cluster
        ports = map(cluster.ports, range(cluster.nodes))
        self.addresses = [MachineAddress(cluster.host, one["http"], one["native"]) for one in ports]
        self.rng = random.Random(seed)
        self.record = ClientRecord("preset")
        self.problems: list[str] = []
        self.leaders_killed = 0
        self._client_ids = itertools.count()
        self._watchers: dict[FailoverWatcher, tuple[WatchTrace, asyncio.Task[None]]] = {}
        self._clients: asyncio.Future[Any] = asyncio.Future()

    def new_client(self) -> WorkloadState:
        return WorkloadState(next(self._client_ids), self.rng)

    async def send(self, transport: OpTransport, requests: Iterable[WorkloadOp]) -> None:
        """Sends and records the requests, one at a time. Several clients may share one iterator."""
        workload = self.new_client()
        for request in requests:
            await self.record.invoke(transport, request, workload)

    def start(self, clients: Iterable[Awaitable[None]]) -> None:
        self._clients = asyncio.gather(*clients)

    async def wait(self, condition: Callable[[], bool] = lambda: False) -> bool:
        """Returns True once the condition holds, or False once the started clients have finished."""
        while not (await asyncio.wait([self._clients], timeout=_POLL_S))[0]:
            if condition():
                return True
        await self._clients
        return False

    async def kill_leader(self, process: str | None = None) -> None:
        await asyncio.to_thread(self.cluster.kill_leader, process)
        self.leaders_killed += 1

    async def repeat_with_kills(
        self, steps: Iterable[Callable[[], Awaitable[None]]], seconds: float, every_s: float
    ) -> None:
        """Repeats the steps concurrently and kills leaders, until the time is up and at least two have been killed."""
        end_ns, due_ns = deadline_after_ms(1000 * seconds), deadline_after_ms(1000 * every_s)

        async def repeat(step: Callable[[], Awaitable[None]]) -> None:
            while self.leaders_killed < _KILLS_MIN or monotonic_ns() < end_ns:
                await asyncio.wait_for(step(), seconds + TIMEOUT_MS / 1000)  # A lock may be won only at the end.

        def is_due() -> bool:
            return monotonic_ns() >= due_ns and (self.leaders_killed < _KILLS_MIN or due_ns < end_ns)

        self.start(map(repeat, steps))
        while await self.wait(is_due):
            due_ns = deadline_after_ms(1000 * every_s)
            await self.kill_leader()

    async def watch(
        self, query: str, start: str, end: str, pause: Callable[[], Awaitable[Any]] = lambda: asyncio.sleep(0)
    ) -> FailoverWatcher:
        """Starts a watcher of `query`, which selects the keys from `start` to `end`, and waits until it connects."""
        nodes, number = [(address.host, address.http) for address in self.addresses], len(self._watchers)
        watcher = FailoverWatcher(nodes, query, number, _RECONNECT_CHANCE, self.rng)
        trace = WatchTrace(f"watcher {number} ({query})", start, end, watcher.segments)
        self._watchers[watcher] = trace, asyncio.create_task(watcher.run(lambda: False, pause))
        await catch_up(watcher, 0)
        return watcher

    async def check(self) -> CampaignResult:
        """Checks the history and the final state, after the clients have finished."""
        self.problems += await asyncio.to_thread(self.cluster.differing_states)
        with Client(f"{self.cluster.host}:{self.addresses[0].http}", codec=TEXT, timeout_s=TIMEOUT_MS / 1000) as client:
            final = client.snapshot()
        for watcher, (trace, task) in self._watchers.items():
            watcher.leave_share = 0.0
            if not await catch_up(watcher, final.revision):
                self.problems.append(f"{trace.name} is stuck at revision {watcher.position}: {watcher.last_failure}")
            if not task.cancel():
                task.result()
        traces = [trace for trace, _ in self._watchers.values()]
        wrong = violations(self.record, traces, final.values, final.revision)
        figures = {
            "revisions": final.revision,
            "leaders_killed": self.leaders_killed,
            "events_received": sum(len(trace.change_events) for trace in traces),
            "events_wrong": len(wrong),
        }
        return CampaignResult(figures, self.problems + wrong)


async def catch_up(watcher: FailoverWatcher, revision: int) -> bool:
    """Returns whether the watcher reaches the revision. It may take any time, as long as it makes progress."""
    position, deadline_ns = watcher.position, deadline_after_ms(TIMEOUT_MS)
    while watcher.position is None or watcher.position < revision:
        if (watcher.position or 0) > (position or 0):
            position, deadline_ns = watcher.position, deadline_after_ms(TIMEOUT_MS)
        if ms_until(deadline_ns) < 0:
            return False
        await asyncio.sleep(_POLL_S)
    return True


def violations(record: ClientRecord, traces: Sequence[WatchTrace], final: State, revision: int) -> list[str]:
    """Checks a history that left the state `final` at `revision`. The first trace must cover all keys."""
    events, now_ns = traces[0].change_events, monotonic_ns()
    # These writes have unique values. Without a revision, the checkers would need quadratic time to place them.
    revisions = {value: event.revision for event in events for value in event.changes.values()}
    for operation in record.operations:
        if operation.returned_ns and not operation.revision and isinstance(operation.command, AppendOp | ExchangeOp):
            operation.revision = revisions.get(operation.command.value)
    keys = sorted(set(final).union(*(event.changes for event in events)))
    reads = [RecordedOp(0, ReadOp(key), now_ns, now_ns, final.get(key), revision) for key in keys]
    return [*map(render, check_history(record.operations + reads, traces, record.lock_holds))]


def run_preset(
    preset: Callable[[PresetRun, Namespace], Awaitable[Figures]], options: Namespace, settings: Mapping[str, str] = {}
) -> CampaignResult:
    """Runs a preset on a new cluster of `options.nodes` nodes, beside a watcher of all keys."""

    async def run_on(cluster: LocalCluster) -> CampaignResult:
        run = PresetRun(cluster, options.seed)
        await run.watch("prefix=", "", "")
        figures = await preset(run, options)
        result = await run.check()
        return CampaignResult({**figures, **result.figures}, result.faults, options.seed)

    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)  # It warns of every failover.
    with LocalCluster(options.nodes, settings={**QUICK_RESTARTS, **settings}) as cluster:
        return asyncio.run(run_on(cluster))
