"""While storage applies a large transaction, it is not restarted, and no request times out."""

from __future__ import annotations

import asyncio
import mmap
import threading

import pytest

from tests.api.links import ME, SETTINGS, ScriptedLink, ScriptedNode, turn
from tests.api.ranges import RangeNode, with_range_node
from tests.kv.node import Node
from tests.kv.test_pieces import staged
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.machine import StateMachine
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns
from vaultdb.storage.apply import stalls
from vaultdb.storage.apply.stalls import StallGuard
from vaultdb.versions import NEWEST
from vaultdb.wire import ipc
from vaultdb.wire.applied_table import AppliedTable


def test_heartbeats_continue_from_the_start_of_a_join() -> None:
    beat = threading.Event()
    guard, node = StallGuard(beat.set), Node(in_use=NEWEST)
    node.machine = StateMachine(node.store, guard.begin)
    join = staged(node)
    assert guard.ended is None
    node.do(join)
    assert beat.wait(PATIENCE_S)
    guard.end()


def test_the_clock_stands_still_for_twice_the_stall_and_within_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    table = AppliedTable(mmap.mmap(-1, 64))
    guard = StallGuard(applied=table)

    def stall(began_s: int, ended_s: int) -> None:
        for now_s, step in ((began_s, guard.begin), (ended_s, guard.end)):
            monkeypatch.setattr(stalls, "monotonic_ns", lambda now_s=now_s: now_s * NS_PER_S)
            step()

    def clocks(*times_s: int) -> list[int]:
        return [table.timeout_clock_ns(now_s * NS_PER_S) // NS_PER_S for now_s in times_s]

    stall(100, 104)
    assert clocks(107, 108) == [100, 108]
    stall(107, 157)
    assert clocks(158, 200, 207) == [100, 200 - limits.STALL_MS_MAX // 1_000, 207]
    StallGuard(applied=table)
    assert clocks(158) == [158]


def test_the_api_does_not_time_out_a_write_during_a_stall() -> None:
    async def run() -> None:
        table, outcomes = AppliedTable(mmap.mmap(-1, 64)), []
        links = ScriptedLink(), ScriptedLink()
        gateway = ScriptedNode(*links, applied=table).gateway
        began_ns = monotonic_ns()
        gateway.propose([commands.delete([b"a"])], outcomes.extend)
        await turn()
        late_ns = monotonic_ns() + SETTINGS.request_timeout_ms * NS_PER_MS
        table.publish_stall(began_ns, late_ns + 1)
        gateway.sweep(late_ns)
        assert not outcomes
        gateway.sweep(late_ns + 1)
        assert outcomes

    asyncio.run(run())


def test_the_status_does_not_wait_for_a_stall(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        table, links = AppliedTable(mmap.mmap(-1, 64)), (ScriptedLink(), ScriptedLink())
        gateway = ScriptedNode(*links, applied=table).gateway
        for number, answering in enumerate((links, links[:1])):
            statuses = asyncio.ensure_future(gateway.process_statuses())
            await asyncio.sleep(0)
            for link in answering:
                link.send(ipc.Document, link.sent[-1].batch, {"number": number})
            assert await asyncio.wait_for(statuses, PATIENCE_S) == ({"number": number}, {"number": 0})
            table.publish_stall(monotonic_ns(), 1 << 62)

    monkeypatch.setattr("vaultdb.api.gateway.gateway.STATUS_TIMEOUT_MS", 1)
    asyncio.run(run())


def test_the_first_status_waits_for_a_stall_instead_of_reporting_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        table, links = AppliedTable(mmap.mmap(-1, 64)), (ScriptedLink(), ScriptedLink())
        gateway = ScriptedNode(*links, applied=table).gateway
        table.publish_stall(monotonic_ns(), 1 << 62)
        statuses = asyncio.ensure_future(gateway.process_statuses())
        for link in links:
            await asyncio.sleep(0.02)
            link.send(ipc.Document, link.sent[-1].batch, {"number": 0})
        assert await asyncio.wait_for(statuses, PATIENCE_S) == ({"number": 0}, {"number": 0})

    monkeypatch.setattr("vaultdb.api.gateway.gateway.STATUS_TIMEOUT_MS", 1)
    asyncio.run(run())


@with_range_node
async def test_storage_answers_the_reads_whose_deadline_passed_during_a_stall(node: RangeNode) -> None:
    reads, replies = node.storage.real._reads, []
    node.storage.real.link.deliver = lambda frame: replies.append(ipc.decode(frame).batch)
    reads._stall.begin()
    deadline_ns = monotonic_ns() + 1
    reads.handle(ipc.Read(ME, 1, 0, 0, deadline_ns, [b"a"]), deadline_ns)
    reads.handle(ipc.Read(ME, 2, 0, 1, deadline_ns, [b"a"]), deadline_ns)
    reads.advance(deadline_ns)
    node.storage.state.put([b"a", b""])
    node.storage.state.write()
    reads.answer_ready(deadline_ns)
    reads._stall.end()
    await turn()
    assert replies == [1, 2]


def test_two_large_transactions_in_one_batch_leave_no_heartbeats_behind() -> None:
    guard = StallGuard()
    guard.begin()
    first = guard.ended
    guard.begin()
    guard.end()
    assert first.is_set()
