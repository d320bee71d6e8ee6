"""Starts the systems that `make bench` measures: five nodes of VaultDB, in one version or another, five of etcd, and
one Redis.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.cluster import PROGRAM, ROOT, LocalCluster
from bench.dialects import Dialect, OfRedis, OverEtcd, OverHttp, OverRedis
from bench.etcd import EtcdCluster
from bench.ports import free_ports
from vaultdb.clock import deadline_after_ms, ms_until, sleep_ms
from vaultdb.errors import Unavailable
from vaultdb.files.redis_client import Address, RedisClient

NODES = 5
_PATIENCE_MS = 10_000


class System(NamedTuple):
    name: str
    version: str
    ports: Mapping[str, list[int]]
    dialects: Mapping[str, type[Dialect]]
    """By protocol: "http" or "redis"."""
    pids: list[int]
    """The pids of all processes that serve."""
    program: Path | None = None
    """The checkout that VaultDB runs from."""


@contextmanager
def vaultdb(
    program: Path = PROGRAM, name: str = "VaultDB", commit: str = "HEAD", *, is_kept: bool = False
) -> Iterator[System]:
    """`is_kept`: under a rule of retention for all keys."""
    shown = subprocess.run(["git", "rev-parse", "--short", commit], cwd=ROOT, capture_output=True, text=True).stdout
    compiled = ", compiled" if any(program.glob("vaultdb/raft/*.so")) else ""
    with LocalCluster(NODES, program=program) as cluster:
        if is_kept:
            cluster.launch("retention", "set", "", "--all")
        ports = [cluster.ports(node) for node in range(NODES)]
        by_protocol = {"http": [one["http"] for one in ports], "redis": [one["native"] for one in ports]}
        pids = [pid for node in range(NODES) for pid in cluster.pids(node).values()]
        yield System(
            name,
            f"{shown.strip() or 'without a commit'}{compiled}{', all changes kept' if is_kept else ''}",
            by_protocol,
            {"http": OverHttp, "redis": OverRedis},
            pids,
            program,
        )


@contextmanager
def etcd() -> Iterator[System]:
    """Runs Debian's etcd. Raises FileNotFoundError if it is not installed."""
    with EtcdCluster(NODES) as cluster:
        told = subprocess.run(["etcd", "--version"], capture_output=True, text=True).stdout
        ports = [cluster.http_of(node)[1] for node in range(NODES)]
        pids = [pid for node in range(NODES) for pid in cluster.pids(node).values()]
        yield System("etcd", told.split()[2], {"http": ports}, {"http": OverEtcd}, pids)


@contextmanager
def redis() -> Iterator[System]:
    """Runs one Redis server that syncs each write. Raises FileNotFoundError if it is not installed."""
    program = shutil.which("redis-server") or shutil.which("redis-check-rdb")  # both names lead to the same file
    if program is None:
        raise FileNotFoundError("redis-server is not installed (apt install redis-server)")
    port = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="redis") as directory:
        options = {"port": port, "dir": directory, "save": "", "appendonly": "yes", "appendfsync": "always"}
        line = ["redis-server", *(part for name, value in options.items() for part in (f"--{name}", str(value)))]
        server = subprocess.Popen(line, executable=program, stdout=subprocess.DEVNULL)
        try:
            yield System("Redis", _redis_version(port), {"redis": [port]}, {"redis": OfRedis}, [server.pid])
        finally:
            server.terminate()
            server.wait()


def _redis_version(port: int) -> str:
    """Returns the version once the server answers."""
    deadline_ns = deadline_after_ms(_PATIENCE_MS)
    while True:
        try:
            with RedisClient(Address("127.0.0.1", port)) as client:
                about = client.ask("INFO", "server")
                assert isinstance(about, bytes)
                return about.split(b"redis_version:")[1].split(b"\r\n")[0].decode()
        except Unavailable:
            if ms_until(deadline_ns) <= 0:
                raise
            sleep_ms(20)
