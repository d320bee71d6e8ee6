"""The faults that the nemesis can inject. To add one, write a function with `@fault` in one of these modules."""

from bench.chaos.faults import links, machines, members, processes  # each registers its faults
from bench.chaos.faults.registry import ALL, FAULTS, LEADER, TWO, FaultScope

__all__ = ["ALL", "FAULTS", "LEADER", "TWO", "FaultScope", "links", "machines", "members", "processes"]
