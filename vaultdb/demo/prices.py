"""33 years of daily closing prices of 20 companies, from the file beside this one."""

from __future__ import annotations

import csv
import gzip
import io
from importlib import resources
from typing import NamedTuple

PREFIX = "price/"
LATEST_PREFIX = "quote/"
LATEST_KEY = "quote/{symbol}"
DAY_KEY = "price/{symbol}/{date}"


class TradingDay(NamedTuple):
    date: str
    prices: dict[str, str]
    """The closing price of each symbol, as written in the file."""

    def pairs(self) -> dict[str, str]:
        """Return the keys and values to write for this day: each symbol's price under its dated key, and again under
        the key for its latest price.
        """
        pairs = {DAY_KEY.format(symbol=symbol, date=self.date): price for symbol, price in self.prices.items()}
        return pairs | {LATEST_KEY.format(symbol=symbol): price for symbol, price in self.prices.items()}


def trading_days() -> list[TradingDay]:
    """The data set, in order of the dates."""
    packed = resources.files("vaultdb.demo").joinpath("sp500_prices.csv.gz").read_bytes()
    rows = csv.DictReader(io.StringIO(gzip.decompress(packed).decode("ascii")))
    return [TradingDay(row.pop("Date"), row) for row in rows]
