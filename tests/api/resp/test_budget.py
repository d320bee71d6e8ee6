"""The number of commands that the Redis port executes before it yields to other clients."""

from __future__ import annotations

import asyncio

import pytest

from vaultdb.api.gateway.counters import Outcomes
from vaultdb.api.resp import budget
from vaultdb.api.resp.budget import SHARED_COMMANDS_MAX, CommandBudget
from vaultdb.runtime.clock import NS_PER_MS


def test_the_budget_is_smaller_while_http_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: HTTP clients hardly notice that the Redis port is busy, even if they read only missing keys. Planted
    bug: the budget does not check whether HTTP is still in use.
    """
    counters, now_ns = Outcomes(), 0
    monkeypatch.setattr(budget, "monotonic_ns", lambda: now_ns)

    async def is_short() -> bool:
        """Return whether the iteration after the next one has the small budget."""
        shared.spend(1)
        await asyncio.sleep(0)
        shared.spend(SHARED_COMMANDS_MAX)
        is_over = shared.is_exhausted
        await asyncio.sleep(0)
        return is_over

    async def scenario() -> None:
        nonlocal now_ns
        assert not await is_short()
        counters.count(200)
        assert await is_short()
        now_ns += 199 * NS_PER_MS
        assert await is_short()
        now_ns += 1 * NS_PER_MS
        assert not await is_short()
        counters.count(404)
        assert await is_short()

    shared = CommandBudget(lambda: counters.answered)
    asyncio.run(scenario())
