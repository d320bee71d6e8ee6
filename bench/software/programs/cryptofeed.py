"""cryptofeed stores each trade once and in order, in a sorted set and in a stream, and the latest book in a plain key.

The market data is made up and passed directly to the backends, so no exchange is contacted.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from decimal import Decimal
from typing import Any

import redis
from cryptofeed.backends.redis import BookSnapshotRedisKey, TradeRedis, TradeStream
from cryptofeed.types import OrderBook, Trade

from bench.software.programs import SOCKET_TIMEOUT_S, Audit, batches

_URL = os.environ["REDIS_URL"]
_URL += f"{'&' if '?' in _URL else '?'}socket_timeout={SOCKET_TIMEOUT_S}"


async def produce() -> None:
    backends = zset, stream, book = TradeRedis(key="zset"), TradeStream(key="stream"), BookSnapshotRedisKey(key="book")
    book.snapshots_only = True
    for backend in backends:
        backend.redis = _URL  # The constructor has no arguments for TLS, a password or a timeout.
        backend.start(asyncio.get_running_loop())
    for batch in batches():
        for number in batch:
            price = Decimal(number)
            trade = Trade("SIM", "BTC-USD", "buy", Decimal("0.25"), price, 1.0 + number, id=str(number))
            await zset(trade, time.time())
            await stream(trade, time.time())
            await book(OrderBook("SIM", "BTC-USD", bids={price: Decimal(1)}, asks={price + 1: Decimal(1)}), time.time())
            await asyncio.sleep(0)
        written = asyncio.gather(*(backend.queue.join() for backend in backends))
        await next(asyncio.as_completed([written, *(backend.worker for backend in backends)]))  # A writer may fail.


def audit(count: int) -> Audit:
    store: Any = redis.Redis.from_url(_URL, decode_responses=True)
    numbers, book = list(range(count)), store.get("book-SIM-BTC-USD")
    return {
        "sorted set": (numbers, [int(json.loads(trade)["id"]) for trade in store.zrange("zset-SIM-BTC-USD", 0, -1)]),
        "stream": (numbers, [int(trade["id"]) for _, trade in store.xrange("stream-SIM-BTC-USD")]),
        "book": (numbers[-1:], [int(float(bid)) for bid in json.loads(book)["book"]["bid"]] if book else []),
    }
