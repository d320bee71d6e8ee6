"""An api process whose limit on open files is too low for `api.connections_max`."""

from __future__ import annotations

import resource
import socket
import subprocess
from contextlib import ExitStack, closing
from functools import partial

import pytest

from tests.api.server import ApiServer
from tests.processes import PATIENCE_S, wait_until

pytestmark = [pytest.mark.system, pytest.mark.long]

LIMIT = 400


def test_clients_cannot_use_up_the_open_files(monkeypatch: pytest.MonkeyPatch) -> None:
    restrict = partial(resource.setrlimit, resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
    monkeypatch.setattr(subprocess, "Popen", partial(subprocess.Popen, preexec_fn=restrict))
    with closing(ApiServer()) as server:
        server.wait_until_up()
        with ExitStack() as clients:
            for _ in range(LIMIT):
                last = clients.enter_context(socket.create_connection(("127.0.0.1", server.native_port), PATIENCE_S))
            assert last.recv(100) == b"-ERR max number of clients reached\r\n"
            assert server.request("GET", "/").status == 200
            for _ in range(30):
                clients.enter_context(server.connect())
            refused = server.request("GET", "/")
            assert refused.status == 503
            assert b"ulimit -n" in refused.body
            assert server.request("GET", "/health/live").status == 200
        wait_until(lambda: server.request("GET", "/").status == 200, "connections are accepted again")
        assert "ulimit -n" in server.log()
