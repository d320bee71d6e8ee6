"""Reads mirrors throughout a run. Each accepted read is recorded as a scan of the registers that may be as old as the
mirror claims to be, so the checkers compare its values with its revision, and its age with all acknowledgements.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from bench.chaos.record import DONE, ClientRecord
from bench.chaos.workload.reads import ScanOp
from bench.checkers.history import RecordedOp
from vaultdb.client import AsyncClient, Mirror
from vaultdb.errors import TooStale, VaultError
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

KIND = "Mirror"
BOUNDS_S = (0.1, 1.0)
"""Each process with the Python client has a mirror with each of these bounds."""
_PAUSE_S = 0.1
_READS_PER_MIRROR = 300
"""A mirror is replaced after this many reads, so that mirrors are also loaded during faults."""


def record_read(mirror: Mirror[str], bound_s: float, client_id: int, record: ClientRecord) -> None:
    """Reads the whole mirror, and records the result. Raises the mirror's errors other than TooStale."""
    invoked_ns = monotonic_ns()
    age_s = min(mirror.staleness_s, bound_s)
    try:
        revision, values = mirror.snapshot()
    except TooStale as error:
        record.count_error(KIND, error)
        return
    output, age_ns = tuple(sorted(values.items())), int(age_s * NS_PER_S)
    record.operations.append(RecordedOp(client_id, ScanOp(None), invoked_ns, monotonic_ns(), output, revision, age_ns))
    record.outcomes[KIND, DONE] += 1


async def read_mirrors(
    client: AsyncClient[str], bound_s: float, client_id: int, record: ClientRecord, should_stop: Callable[[], bool]
) -> None:
    while not should_stop():
        try:
            async with client.mirror("register/", max_staleness_s=bound_s) as mirror:
                for _ in range(_READS_PER_MIRROR):
                    if should_stop():
                        return
                    record_read(mirror, bound_s, client_id, record)
                    await asyncio.sleep(_PAUSE_S)
        except VaultError as error:
            record.count_error(KIND, error)
            await asyncio.sleep(_PAUSE_S)
