"""The top ten by a number, such as instruments by traded volume. See docs/developing/recipes.md.

Each name has two keys: one holds its score, and the other is an index entry, sorted highest first. For daily rankings,
put the date in the ranking's name, and remove old ones with `client.delete_range("ranking/volume-2026-01-02/")`.
"""

from __future__ import annotations

from typing import Any

from vaultdb import Client
from vaultdb.client import Key

LIMIT = 10**30
"""The largest absolute value that can be ranked."""


def put(client: Client[str], ranking: str, name: str, number: int | None) -> None:
    """Set the score of `name` in the ranking to `number`, or remove `name` from the ranking if `number` is None."""
    total = f"ranking/{ranking}/totals/{name}"
    while True:
        old = client.entry(total)
        if client.txn(Key(total).revision == old.revision, then=_moved(ranking, name, old.value, number)):
            return


def add(client: Client[str], ranking: str, name: str, by: int, event: str) -> None:
    """Add `by` to the score of `name`. `event` is a unique id, such as that of a trade; repeated calls with the same id
    add only once.
    """
    total, counted = Key(f"ranking/{ranking}/totals/{name}"), Key(f"ranking/{ranking}/events/{event}")
    old = client.entry(f"ranking/{ranking}/totals/{name}")
    while True:
        moved = _moved(ranking, name, old.value, int(old.value or 0) + by)
        is_new = [counted.missing, total.revision == old.revision]
        done = client.txn(*is_new, then=[counted.put(str(by)), *moved], otherwise=[counted.get(), total.get()])
        if done or done.results[0].revision:
            return
        old = done.results[1]  # another program has changed it


def top(client: Client[str], ranking: str, count: int = 10) -> list[tuple[str, int]]:
    """Return the `count` names with the highest scores, each with its score. Ties are ordered by name."""
    places = f"ranking/{ranking}/places/"
    found = client.scan(places, limit=count)
    return [(entry.key.removeprefix(places).partition("/")[2], int(entry.value or 0)) for entry in found]


def _moved(ranking: str, name: str, old: str | None, new: int | None) -> list[Any]:
    """Return the operations that change the score of `name` from `old` to `new`, and update its index entry. None means
    that the name is not in the ranking.
    """
    total = Key(f"ranking/{ranking}/totals/{name}")
    leave = [] if old is None else [_place(ranking, name, int(old)).delete()]
    if new is None:
        return [*leave, total.delete()]
    return [*leave, total.put(str(new)), _place(ranking, name, new).put(str(new))]


def _place(ranking: str, name: str, number: int) -> Key:
    if abs(number) > LIMIT:
        raise ValueError(f"the number of {name} is not within ±{LIMIT}: {number}")
    return Key(f"ranking/{ranking}/places/{LIMIT - number:031d}/{name}")
