"""Simulates links on which a frame with entries or proposals takes longer than an election timeout."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Any

from tests.simulation.cluster import Cluster
from tests.simulation.plan import Plan


def slow_cluster(seed: int, **options: Any) -> Cluster:
    """Return a cluster with the usual faults and read leases, in which a few frames are large."""
    plan = Plan.draw(Random(seed), seed)
    return Cluster(seed, plan=replace(plan, is_fifo=True, safety_ms=8_000, large_frames=0.05), **options)
