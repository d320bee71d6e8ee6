"""The script process and its client."""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import closing
from datetime import datetime
from importlib.metadata import packages_distributions
from pathlib import Path

import psutil
import pytest
from structlog.testing import capture_logs

from tests.api.resp.wire import Wire
from tests.api.server import ApiServer
from tests.processes import PATIENCE_S, wait_until
from vaultdb import limits
from vaultdb.api.resp.lua.executor import JobExecutor
from vaultdb.api.resp.replies import REPLY_TOO_LARGE
from vaultdb.api.resp.txn.jobs import SCRIPT, JobDone, JobRefused, ScriptJob
from vaultdb.api.resp.txn.scripts import process_client
from vaultdb.api.resp.txn.scripts.process_client import ScriptProcess
from vaultdb.config import LoggingSettings
from vaultdb.errors import ExitCode
from vaultdb.runtime import logs

JOB = ScriptJob([[SCRIPT, b"return 5", b"0"]], {}, 0, None, 2, {}, 1, 4)
CANNOT_START = "TRYAGAIN this node cannot start its script process:"
HANG = f"import time; time.sleep({PATIENCE_S})"


def test_a_process_that_cannot_start_fails_the_scripts_that_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next script triggers a new attempt to start the process."""

    async def run() -> None:
        scripts = ScriptProcess("node0")
        with monkeypatch.context() as patched:
            patched.setattr(sys, "executable", "/missing/python")
            outcomes = [*await asyncio.gather(scripts.execute([JOB, JOB]), scripts.execute([JOB]))]
        reason = f"{CANNOT_START} No such file or directory"
        refused = JobRefused(reason, is_temporary=True)
        assert outcomes == [[refused, refused], [refused]]
        assert await scripts.execute([JOB]) == [JobDone([b":5\r\n"], None)]
        scripts.close()

    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))


@pytest.mark.long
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


def test_a_process_that_hangs_while_starting_is_given_up(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    async def run() -> None:
        scripts = ScriptProcess("node0")
        with monkeypatch.context() as patched, capture_logs() as lines:
            _replace_lupa(patched, tmp_path, HANG)
            patched.setattr(process_client, "START_TIMEOUT_S", 0.05)
            await scripts.start()
        assert [line["reason"] for line in lines] == [f"{CANNOT_START} it was not ready after 0.05 s"]
        assert await scripts.execute([JOB]) == [JobDone([b":5\r\n"], None)]
        scripts.close()

    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))


def test_a_runner_logs_like_the_other_processes(capfd: pytest.CaptureFixture[str]) -> None:
    script = b"redis.log(redis.LOG_DEBUG, 'hidden') redis.log(redis.LOG_WARNING, 'shown')"

    async def run() -> None:
        scripts = ScriptProcess("node0")
        await scripts.start()
        await scripts.execute([JOB._replace(requests=[[SCRIPT, script, b"0"]])])
        scripts.close()

    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))
    logs.configure(LoggingSettings(), node="node0", process="scripts")
    logs.logger("scripts").warning("message from a script", text="shown")
    plain, usual = map(json.loads, capfd.readouterr().err.splitlines())
    assert datetime.fromisoformat(plain.pop("timestamp")) <= datetime.fromisoformat(usual.pop("timestamp"))
    assert plain == usual


@pytest.mark.long
def test_the_process_imports_little(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    """Every node has this process. Modules that it needs only for annotations belong under TYPE_CHECKING."""

    async def run() -> None:
        with closing(ScriptProcess("node0")) as scripts:
            assert await scripts.execute([JOB]) == [JobDone([b":5\r\n"], None)]

    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))
    modules = {line.rpartition("|")[2].strip() for line in capfd.readouterr().err.splitlines()}
    libraries = {name.partition(".")[0] for name in modules} & packages_distributions().keys()
    assert libraries - {"vaultdb", "_distutils_hack", "typing_extensions"} == {"hiredis", "lupa", "msgpack", "msgspec"}
    parts = ("api.gateway", "api.http", "api.resp.txn.coordinator", "api.status", "client", "config", "health")
    assert modules.isdisjoint(["_ssl", "ctypes", *(f"vaultdb.{part}" for part in parts)])


def _replace_lupa(monkeypatch: pytest.MonkeyPatch, directory: Path, source: str) -> None:
    """Make new processes run `source` when they import lupa, as only the script process does."""
    (directory / "lupa.py").write_text(source)
    monkeypatch.setenv("PYTHONPATH", str(directory))


@pytest.mark.long
@pytest.mark.system
def test_a_node_waits_for_the_process_and_serves_if_it_fails(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    _replace_lupa(monkeypatch, tmp_path, "raise ImportError('Lua is broken')")
    with closing(ApiServer()) as server:
        before_serving = server.wait_until_up().log().partition('"serving"')[0]
        assert "Lua is broken" in before_serving
        assert f"{CANNOT_START} it exited unexpectedly" in before_serving
        with closing(Wire(server.native_port)) as wire:
            assert f"{CANNOT_START} it exited unexpectedly" in wire.ask("EVAL", "return 1", 0)


@pytest.mark.long
@pytest.mark.system
def test_a_node_can_stop_while_it_waits_for_the_process(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    _replace_lupa(monkeypatch, tmp_path, HANG)
    with closing(ApiServer()) as server:
        wait_until(psutil.Process(server.child.pid).children, "the script process exists")
        (child,) = psutil.Process(server.child.pid).children()
        assert server.stop() == ExitCode.CLEAN
        assert not child.is_running()
        assert "serving" not in server.log()
        assert CANNOT_START not in server.log()
