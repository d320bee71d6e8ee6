"""An extension's mistakes on the event loop do not end the api process."""

from __future__ import annotations

import os

import pytest

from tests.patient import PatientCluster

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
