"""An extension's mistakes on the event loop do not end the api process."""

from __future__ import annotations

import asyncio
import os
import sys
from unittest.mock import Mock

import pytest

from tests.patient import PatientCluster
from vaultdb.api.extensions import loop_guard
from vaultdb.api.http.server import wsgi

EXTENSION = """
import asyncio, os, sys, flask
from vaultdb import Client

def init_app(app):
    client = Client(timeout_s=600)
    app.add_url_rule("/pid", "pid", lambda: [os.getpid(), client.get("missing")])

    @app.get("/exit")
    async def leave():
        async def task():
            sys.exit(1)
        await asyncio.gather(task())

    @app.get("/callback")
    async def callback():
        asyncio.get_running_loop().call_soon(lambda: 1 / 0)
        return ""

    @app.get("/close")
    async def close():
        response = flask.Response("")
        response.call_on_close(lambda: client.put("a", b"1"))
        return response
"""


def alarms(monkeypatch, counts, depth=0):
    """Let each of several views get a number of alarms. Return which of them raised, and the number of heartbeats."""
    monkeypatch.setattr(loop_guard, "signal", signal := Mock())
    raised, heartbeat = [], Mock()

    def view(count):
        for number in range(1, count + 1):
            try:
                signal.signal.call_args.args[1](0, sys._getframe(depth))
            except RuntimeError:
                raised.append(number)

    async def request(count):
        wsgi._call_safely(view, count)

    async def main():
        loop_guard.BlockingGuard(asyncio.get_running_loop(), 5_000, heartbeat)
        await asyncio.gather(*map(request, counts))

    asyncio.run(main())
    return raised, heartbeat.call_count


def test_only_the_view_that_has_blocked_is_interrupted(monkeypatch) -> None:
    """A single alarm may follow a pause of the whole process, or the work of other tasks."""
    assert alarms(monkeypatch, [1, 3, 4, 1])[0] == [4]


def test_the_server_itself_is_not_interrupted(monkeypatch) -> None:
    assert alarms(monkeypatch, [10], depth=1) == ([], 0)


def test_a_view_that_ignores_the_interruptions_is_left_to_the_supervisor(monkeypatch) -> None:
    assert alarms(monkeypatch, [100]) == ([4, 8, 12], 12)


@pytest.mark.long
@pytest.mark.system
@pytest.mark.usefixtures("cold_start")
def test_the_process_survives(tmp_path, monkeypatch) -> None:
    (tmp_path / "desk.py").write_text(EXTENSION)
    cluster = PatientCluster(
        1, settings={"api.extensions": '["desk:init_app"]', "supervisor.silence_timeout_ms": 20_000}
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("VAULTDB_NODES", f"127.0.0.1:{cluster.base_port}")
    with cluster:
        before = cluster.request(0, "GET", "/pid").json
        for path, status in {"/exit": 500, "/callback": 200, "/close": 200}.items():
            assert cluster.request(0, "GET", path).status == status
            assert cluster.request(0, "GET", "/pid").json == before
