"""Plans faults from a seed alone: their kinds, times, durations and targets.

Faults come in rounds. Most rounds mix many kinds of faults; focused rounds repeat one or two kinds in quick succession.
Some bugs appear only in a mixture, others only under repetition (swarm testing). Kinds are dealt from a shuffled deck,
so each one comes up within a few rounds. Every round ends with a few seconds without faults.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from typing import NamedTuple

STEPS_PER_ROUND = (3, 8)
"""The minimum and maximum number of faults in a round, which is a burst of faults followed by a quiet period."""
QUIET_S = 3.0
"""The quiet time after each burst of faults. It is long enough for several elections."""
_FOCUSED_KINDS = (1, 2)
_FOCUSED_CHANCE = 0.4
_FOCUSED_PACE = 0.5
"""The factor by which the time between faults is multiplied in a burst that repeats only one or two kinds of faults."""
_BREAK_QUORUM_CHANCE = 0.15


class FaultKind(NamedTuple):
    """The properties of a kind of fault that are needed to schedule it."""

    name: str
    targets: Sequence[str]
    """The possible targets of the fault, such as "the leader". A target is resolved to actual nodes only when the fault
    starts.
    """
    lasts_s: tuple[float, float]


class FaultStep(NamedTuple):
    at_s: float
    fault: str
    target: str
    lasts_s: float
    may_break_quorum: bool
    """Whether the fault may take out a majority together with the faults that are already active."""
    seed: int
    """The seed for the random choices that the fault makes while it runs, such as which process to kill."""


def steps(seed: int, kinds: Sequence[FaultKind], every_s: float) -> Iterator[FaultStep]:
    """Yields an endless schedule of faults, in order of time. The schedule depends on the seed but not on the length of
    the run.
    """
    rng = random.Random(seed)
    deck: list[FaultKind] = []
    at_s = 0.0
    while True:
        count = rng.randint(*STEPS_PER_ROUND)
        is_focused = rng.random() < _FOCUSED_CHANCE
        dealt: list[FaultKind] = []
        for _ in range(rng.choice(_FOCUSED_KINDS) if is_focused else count):
            deck = deck or rng.sample(kinds, len(kinds))
            dealt.append(deck.pop())
        pace_s = every_s * (_FOCUSED_PACE if is_focused else 1.0)
        times = [at_s + pace_s * (number + rng.uniform(0.2, 0.8)) for number in range(count)]
        end_s = at_s + pace_s * count
        rng.shuffle(chosen := dealt + rng.choices(dealt, k=count - len(dealt)))
        for start_s, kind in zip(times, chosen, strict=True):
            yield FaultStep(
                start_s, kind.name, rng.choice(kind.targets), min(rng.uniform(*kind.lasts_s), end_s - start_s),
                rng.random() < _BREAK_QUORUM_CHANCE, rng.getrandbits(32),
            )  # fmt: skip
        at_s = end_s + QUIET_S
