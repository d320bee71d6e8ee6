"""Calculates what broken links mean for a quorum. A leader needs a direct link to a majority of the voters.

>>> tolerated_failures(3, {0, 1, 2}, set())
1
>>> tolerated_failures(3, {0, 1, 2}, {(1, 2)})
0
>>> tolerated_failures(2, {1, 2}, {(1, 2)})
-1
"""

from __future__ import annotations

from collections.abc import Collection, Set
from itertools import combinations

Link = tuple[int, int]
"""The ids of two nodes, the lower one first."""

_FAILURES_MAX = 2
"""More simultaneous failures are not examined, because their combinations are too many in a large cluster."""


def link(one: int, other: int) -> Link:
    return min(one, other), max(one, other)


def cut_off_from(node: int, others: Collection[int], broken: Collection[Link]) -> list[int]:
    """Return those of `others` whose link to `node` is broken."""
    return sorted(other for other in others if link(node, other) in broken)


def can_lead(node: int, voter_count: int, running: Set[int], broken: Collection[Link]) -> bool:
    """Return whether `node`, which is one of the `running` voters, reaches a majority of all voters."""
    return len(running) - len(cut_off_from(node, running, broken)) > voter_count // 2


def tolerated_failures(voter_count: int, running: Set[int], broken: Collection[Link]) -> int:
    """Return how many of the `running` voters may fail, whichever they are, so that one of the rest can still lead.

    The result is -1 if none can lead now, and at most _FAILURES_MAX.
    """
    for failures in range(_FAILURES_MAX + 1):
        for failed in combinations(running, failures):
            rest = running - {*failed}
            if not any(can_lead(node, voter_count, rest, broken) for node in rest):
                return failures - 1
    return _FAILURES_MAX
