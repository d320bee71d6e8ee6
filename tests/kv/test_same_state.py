"""Every release builds the same state from the same log, because old and new programs run together during an upgrade.

The first release (commit `ac90281`) executed random commands of all kinds, and SUMS holds the checksums of its results,
events and final state. A different checksum means that the replicated state has changed. That requires a new format
version (vaultdb/versions.py). Never update the checksums here.
"""

from __future__ import annotations

import random
from hashlib import sha256
from typing import Any

import pytest

from tests.kv.memory_store import MemoryStore
from vaultdb.kv.machine import FAILED, StateMachine

SUMS = {
    0: "00193de389d649907da0ec3b446ad8d96d2e1ab9663c830c4c793404eec3141b",
    1: "4f02dc48e6634151e430311e9014d2fc428da057c48e6d962fb6af8b39bb1248",
    2: "f14225c09a4b12de8e17e274a5f098980f744d1684d393a5dffa004a57cec2a0",
    3: "cdd9d6c8718d0d5f962da159204aa862e82cf8744a761dd159e8b4607851727f",
    4: "7f298251c23599ea92732441b22bd3bbb690049d8ee860d5ecebae1cfdaf7dd6",
    5: "19c73301b24b0ccaa55d10251a205e7096ae9337b93b7e0b999f7b2d407be07e",
}
"""The expected checksum for each seed."""

PUT, DELETE, TXN, INCREMENT, DELETE_RANGE, GRANT, KEEP, REVOKE, OPEN, KEEP_SESSION, CLOSE, GET = range(1, 13)
SESSIONS = (b"S", b"S", b"S", b"T", b"U")


class Log:
    """Generates random commands, both valid and malformed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self._next = dict.fromkeys(SESSIONS, 1)
        self._sent: list[list[Any]] = []

    def entry(self) -> list[Any]:
        draw = self.random
        requests: list[Any] = []
        while len(requests) < 40 and draw.random() < 0.8:
            kind = draw.random()
            if kind < 0.4:
                requests += self._burst()
            elif kind < 0.5 and self._sent:
                at = draw.randrange(len(self._sent))
                requests += self._sent[at : at + draw.choice([1, 3, 20])]
            elif kind < 0.9:
                once = [[0, b"%d" % draw.randrange(30), b"f" * 16]] if draw.random() < 0.3 else []
                requests.append([draw.randrange(99), self._command(), *once])
            else:
                requests.append(
                    draw.choice([None, [], [1], [1, None], [b"1", [PUT, [b"a", b"b"]]], [1, [PUT, [b"a"]]]])
                )
        return requests

    def _burst(self) -> list[Any]:
        """Return a burst of requests from one session, mostly plain puts with consecutive sequence numbers."""
        draw = self.random
        session, usual = draw.choice(SESSIONS), draw.random() < 0.7
        first = max(1, self._next[session] + (0 if usual else draw.choice([-40, -2, 3, 2_000])))
        count = draw.choice([1, 2, 9, 60])
        lowest = max(1, first - draw.choice([0, 0, 1, 50, 900, 1_100]))
        self._next[session] = first + count
        burst = []
        for number in range(first, first + count):
            command = [PUT, [self._key(), self._value()]] if usual or draw.random() < 0.5 else self._command()
            fingerprint = b"f" * 16 if draw.random() < 0.995 else draw.choice([b"g" * 16, b"f", None])
            burst.append([number, command, [1, session, number, lowest, fingerprint]])
            if draw.random() < 0.02:
                lowest = number
        self._sent = (self._sent + burst)[-500:]
        return burst

    def _key(self) -> bytes:
        return b"%d" % self.random.randrange(40)

    def _value(self) -> bytes:
        return b"%d" % self.random.randrange(1_000)

    def _command(self) -> Any:
        draw, key, value = self.random, self._key(), self._value()
        lease, session = draw.randrange(1, 5), draw.choice(SESSIONS)
        puts = [[PUT, self._key(), self._value()] for _ in range(draw.choice([1, 2, 30]))]
        return draw.choice(
            [
                [PUT, [key, value]],
                [PUT, [key, value, self._key(), value]],
                [PUT, [key, value], draw.choice([5, 500]), 0],
                [PUT, [key, value], 0, lease],
                [DELETE, [key, self._key()]],
                [TXN, [], puts, []],
                [TXN, [], puts, []],
                [TXN, [[key, 0, draw.randrange(4), 50]], puts, [[GET, key], [DELETE, key]]],
                [INCREMENT, key, 3, None, draw.choice([None, 500])],
                [DELETE_RANGE, min(key, value), max(key, value), 3],
                [GRANT, lease, draw.choice([50, 5_000])],
                [draw.choice([KEEP, KEEP, REVOKE]), lease],
                [OPEN, session, draw.choice([80, 80_000, 80_000])],
                [OPEN, session, 80_000],
                [draw.choice([KEEP_SESSION, KEEP_SESSION, KEEP_SESSION, CLOSE]), session],
                [99, key],
            ]
        )


def without_message(result: list[Any]) -> list[Any]:
    """Return the result with only the code of a failure, because its message may change between releases."""
    return [*result[:4], result[4][0], *result[5:]] if result[1] == FAILED else result


def sum_of(seed: int) -> str:
    log, store, clock_ms = Log(seed), MemoryStore(), 1
    machine, summed = StateMachine(store), sha256()
    machine.begin(1, clock_ms)
    machine.apply([[0, [OPEN, session, 80_000]] for session in sorted(set(SESSIONS))])
    for index in range(2, 400):
        clock_ms += log.random.choice([0, 0, 1, 1, 10, 300, 20_000])
        machine.begin(index, clock_ms)
        summed.update(repr([without_message([*result]) for result in machine.apply(log.entry())]).encode())
        if index % 3 == 0:
            machine.write()
    machine.write()
    summed.update(repr((sorted(store.data.items()), sorted(store.bookkeeping.items()), [*store.at])).encode())
    summed.update(repr([[revision, ms, [*items]] for revision, ms, items in store.events]).encode())
    return summed.hexdigest()


@pytest.mark.repeats("seed", quick=2)
@pytest.mark.parametrize("seed", SUMS)
def test_the_same_log_gives_the_same_state(seed: int) -> None:
    assert sum_of(seed) == SUMS[seed]
