"""Latest quotes: a feed publishes them, and a slow display gets the newest of each instead of a backlog.

python -m examples.market_data show
python -m examples.market_data publish      # in another terminal
"""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from examples.common import arguments, client_of, until_outage
from vaultdb import Client
from vaultdb.errors import Compacted

PREFIX = "quote/"
SYMBOLS = ("AAPL", "AMZN", "GOOG", "JPM", "MSFT", "NVDA", "TSLA", "XOM")


class Board(NamedTuple):
    revision: int
    quotes: dict[str, str]
    """The latest quote of each symbol at `revision`."""
    changed: frozenset[str]


def stream(vault: Client[str], ticks: Iterable[Mapping[str, str]], pause_s: float) -> None:
    """Publish ticks without waiting for the cluster. A quote is dropped unless it can be sent within half a second, and
    expires unless it is updated within a minute.
    """
    with client_of(vault).feed(ttl_s=60, max_delay_s=0.5) as quotes:
        for tick in ticks:
            for symbol, quote in tick.items():
                quotes.put(PREFIX + symbol, quote)
            time.sleep(pause_s)


def publish(vault: Client[str], quotes: dict[str, str]) -> int:
    """Write all quotes in one revision, so that a reader sees the whole tick or none of it."""
    return client_of(vault).put_many({PREFIX + symbol: quote for symbol, quote in quotes.items()})


def boards(vault: Client[str]) -> Iterator[Board]:
    """Yield the latest quotes of all symbols, first as they are now and then after each change. A slow reader may miss
    intermediate states, but always gets the newest one.
    """
    client = client_of(vault)
    while True:
        with until_outage(Compacted):
            revision, quotes = client.snapshot(PREFIX)
            yield _board(revision, quotes, quotes)
            with client.watch(PREFIX, from_revision=revision + 1, conflate=True) as changes:
                for event in changes:
                    quotes = {key: quote for key, quote in {**quotes, **event.changes}.items() if quote is not None}
                    yield _board(event.revision, quotes, event.changes)


def _board(revision: int, quotes: Mapping[str, str], changed: Iterable[str]) -> Board:
    named = {key.removeprefix(PREFIX): quote for key, quote in quotes.items()}
    return Board(revision, named, frozenset(key.removeprefix(PREFIX) for key in changed))


def walk(seed: int) -> Iterator[dict[str, str]]:
    """Generate an endless random walk, in which each tick moves some symbols by a few cents."""
    generator = random.Random(seed)
    cents = {symbol: generator.randrange(5_000, 50_000) for symbol in SYMBOLS}
    while True:
        moving = generator.sample(SYMBOLS, generator.randint(1, len(SYMBOLS)))
        for symbol in moving:
            cents[symbol] = max(1, cents[symbol] + generator.randint(-25, 25))
        yield {symbol: f"{cents[symbol] / 100:.2f}" for symbol in moving}


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("what", choices=["show", "publish"])
    parser.add_argument("--pause-s", type=float, default=0.1, help="between two ticks, or two lines of the display")
    options = parser.parse_args()
    client = client_of(options.nodes)
    if options.what == "publish":
        stream(client, walk(seed=random.randrange(2**32)), options.pause_s)
    for board in boards(client):
        quotes = "  ".join(f"{symbol} {quote}" for symbol, quote in sorted(board.quotes.items()))
        print(f"{board.revision:>8}  {quotes}", flush=True)
        time.sleep(options.pause_s)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
