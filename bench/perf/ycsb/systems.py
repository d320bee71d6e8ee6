"""Starts the systems that `make bench` measures: five nodes of VaultDB, in one version or another, five of etcd, one
Redis server, and a Valkey primary with four replicas.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.harness.builds import PROGRAM, ROOT, is_compiled
from bench.harness.cluster import TIMEOUT_MS, LocalCluster, wait_until
from bench.harness.encrypted import CURVE, EncryptedCluster
from bench.harness.etcd import EtcdCluster
from bench.harness.ports import free_ports
from bench.load.dialects import Dialect, EtcdDialect, HttpDialect, RedisServerDialect, RespDialect, WaitaofDialect
from vaultdb.files.redis_client import RedisAddress, RedisClient

NODES = 5
KEEP_UNUSED_CONNECTIONS = {"api.body_timeout_ms": str(TIMEOUT_MS)}
"""If the steady load falls behind, the default timeout would close the connections that it has not used yet."""
SOURCE, VALKEY = "source build", "Valkey"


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
    """The source tree from which VaultDB runs, or None if the store is another product."""
    leader: Callable[[], int] = lambda: 0
    """Returns the position of the current leader in each list of ports."""
    after_writes: Callable[[], None] = lambda: None
    """Prepares the store for a measurement that follows the load or other writes."""


@contextmanager
def vaultdb(
    program: Path = PROGRAM,
    name: str = "VaultDB",
    commit: str = "HEAD",
    *,
    is_kept: bool = False,
    is_encrypted: bool = False,
    settings: dict[str, str] | None = None,
) -> Iterator[SystemUnderTest]:
    """Run five nodes of the checkout `program`. With `is_kept`, a retention rule covers all keys. With
    `is_encrypted`, the nodes run the default program, and encrypt their messages to each other.
    """
    shown = subprocess.run(["git", "rev-parse", "--short", commit], cwd=ROOT, capture_output=True, text=True).stdout
    settings = KEEP_UNUSED_CONNECTIONS | (settings or {})
    nodes = EncryptedCluster(NODES, CURVE) if is_encrypted else LocalCluster(NODES, program=program, settings=settings)
    with nodes as cluster:
        compiled = ", compiled" if is_compiled(program) else ""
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
            "etcd", version, {"http": ports}, {"http": EtcdDialect}, pids, None, cluster.leader, restart
        )


@contextmanager
def redis(settings: Mapping[str, object] | None = None) -> Iterator[SystemUnderTest]:
    """Run one Redis server that syncs each write. Raises FileNotFoundError if it is not installed."""
    program = shutil.which("redis-server") or shutil.which("redis-check-rdb")  # both names lead to the same file
    if program is None:
        raise FileNotFoundError("redis-server is not installed (apt install redis-server)")
    with _server(program, settings or {}) as (port, pid):
        version = _info(port)["redis_version"]
        yield SystemUnderTest("Redis", version, {"redis": [port]}, {"redis": RedisServerDialect}, [pid])


@contextmanager
def valkey() -> Iterator[SystemUnderTest]:
    """Run a Valkey primary and four replicas, which all sync each write. The primary gets all requests, because the
    reads of a replica may be stale. Raises FileNotFoundError if Valkey is not installed.
    """
    program = shutil.which("valkey-server", path=f"{sys.prefix}/valkey/bin") or shutil.which("valkey-server")
    if program is None:
        raise FileNotFoundError("valkey-server is not installed (make release-tools)")
    with ExitStack() as stack:
        port, pid = stack.enter_context(_server(program, {"repl-diskless-sync-delay": 0}))
        replicas = [stack.enter_context(_server(program, {"replicaof": f"127.0.0.1 {port}"})) for _ in range(NODES - 1)]
        wait_until(lambda: str(_info(port)).count("state=online") == len(replicas), "all replicas are online")
        pids = [pid, *(pid for _, pid in replicas)]
        yield SystemUnderTest(VALKEY, _info(port)["valkey_version"], {"redis": [port]}, {"redis": WaitaofDialect}, pids)


@contextmanager
def _server(program: str, settings: Mapping[str, object]) -> Iterator[tuple[int, int]]:
    """Run a Redis or Valkey server that syncs each write, and yield its port and pid once it answers."""
    port = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="redis") as directory:
        options = {"bind": "127.0.0.1", "port": port, "dir": directory, "save": '""'}
        options |= {"appendonly": "yes", "appendfsync": "always", **settings}
        path = Path(directory, "redis.conf")
        path.write_text("".join(f"{name} {value}\n" for name, value in options.items()), encoding="utf-8")
        server = subprocess.Popen(["redis-server", path], executable=program, stdout=subprocess.DEVNULL)
        try:
            wait_until(lambda: _info(port), "the server answers")
            yield port, server.pid
        finally:
            server.kill()
            server.wait()


def _info(port: int) -> dict[str, str]:
    with RedisClient(RedisAddress("127.0.0.1", port)) as client:
        about = client.execute("INFO")
    assert isinstance(about, bytes)
    return dict(line.split(":", 1) for line in about.decode().splitlines() if ":" in line)
