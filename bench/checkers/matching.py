"""Maximum bipartite matching."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import TypeVar

Left = TypeVar("Left", bound=Hashable)
Right = TypeVar("Right", bound=Hashable)


def unmatched(choices: Mapping[Left, Sequence[Right]]) -> list[Left]:
    """Computes a maximum matching, and returns the items that are left without a partner.

    `choices` maps each item to its possible partners. No two items get the same partner. The algorithm searches
    augmenting paths breadth first.
    """
    owner: dict[Right, Left] = {}
    taken: dict[Left, Right] = {}
    left_over = []
    for start in choices:
        wanted_by = _augmenting_path(start, choices, owner)
        free = next((right for right in reversed(wanted_by) if right not in owner), None)
        if free is None:
            left_over.append(start)
        while free is not None:
            left = wanted_by[free]
            owner[free], taken[left], free = left, free, taken.get(left)
    return left_over


def _augmenting_path(
    start: Left, choices: Mapping[Left, Sequence[Right]], owner: Mapping[Right, Left]
) -> dict[Right, Left]:
    """Searches for an augmenting path from the item `start`. Returns a map from each visited partner to the item from
    which the search reached it. If the search found a partner that is still free, that partner is the last key.
    """
    wanted_by: dict[Right, Left] = {}
    queue = [start]
    for left in queue:
        for right in choices[left]:
            if right not in wanted_by:
                wanted_by[right] = left
                if right not in owner:
                    return wanted_by
                queue.append(owner[right])
    return wanted_by
