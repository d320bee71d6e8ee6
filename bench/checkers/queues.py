"""Checks a first-in, first-out queue whose elements are unique."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import NamedTuple


class QueueOp(NamedTuple):
    element: str
    invoked_ns: float
    returned_ns: float = math.inf
    """The time of the reply, which is infinite if the outcome is unknown."""


@dataclass
class QueueHistory:
    pushes: list[QueueOp] = field(default_factory=list)
    """The pushes that were not refused."""
    pops: list[QueueOp] = field(default_factory=list)
    """The pops that returned an element."""
    unknown_pops: int = 0


class QueueContents(NamedTuple):
    """The state of a queue after the run."""

    waiting: Sequence[str]
    taken: Sequence[str] | None
    """The popped elements that the store still keeps for recovery. If it keeps none, this is None, and each pop with an
    unknown outcome may have lost one element.
    """


def check(history: QueueHistory, contents: QueueContents) -> Iterator[str]:
    """Yields a message for each violation. The waiting elements count as popped, in order, after the run."""
    pushes = {push.element: push for push in history.pushes}
    end_ns = 1 + max([0, *(pop.returned_ns for pop in history.pops)])
    pops = [*history.pops, *(QueueOp(one, end_ns + at, end_ns + at) for at, one in enumerate(contents.waiting))]
    counts = Counter(pop.element for pop in pops) | Counter([*(contents.taken or ()), *contents.waiting])
    for element, count in counts.items():
        if element not in pushes:
            yield f"{element} was never pushed, or its push was refused"
        if count > 1:
            yield f"{element} left the queue {count} times"
    lost = [push.element for push in history.pushes if push.returned_ns < math.inf and push.element not in counts]
    if len(lost) > (history.unknown_pops if contents.taken is None else 0):
        yield f"{len(lost)} acknowledged elements were lost, such as {lost[0]}"
    pops = sorted((pop for pop in pops if pop.element in pushes), key=lambda pop: pushes[pop.element].returned_ns)
    pushed_ns = [pushes[pop.element].returned_ns for pop in pops]
    latest = list(accumulate(((pop.invoked_ns, pop.element) for pop in pops), max))
    for pop in pops:
        earlier = bisect_left(pushed_ns, pushes[pop.element].invoked_ns)
        if earlier and latest[earlier - 1][0] > pop.returned_ns:
            yield f"{pop.element} overtook {latest[earlier - 1][1]}"
