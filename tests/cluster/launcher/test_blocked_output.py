"""The launcher keeps working while nothing reads its messages."""

from __future__ import annotations

import os
import signal

import pytest

from tests.cluster.conftest import LaunchedCluster
from tests.processes import PATIENCE_S

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_the_launcher_restarts_and_stops_nodes_while_its_output_is_full(cluster: LaunchedCluster) -> None:
    launcher = cluster.launch("start")
    with open(f"/proc/{launcher.pid}/fd/1", "wb", buffering=0) as pipe:
        os.set_blocking(pipe.fileno(), False)
        while pipe.write(b"."):
            pass
    cluster.wait_until_started()
    cluster.restart("node1")
    launcher.send_signal(signal.SIGTERM)
    assert launcher.wait(PATIENCE_S) == 0
