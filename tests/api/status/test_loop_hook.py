"""The iterations of a real uvloop are timed."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Coroutine
from unittest.mock import Mock, patch

import pytest
import uvloop

from vaultdb.api.flask_app import create_app
from vaultdb.api.status.loop_hook import timed_iterations
from vaultdb.runtime.loop_timer import LOOP_TIMER, LoopTimer


def waits_of(work: Coroutine[None, None, None]) -> list[int]:
    """Run `work`, and return the time that each iteration waited for input."""
    timer = Mock(LoopTimer)
    with contextlib.closing(uvloop.new_event_loop()) as loop, timed_iterations(loop, timer):
        loop.run_until_complete(work)
    assert timer.start.call_count == timer.finish.call_count
    return [call.args[0] for call in timer.finish.call_args_list]


def test_every_iteration_of_a_busy_loop_is_reported() -> None:
    async def work() -> None:
        for _ in range(100):
            await asyncio.sleep(0)

    waits = waits_of(work())
    assert 100 <= len(waits) < 110
    assert not any(waits)


def test_an_idle_loop_sleeps_and_reports_each_wait_once() -> None:
    async def work() -> None:
        for _ in range(5):
            await asyncio.sleep(0.05)

    began_ns = time.monotonic_ns()
    waits = waits_of(work())
    assert len(waits) < 25
    assert 0 < sum(waits) <= time.monotonic_ns() - began_ns


@pytest.mark.sources
def test_a_request_is_named_by_its_route_and_not_by_its_key() -> None:
    with patch.object(LOOP_TIMER, "enter") as enter:
        create_app(Mock()).test_client().get("/key/secret?also=secret")
    assert "HTTP route /key/" in str(enter.mock_calls)
    assert "secret" not in str(enter.mock_calls)
