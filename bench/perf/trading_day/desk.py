"""Runs the workloads of a trading desk at fixed rates through the Python client, and checks their results."""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial

from bench.load.paced import schedule
from bench.perf.large_data import key_of, value_of
from vaultdb import AsyncClient
from vaultdb.client import AsyncConsumer, AsyncTransaction, Key
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

VALUE_BYTES = 1_000
"""The size of the values that are stored before the run."""
_SYMBOLS = 5_000
_ACCOUNTS = 20
_OPEN_ORDERS = 5
"""The number of open orders per account. Each further order fills the oldest one."""
_QUANTITY = 100
_LIMIT = "1000000"
_LONG_TTL_S, _SHORT_TTL_S = 3_600, 5
_MIRRORED = ("quote/0", "position/")


class Desk:
    """The workloads. Each is a method that takes the number of its call, and raises ValueError for a wrong result."""

    def __init__(self, client: AsyncClient[str], stored_keys: int) -> None:
        self._client = client
        self._stored_keys = stored_keys
        self._quotes: dict[str, str] = {}
        self._orders = self._consumed = 0
        self.latencies: dict[str, list[float]] = defaultdict(list)
        """The latencies in ms, by workload. The caller may clear them."""

    async def run(self, seconds: float) -> None:
        """Make all calls that fall due within `seconds`, however long that takes, and check the final state."""
        client = self._client
        await client.put("limit", _LIMIT)
        async with (
            client.mirror(_MIRRORED[0]) as quotes,
            client.mirror(_MIRRORED[1]) as positions,
            client.consume("trades/", "risk", ttl_s=120) as consumer,
        ):
            await consumer.commit()
            workloads: dict[str, tuple[float, Callable[[int], Awaitable[None]]]] = {
                "read": (50, self._read),
                "uncached read": (10, self._read_stored),
                "quotes": (10, self._quote),
                "offers": (2, self._offer),
                "order": (10, self._order),
                "lock": (2, self._lock),
                "scan": (2, self._scan),
                "consume": (2, partial(self._consume, consumer)),
                "trim": (0.2, self._trim),
            }
            async with asyncio.TaskGroup() as tasks:
                for name, (per_s, call) in workloads.items():
                    tasks.create_task(self._repeat(name, call, per_s, seconds))
            _expect("the length of the tape", await client.last_number("trades/"), self._orders)
            while self._consumed < self._orders:
                await self._consume(consumer, 0, wait_s=1)
            revision = await client.put("limit", _LIMIT)
            await asyncio.gather(quotes.wait(revision), positions.wait(revision))
            published = {key: value for key, value in self._quotes.items() if key.startswith(_MIRRORED[0])}
            _expect("the set of wrong quotes in the mirror", set(quotes.items()) ^ set(published.items()), set())
            _expect("the sum of the positions", sum(map(int, positions.values())), self._orders * _QUANTITY)
            _expect("the consumed volume", await client.get("volume"), str(self._orders * _QUANTITY))

    async def _repeat(self, name: str, call: Callable[[int], Awaitable[None]], per_s: float, seconds: float) -> None:
        """Call one workload on schedule. If a call has to wait for the previous one, its latency includes the wait."""
        answered_ns = 0
        async for number, due_ns in schedule(per_s, seconds, jitter=0.5):
            begun_ns = due_ns if due_ns < answered_ns else monotonic_ns()
            await call(number)
            answered_ns = monotonic_ns()
            self.latencies[name].append((answered_ns - begun_ns) / NS_PER_MS)

    async def _read(self, _: int) -> None:
        _expect("the limit", await self._client.get("limit"), _LIMIT)

    async def _read_stored(self, _: int) -> None:
        number = random.randrange(self._stored_keys)
        _expect(key_of(number), await self._client.get(key_of(number)), value_of(number, VALUE_BYTES))

    async def _quote(self, _: int) -> None:
        """Rewrite quotes long before they expire."""
        quotes = {f"quote/{symbol:04}": random.randbytes(50).hex() for symbol in random.sample(range(_SYMBOLS), 150)}
        await self._client.put_many(quotes, ttl_s=_LONG_TTL_S)
        self._quotes |= quotes

    async def _offer(self, number: int) -> None:
        """Write new keys that are left to expire."""
        offers = {f"offer/{dealer:03}/{number:09}": random.randbytes(50).hex() for dealer in range(250)}
        await self._client.put_many(offers, ttl_s=_SHORT_TTL_S)

    async def _order(self, number: int) -> None:
        earlier, account = divmod(number, _ACCOUNTS)

        async def place(tx: AsyncTransaction[str]) -> int:
            orders = await tx.scan(f"open/{account}/")
            if len(orders) == _OPEN_ORDERS:
                tx.delete(orders[0].key)
                tx.put(f"fill/{account}/{number:09}", str(_QUANTITY))
            tx.put(f"open/{account}/{number:09}", str(_QUANTITY))
            tx.increment(f"position/{account}", _QUANTITY)
            tx.append("trades/", str(_QUANTITY))
            return len(orders)

        _expect("the number of open orders", await self._client.transact(place), min(earlier, _OPEN_ORDERS))
        self._orders += 1

    async def _lock(self, number: int) -> None:
        async with self._client.lock("report", ttl_s=120) as lock:
            outcome = await self._client.txn(lock.held, then=Key("reports").increment())
        _expect("the counter under the lock", list(outcome.results), [number + 1])

    async def _scan(self, _: int) -> None:
        first = random.randrange(self._stored_keys)
        found = [entry.key async for entry in self._client.scan("key-", start=key_of(first), limit=100)]
        _expect("a scan", found, [*map(key_of, range(self._stored_keys)[first : first + 100])])

    async def _consume(self, consumer: AsyncConsumer[str], _: int, wait_s: float = 0) -> None:
        if trades := await consumer.poll(1_000, wait_s=wait_s):
            for trade in trades:
                self._consumed += 1
                _expect("the number of the next trade", trade.number, self._consumed)
            volume = sum(int(trade.value) for trade in trades)
            await consumer.commit(then=Key("volume").increment(volume), through=trades[-1])

    async def _trim(self, _: int) -> None:
        await self._client.trim("trades/")


def _expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise ValueError(f"{what} is {found!r:.200}, but should be {expected!r:.200}")
