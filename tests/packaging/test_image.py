"""Builds and runs the container image without Docker."""

from __future__ import annotations

import http.client
import os
import signal
import subprocess
from pathlib import Path

import psutil
import pytest

from tests.cluster.conftest import NODE, free_ports
from tests.packaging import images
from tests.packaging.images import Image
from tests.processes import wait_until

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3600)]

PROJECT = Path(__file__).parents[2]
START_S = 300.0


def test_a_node_runs_in_the_image(tmp_path: Path) -> None:
    """Promise: the node runs without root, capabilities or a separate init process, on a read-only root file system."""
    if reason := images.skip_reason():
        pytest.skip(f"NOT TESTED: {reason}")
    image = Image(PROJECT / "packaging" / "container" / "Dockerfile", PROJECT, tmp_path)
    assert any(image.root.glob("opt/vaultdb/lib/*/site-packages/vaultdb/api/http/fast_path.*.so"))
    ports = free_ports(3)
    (image.root / "etc" / "vaultdb").mkdir()
    (image.root / "etc" / "vaultdb" / "production.toml").write_text(
        f'data_dir = "{image.volume}"\n{NODE.format(id=0, ports=ports)}'
    )
    data = tmp_path / "data"
    data.mkdir()
    os.chown(data, *map(int, image.user.split(":")))
    command = image.command(data, "node", "--id", "0", "--config", "/etc/vaultdb/production.toml")
    with (tmp_path / "log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as container:
        try:
            wait_until(lambda: status_of(ports[0], "GET", "/health/ready") == 200, "the node serves", START_S)
            assert status_of(ports[0], "PUT", "/key/price") == 200
            (first,) = psutil.Process(container.pid).children()
            for process in first.children(recursive=True):
                assert str(process.uids().effective) == image.user.partition(":")[0]
            first.send_signal(signal.SIGTERM)
            assert container.wait(START_S) == 0
        finally:
            container.kill()
            print((tmp_path / "log").read_text(errors="replace")[-4000:])
    assert (data / "node0").is_dir()


def status_of(port: int, method: str, path: str) -> int:
    """Send a request and return its status code, or 0 if there is no response."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=START_S)
    try:
        connection.request(method, path, b"100.50" if method == "PUT" else None)
        return connection.getresponse().status
    except OSError:
        return 0
    finally:
        connection.close()
