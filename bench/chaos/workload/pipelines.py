"""Redis pipelines that mix plain writes, writes that read first, reads and MULTI blocks, which share their commits.

Each round has keys of its own, and one key on which the clients conflict. It checks that every acknowledged write was
executed once, that no refused write was executed, and that each read has seen the acknowledged writes before it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Any

from bench.chaos.record import DONE, ClientRecord
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.collections import RedisTransport
from bench.checkers.history import UNMODELLED_PREFIX
from vaultdb.errors import VaultError

KIND = "MixedPipeline"
"""The name under which reports count the pipelines."""
CLIENTS = 2
_REPEATS = 5
_INTERVAL_S = 0.5


async def send_rounds(
    transport: RedisTransport, workload: WorkloadState, record: ClientRecord, stopping: asyncio.Event
) -> None:
    while not stopping.is_set():
        try:
            record.wrong_pipelines += await run_round(transport, f"{UNMODELLED_PREFIX}pipelines/{workload.value()}/")
            record.outcomes[KIND, DONE] += 1
        except VaultError as error:
            record.count_error(KIND, error)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(stopping.wait(), workload.rng.uniform(0, 2 * _INTERVAL_S))
    await transport.close()


async def run_round(transport: RedisTransport, prefix: str) -> list[str]:
    """Return a message for each broken rule. Raises VaultError."""
    keys = count, log, left, right = [prefix + name for name in ("count", "log", "left", "right")]
    unit: list[Sequence[str | int]] = [
        *(("INCR", count), ("RPUSH", log, 1), ("HINCRBY", f"{UNMODELLED_PREFIX}pipelines/shared", "n", 1)),
        *(("GET", count), ("MULTI",), ("INCR", left), ("INCR", right), ("EXEC",)),
    ]
    replies = await transport.pipeline(unit * _REPEATS)
    increments, pushes, reads, blocks = (replies[position :: len(unit)] for position in (0, 1, 3, 7))
    *_, final, _ = await transport.pipeline([("MULTI",), ("MGET", *keys), ("LLEN", log), ("EXEC",), ("DEL", *keys)])
    if isinstance(final, VaultError):
        raise final
    (counted, _, lefts, rights), pushed = final
    wrong = [] if lefts == rights else [f"a MULTI block has left {left} at {lefts}, and {right} at {rights}"]
    for key, outcomes, found in ((count, increments, counted), (log, pushes, pushed), (left, blocks, lefts)):
        if int(found or 0) not in _possible(outcomes):
            wrong.append(f"{key} has had {found} writes, whose replies were {outcomes}")
    for number, read in enumerate(reads, 1):
        if not isinstance(read, VaultError) and int(read or 0) not in _possible(increments[:number]):
            wrong.append(f"{count} was {read} after increments whose replies were {increments[:number]}")
    return wrong


def _possible(outcomes: Sequence[Any]) -> range:
    """Return how many of the writes with these replies may have been executed."""
    done = sum(not isinstance(outcome, VaultError) for outcome in outcomes)
    return range(done, done + sum(str(outcome).startswith("UNKNOWN") for outcome in outcomes) + 1)
