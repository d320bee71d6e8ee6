"""Tests an order service built from the examples, first on an in-memory node and then unchanged on five real nodes."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from bench.harness.cluster import LocalCluster, kill_now
from examples.order_book import Exchange, Order, OrderBook, State
from examples.positions import Positions
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.testing import MemoryNode

SYMBOLS = ("AAPL", "MSFT", "JPM")
WORKERS = 3


def serve(client: Client[str], exchange: Exchange, orders: Sequence[Order], worker: str) -> None:
    """Run one worker of the service, which has no retry logic. Several workers may be given the same orders."""
    book, positions = OrderBook(client), Positions(client, "desk", limit=1_000_000)
    for order in orders:
        book.place(order)
        if book.claim(order.id, worker):
            for execution, quantity in exchange.execute(order):
                book.fill(order.id, execution, quantity)
                positions.book(order.symbol, execution, quantity)


def trade_and_audit(nodes: str | list[str], batches: int, between: Callable[[], None] = lambda: None) -> None:
    """Process batches of orders and audit the positions. `between` is called while the workers process each batch."""
    exchange, placed = Exchange(), list[Order]()
    numbers = itertools.count()
    with Client(nodes, codec=TEXT, timeout_s=120) as client, ThreadPoolExecutor(WORKERS) as pool:
        closes = []
        for _ in range(batches):
            orders = [Order(id=f"{n}", symbol=SYMBOLS[n % 3], quantity=10 + n) for n in itertools.islice(numbers, 20)]
            workers = [pool.submit(serve, client, exchange, orders, f"worker{one}") for one in range(WORKERS)]
            between()
            for worker in workers:
                worker.result()
            placed += orders
            closes.append(Positions(client, "desk", limit=0).audit())
            bought = {symbol: sum(order.quantity for order in placed if order.symbol == symbol) for symbol in SYMBOLS}
            assert closes[-1].positions == closes[-1].fills == bought
        assert sorted(exchange.received) == sorted(order.id for order in placed)
        assert {OrderBook(client).read(order.id)[0].state for order in placed} == {State.FILLED}
        for close in closes:  # read the positions as they were at each audit
            then = client.at(close.revision).scan("account/desk/position/")
            assert {entry.key.rpartition("/")[2]: int(entry.value or 0) for entry in then} == close.positions


def test_in_memory(node: MemoryNode) -> None:
    trade_and_audit(node.address, 3)


@pytest.mark.system
@pytest.mark.long
def test_on_five_nodes_whose_leaders_are_killed() -> None:
    with LocalCluster(5) as cluster:

        def kill_the_leader() -> None:
            leader = cluster.leader()
            kill_now(cluster.pids(leader))
            cluster.leader(but=leader, among=[node for node in range(cluster.nodes) if node != leader])
            cluster.restart(leader)

        trade_and_audit([f"{cluster.host}:{cluster.base_port + node}" for node in range(5)], 5, kill_the_leader)
