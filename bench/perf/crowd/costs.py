"""Measures what a connection, a watch and a mirror cost the nodes of a cluster with TLS and tokens."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

import psutil
import uvloop

from bench.harness.cluster import LocalCluster
from bench.perf.crowd.clients import REFERENCE, Endpoints, own_key
from bench.perf.idle import processor_seconds

_AT_ONCE = 10
"""Few are opened at once, so that the memory does not include the buffers of a burst."""


def node_processes(cluster: LocalCluster, node: int) -> list[psutil.Process]:
    supervisor = psutil.Process(cluster.pids(node)["supervisor"])
    return [supervisor, *supervisor.children(recursive=True)]


def memory_bytes(processes: list[psutil.Process]) -> int:
    return sum(process.memory_full_info().pss for process in processes)


def measure(cluster: LocalCluster, endpoints: Endpoints, count: int, idle_s: float) -> list[tuple[str, ...]]:
    """Open `count` of each kind, and return the rows of the table. Earlier kinds stay open, so no memory is reused."""
    processes = [process for node in range(cluster.nodes) for process in node_processes(cluster, node)]
    assert cluster.trust is not None
    context, stack = cluster.trust.context(), AsyncExitStack()

    async def get(path: str, number: int) -> None:
        port = cluster.ports(number % cluster.nodes)["http"]
        reader, writer = await asyncio.open_connection(cluster.host, port, ssl=context)
        stack.callback(writer.transport.abort)
        fields = f"Host: localhost\r\nAuthorization: Bearer {cluster.token}\r\n"
        writer.write(f"GET {path}{own_key(number)} HTTP/1.1\r\n{fields}\r\n".encode())
        await reader.readuntil(b"\r\n\r\n")

    async def mirror(number: int) -> None:
        client = await stack.enter_async_context(endpoints.client(number))
        await stack.enter_async_context(client.mirror(REFERENCE))

    async def idle_share() -> float:
        before_s = processor_seconds(processes)
        await asyncio.sleep(idle_s)
        return (processor_seconds(processes) - before_s) / idle_s

    async def run() -> list[tuple[str, ...]]:
        kinds: dict[str, Callable[[int], Awaitable[None]]]
        kinds = {"connection": partial(get, "/key/"), "watch": partial(get, "/watch?key="), "1.2 MB mirror": mirror}
        rows: list[tuple[str, ...]] = []
        async with stack:
            idle = await idle_share()
            for name, open_one in kinds.items():
                before_bytes, before_s, idle_before = memory_bytes(processes), processor_seconds(processes), idle
                for first in range(0, count, _AT_ONCE):
                    await asyncio.gather(*map(open_one, range(first, min(first + _AT_ONCE, count))))
                open_s, idle = processor_seconds(processes) - before_s, await idle_share()
                kb, idle_ms = (memory_bytes(processes) - before_bytes) / 1_000, 1_000 * max(idle - idle_before, 0)
                rows.append((name, f"{kb / count:.0f}", f"{1_000 * open_s / count:.1f}", f"{idle_ms / count:.2f}"))
        return rows

    return uvloop.run(run())
