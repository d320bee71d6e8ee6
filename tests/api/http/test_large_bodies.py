"""Large JSON bodies are validated in time slices."""

from __future__ import annotations

import asyncio
import json
from typing import cast
from unittest import mock

import pytest

from tests.api.conversation import MemoryConnection
from tests.api.node import LoopNode
from tests.time_slices import expire_after, most_per_iteration
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.http.server import greenlets
from vaultdb.api.model.node import Node
from vaultdb.kv import commands

KEYS = [f"key{number}" for number in range(1_000)]
BODIES = {
    "/key": dict.fromkeys(KEYS, "value"),
    "/txn": {"then": [{"delete": key} for key in KEYS]},
    "/batch": {"operations": [{"delete": key} for key in KEYS]},
}


async def keys_per_iteration(handler: type[HttpHandler], path: str, clients: int) -> int:
    """Send a large request from each client, and return the most keys that were validated in one iteration."""
    body = json.dumps(BODIES[path])
    handle = handler(cast(Node, LoopNode()), default_app(), ApiCounters()).handle
    connections = [MemoryConnection(handle) for _ in range(clients)]
    head = f"POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
    with mock.patch.object(commands, "check_key", wraps=commands.check_key) as check_key:
        for connection in connections:
            connection.send((head + body).encode())
        most = await most_per_iteration(lambda: check_key.call_count, clients * len(KEYS))
    for connection in connections:
        await connection.client.ended.wait()
        assert connection.client.statuses == [200]
    return most


@pytest.mark.parametrize(("handler", "path"), [*((FastPathHandler, path) for path in BODIES), (HttpHandler, "/txn")])
def test_large_bodies_share_one_time_slice(
    monkeypatch: pytest.MonkeyPatch, handler: type[HttpHandler], path: str
) -> None:
    expire_after(monkeypatch, 2)
    assert asyncio.run(keys_per_iteration(handler, path, clients=2)) < len(KEYS) / 4


def test_bodies_beyond_the_memory_limit_do_not_wait_for_time_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    expire_after(monkeypatch, 2)
    monkeypatch.setattr(greenlets, "SLICED_BYTES_MAX", len(json.dumps(BODIES["/key"])))
    assert asyncio.run(keys_per_iteration(FastPathHandler, "/key", clients=2)) >= len(KEYS)
    assert asyncio.run(keys_per_iteration(FastPathHandler, "/key", clients=1)) < len(KEYS) / 4
