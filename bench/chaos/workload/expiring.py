"""Counters with a TTL, beside a slow script that defers their expiry. An increment after the deadline must survive.

The script holds the counters, and loses a flag that expires while it runs. Log time falls behind during faults, so a
further key with a later deadline shows when that of the counters has passed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from bench.chaos.record import DONE, ClientRecord
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.collections import RedisTransport
from bench.checkers.history import UNMODELLED_PREFIX
from bench.checkers.violations import ConsistencyViolation
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import monotonic_ns

KIND = "ExpiringCounter"
"""The name under which reports count the requests."""
_SCRIPT = """
if redis.call('EXISTS', KEYS[1]) == 0 then return 0 end
for _ = 1, 100 do for _ = 1, 1000000 do end redis.call('PING') end
return redis.call('INCR', KEYS[1])
"""
_TTL_MS = 1_500
_INTERVAL_S, _POLL_S = 2.0, 0.1


class ExpiringCounters:
    def __init__(self, transport: RedisTransport, workload: WorkloadState, record: ClientRecord) -> None:
        self._transport = transport
        self._workload = workload
        self._record = record

    async def run(self, stopping: asyncio.Event) -> None:
        while not stopping.is_set():
            with contextlib.suppress(VaultError):
                await self.run_round(stopping)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(stopping.wait(), self._workload.rng.uniform(0, 2 * _INTERVAL_S))
        await self._transport.close()

    async def run_round(self, stopping: asyncio.Event) -> None:
        """Uses new keys, so that a request of unknown outcome affects no later round. Raises VaultError."""
        began_ns, prefix = monotonic_ns(), f"{UNMODELLED_PREFIX}expiring/{self._workload.value()}/"
        flag, timer = f"{prefix}flag", f"{prefix}timer"
        # The state machine executes the first command, and the api the second.
        counters = {prefix + command: command for command in ("INCRBY", "INCRBYFLOAT")}
        for key in (*counters, timer):
            await self._call("SET", key, 100, "PX", _TTL_MS)
        await self._call("SET", flag, 0, "PX", self._workload.rng.randint(150, 500))
        with contextlib.suppress(VaultError):
            await self._call("EVAL", _SCRIPT, 1 + len(counters), flag, *counters)
        while await self._call("EXISTS", timer):
            if stopping.is_set():
                return
            await asyncio.sleep(_POLL_S)
        for key, command in counters.items():
            total, stored = int(await self._call(command, key, 1)), int(await self._call("GETDEL", key) or 0)
            if (total, stored) != (1, 1):
                message = f"an increment of {key} after its deadline returned {total}, and left {stored}"
                self._record.lost_increments.append((began_ns, message))

    async def _call(self, *words: str | int) -> Any:
        try:
            reply = await self._transport.call(*words)
        except VaultError as error:
            self._record.count_error(KIND, error)
            raise
        self._record.outcomes[KIND, DONE] += 1
        return reply


def violations(records: Sequence[ClientRecord], switched_ns: int | None) -> Iterator[ConsistencyViolation]:
    """Reports the increments that were lost on the newest formats. Earlier formats do not prevent that."""
    for record in records:
        for began_ns, message in record.lost_increments:
            if switched_ns is not None and began_ns >= switched_ns:
                yield ConsistencyViolation(message)
