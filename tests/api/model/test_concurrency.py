"""Limits on concurrent requests, and their queues."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.api.conversation import turns
from vaultdb.api.model import concurrency
from vaultdb.api.model.concurrency import ConcurrencyLimit, Requester, current_requester, serving
from vaultdb.errors import Busy, Unauthorized, Unavailable

NEVER_MS = 3_600_000


def request(limit: ConcurrencyLimit, served: list[str], token: str = "", **fields: Any) -> asyncio.Task[None]:
    async def run() -> None:
        with serving(Requester(token, **fields)), await limit.acquire():
            served.append(token)

    return asyncio.create_task(run())


def is_unused(limit: ConcurrencyLimit) -> bool:
    return not (limit.in_flight or limit.waiting or limit.held or limit.queues or concurrency._requesters)


def test_one_token_neither_fills_the_queue_nor_goes_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: a full queue refuses every newcomer; the queue has no bound; the tokens do not take turns."""
    monkeypatch.setattr(concurrency, "WAITING_MAX", 6)

    async def main() -> None:
        limit, served = ConcurrencyLimit(1, "tests", NEVER_MS), []
        with await limit.acquire():
            tasks = [request(limit, served, token) for token in "aaaaaaabb"]
            await turns()
            assert [isinstance(task.done() and task.exception(), Busy) for task in tasks] == [0] * 4 + [1] * 3 + [0] * 2
        await asyncio.wait(tasks)
        assert "".join(served) == "ababaa"
        assert is_unused(limit)

    asyncio.run(main())


def test_a_wait_ends_at_its_deadline_and_when_the_node_stops() -> None:
    async def main() -> None:
        limit = ConcurrencyLimit(1, "tests", NEVER_MS)
        with await limit.acquire():
            with pytest.raises(Busy, match="concurrent tests"):
                await limit.acquire(deadline_ns=1)
            waiting = request(limit, [])
            await turns()
            limit.close()
            for refused in (waiting, limit.acquire()):
                with pytest.raises(Unavailable, match="stopping"):
                    await refused
        assert is_unused(limit)

    asyncio.run(main())


@pytest.mark.parametrize("moment", ["waiting", "just before its turn", "just after its turn"])
def test_a_cancelled_request_passes_its_place_on(moment: str) -> None:
    async def main() -> None:
        limit, served = ConcurrencyLimit(1, "tests", NEVER_MS), []
        with await limit.acquire():
            cancelled, following = request(limit, served, "a"), request(limit, served, "b")
            await turns()
            if moment != "just after its turn":
                cancelled.cancel()
            if moment == "waiting":
                await turns()
                assert limit.waiting == 1
        cancelled.cancel()
        await following
        assert served == ["b"]
        assert is_unused(limit)

    asyncio.run(main())


def test_an_update_is_repeated_until_its_deadline_or_the_end_of_its_token() -> None:
    outcomes = [None] * 100 + [0]

    async def attempt() -> int | None:
        return outcomes.pop(0) if outcomes else None

    async def revoked() -> None:
        raise Unauthorized("revoked")

    async def main() -> None:
        limit = ConcurrencyLimit(1, "tests", NEVER_MS)
        assert await limit.retry(attempt) == 0
        with serving(Requester(recheck=revoked)), pytest.raises(Unauthorized):
            await limit.retry(attempt)
        with pytest.raises(Busy):
            await ConcurrencyLimit(1, "tests", 1).retry(attempt)
        assert is_unused(limit)

    asyncio.run(main())


def test_a_task_does_not_inherit_the_requester() -> None:
    """A task that serves all clients would otherwise fail when the client that happened to start it is revoked."""

    async def token() -> str:
        return current_requester().token

    async def main() -> None:
        with serving(Requester("desk")):
            assert (await token(), await asyncio.create_task(token())) == ("desk", "")

    asyncio.run(main())
