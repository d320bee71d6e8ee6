"""A starting node accepts connections once it can serve, or after a short wait."""

from __future__ import annotations

import http.client
import os
import shutil
import threading
from pathlib import Path

import pytest

from bench.harness.ports import free_ports
from tests.api.server import SiblingsThread
from tests.processes import PATIENCE_S, wait_until
from vaultdb import config
from vaultdb.api import process
from vaultdb.runtime.supervisor_link import SupervisorLink

LONG_MS = 600_000


def test_a_node_refuses_connections_until_it_can_serve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Refused clients can try other nodes. Planted bug: the node listens immediately, and makes them wait."""
    monkeypatch.setattr(process, "READY_WAIT_MS", LONG_MS)
    monkeypatch.setattr("vaultdb.api.gateway.reads.READY_TIMEOUT_MS", LONG_MS)
    port = free_ports(1)
    file = tmp_path / "c.toml"
    file.write_text(
        f'data_dir = "data"\n[[node]]\nid = 0\nname = "node0"\nhost = "127.0.0.1"\nhttp_port = {port}\npeer_port = 1\n'
        "native_port = 2\n"
    )
    node = config.load(file, environment={}).node(0)
    node.runtime_dir.mkdir(parents=True)
    reader, heartbeat = os.pipe()
    supervision = SupervisorLink(heartbeat, os.getppid())
    ended: list[int] = []
    thread = threading.Thread(target=lambda: ended.append(process.run(node, supervision)), daemon=True)
    thread.start()

    def readiness_status() -> int | None:
        """Return the status of /health/ready, or None if the connection is refused."""
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
        try:
            connection.request("GET", "/health/ready")
            return connection.getresponse().status
        except ConnectionRefusedError:
            return None
        finally:
            connection.close()

    for _ in range(2):
        os.read(reader, 1)  # Two heartbeats show that the event loop is running.
    assert readiness_status() is None
    siblings = SiblingsThread(node.consensus_endpoint, node.storage_endpoint)
    try:
        answers: list[int] = []

        def is_answered() -> bool:
            answers.extend(status for status in [readiness_status()] if status is not None)
            return bool(answers)

        wait_until(is_answered, "an answer")
        assert answers == [200]
    finally:
        supervision.stopping = True
        thread.join(PATIENCE_S)
        siblings.close()
        shutil.rmtree(node.runtime_dir.parent)
    assert ended == [0]
