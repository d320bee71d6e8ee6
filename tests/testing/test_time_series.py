"""Tests examples/time_series.py against its description in docs/developing/recipes.md, on an in-memory node."""

from __future__ import annotations

from decimal import Decimal
from itertools import count, islice

import pytest

from examples.time_series import Bar, bars
from vaultdb import Client

MINUTE_MS = 60_000
BEGIN_MS = 1_700_000_040_000
"""This time is exactly at the start of a minute."""


def put(client: Client[str], trades: dict[int, str], symbol: str = "AAPL") -> None:
    client.put_many({f"trades/{symbol}/{BEGIN_MS + after:013}/1": price for after, price in trades.items()})


def bar(minute: int, *prices: str) -> Bar:
    return Bar(BEGIN_MS + minute * MINUTE_MS, *map(Decimal, prices))


def test_bars_of_minutes(client: Client[str]) -> None:
    """Prices are compared as numbers, although 99.5 sorts after 100.1 as a string."""
    put(client, {-1: "1", 0: "100.1", 10: "101.25", 20: "99.5", MINUTE_MS - 1: "100.30"})
    put(client, {3 * MINUTE_MS: "0.1", 3 * MINUTE_MS + 1: "0.2", 4 * MINUTE_MS: "1000"})
    put(client, {0: "7", 5: "8"}, "AAPL.L")
    expected = [bar(0, "100.1", "101.25", "99.5", "100.30"), bar(3, "0.1", "0.2", "0.1", "0.2")]
    assert list(bars(client, "trades/AAPL/", BEGIN_MS, BEGIN_MS + 4 * MINUTE_MS)) == expected
    (whole,) = bars(client, "trades/AAPL/", BEGIN_MS, BEGIN_MS + 4 * MINUTE_MS, every_ms=BEGIN_MS)
    assert whole[1:] == tuple(map(Decimal, ("100.1", "101.25", "0.1", "0.2")))
    assert not list(bars(client, "trades/XOM/", BEGIN_MS, BEGIN_MS + 1))


def test_no_more_trades_are_read_than_the_bars_need(client: Client[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Trades are read lazily, because a real series might not fit in memory."""
    put(client, {number * 1_000: "1" for number in range(600)})
    read, scan = count(), client.scan
    monkeypatch.setattr(client, "scan", lambda **span: (trade for trade, _ in zip(scan(**span), read, strict=False)))
    found = bars(client, "trades/AAPL/", BEGIN_MS, BEGIN_MS + 600_000)
    assert len(list(islice(found, 2))) == 2
    assert next(read) == 121
