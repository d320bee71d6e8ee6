"""The registry of faults. A fault is a generator that injects it, yields a description, and undoes it.

    @fault(LEADER, FOLLOWER, lasts_s=(0.5, 8.0))
    def paused_node(scope: FaultScope) -> Iterator[str]:
        ...                         inject the fault into `scope.nodes`
        yield "SIGSTOP"             the description for the report
        ...                         undo it

Faults overlap, even on the same node. So a fault undoes only what it did itself, and tolerates that another one has
killed, started or cut off the node. A fault that cannot start at the moment raises VaultError or OSError.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from bench.chaos.cluster import OperatedCluster
from bench.chaos.plan import FaultKind
from bench.chaos.target import FaultableCluster
from vaultdb.errors import Unavailable

LEADER = "the leader"
FOLLOWER = "a follower"
TWO = "two members"
ALL = "all members"


class FaultScope(NamedTuple):
    cluster: FaultableCluster
    nodes: list[int]
    """The nodes that the fault hits."""
    rng: random.Random

    @property
    def vaultdb(self) -> OperatedCluster:
        """The cluster, for faults that only VaultDB supports. Raises Unavailable for other stores."""
        if not isinstance(self.cluster, OperatedCluster):
            raise Unavailable("this fault is for nodes of VaultDB")
        return self.cluster

    @property
    def others(self) -> list[int]:
        return sorted(self.cluster.members - {*self.nodes})


Inject = Callable[[FaultScope], AbstractContextManager[str]]


class RegisteredFault(NamedTuple):
    kind: FaultKind
    inject: Inject
    disables_nodes: bool
    """Whether the affected nodes count as unhealthy while the fault lasts."""
    may_stall_nodes: bool
    """Whether the affected nodes may make no progress, even if the fault does not disable them."""


FAULTS: dict[str, RegisteredFault] = {}


def fault(
    *targets: str, lasts_s: tuple[float, float], disables_nodes: bool = True, may_stall_nodes: bool = False
) -> Callable[[Callable[[FaultScope], Iterator[str]]], Inject]:
    def register(function: Callable[[FaultScope], Iterator[str]]) -> Inject:
        name = function.__name__.replace("_", "-")
        inject = contextmanager(function)
        FAULTS[name] = RegisteredFault(FaultKind(name, targets, lasts_s), inject, disables_nodes, may_stall_nodes)
        return inject

    return register
