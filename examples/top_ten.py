"""The top ten by a number, such as instruments by traded volume. See docs/developing/recipes.md.

Each name has two keys: one holds its score, and the other is an index entry, sorted highest first. For daily rankings,
put the date in the ranking's name, and remove old ones with `client.delete_range("ranking/volume-2026-01-02/")`.
"""

from __future__ import annotations

from vaultdb import Client
from vaultdb.client import Transaction

LIMIT = 10**30
"""The largest absolute value that can be ranked."""


def put(client: Client[str], ranking: str, name: str, number: int | None) -> None:
    """Set the score of `name` in the ranking to `number`, or remove `name` from the ranking if `number` is None."""
    client.transact(_move, ranking, name, number)


def add(client: Client[str], ranking: str, name: str, by: int, event: str) -> None:
    """Add `by` to the score of `name`. `event` is a unique id, such as that of a trade; repeated calls with the same id
    add only once.
    """
    total, counted = f"ranking/{ranking}/totals/{name}", f"ranking/{ranking}/events/{event}"

    def add_once(tx: Transaction[str]) -> None:
        found = tx.get_many([total, counted])
        if counted not in found:
            tx.put(counted, str(by))
            _move(tx, ranking, name, int(found.get(total, 0)) + by)

    client.transact(add_once)


def top(client: Client[str], ranking: str, count: int = 10) -> list[tuple[str, int]]:
    """Return the `count` names with the highest scores, each with its score. Ties are ordered by name."""
    places = f"ranking/{ranking}/places/"
    found = client.scan(places, limit=count)
    return [(entry.key.removeprefix(places).partition("/")[2], int(entry.value or 0)) for entry in found]


def _move(tx: Transaction[str], ranking: str, name: str, new: int | None) -> None:
    """Change the score of `name` together with its index entry."""
    total = f"ranking/{ranking}/totals/{name}"
    if (old := tx.get(total)) is not None:
        tx.delete(_place(ranking, name, int(old)))
    if new is None:
        tx.delete(total)
    else:
        tx.put(total, str(new))
        tx.put(_place(ranking, name, new), str(new))


def _place(ranking: str, name: str, number: int) -> str:
    if abs(number) > LIMIT:
        raise ValueError(f"the number of {name} is not within ±{LIMIT}: {number}")
    return f"ranking/{ranking}/places/{LIMIT - number:031d}/{name}"
