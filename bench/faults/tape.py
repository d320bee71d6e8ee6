"""Checks a tape through kills of leaders and consumers.

    python -m bench tape [--trades 100000] [--writers 8] [--kills 10]

Writer processes append trades on five nodes, and a consumer sums them, with a second one on standby. The trades are
divided into --kills rounds. In the middle of each, the leader and the active consumer are killed. The exit status is 0
only if every number was returned once and holds the trade that got it, and the consumer's sums are exact.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import multiprocessing
import os
from collections.abc import Mapping
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing.process import BaseProcess

from bench.harness import results
from bench.harness.cluster import QUICK_RESTARTS, TIMEOUT_MS, LocalCluster, kill_now, wait_until
from bench.harness.results import CampaignResult
from vaultdb import AsyncClient, Client
from vaultdb.client import TEXT, Key
from vaultdb.errors import Lost, Unavailable, Undecided

NODES = 5
TRADES = "trades/"
POSITION, CONSUMED = "sums/position", "sums/trades"
_CALLS_PER_WRITER = 16
_CONSUMER_TTL_S = 2.0
_SPAWN = multiprocessing.get_context("spawn")


def quantity_of(trade: int) -> int:
    """Return the signed quantity of the trade with this id."""
    return trade * 7_919 % 2_001 - 900


def _write(nodes: str, trades: range) -> dict[int, int]:
    """Append the id of each trade to the tape, and return a map from each id to the entry number that its append
    returned.
    """
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)  # it warns of every failover
    numbers: dict[int, int] = {}
    waiting = iter(trades)

    async def append(client: AsyncClient[str]) -> None:
        for trade in waiting:
            numbers[trade] = await client.append(TRADES, str(trade))

    async def run() -> None:
        async with AsyncClient(nodes, codec=TEXT, timeout_s=TIMEOUT_MS / 1000) as client:
            await asyncio.gather(*(append(client) for _ in range(_CALLS_PER_WRITER)))

    asyncio.run(run())
    return numbers


def _consume(nodes: str, parent: int) -> None:
    """Sum the trades until this process is killed, or its parent has ended."""
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)
    client = Client(nodes, codec=TEXT)
    while os.getppid() == parent:
        with (
            contextlib.suppress(Lost, Undecided, Unavailable),
            client.consume(TRADES, "position", ttl_s=_CONSUMER_TTL_S, owner=str(os.getpid())) as consumer,
        ):
            while entries := consumer.poll(100):
                quantity = sum(quantity_of(int(entry.value)) for entry in entries)
                consumer.commit(then=[Key(POSITION).increment(quantity), Key(CONSUMED).increment(len(entries))])


class _Consumers:
    """An active consumer and a standby, each in its own process."""

    def __init__(self, nodes: str, client: Client[str]) -> None:
        self._nodes = nodes
        self._client = client
        self._processes: dict[str | None, BaseProcess] = {}

    def start(self) -> None:
        """Start consumer processes until there are two, and wait until one of them is the active consumer."""
        while len(self._processes) < 2:
            process = _SPAWN.Process(target=_consume, args=(self._nodes, os.getpid()), daemon=True)
            process.start()
            self._processes[str(process.pid)] = process
        wait_until(self.active, "a consumer is active")

    def active(self) -> str | None:
        return next((one.owner for one in self._client.consumers(TRADES) if one.owner in self._processes), None)

    def kill(self, owner: str | None) -> bool:
        """Kill the consumer process whose owner name (its pid as a string) is `owner`, and return whether there was
        such a process.
        """
        if (process := self._processes.pop(owner, None)) is not None:
            process.kill()
            process.join()
        return process is not None

    def close(self) -> None:
        for owner in list(self._processes):
            self.kill(owner)


def tape_faults(numbers: Mapping[int, int], stored: Mapping[str, str], sums: Mapping[str, str]) -> list[str]:
    """Return a message for each way in which the tape or the consumer's results are wrong.

    `numbers` maps each trade to the entry number that its append returned. `stored` has the tape's keys and values, and
    `sums` has the totals that the consumer wrote.
    """
    faults = []
    if sorted(numbers.values()) != list(range(1, len(numbers) + 1)):
        faults.append(f"the appends did not return each number from 1 to {len(numbers):,} once")
    if stored != {f"{TRADES}{number:020}": str(trade) for trade, number in numbers.items()}:
        faults.append(f"the {len(stored):,} stored entries are not the {len(numbers):,} that were acknowledged")
    wanted = {POSITION: str(sum(map(quantity_of, numbers))), CONSUMED: str(len(numbers))}
    if sums != wanted:
        faults.append(f"the consumer has summed {sums}, not {wanted}")
    return faults


def campaign(cluster: LocalCluster, trades: int, writers: int, kills: int) -> CampaignResult:
    nodes = ",".join(f"{cluster.host}:{cluster.ports(node)['http']}" for node in range(cluster.nodes))
    numbers: dict[int, int] = {}
    leaders_killed = consumers_killed = 0
    with (
        Client(nodes, codec=TEXT, timeout_s=TIMEOUT_MS / 1000) as client,
        contextlib.closing(_Consumers(nodes, client)) as consumers,
        ProcessPoolExecutor(writers, _SPAWN) as pool,
    ):
        for kill in range(kills):
            consumers.start()
            leader = cluster.leader_of_all()
            pids = cluster.pids(leader)
            first, end = trades * kill // kills, trades * (kill + 1) // kills
            jobs = [pool.submit(_write, nodes, range(first + n, end, writers)) for n in range(writers)]
            wait_until(partial(_has_reached, client, (first + end) // 2), "half of a round is appended")
            consumers_killed += consumers.kill(consumers.active())
            leaders_killed += not all(job.done() for job in jobs)
            kill_now(pids)
            for job in jobs:
                numbers |= job.result()
            cluster.restart(leader)
        wait_until(lambda: client.consumers(TRADES)[0].lag == 0, "the consumer has caught up")
        faults = tape_faults(numbers, client.snapshot(TRADES).values, client.snapshot("sums/").values)
    figures = {"trades": len(numbers), "leaders_killed": leaders_killed, "consumers_killed": consumers_killed}
    return CampaignResult(figures, faults + cluster.differing_states())


def _has_reached(client: Client[str], number: int) -> bool:
    return client.last_number(TRADES) >= number


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--trades", type=int, default=100_000)
    parser.add_argument("--writers", type=int, default=8)
    parser.add_argument("--kills", type=int, default=10, help="of leaders, and as many of consumers; default: 10")
    options = results.parse(parser)
    if min(options.trades, options.writers, options.kills) < 1:
        parser.error("all numbers must be positive")
    with LocalCluster(NODES, settings=QUICK_RESTARTS) as cluster:
        return results.report(campaign(cluster, options.trades, options.writers, options.kills), options.json)
