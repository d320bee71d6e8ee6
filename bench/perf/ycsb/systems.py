"""Starts the systems that `make bench` measures: five nodes of VaultDB, in one version or another, five of etcd, and
one Redis.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.harness.cluster import PROGRAM, ROOT, LocalCluster
from bench.harness.etcd import EtcdCluster
from bench.harness.ports import free_ports
from bench.load.dialects import Dialect, EtcdDialect, HttpDialect, RedisServerDialect, RespDialect
from vaultdb.errors import Unavailable
from vaultdb.files.redis_client import RedisAddress, RedisClient
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

NODES = 5
_TIMEOUT_MS = 10_000


class SystemUnderTest(NamedTuple):
    """A running store, with its ports and the request encoder (`Dialect`) for each protocol that it speaks."""

    name: str
    version: str
    ports: Mapping[str, list[int]]
    dialects: Mapping[str, type[Dialect]]
    """Maps the protocol of a benchmark case, "http" or "redis", to the class that encodes its requests for this store.
    For etcd, the "http" cases are sent over gRPC.
    """
    pids: list[int]
    """The pids of all processes that serve."""
    program: Path | None = None
    """The source tree from which VaultDB runs, or None if the store is etcd or Redis."""
    leader: Callable[[], int] = lambda: 0
    """Returns the position of the current leader in each list of ports."""
    after_writes: Callable[[], None] = lambda: None
    """Prepares the store for a measurement that follows the load or other writes."""
    cluster: LocalCluster | EtcdCluster | None = None
    """The nodes, unless the store is a single server."""


@contextmanager
def vaultdb(
    program: Path = PROGRAM,
    name: str = "VaultDB",
    commit: str = "HEAD",
    *,
    is_kept: bool = False,
    settings: dict[str, str] | None = None,
) -> Iterator[SystemUnderTest]:
    """Run five nodes of the checkout `program`. With `is_kept`, a retention rule covers all keys."""
    shown = subprocess.run(["git", "rev-parse", "--short", commit], cwd=ROOT, capture_output=True, text=True).stdout
    compiled = ", compiled" if any(program.glob("vaultdb/raft/*.so")) else ""
    with LocalCluster(NODES, program=program, settings=settings) as cluster:
        if is_kept:
            cluster.launch("retention", "set", "", "--all")
        ports = [cluster.ports(node) for node in range(NODES)]
        by_protocol = {"http": [one["http"] for one in ports], "redis": [one["native"] for one in ports]}
        pids = [pid for node in range(NODES) for pid in cluster.pids(node).values()]
        yield SystemUnderTest(
            name,
            f"{shown.strip() or 'without a commit'}{compiled}{', all changes kept' if is_kept else ''}",
            by_protocol,
            {"http": HttpDialect, "redis": RespDialect},
            pids,
            program,
            cluster.leader,
            cluster=cluster,
        )


@contextmanager
def etcd() -> Iterator[SystemUnderTest]:
    """Run Debian's etcd. Raises FileNotFoundError if it is not installed."""
    with EtcdCluster(NODES) as cluster:
        output = subprocess.run(["etcd", "--version"], capture_output=True, text=True).stdout
        ports = [cluster.http_address(node)[1] for node in range(NODES)]
        pids = [pid for node in range(NODES) for pid in cluster.pids(node).values()]

        def restart() -> None:
            """Restart all members. In etcd 3.4.23, heavy writes make later reads slower until a restart."""
            cluster.digests()  # This waits until all members have applied the writes.
            for node in range(NODES):
                cluster.kill(node)
            cluster.start()
            cluster.digests()
            pids[:] = [cluster.pids(node)["etcd"] for node in range(NODES)]

        version = output.split()[2]
        yield SystemUnderTest(
            "etcd", version, {"http": ports}, {"http": EtcdDialect}, pids, None, cluster.leader, restart, cluster
        )


@contextmanager
def redis(settings: Mapping[str, object] | None = None) -> Iterator[SystemUnderTest]:
    """Run one Redis server that syncs each write. Raises FileNotFoundError if it is not installed."""
    program = shutil.which("redis-server") or shutil.which("redis-check-rdb")  # both names lead to the same file
    if program is None:
        raise FileNotFoundError("redis-server is not installed (apt install redis-server)")
    port = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="redis") as directory:
        options = {
            "bind": "127.0.0.1",
            "port": port,
            "dir": directory,
            "save": "",
            "appendonly": "yes",
            "appendfsync": "always",
            **(settings or {}),
        }
        line = ["redis-server", *(part for name, value in options.items() for part in (f"--{name}", str(value)))]
        server = subprocess.Popen(line, executable=program, stdout=subprocess.DEVNULL)
        try:
            yield SystemUnderTest(
                "Redis", _redis_version(port), {"redis": [port]}, {"redis": RedisServerDialect}, [server.pid]
            )
        finally:
            server.terminate()
            server.wait()


def _redis_version(port: int) -> str:
    """Return the version once the server answers."""
    deadline_ns = deadline_after_ms(_TIMEOUT_MS)
    while True:
        try:
            with RedisClient(RedisAddress("127.0.0.1", port)) as client:
                about = client.execute("INFO", "server")
                assert isinstance(about, bytes)
                return about.split(b"redis_version:")[1].split(b"\r\n")[0].decode()
        except Unavailable:
            if ms_until(deadline_ns) <= 0:
                raise
            sleep_ms(20)
