"""Trades as bars: open, high, low and close for each minute. See docs/developing/recipes.md."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from itertools import groupby
from typing import NamedTuple

from vaultdb import Client


class Bar(NamedTuple):
    time_ms: int
    """The beginning of the minute."""
    open: Decimal
    high: Decimal
    low: Decimal
    close: Decimal


def bars(client: Client[str], prefix: str, start_ms: int, end_ms: int, *, every_ms: int = 60_000) -> Iterator[Bar]:
    """Downsample the trades from `start_ms` up to but not including `end_ms`. Minutes without trades have no bar.

    The keys are `prefix`, the time in milliseconds with 13 digits, and anything that makes them unique. The values are
    prices.
    """
    trades = client.scan(start=f"{prefix}{start_ms:013}", end=f"{prefix}{end_ms:013}")
    for period, group in groupby(trades, lambda trade: int(trade.key.removeprefix(prefix)[:13]) // every_ms):
        prices = (Decimal(trade.value) for trade in group)
        first = high = low = last = next(prices)
        for last in prices:
            high, low = max(high, last), min(low, last)
        yield Bar(period * every_ms, first, high, low, last)
