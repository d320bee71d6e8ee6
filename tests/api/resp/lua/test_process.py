"""The script process and its client, without a node."""

from __future__ import annotations

import asyncio
import sys

import psutil
import pytest

from tests.api.node import LoopNode
from tests.api.resp.node import connections_of
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.api.resp.lua.executor import JobExecutor
from vaultdb.api.resp.replies import REPLY_TOO_LARGE
from vaultdb.api.resp.server import SCRIPTS_DELAY_S, RedisServer
from vaultdb.api.resp.txn.jobs import SCRIPT, JobDone, JobRefused, ScriptJob
from vaultdb.api.resp.txn.scripts.process_client import ScriptProcess
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

JOB = ScriptJob([[SCRIPT, b"return 5", b"0"]], {}, 0, None, 2, {}, 1, 4)


def test_a_process_that_cannot_start_fails_the_scripts_that_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next script triggers a new attempt to start the process."""

    async def run() -> None:
        scripts = ScriptProcess("node0")
        with monkeypatch.context() as patched:
            patched.setattr(sys, "executable", "/missing/python")
            outcomes = [*await asyncio.gather(scripts.execute([JOB, JOB]), scripts.execute([JOB]))]
        reason = "TRYAGAIN this node cannot start its script process: No such file or directory"
        assert outcomes == [[JobRefused(reason), JobRefused(reason)], [JobRefused(reason)]]
        assert await scripts.execute([JOB]) == [JobDone([b":5\r\n"], None)]
        scripts.close()

    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))


def test_leftovers_of_scripts_do_not_reduce_the_memory_of_later_ones() -> None:
    """Together, the scripts' source texts exceed the memory limit of one script."""
    runner = JobExecutor()
    padding = b" " * limits.MIB
    scripts = [b"return %d%b" % (number, padding) for number in range(2 * limits.SCRIPT_MEMORY_BYTES_MAX // limits.MIB)]
    outcomes = [runner.execute(JOB._replace(requests=[[SCRIPT, script, b"0"]])) for script in scripts]
    assert outcomes == [JobDone([b":%d\r\n" % number], None) for number in range(len(scripts))]


def test_a_script_that_ends_its_process_is_not_tried_again() -> None:
    """The script's result is small in Lua, but encoding it as a reply exceeds the memory limit of the process."""
    script = b"local s, t = string.rep('x', 1e6), {} for i = 1, 1e4 do t[i] = s end return t"

    async def run() -> None:
        scripts = ScriptProcess("node0")
        before, stuck, after = await scripts.execute([JOB, JOB._replace(requests=[[SCRIPT, script, b"0"]]), JOB])
        assert before == after == JobDone([b":5\r\n"], None)
        assert isinstance(stuck, JobRefused)
        assert "the script was stopped" in stuck.reason
        scripts.close()

    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))


def test_a_reply_that_is_too_large_is_refused() -> None:
    """This runs without the limit on processor time, which a slow machine would reach first."""
    script = b"redis.call('set', 'a', 1) local s, t = string.rep('x', 1e6), {} for i = 1, 40 do t[i] = s end return t"
    outcome = JobExecutor().execute(JOB._replace(requests=[[SCRIPT, script, b"0"]]))
    assert outcome == JobRefused(REPLY_TOO_LARGE)


@pytest.mark.parametrize(("connections", "elapsed_s"), [(1, 0), (0, SCRIPTS_DELAY_S)])
def test_the_process_starts_before_the_first_script(connections: int, elapsed_s: int) -> None:
    def script_processes() -> set[psutil.Process]:
        return {child for child in psutil.Process().children() if child not in before}

    before, port = psutil.Process().children(), connections_of(LoopNode())
    server = RedisServer(port, [], None)
    server.sweep(0)
    assert not script_processes()
    port.accepted = connections
    server.sweep(elapsed_s and monotonic_ns() + elapsed_s * NS_PER_S)
    assert len(script_processes()) == 1
    port.transactions.script_process.close()
    assert not script_processes()
