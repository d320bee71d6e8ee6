"""Checks that the cluster serves writes and linearizable reads whenever a majority of its members is healthy.

A member's health follows from what the nemesis did to it, and not from whether it reports that it is ready, so that a
cluster which hangs cannot excuse itself. Other reads prove nothing, because a node answers them without a majority.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from bench.chaos.workload.writes import PutOp
from bench.checkers.history import RecordedOp
from bench.harness.machines import MEMBERS
from vaultdb.runtime.clock import NS_PER_S

_START_NS_MAX = 30 * NS_PER_S
"""How long a node may take to answer again after a fault. On two busy cores, five nodes need 20 s to start at once."""
_RECOVERY_NS = 3 * NS_PER_S
"""A node counts as healthy this long after that answer, because it may have to reconnect and catch up."""
STALL_S_MAX = 15.0
"""The longest time for which a healthy majority may serve nothing. It exceeds the time limit of a request, because all
clients may be waiting for a faulty member.
"""


class Impairment(NamedTuple):
    """A period in which some nodes cannot be expected to serve."""

    nodes: frozenset[int]
    start_ns: int
    end_ns: int


class Stall(NamedTuple):
    """The period between two successive successes of one kind of operation."""

    kind: str
    start_ns: int
    length_s: float
    healthy_s: float
    """The part of the length for which a majority was healthy."""


class HealthyMajority:
    """The periods of a run in which at most a minority of the members was impaired or recovering."""

    def __init__(
        self, impairments: Iterable[Impairment], answers_ns: Mapping[int, Sequence[int]], start_ns: int, end_ns: int
    ) -> None:
        """`answers_ns` has the times at which each node was seen running, in ascending order."""
        self._start_ns, self._end_ns = start_ns, end_ns
        unhealthy = [
            (node, item.start_ns, _recovered_ns(item.end_ns, answers_ns.get(node, ())))
            for item in impairments
            for node in item.nodes
        ]
        changes = self._intervals(at_ns for _, start, end in unhealthy for at_ns in (start, end))
        self._periods: list[tuple[int, int]] = []
        for from_ns, to_ns in changes:
            impaired = {node for node, start, end in unhealthy if start <= from_ns < end}
            if 2 * len(impaired) < MEMBERS:
                self._periods.append((from_ns, to_ns))

    @property
    def seconds(self) -> float:
        return self._seconds_between(self._start_ns, self._end_ns)

    def stalls(self, operations: Sequence[RecordedOp]) -> Iterator[Stall]:
        """Yields the stalls that lasted at least a second."""
        puts = [item for item in operations if isinstance(item.command, PutOp)]
        reads = [item for item in operations if item.is_point_read and item.age_ns_max == 0]
        for kind, chosen in (("put", puts), ("linearizable read", reads)):
            for from_ns, to_ns in self._intervals(item.returned_ns for item in chosen if item.returned_ns):
                if to_ns - from_ns >= NS_PER_S:
                    yield Stall(kind, from_ns, (to_ns - from_ns) / NS_PER_S, self._seconds_between(from_ns, to_ns))

    def _intervals(self, moments_ns: Iterable[int]) -> Iterator[tuple[int, int]]:
        """Splits the run at these moments."""
        inside = sorted(at_ns for at_ns in moments_ns if self._start_ns < at_ns < self._end_ns)
        return pairwise([self._start_ns, *inside, self._end_ns])

    def _seconds_between(self, from_ns: int, to_ns: int) -> float:
        return sum(max(0, min(to_ns, end) - max(from_ns, start)) for start, end in self._periods) / NS_PER_S


def _recovered_ns(undone_ns: int, answers_ns: Sequence[int]) -> int:
    latest_ns = undone_ns + _START_NS_MAX
    return next((at_ns for at_ns in answers_ns if undone_ns <= at_ns < latest_ns), latest_ns) + _RECOVERY_NS
