"""Makes time slices independent of the machine's speed, and counts the work that a loop does in each iteration."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator

import pytest

from vaultdb.runtime import slices


def expire_after(monkeypatch: pytest.MonkeyPatch, checks: int) -> None:
    """Make every slice expire once its time has been checked this often. Each thread has its own clock."""
    clocks: defaultdict[int, Iterator[int]] = defaultdict(lambda: itertools.count(0, slices.QUOTA_NS // checks))
    monkeypatch.setattr(slices, "clock", lambda: next(clocks[threading.get_ident()]))


async def most_per_iteration(done: Callable[[], int], total: int) -> int:
    """Run the loop until `done` has risen from 0 to `total`, and return its largest increase in one iteration."""
    most = previous = done()
    while previous < total:
        await asyncio.sleep(0)
        most, previous = max(most, done() - previous), done()
    return most
