"""Tests examples/top_ten.py against its description in docs/developing/recipes.md, on an in-memory node."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context

import pytest

from examples import top_ten
from vaultdb import Client
from vaultdb.client import Transaction
from vaultdb.errors import Undecided
from vaultdb.testing import MemoryNode


def test_numbers_sort_whatever_their_sign_and_size(client: Client[str]) -> None:
    numbers = [0, 1, -1, 9, 10, -9, -10, 2**64, -(2**64), top_ten.LIMIT, -top_ten.LIMIT]
    for number in numbers:
        top_ten.put(client, "r", f"name/{number}", number)
    expected = [(f"name/{number}", number) for number in sorted(numbers, reverse=True)]
    assert top_ten.top(client, "r", count=20) == expected
    assert top_ten.top(client, "r") == expected[:10]


def test_ties_changes_and_deletions(client: Client[str]) -> None:
    for name in ("MSFT", "AAPL", "XOM"):
        top_ten.put(client, "r", name, 5)
    assert top_ten.top(client, "r") == [("AAPL", 5), ("MSFT", 5), ("XOM", 5)]
    top_ten.put(client, "r", "XOM", 6)
    top_ten.put(client, "r", "AAPL", 5)
    top_ten.put(client, "r", "MSFT", None)
    top_ten.put(client, "r", "MSFT", None)
    assert top_ten.top(client, "r") == [("XOM", 6), ("AAPL", 5)]
    top_ten.put(client, "r", "XOM", None)
    top_ten.put(client, "r", "AAPL", None)
    assert not list(client.scan("ranking/"))


@pytest.mark.parametrize("number", [top_ten.LIMIT + 1, -top_ten.LIMIT - 1, 1.5])
def test_a_number_that_would_not_sort_is_refused(client: Client[str], number: int) -> None:
    with pytest.raises(ValueError, match=r"not within|format code"):
        top_ten.put(client, "r", "AAPL", number)
    assert not list(client.scan("ranking/"))


@pytest.mark.long
def test_many_writers_lose_nothing_and_readers_see_each_name_once(client: Client[str]) -> None:
    """Each trade is reported by all four writers, and must be counted once."""
    generator = random.Random(1)
    trades = [(generator.choice(["AAPL", "MSFT", "XOM"]), generator.randrange(-50, 500)) for _ in range(60)]

    def report(_writer: int) -> None:
        for number, (symbol, size) in enumerate(trades):
            top_ten.add(client, "volume", symbol, size, str(number))

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(report, writer) for writer in range(4)]
        while not all(writer.done() for writer in writers):
            names = [name for name, _ in top_ten.top(client, "volume")]
            assert len(names) == len(set(names))
        for writer in writers:
            writer.result()
    volumes = Counter[str]()
    for symbol, size in trades:
        volumes[symbol] += size
    assert top_ten.top(client, "volume") == volumes.most_common()


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda client: top_ten.add(client, "r", "AAPL", 2, "trade 8812"), [("AAPL", 8)]),
        (lambda client: top_ten.put(client, "r", "AAPL", 7), [("AAPL", 7)]),
        (lambda client: top_ten.put(client, "r", "AAPL", None), []),
    ],
)
def test_another_change_comes_between_reading_and_writing(
    client: Client[str],
    monkeypatch: pytest.MonkeyPatch,
    change: Callable[[Client[str]], None],
    expected: list[tuple[str, int]],
) -> None:
    top_ten.put(client, "r", "AAPL", 5)
    read = Transaction.get

    def read_slowly(tx: Transaction[str], key: str) -> str | None:
        found = read(tx, key)
        monkeypatch.undo()
        Context().run(top_ten.add, client, "r", "AAPL", 1, "trade 8811")  # as if from another thread
        return found

    monkeypatch.setattr(Transaction, "get", read_slowly)
    change(client)
    assert top_ten.top(client, "r") == expected


@pytest.mark.parametrize("done", [True, False])
@pytest.mark.parametrize(
    "change",
    [
        lambda client: top_ten.add(client, "r", "AAPL", 2, "trade 8812"),
        lambda client: top_ten.put(client, "r", "AAPL", 7),
    ],
)
def test_a_change_of_unknown_outcome_can_be_made_again(
    client: Client[str], node: MemoryNode, change: Callable[[Client[str]], None], done: bool
) -> None:
    top_ten.add(client, "r", "AAPL", 5, "trade 8811")
    node.lose_next_write(done=done)
    with pytest.raises(Undecided):
        change(client)
    assert top_ten.top(client, "r") == [("AAPL", 7 if done else 5)]
    change(client)
    assert top_ten.top(client, "r") == [("AAPL", 7)]
