"""Orders that are executed once: a state machine moved by transactions, safe to retry. See
docs/developing/recipes.md.

NEW ──► SENT ──► PARTLY_FILLED ──► FILLED        every open state ──► CANCELLED

python -m examples.order_book       # places orders, two workers race to send them, every fill is reported twice
"""

from __future__ import annotations

import json
import threading
import uuid
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from typing import Any

from examples.common import arguments, client_of
from vaultdb import Client
from vaultdb.client import Transaction
from vaultdb.errors import PreconditionFailed


class State(StrEnum):
    NEW = "NEW"
    SENT = "SENT"
    PARTLY_FILLED = "PARTLY_FILLED"
    FILLED = "FILLED"
    CANCELLED = "CANCELLED"


NEXT: dict[State, frozenset[State]] = {
    State.NEW: frozenset({State.SENT, State.CANCELLED}),
    State.SENT: frozenset({State.PARTLY_FILLED, State.FILLED, State.CANCELLED}),
    State.PARTLY_FILLED: frozenset({State.PARTLY_FILLED, State.FILLED, State.CANCELLED}),
    State.FILLED: frozenset(),
    State.CANCELLED: frozenset(),
}


class NotPossible(Exception):
    """The order is not in a state, or not of a size, that allows this. Nothing happened."""


@dataclass(frozen=True, kw_only=True)
class Order:
    id: str
    symbol: str
    quantity: int
    state: State = State.NEW
    filled: int = 0
    worker: str = ""
    """The worker that sent the order. After a crash, it must ask the exchange what became of it."""

    def moved(self, state: State, **changes: Any) -> Order:
        """Return a copy of the order in the new state. Raises NotPossible if that transition is not allowed."""
        if state not in NEXT[self.state]:
            raise NotPossible(f"order {self.id} is {self.state} and cannot become {state}")
        return replace(self, state=state, **changes)

    def text(self) -> str:
        return json.dumps(asdict(self))


class OrderBook:
    """The orders in the store. Any number of instances, in any number of processes, can work on the same orders."""

    def __init__(self, vault: Client[str]) -> None:
        self._client = client_of(vault)

    def place(self, order: Order) -> Order:
        """Store a new order unless its id exists, and return the stored order.

        Placing the same order again changes nothing. Raises NotPossible if a different order has this id.
        """
        try:
            self._client.put(_key(order.id), order.text(), if_revision=0)
            return order
        except PreconditionFailed:
            there, _ = self.read(order.id)
        if (there.symbol, there.quantity) != (order.symbol, order.quantity):
            raise NotPossible(f"order {order.id} is another one: {there}")
        return there

    def read(self, order_id: str) -> tuple[Order, int]:
        """Return the order and its revision."""
        entry = self._client.entry(_key(order_id))
        return _parse(order_id, entry.value), entry.revision

    def claim(self, order_id: str, worker: str) -> bool:
        """Move the order from NEW to SENT. This returns True for only one worker, which then sends it to the
        exchange.
        """

        def claim(tx: Transaction[str]) -> bool:
            order = _load(tx, order_id)
            if order.state is State.NEW:
                _store(tx, order.moved(State.SENT, worker=worker))
            return order.state is State.NEW

        return self._client.transact(claim)

    def fill(self, order_id: str, execution_id: str, quantity: int) -> Order:
        """Record an execution exactly once, however often the exchange reports it, and return the updated order.

        The record and the order change together, so the record's existence proves that its quantity was counted. Raises
        NotPossible if `quantity` exceeds the open quantity.
        """
        record = f"execution/{order_id}/{execution_id}"

        def fill(tx: Transaction[str]) -> Order:
            order = _load(tx, order_id)
            if tx.get(record) is not None:
                return order
            filled = order.filled + quantity
            if quantity < 1 or filled > order.quantity:
                raise NotPossible(f"order {order_id}: {quantity} of {order.quantity - order.filled} open")
            state = State.FILLED if filled == order.quantity else State.PARTLY_FILLED
            tx.put(record, str(quantity))
            return _store(tx, order.moved(state, filled=filled))

        return self._client.transact(fill)

    def cancel(self, order_id: str) -> Order:
        """Cancel the unfilled part of the order. Raises NotPossible if it is already filled or cancelled."""
        return self._client.transact(lambda tx: _store(tx, _load(tx, order_id).moved(State.CANCELLED)))


def _load(tx: Transaction[str], order_id: str) -> Order:
    return _parse(order_id, tx.get(_key(order_id)))


def _store(tx: Transaction[str], order: Order) -> Order:
    tx.put(_key(order.id), order.text())
    return order


def _parse(order_id: str, text: str | None) -> Order:
    if text is None:
        raise NotPossible(f"there is no order {order_id}")
    fields = json.loads(text)
    return Order(**{**fields, "state": State(fields["state"])})


def _key(order_id: str) -> str:
    return f"order/{order_id}"


class Exchange:
    """A simulated exchange. It reports each fill twice, as real ones do after a reconnection, and records its
    orders.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.received: list[str] = []

    def execute(self, order: Order) -> list[tuple[str, int]]:
        """Fill the order and return its executions as (id, quantity), including duplicates."""
        with self._lock:
            self.received.append(order.id)
            number = len(self.received)
        half = order.quantity // 2
        parts = [part for part in (half, order.quantity - half) if part]
        return [(f"{number}-{place}", part) for place, part in enumerate(parts)] * 2


def work(book: OrderBook, exchange: Exchange, order_ids: list[str], worker: str) -> int:
    """Send the orders that no other worker has claimed, record their fills, and return how many were sent."""
    sent = 0
    for order_id in order_ids:
        if book.claim(order_id, worker):
            sent += 1
            for execution_id, quantity in exchange.execute(book.read(order_id)[0]):
                book.fill(order_id, execution_id, quantity)
    return sent


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--orders", type=int, default=20)
    options = parser.parse_args()
    run = uuid.uuid4().hex[:8]
    order_ids = [f"{run}-{number}" for number in range(options.orders)]
    book = OrderBook(client_of(options.nodes))
    for order_id in order_ids:
        book.place(Order(id=order_id, symbol="AAPL", quantity=100))
    exchange = Exchange()
    workers = [
        threading.Thread(target=work, args=(book, exchange, order_ids, f"worker{number}")) for number in range(2)
    ]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    orders = [book.read(order_id)[0] for order_id in order_ids]
    for order in orders:
        print(f"{order.id}: {order.state}, {order.filled} of {order.quantity}, sent by {order.worker}")
    print(f"{len(exchange.received)} orders reached the exchange, {len(set(exchange.received))} of them different")


if __name__ == "__main__":
    main()
