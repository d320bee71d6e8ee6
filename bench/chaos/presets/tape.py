"""Checks a tape while leaders are killed and consumers fail.

    python -m bench tape [--trades 100000] [--writers 8] [--kills 10] [--nodes 5]

Writers append trades, and two consumers compete for them. In the middle of each of --kills rounds, the leader is
killed, and the active consumer loses all its connections until its lock has expired. Each trade must be stored once,
under the number that its append returned, and consumed once.
"""

from __future__ import annotations

import asyncio
from argparse import Namespace
from collections.abc import Mapping, Sequence
from functools import partial

from bench.chaos.presets.run import Figures, PresetRun, run_preset
from bench.chaos.record import DONE
from bench.chaos.transports.client import PatientClientTransport, ThreadedClientTransport
from bench.chaos.workload.tapes import TAPE, AppendOp, ConsumerClient
from bench.harness import results
from bench.harness.cluster import TIMEOUT_MS, kill_now
from bench.harness.lossy_proxy import LossyProxy
from vaultdb import AsyncClient

_CALLS_PER_WRITER = 16
_POLL_S = 0.05


async def _disconnect_consumer(client: AsyncClient[str], proxies: Mapping[int, Sequence[LossyProxy]]) -> None:
    """Closes the proxies of the active consumer until it has lost its lock. They are listed under its client id."""

    async def active() -> str | None:
        await asyncio.sleep(_POLL_S)
        return next((consumer.owner for consumer in await client.consumers(TAPE)), None)

    held_lock = False  # The consumer may step down just before it is disconnected.
    while not held_lock:
        if owner := await active():
            own_proxies = proxies[int(owner.partition(".")[0])]
            await asyncio.gather(*(proxy.close() for proxy in own_proxies))
            while await active() == owner:
                held_lock = True
            await asyncio.gather(*(proxy.start() for proxy in own_proxies))


async def preset(run: PresetRun, options: Namespace) -> Figures:
    stopping, consumers, proxies = asyncio.Event(), [], {}
    for host in ("127.0.0.2", "127.0.0.3"):
        workload, ports = run.new_client(), [port for node in run.addresses for port in (node.http, node.native)]
        proxies[workload.client] = [LossyProxy(port, 0, run.rng, host=host) for port in ports]
        await asyncio.gather(*(proxy.start() for proxy in proxies[workload.client]))
        transport = ThreadedClientTransport([node._replace(host=host) for node in run.addresses], run.rng)
        consumers.append(asyncio.create_task(ConsumerClient(transport.client, workload, run.record).run(stopping)))
    writers = [PatientClientTransport(run.addresses, run.rng) for _ in range(options.writers)]
    client, outcomes, per_round = writers[0].client, run.record.outcomes, options.trades / options.kills

    def has_appended(rounds: float) -> bool:
        return bool(outcomes["Append", DONE] >= rounds * per_round)

    for first in range(options.kills):
        leader = await asyncio.to_thread(run.cluster.leader_of_all)
        pids = await asyncio.to_thread(run.cluster.pids, leader)
        appends = (AppendOp(TAPE, f"trade-{trade}", 0) for trade in range(first, options.trades, options.kills))
        run.start(run.send(writer, appends) for writer in writers * _CALLS_PER_WRITER)
        run.leaders_killed += await run.wait(partial(has_appended, first + 0.5))  # Only a kill during appends counts.
        kill_now(pids)
        disconnection = asyncio.wait_for(_disconnect_consumer(client, proxies), TIMEOUT_MS / 1000)
        await asyncio.gather(disconnection, run.wait())
        await asyncio.to_thread(run.cluster.restart, leader)
    async with asyncio.timeout(TIMEOUT_MS / 1000):
        while (await client.consumers(TAPE))[0].lag:
            await asyncio.sleep(_POLL_S)
    stopping.set()
    await asyncio.gather(*consumers, *(writer.close() for writer in writers))
    if outcomes["Append", DONE] < options.trades:
        run.problems.append(f"some appends failed: {run.record.examples}")
    return {"trades": outcomes["Append", DONE], "commits": outcomes["Consume", DONE]}


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--trades", type=int, default=100_000)
    parser.add_argument("--writers", type=int, default=8)
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--nodes", type=int, default=5)
    options = results.parse(parser)
    if min(options.trades, options.writers, options.kills) < 1:
        parser.error("all numbers must be positive")
    return results.report(run_preset(preset, options), options.json)
