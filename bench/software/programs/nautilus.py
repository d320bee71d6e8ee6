"""NautilusTrader gets its orders, position and account back after a crash, and its message bus delivers each quote to a
second node, once and in order. It trades against its own sandbox venue.

The variable BUFFER_INTERVAL_MS sets `buffer_interval_ms` of the cache and the message bus.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import redis
from nautilus_trader import config
from nautilus_trader.adapters.sandbox.config import SandboxExecutionClientConfig
from nautilus_trader.adapters.sandbox.factory import SandboxLiveExecClientFactory
from nautilus_trader.live.node import TradingNode
from nautilus_trader.model.data import QuoteTick
from nautilus_trader.model.enums import OrderSide
from nautilus_trader.test_kit.providers import TestInstrumentProvider
from nautilus_trader.trading.strategy import Strategy

from bench.software.programs import POLL_S, SOCKET_TIMEOUT_S, Audit, batches, record, recorded

_URL = urlsplit(os.environ["REDIS_URL"])
_STORAGE = {
    "database": config.DatabaseConfig(
        host=_URL.hostname, port=_URL.port, password=_URL.password, response_timeout=SOCKET_TIMEOUT_S
    ),
    "buffer_interval_ms": int(os.environ.get("BUFFER_INTERVAL_MS", "0")) or None,
}
_STATE = Path("state.json")
"""This file holds the trading node's in-memory state after its last batch."""
_DEPTH = 1_000_000
"""The size of a quote is this plus its number."""
_SIZE = 1_000
_LIMIT_EVERY = 4
"""One order in this many is a limit order that stays open. The others are filled."""


def _node(trader_id: str, **settings: object) -> Any:
    common = {
        "logging": config.LoggingConfig(log_level="WARNING", log_colors=False, use_pyo3=True),  # shows Redis errors
        "exec_engine": config.LiveExecEngineConfig(reconciliation=False),
        "risk_engine": config.LiveRiskEngineConfig(max_order_submit_rate="100000/00:00:01"),
    }
    return TradingNode(config.TradingNodeConfig(trader_id=trader_id, **common, **settings), asyncio.get_running_loop())


async def _wait_until(condition: Callable[[], object], poll_s: float = POLL_S) -> None:
    while not condition():
        await asyncio.sleep(poll_s)


def _state(cache: Any) -> dict[str, list[str]]:
    return {
        "orders": sorted(f"{order.client_order_id} {order.status_string()}" for order in cache.orders()),
        "order events": sorted(str(event.id) for order in cache.orders() for event in order.events),
        "fills": [str(event.id) for position in cache.positions() for event in position.events],
        "account events": [str(event.id) for account in cache.accounts() for event in account.events],
        "balances": [str(account.balance_total()) for account in cache.accounts()],
    }


async def produce() -> None:
    venue = SandboxExecutionClientConfig(venue="SIM", starting_balances=["1000000000 USD"], base_currency="USD")
    bus = config.MessageBusConfig(**_STORAGE, stream_per_topic=False, autotrim_mins=30)
    node = _node("DESK-001", cache=config.CacheConfig(**_STORAGE), message_bus=bus, exec_clients={"SIM": venue})
    node.add_exec_client_factory("SIM", SandboxLiveExecClientFactory)
    pair, strategy = TestInstrumentProvider.default_fx_ccy("EUR/USD"), Strategy()
    node.cache.add_instrument(pair)
    node.trader.add_strategy(strategy)
    node.build()
    running = asyncio.create_task(node.run_async())
    await _wait_until(lambda: node.trader.is_running or running.done())
    store = redis.Redis.from_url(_URL.geturl(), socket_timeout=SOCKET_TIMEOUT_S)
    size, price, orders = pair.make_qty(_SIZE), pair.make_price, strategy.order_factory

    def quote(number: int) -> None:
        now, depth = node.kernel.clock.timestamp_ns(), pair.make_qty(_DEPTH + number)
        node.kernel.data_engine.process(QuoteTick(pair.id, price(1.1), price(1.1001), depth, depth, now, now))

    async def trade(number: int) -> None:
        quote(number)
        if number % _LIMIT_EVERY:
            strategy.submit_order(order := orders.market(pair.id, OrderSide.BUY, size))
        else:
            strategy.submit_order(order := orders.limit(pair.id, OrderSide.BUY, size, price(1.05)))
        await _wait_until(lambda: order.is_closed if number % _LIMIT_EVERY else order.is_open, poll_s=0)

    async def wait_until_stored(count: int) -> None:
        node.cache.add("count", b"%d" % count)  # The cache is written in the background, and in order.
        await _wait_until(lambda: store.get("trader-DESK-001:general:count") == b"%d" % count)
        await _wait_until(lambda: count - 1 in recorded("quotes"))

    while not recorded("greetings"):  # The second node receives only what is published after it has started.
        quote(-1)
        await asyncio.sleep(0.2)
    for batch in batches():
        for number in batch:
            await trade(number)
        _STATE.write_text(json.dumps(_state(node.cache)), encoding="utf-8")
        await wait_until_stored(batch.stop)


async def consume() -> None:
    def receive(message: Any) -> None:
        if isinstance(message, QuoteTick):
            number = int(message.bid_size) - _DEPTH
            record("greetings" if number < 0 else "quotes", number)

    node = _node(
        "DESK-002", message_bus=config.MessageBusConfig(**_STORAGE, external_streams=["trader-DESK-001:stream"])
    )
    node.add_stream_processor(receive)
    node.build()
    await node.run_async()


async def audit(count: int) -> Audit:
    cache = _node("DESK-001", cache=config.CacheConfig(**_STORAGE)).cache
    before = json.loads(_STATE.read_text(encoding="utf-8"))
    bought = sum(_SIZE for number in range(count) if number % _LIMIT_EVERY)
    return {
        **{name: (before[name], after) for name, after in _state(cache).items()},
        "number of orders": ([count], [len(cache.orders())]),
        "position": ([bought], [int(position.signed_qty) for position in cache.positions()]),
        "quotes": (list(range(count)), recorded("quotes")),
    }
