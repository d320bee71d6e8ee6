"""Tests of a node that runs as PID 1 in a container without an init process."""

from __future__ import annotations

import contextlib
import http.client
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.cluster.conftest import NODE, PROJECT, free_ports
from tests.processes import kill_all, wait_until

pytestmark = pytest.mark.system

CONTAINER = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
START_S = 120.0


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("unshare"), reason="NOT TESTED: only root makes namespaces")
def test_a_node_reaps_orphans_and_stops_when_its_container_does(tmp_path: Path) -> None:
    """Planted bug: the node reaps only its own children, so each container health check may leave a zombie."""
    ports = free_ports(3)
    configuration = tmp_path / "cluster.toml"
    configuration.write_text(NODE.format(id=0, ports=ports))
    command = [*CONTAINER, sys.executable, "-m", "vaultdb.cli", "node", "--id", "0", "--config", str(configuration)]
    with subprocess.Popen(command, cwd=PROJECT, stderr=subprocess.DEVNULL) as container:
        try:
            wait_until(lambda: is_ready(ports[0]), "the node serves", START_S)
            (first,) = psutil.Process(container.pid).children()
            inside = ["nsenter", "--target", str(first.pid), "--pid", "--mount"]
            subprocess.run([*inside, "sh", "-c", "sleep 600 & sleep 600 &"], check=True)
            wait_until(lambda: names_below(first).count("sleep") == 2, "the orphans are adopted")
            kill_all(child for child in first.children() if child.name() == "sleep")
            wait_until(lambda: "sleep" not in names_below(first), "the orphans are reaped")
            first.send_signal(signal.SIGTERM)
            assert container.wait(START_S) == 0
        finally:
            container.kill()


def names_below(process: psutil.Process) -> list[str]:
    names = []
    for child in process.children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):  # it has just been reaped
            names.append(child.name())
    return names


def is_ready(port: int) -> bool:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)  # the caller retries
    try:
        connection.request("GET", "/health/ready")
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()
