"""The session cache and the other fast paths give the same results as a machine that has none of them."""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.kv.node import Node, as_decoded, by_session
from vaultdb.kv import commands

TTL_MS = 10_000
SESSIONS = (b"S", b"S", b"T")


class Client:
    """A client that numbers its writes, sends them in batches, repeats or delays some, and acknowledges results
    later.
    """

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self._next = dict.fromkeys(SESSIONS, 1)
        self._lowest = dict.fromkeys(SESSIONS, 1)

    def entry(self) -> list[list[Any]]:
        draw, session = self.random, self.random.choice(SESSIONS)
        if draw.random() < 0.1:
            other = draw.choice([commands.session_close(session), commands.session_keep(session)])
            return [[0, other], [1, commands.session_open(session, TTL_MS)]]
        first = self._next[session] + draw.choice([0, 0, 0, 0, 0, -3, 5, 600])
        count = draw.choice([1, 2, 30])
        self._next[session] = first + count
        if draw.random() < 0.7:
            self._lowest[session] = max(1, self._next[session] - draw.choice([1, 30, 60, 900, 2_000]))
        numbers = [*range(max(first, 1), first + count)]
        if draw.random() < 0.2:
            draw.shuffle(numbers)
        return [
            [number, self._command(), by_session(session, number, self._lowest[session], self._fingerprint())]
            for number in numbers
        ]

    def _command(self) -> Any:
        key = b"%d" % self.random.randrange(5)
        put = commands.put([(key, b"%d" % self.random.randrange(9))])
        others = (
            commands.increment(key, 1),
            commands.delete([key]),
            [commands.PUT, [key]],
            commands.session_close(b"T"),
        )
        return put if self.random.random() < 0.9 else self.random.choice(others)

    def _fingerprint(self) -> bytes:
        return self.random.choice([b"f", b"f", b"f", b"f", b"f", b"f", b"g", b""]) * 16


@pytest.mark.repeats("seed")
@pytest.mark.parametrize(
    "seed", [*range(10), *(pytest.param(seed, marks=[pytest.mark.long, pytest.mark.release]) for seed in range(10, 20))]
)
def test_the_session_cache_does_not_change_results(seed: int) -> None:
    """Planted bugs: the window does not advance; a sequence number is treated as new after a higher one; a use of the
    session is not stored; results remain when many are acknowledged at once; the cache survives a revert.
    """
    client, time_ms = Client(seed), 0
    remembers, forgets = Node(), Node()
    for _ in range(200):
        time_ms += client.random.choice([0, 0, 0, 1, 1_000, 1_500]) if client.random.random() < 0.99 else 20_000
        entry = client.entry()
        if client.random.random() < 0.1:
            remembers.machine.begin(remembers.machine.applied_index + 1, time_ms)
            remembers.machine.apply(as_decoded(entry))
            remembers.machine.revert()
        result = remembers.entry(*entry, at=time_ms)
        forgets.restart()
        assert forgets.entry(*entry, at=time_ms) == result
        assert forgets.store.bookkeeping == remembers.store.bookkeeping
        assert forgets.store.data == remembers.store.data
    assert forgets.store.events == remembers.store.events
