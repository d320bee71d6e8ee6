"""Checks that no event of a watch is missing, repeated or out of order, through kills, snapshots and compaction.

    python -m bench watch-events [--revisions 50000] [--watchers 11] [--seed S] [--nodes 5]

Nodes and single processes are killed in turn, and one node stays down until it needs a snapshot. Watchers of one key,
of prefixes, of a range and of everything move from node to node. One sleeps until the history that it lacks has been
compacted. A run without a snapshot, or without such a gap, is void.
"""

from __future__ import annotations

import asyncio
import itertools
from argparse import Namespace

from bench.chaos.presets.run import Figures, PresetRun, catch_up, run_preset
from bench.chaos.transports.base import OpTransport
from bench.chaos.transports.client import PatientClientTransport
from bench.chaos.transports.http import PatientHttpTransport
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.writes import BatchOp, DeleteOp, DeleteRangeOp, ExchangeOp, PutManyOp, PutOp, TransferOp
from bench.harness import results
from bench.harness.cluster import kill_now
from vaultdb.api.gateway.watches.ring import RING_EVENTS_MAX

_RANGES = (
    ("prefix=register/", "register/", "register0"),
    ("prefix=temporary/", "temporary/", "temporary0"),
    ("key=register/3", "register/3", "register/3\0"),
    ("start=counter/1&end=register/2", "counter/1", "register/2"),
    ("prefix=", "", ""),
)
_WRITES = [kind.generate for kind in (BatchOp, DeleteOp, DeleteRangeOp, ExchangeOp, PutManyOp, TransferOp)]
_WRITERS, _PUTS_AT_ONCE, _PADDING_MAX = 8, 20, 300
_ROUND_S, _SETTLE_S = 0.11, 1.5
_SLEEP_CHANCE = 0.02
_SETTINGS = {
    "log.segment_bytes": "65536",
    "log.retain_bytes": "65536",
    "storage.memtable_bytes": "262144",
    "storage.flush_interval_ms": "1000",
}


async def _write(run: PresetRun, client: OpTransport, workload: WorkloadState, revisions: int) -> None:
    """Writes in rounds, each of which has many puts that the client batches, and one other write."""
    http = PatientHttpTransport(run.addresses, run.rng)
    while workload.revision < revisions and not run.record.errors:
        values = [workload.value() + "v" * run.rng.randrange(_PADDING_MAX) for _ in range(_PUTS_AT_ONCE)]
        puts = [run.record.invoke(client, PutOp(workload.temporary_key(), value), workload) for value in values]
        other = run.record.invoke(http, run.rng.choice(_WRITES)(workload), workload)
        await asyncio.gather(*puts, other, asyncio.sleep(_ROUND_S))


async def preset(run: PresetRun, options: Namespace) -> Figures:
    cluster, workload, client = run.cluster, run.new_client(), PatientClientTransport(run.addresses, run.rng)

    async def skip(revisions: int) -> None:
        until = workload.revision + revisions
        await run.wait(lambda: workload.revision >= until)

    for watched in itertools.islice(itertools.cycle(_RANGES), max(0, options.watchers - 2)):
        await run.watch(*watched)
    sleeper = await run.watch(*_RANGES[0], lambda: skip(max(options.kept * 4 // 3, RING_EVENTS_MAX + 2_000)))
    sleeper.leave_share = _SLEEP_CHANCE
    run.start(_write(run, client, workload, options.revisions) for _ in range(_WRITERS))
    kinds, kills, snapshots = itertools.cycle(("away", "leader", "storage", "follower", "api", "consensus")), 0, 0
    while await run.wait(lambda: True):
        await asyncio.sleep(_SETTLE_S)
        kind, kills = next(kinds), kills + 1
        if kind in ("leader", "consensus"):
            await run.kill_leader(None if kind == "leader" else kind)
            continue
        node = (await asyncio.to_thread(cluster.leader) + run.rng.randrange(1, cluster.nodes)) % cluster.nodes
        kill_now(await asyncio.to_thread(cluster.pids, node), kind if kind in ("storage", "api") else None)
        if kind in ("away", "follower"):
            await skip(options.kept * 2 // 3 if kind == "away" else 0)
            await asyncio.to_thread(cluster.restart, node)
        if kind == "away":
            await asyncio.sleep(_SETTLE_S)
            snapshots += cluster.full_status(node)["consensus"]["counters"]["snapshots_received_total"]
    await client.close()
    await catch_up(sleeper, workload.revision)
    run.problems += run.record.examples.values()
    if not (sleeper.gaps and snapshots):
        run.problems.append("void: no history was compacted under a watcher, or no snapshot was installed")
    return {"gaps_announced": sleeper.gaps, "kills": kills, "snapshots_installed": snapshots}


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--revisions", type=int, default=50_000)
    parser.add_argument("--watchers", type=int, default=11)
    parser.add_argument("--nodes", type=int, default=5)
    options = results.parse(parser)
    options.kept = max(1_000, options.revisions // 5)
    result = run_preset(preset, options, _SETTINGS | {"storage.history_revisions": str(options.kept)})
    return results.report(result, options.json)
