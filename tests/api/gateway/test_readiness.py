"""Readiness probes: what their results mean, and what triggers one. No real time passes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from vaultdb.api.gateway.readiness import Readiness
from vaultdb.api.model.results import ProcessStatuses
from vaultdb.api.status import report
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

WELL = ProcessStatuses({"role": "follower", "leader": 1}, {"applied_index": 7})


class Reads:
    """Records the probe reads that were started. The test completes them with `end`."""

    def __init__(self) -> None:
        self.requests: list[asyncio.Future[Any]] = []
        self.failures = 0
        self.readiness = Readiness(self._ask, lambda: self.failures)

    def _ask(self) -> asyncio.Future[Any]:
        self.requests.append(asyncio.get_running_loop().create_future())
        return self.requests[-1]

    async def end(self, error: str | None = None) -> None:
        if error is None:
            self.requests[-1].set_result(None)
        else:
            self.requests[-1].set_exception(Unavailable(error))
        await asyncio.sleep(0)

    def reason(self) -> str | None:
        unready = self.readiness.not_ready()
        return None if unready is None else unready.reason

    def in_seconds(self, seconds: int) -> None:
        self.readiness.sweep(monotonic_ns() + seconds * NS_PER_S)


def scripted(test: Callable[[Reads], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    async def run() -> None:
        await test(Reads())

    def wrapper() -> None:
        asyncio.run(run())

    wrapper.__name__, wrapper.__doc__ = test.__name__, test.__doc__
    return wrapper


@scripted
async def test_it_serves_once_a_read_has_succeeded(reads: Reads) -> None:
    assert reads.reason() == "this node has just started"
    reads.in_seconds(0)
    reads.in_seconds(0)
    assert len(reads.requests) == 1
    await reads.end()
    assert (reads.reason(), reads.readiness.has_result) == (None, True)


@scripted
async def test_a_partitioned_node_detects_that_it_is_not_ready(reads: Reads) -> None:
    """Promise: /status shows that the node is not ready, even if the node still believes that it has a leader."""
    reads.readiness.probe()
    await reads.end()
    reads.in_seconds(1)
    assert len(reads.requests) == 1  # Probes are rare, because each makes the leader renew its lease.
    reads.in_seconds(60)
    await reads.end("no leader confirmed the read in time")
    assert reads.reason() == "no leader confirmed the read in time"
    reads.in_seconds(1)
    assert len(reads.requests) == 3
    await reads.end()
    assert reads.reason() is None


@scripted
async def test_a_failed_client_read_triggers_a_probe(reads: Reads) -> None:
    reads.readiness.probe()
    await reads.end()
    reads.failures += 1
    reads.in_seconds(1)
    assert len(reads.requests) == 2
    await reads.end()


@scripted
async def test_the_time_counts_from_the_first_failure(reads: Reads) -> None:
    """Promise: the node reports how long it has not been ready. Catches: the time is reset by each failed probe."""
    reads.readiness.probe()
    await reads.end("first")
    since_ns = reads.readiness._since_ns
    for reason in ("second", "third"):
        reads.readiness.probe()
        await reads.end(reason)
    assert (reads.reason(), reads.readiness._since_ns) == ("third", since_ns)


@scripted
async def test_marking_the_node_not_ready_takes_effect_immediately(reads: Reads) -> None:
    reads.readiness.probe()
    await reads.end()
    reads.readiness.mark_not_ready("no leader is known")
    assert reads.reason() == "no leader is known"
    reads.in_seconds(0)
    assert len(reads.requests) == 2
    await reads.end()
    assert reads.reason() is None


def test_reasons_for_not_being_ready() -> None:
    consensus = dict(WELL.consensus or {})
    assert report.unready_reason(WELL) is None
    assert report.unready_reason(ProcessStatuses(None, {})) == "the consensus process of this node is not responding"
    assert (
        report.unready_reason(ProcessStatuses(consensus, None)) == "the storage process of this node is not responding"
    )
    assert report.unready_reason(ProcessStatuses(consensus | {"leader": -1}, {})) == "no leader is known"
    peers = [{"id": 1, "connected": False}, {"id": 2, "connected": True}]
    assert report.unready_reason(ProcessStatuses(consensus | {"leader": 2, "peers": peers}, {})) is None
    cut_off = "this node has no connection to the leader, node 1"
    assert report.unready_reason(ProcessStatuses(consensus | {"peers": peers}, {})) == cut_off
    assert (
        report.unready_reason(ProcessStatuses(consensus | {"notice": "its disk is an old copy"}, {}))
        == "its disk is an old copy"
    )
