"""Reads mirrors (client-side copies of a key range) throughout a run.

Each successful read is recorded as a scan of the register keys that may be as stale as the mirror reported. The
checkers then verify that the values match the mirror's revision, and that the read lacks no write that was acknowledged
longer ago than that staleness.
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
"""The staleness limits of the mirrors, in seconds. Each process that uses the Python client has one mirror for each
limit.
"""
_PAUSE_S = 0.1
_READS_PER_MIRROR = 300
"""The number of reads after which a mirror is closed and a new one is opened, so that the initial loading of a mirror
is also tested during faults.
"""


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
