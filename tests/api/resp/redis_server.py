"""Starts a real redis-server or valkey-server without persistence on a free port."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from bench.harness.ports import free_ports
from tests.api.resp.wire import Wire
from tests.processes import wait_until

PROGRAM = shutil.which("redis-check-rdb")
"""The redis-server binary under another name. Its behaviour depends on argv[0], and Debian ships it under this name
without installing a service.
"""


def find_valkey() -> str | None:
    """Return the path of a valkey-server of version 9: the one that `make tools` installs, or the one on the PATH."""
    for program in (shutil.which("valkey-server", path=f"{sys.prefix}/valkey/bin"), shutil.which("valkey-server")):
        if program and b" v=9." in subprocess.run([program, "--version"], capture_output=True, check=False).stdout:
            return program
    return None


@contextmanager
def redis_server(program: str | None = PROGRAM, /, **more: object) -> Iterator[int]:
    """Start a server and yield its port. `more` are configuration options, with underscores for hyphens."""
    assert program is not None
    port = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="redis") as directory:
        options = {"port": port, "bind": "127.0.0.1", "dir": directory, "save": "", "appendonly": "no"}
        options |= {name.replace("_", "-"): value for name, value in more.items()}
        line = [part for name, value in options.items() for part in (f"--{name}", str(value))]
        server = subprocess.Popen(["redis-server", *line], executable=program, stdout=subprocess.DEVNULL)
        try:
            wait_until(lambda: _answers(port), "redis-server answers")
            yield port
        finally:
            server.terminate()
            server.wait(30)


@contextmanager
def redis_cluster(nodes: int = 2) -> Iterator[list[int]]:
    """Start a Redis Cluster and yield the ports of its primaries, which share the slots equally."""
    with ExitStack() as stack:
        ports, buses = [], []
        for _ in range(nodes):
            buses.append(free_ports(1))
            ports.append(stack.enter_context(redis_server(cluster_enabled="yes", cluster_port=buses[-1])))
        first = 0
        for number, port in enumerate(ports, 1):
            last = 16_384 * number // nodes - 1
            assert _request(port, "CLUSTER", "ADDSLOTSRANGE", str(first), str(last)) == b"OK"
            assert _request(ports[0], "CLUSTER", "MEET", "127.0.0.1", str(port), str(buses[number - 1])) == b"OK"
            first = last + 1
        for port in ports:
            wait_until(partial(_is_complete, port), "the cluster is complete")
        yield ports


def _is_complete(port: int) -> bool:
    return b"cluster_state:ok" in _request(port, "CLUSTER", "INFO")


def _request(port: int, *words: str) -> Any:
    wire = Wire(port)
    try:
        return wire.ask(*words)
    finally:
        wire.close()


def _answers(port: int) -> bool:
    try:
        wire = Wire(port)
    except OSError:
        return False
    try:
        return bool(wire.ask("PING") == b"PONG")
    finally:
        wire.close()
