"""The demo's trading desk: a strategy that reads quotes from a mirror and appends its trades to a tape, and a consumer
that books them. Neither has any code to handle the leader's death.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from decimal import Decimal

from vaultdb.client import JSON, Client, Key, Mirror
from vaultdb.demo.prices import LATEST_PREFIX
from vaultdb.errors import TooStale
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

MAX_STALENESS_S = 0.25
MOVE = Decimal("0.1")
"""The strategy trades a symbol whose price has moved by this share since its last trade."""
LOT = 100
_PAUSE_S = 0.02
_CONSUMER_TTL_S = 60
_LAST_READ_MS = 30_000
"""How long the strategy tries to read the final quotes after the feed has ended."""


class Desk:
    """Trades while `trading` is active. Its keys are under `prefix`, which must be unused."""

    def __init__(self, client: Client[str], prefix: str) -> None:
        self._client = client
        self._documents = client.using(codec=JSON)
        self.tape = f"{prefix}trades/"
        self._positions = f"{prefix}positions/"
        self._traded_at: dict[str, Decimal] = {}
        self._is_feed_over = threading.Event()
        self._is_strategy_over = threading.Event()
        self.reads = 0
        self.refused_reads = 0
        self.quotes: dict[str, str] = {}
        """The prices that the strategy read last, by symbol."""
        self.numbers: list[int] = []
        """The number that each trade got on the tape."""
        self.traded: Counter[str] = Counter()
        """The net number of shares traded in each symbol, as counted by the strategy itself."""

    @contextmanager
    def trading(self) -> Iterator[None]:
        """Run the strategy and the consumer in threads. When the `with` block ends, wait until both have caught up."""
        with (
            self._client.mirror(LATEST_PREFIX, max_staleness_s=MAX_STALENESS_S) as quotes,
            ThreadPoolExecutor() as pool,
        ):
            workers = pool.submit(self._run_strategy, quotes), pool.submit(self._book_trades)
            try:
                yield
                quotes.wait(self._client.snapshot(LATEST_PREFIX).revision)
            finally:
                self._is_feed_over.set()
        for worker in workers:
            worker.result()

    def booked(self) -> Counter[str]:
        """Return the positions that the consumer has stored."""
        stored = self._documents.snapshot(self._positions).values
        return Counter({key.removeprefix(self._positions): shares for key, shares in stored.items()})

    def _run_strategy(self, quotes: Mirror[str]) -> None:
        try:
            while not self._is_feed_over.wait(_PAUSE_S):
                self._try_to_trade(quotes)
            deadline_ns = deadline_after_ms(_LAST_READ_MS)
            while not self._try_to_trade(quotes) and ms_until(deadline_ns) > 0:
                sleep_ms(1000 * _PAUSE_S)
        finally:
            self._is_strategy_over.set()

    def _try_to_trade(self, quotes: Mirror[str]) -> bool:
        """Trade on the current quotes and return True, or return False without trading if the quotes may be too old."""
        self.reads += 1
        try:
            prices = quotes.snapshot().values
        except TooStale:
            self.refused_reads += 1
            return False
        self.quotes = {key.removeprefix(LATEST_PREFIX): price for key, price in prices.items()}
        self._trade(self.quotes)
        return True

    def _trade(self, quotes: Mapping[str, str]) -> None:
        """Buy what has risen, and sell what has fallen."""
        trades = {}
        for symbol, text in quotes.items():
            price, before = Decimal(text), self._traded_at.get(symbol, Decimal(0))
            if abs(price - before) > MOVE * before:
                self._traded_at[symbol] = price
                trades[symbol] = LOT if price > before else -LOT
        if trades:
            documents = [{"symbol": name, "shares": shares, "price": quotes[name]} for name, shares in trades.items()]
            self.numbers += self._documents.txn(then=map(Key(self.tape).append, documents)).results
            self.traded.update(trades)

    def _book_trades(self) -> None:
        """Add each trade to its position, in the transaction that also stores how far the tape has been read."""
        with self._documents.consume(self.tape, "positions", ttl_s=_CONSUMER_TTL_S) as consumer:
            while not (self._is_strategy_over.is_set() and consumer.position >= len(self.numbers)):
                if trades := [entry.value for entry in consumer.poll(wait_s=_PAUSE_S)]:
                    consumer.commit(then=[Key(self._positions + t["symbol"]).increment(t["shares"]) for t in trades])
