"""Time slices on an event loop, with a clock that only the work advances."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import uvloop

from tests.runtime.test_slices import Work, work
from vaultdb.runtime import loop_slices, slices

__all__ = ["work"]

Run = Callable[[Coroutine[Any, Any, None]], None]
pytestmark = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])


async def take_steps(work: Work, name: str, steps: int) -> None:
    for _ in range(steps):
        await loop_slices.checkpoint(name)
        work.step(name)


async def steps_by_iteration(work: Work) -> list[str]:
    for _ in range(20):
        work.step(" ", 0)
        await asyncio.sleep(0)
    return work.trace.split()


def test_tasks_and_callbacks_share_one_slice_and_take_turns(work: Work, run: Run) -> None:
    async def main() -> None:
        tasks = [asyncio.create_task(take_steps(work, *job)) for job in (("a", 6), ("b", 1), ("c", 3))]
        await asyncio.sleep(0)
        loop_slices.defer("d", lambda: work.step("d", slices.QUOTA_NS))
        assert await steps_by_iteration(work) == ["aa", "aa", "bc", "d", "aa", "cc"]
        await asyncio.gather(*tasks)
        assert loop_slices.has_time()

    run(main())


def test_many_tasks_of_one_kind_do_not_delay_another_kind(work: Work, run: Run) -> None:
    async def main() -> None:
        tasks = [asyncio.create_task(take_steps(work, name, 1)) for name in "aaaaaaaabb"]
        assert await steps_by_iteration(work) == ["aa", "aa", "bb", "aa", "aa"]
        await asyncio.gather(*tasks)

    run(main())


def test_a_failure_or_a_cancellation_does_not_stop_other_work(work: Work, run: Run) -> None:
    async def main() -> None:
        errors = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
        _, cancelled = (asyncio.create_task(take_steps(work, name, 6)) for name in "ab")
        await asyncio.sleep(0)
        loop_slices.defer("failing", lambda: work.step("c", 1 // 0))
        cancelled.cancel()
        assert await steps_by_iteration(work) == ["aa"] * 3
        assert (errors, cancelled.cancelled()) == ([ZeroDivisionError], True)

    run(main())


def test_work_advances_even_if_every_slice_expires_at_once(
    work: Work, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slices.Slice, "expired", lambda _: True)

    async def main() -> None:
        task = asyncio.create_task(take_steps(work, "a", 3))
        assert await steps_by_iteration(work) == ["a"] * 3
        await task

    run(main())


def test_cancelled_work_is_freed_without_the_garbage_collector(work: Work, run: Run) -> None:
    async def main() -> None:
        task = weakref.ref(asyncio.create_task(take_steps(work, "a", 100)))
        await asyncio.sleep(0)
        assert task().cancel()
        await steps_by_iteration(work)
        assert task() is None

    gc.disable()
    try:
        run(main())
    finally:
        gc.enable()
