"""Measures how long watches take to become current if they all resume from before many changes of other keys.

Each watch has a connection of its own to the same follower, without TLS. etcd is used through gRPC.
"""

from __future__ import annotations

import asyncio
import socket
import struct

import uvloop

from bench.harness.cluster import LocalCluster
from bench.harness.etcd import EtcdCluster
from bench.load import grpc
from bench.load.dialects import http_request
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

_WRITERS = 32
_TIMEOUT_S = 120.0
_LATEST = b"the-latest-value"
_RESET = struct.pack("ii", 1, 0)
"""Resets a connection. After an ordinary close, a watch would stay open until its next event."""
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""The start of a connection, and an empty SETTINGS frame."""


def etcd_watch(key: str, revision: int) -> bytes:
    """Return what a client sends on a new connection to watch a key. The call's two frames get the stream id 1."""
    create = grpc.field(1, grpc.field(1, key.encode()) + grpc.field(3, revision))
    frames = bytearray(grpc.call("/etcdserverpb.Watch/Watch", create))
    frames[8] = frames[9 + int.from_bytes(frames[:3]) + 8] = 1
    return _HTTP2_PREFACE + frames


def resume_ms(cluster: LocalCluster | EtcdCluster, watches: int, missed: int, rounds: int) -> list[float]:
    """Return for each round the time from the first request until every watch has the latest value of its key."""
    leader = cluster.leader()
    follower, keys = (leader + 1) % cluster.nodes, [f"limit/{number}" for number in range(watches)]
    if isinstance(cluster, EtcdCluster):
        address, requests = cluster.http_address(follower), [etcd_watch(key, 1) for key in keys]
    else:
        address = cluster.host, cluster.ports(follower)["http"]
        requests = [http_request("GET", f"/watch?key={key}&from_revision=1") for key in keys]

    async def write(names: list[str], value: bytes) -> None:
        connection = cluster.connection(leader, _TIMEOUT_S)
        for name in names:
            if (status := (await connection.request("PUT", f"/key/{name}", value)).status) != 200:
                raise RuntimeError(f"a write failed with the status {status}")
        connection.close()

    async def resume() -> float:
        streams = [await asyncio.open_connection(*address) for _ in requests]
        began_ns = monotonic_ns()
        for (_, writer), request in zip(streams, requests, strict=True):
            writer.write(request)
        await asyncio.wait_for(asyncio.gather(*[reader.readuntil(_LATEST) for reader, _ in streams]), _TIMEOUT_S)
        took_ms = (monotonic_ns() - began_ns) / NS_PER_MS
        for _, writer in streams:
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            writer.transport.abort()
        await asyncio.sleep(1)  # The store closes the watches, and VaultDB drops its cached pages.
        return took_ms

    async def run() -> list[float]:
        for names, value in (([f"quote/{number % 1_000}" for number in range(missed)], b"100.25"), (keys, _LATEST)):
            await asyncio.gather(*[write(names[first::_WRITERS], value) for first in range(_WRITERS)])
        return [await resume() for _ in range(rounds)]

    return uvloop.run(run())
