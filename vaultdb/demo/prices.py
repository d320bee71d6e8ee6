"""33 years of daily closing prices of 20 companies, from the file beside this one."""

from __future__ import annotations

import csv
import gzip
import io
from collections.abc import Iterable
from importlib import resources
from typing import NamedTuple

PREFIX = "price/"
LATEST_PREFIX = "quote/"


class TradingDay(NamedTuple):
    date: str
    prices: dict[str, str]
    """The closing price of each symbol, as written in the file."""

    def quotes(self) -> dict[str, str]:
        """Return each price under the key for its symbol's latest price."""
        return {LATEST_PREFIX + symbol: price for symbol, price in self.prices.items()}


def dated_prices(days: Iterable[TradingDay]) -> dict[str, str]:
    """Return each price of these days under the key for its symbol and date."""
    return {f"{PREFIX}{symbol}/{day.date}": price for day in days for symbol, price in day.prices.items()}


def trading_days() -> list[TradingDay]:
    """The data set, in order of the dates."""
    packed = resources.files("vaultdb.demo").joinpath("sp500_prices.csv.gz").read_bytes()
    rows = csv.DictReader(io.StringIO(gzip.decompress(packed).decode("ascii")))
    return [TradingDay(row.pop("Date"), row) for row in rows]
