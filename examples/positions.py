"""Positions that always agree with their fills, and never pass a risk limit. See docs/developing/recipes.md.

python -m examples.positions
"""

from __future__ import annotations

import random
import uuid
from collections import Counter
from typing import NamedTuple

from examples.common import arguments, client_of
from vaultdb import Client
from vaultdb.client import Bounded, Key
from vaultdb.errors import OutOfRange


class OverLimit(Exception):
    """The fill would take the position over its limit. Nothing was written."""


class Account(NamedTuple):
    revision: int
    positions: dict[str, int]
    """The position in each symbol."""
    fills: dict[str, int]
    """The sum of the fills in each symbol, which should equal its position."""


class Positions:
    """The positions of one account, each of them within ±limit."""

    def __init__(self, vault: Client[str], account: str, *, limit: int) -> None:
        self._client = client_of(vault)
        self._root = f"account/{account}"
        self._limit = limit

    def book(self, symbol: str, fill_id: str, quantity: int) -> int:
        """Atomically record a fill (negative for a sale) and update the position. Return the new position.

        A fill that is already recorded is not booked again, however late it is repeated. Raises OverLimit.
        """
        fill, position = Key(f"{self._root}/fill/{symbol}/{fill_id}"), Key(self._position(symbol))
        move = position.increment(quantity, min=-self._limit, max=self._limit)
        try:
            done = self._client.txn(fill.missing, then=[fill.put(str(quantity)), move], otherwise=[position.get()])
        except OutOfRange as error:
            raise OverLimit(f"{quantity:+} of {symbol}: {error}") from error
        return int(done.results[1] if done else done.results[0].value)

    def position(self, symbol: str) -> int:
        """Return the position, including every fill that was acknowledged before this call."""
        return int(self._client.get(self._position(symbol)) or 0)

    def glance(self, symbol: str, *, max_staleness_ms: int = 500) -> int:
        """Return the position for a display: from any node, without asking the leader, and at most `max_staleness_ms`
        old.
        """
        return int(self._client.get(self._position(symbol), read=Bounded(max_staleness_ms)) or 0)

    def audit(self) -> Account:
        """Return the positions and fills at one revision, while other programs continue to book."""
        revision, values = self._client.snapshot(f"{self._root}/")
        sums = {"position": Counter[str](), "fill": Counter[str]()}
        for key, number in values.items():
            kind, symbol = key.removeprefix(f"{self._root}/").split("/")[:2]
            sums[kind][symbol] += int(number)
        return Account(revision, dict(sums["position"]), dict(sums["fill"]))

    def _position(self, symbol: str) -> str:
        return f"{self._root}/position/{symbol}"


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--fills", type=int, default=50)
    options = parser.parse_args()
    positions = Positions(client_of(options.nodes), uuid.uuid4().hex[:8], limit=300)
    refused = 0
    for number in range(options.fills):
        symbol, quantity = random.choice(["AAPL", "MSFT", "JPM"]), random.choice([-100, -50, 50, 100, 200])
        try:
            positions.book(symbol, str(number), quantity)
        except OverLimit as over:
            refused += 1
            print(over)
    account = positions.audit()
    print(f"{options.fills - refused} fills booked, {refused} refused")
    print(f"revision {account.revision}: positions {account.positions}, sums of fills {account.fills}")


if __name__ == "__main__":
    main()
