"""Scripts that book orders at the current price, while plain writes through all nodes keep changing that price.

A script only reads the price, and copies it into several keys. The watchers' events show whether it did so in one
revision, and whether the price was still current. A large booking also reads more missing keys than one command can
compare, so its commit is replicated in pieces, although it adds little to the history that the watchers record.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Iterator, Sequence

from bench.chaos.cluster import MachineAddress
from bench.chaos.record import DONE, REFUSED, UNKNOWN, ClientRecord
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.collections import RedisTransport
from bench.checkers.history import UNMODELLED_PREFIX
from bench.checkers.violations import ConsistencyViolation
from bench.checkers.watches import WatchTrace
from vaultdb.errors import VaultError
from vaultdb.limits import COMMAND_OPERATIONS_MAX

KINDS = FEED, SMALL, LARGE = "Price", "Script", "LargeScript"
"""The names under which reports count these operations."""
PRICE = f"{UNMODELLED_PREFIX}price"
_BOOKED = f"{UNMODELLED_PREFIX}booked/"
COPIES = 3
SCRIPT = """
local price = redis.call('GET', KEYS[1]) or ''
for at = 2, 1 + ARGV[1] do redis.call('SET', KEYS[at], price) end
for at = 2 + ARGV[1], #KEYS, 1000 do redis.call('EXISTS', unpack(KEYS, at, math.min(at + 999, #KEYS))) end
"""
_MISSING = tuple(f"{UNMODELLED_PREFIX}missing/{number:040}" for number in range(COMMAND_OPERATIONS_MAX))
_CLIENTS = (FEED, FEED, SMALL, SMALL, LARGE)
_INTERVALS_S = {FEED: 0.2, SMALL: 1.0, LARGE: 20.0}
"""The mean pause of each kind of client."""
_LARGE_TIMEOUT_S = 20.0
_FINISH_TIMEOUT_S = 120.0


class ScriptLoad:
    def __init__(
        self,
        kind: type[RedisTransport],
        addresses: Sequence[MachineAddress],
        workload: WorkloadState,
        record: ClientRecord,
    ) -> None:
        self._kind = kind
        self._addresses = addresses
        self._workload = workload
        self._record = record

    async def run(self, stopping: asyncio.Event, clients: Sequence[str] = _CLIENTS) -> None:
        async def repeat(kind: str) -> None:
            transport = self._connect(self._addresses, kind)
            while not stopping.is_set():
                with contextlib.suppress(VaultError):
                    await self._send(transport, kind)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(stopping.wait(), transport.rng.uniform(0, 2 * _INTERVALS_S[kind]))
            await transport.close()

        await asyncio.gather(*map(repeat, clients))

    async def check_progress(self) -> list[str]:
        """Books an order through each node of a healthy cluster, and a large one through the first, while the price
        keeps changing. Returns a message for each booking that lost to the writers, or did not finish.
        """
        stopping = asyncio.Event()
        feeds = asyncio.create_task(self.run(stopping, [FEED] * 3))
        bookings = [*((address, SMALL) for address in self._addresses), (self._addresses[0], LARGE)]
        errors = [(kind, address, await self._finish(address, kind)) for address, kind in bookings]
        stopping.set()
        await feeds
        return [f"no progress: {kind} through {address.host}: {error}" for kind, address, error in errors if error]

    async def _finish(self, address: MachineAddress, kind: str) -> str:
        """Returns why a booking cannot be made, or "". Most errors are retried, because an election may still occur."""
        transport, reason = self._connect([address], kind), "there was no reply"
        transport.timeout_s = _FINISH_TIMEOUT_S  # A client that leaves would cancel its script.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_FINISH_TIMEOUT_S):
                while reason and not reason.startswith("TRYAGAIN"):
                    try:
                        await self._send(transport, kind)
                        reason = ""
                    except VaultError as error:
                        reason = str(error)
                        await asyncio.sleep(_INTERVALS_S[FEED])
        await transport.close()
        return reason

    def _connect(self, addresses: Sequence[MachineAddress], kind: str) -> RedisTransport:
        transport = self._kind(addresses, random.Random(self._workload.rng.random()))
        if kind == LARGE:
            transport.timeout_s = _LARGE_TIMEOUT_S
        return transport

    async def _send(self, transport: RedisTransport, kind: str) -> None:
        """Sends one request, and records its outcome. Raises VaultError."""
        name = self._workload.value()
        # No two bookings share a key, because a commit that merges them would show only the last value.
        keys = [PRICE, *(f"{_BOOKED}{name}/{copy}" for copy in range(COPIES)), *(_MISSING if kind == LARGE else ())]
        words: Sequence[str | int]
        words = ("SET", PRICE, name) if kind == FEED else ("EVAL", SCRIPT, len(keys), *keys, COPIES)
        outcome = UNKNOWN
        try:
            await transport.call(*words)
            outcome = DONE
            self._record.outcomes[kind, DONE] += 1
        except VaultError as error:
            outcome = self._record.count_error(kind, error)
            raise
        finally:
            if kind != FEED:
                self._record.script_outcomes[name] = outcome


def violations(records: Sequence[ClientRecord], traces: Sequence[WatchTrace]) -> Iterator[ConsistencyViolation]:
    """Reports the bookings that were not atomic, that used an outdated price, or that contradict their reply."""
    watched = {frame.revision: frame.changes for trace in traces for frame in trace.change_events}
    price: str | None = ""
    commits: Counter[str] = Counter()
    for revision, changes in sorted(watched.items()):
        bookings: dict[str, list[str | None]] = {}
        for key, value in changes.items():
            if key.startswith(_BOOKED):
                bookings.setdefault(key.split("/")[-2], []).append(value)
        commits.update(bookings.keys())
        for name, copies in bookings.items():
            if len(copies) != COPIES:
                yield ConsistencyViolation(f"revision {revision} has only a part of the booking {name}")
            if set(copies) != {price} and PRICE not in changes:
                yield ConsistencyViolation(f"revision {revision} books at {copies}, but the price was already {price}")
        price = changes.get(PRICE, price)
    for record in records:
        for name, outcome in record.script_outcomes.items():
            if commits[name] not in {DONE: (1,), REFUSED: (0,), UNKNOWN: (0, 1)}[outcome]:
                yield ConsistencyViolation(f"the booking {name} was {outcome}, but took effect {commits[name]} times")
