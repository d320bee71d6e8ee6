"""The in-memory node with two loopback ports, so that the command line and Redis clients reach it too."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, cast
from unittest.mock import patch

from vaultdb.api.model.node import Node
from vaultdb.api.model.results import WriteOutcome, WriteResult
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.session import RedisServerIdentity
from vaultdb.kv import commands
from vaultdb.testing import MemoryNode

HOST = "127.0.0.1"
HASH_BYTES_MAX = 40


class ListeningNode(MemoryNode):
    def __init__(self, *, history_revisions: int, start_ms: int, announces_native_port: bool) -> None:
        """The Python client uses only HTTP unless `announces_native_port` is set."""
        super().__init__(history_revisions=history_revisions)
        self._consensus.clock_ms = start_ms
        self._api.hash_bytes_max = HASH_BYTES_MAX
        self._listeners = [socket.create_server((HOST, 0)) for _ in range(2)]
        self.http_port, self.native_port = (listener.getsockname()[1] for listener in self._listeners)
        asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result()
        self._consensus.member |= {"host": HOST, "http_port": self.http_port}
        if announces_native_port:
            self._consensus.member["native_port"] = self.native_port

    @contextmanager
    def rival_writes(self, key: bytes, timeout_s: float) -> Iterator[dict[int, bytes]]:
        """Propose a plain write to `key` ahead of every transaction that writes after comparisons. The result has the
        values of these writes by revision, once the block has ended.
        """
        propose = self._api.propose
        outcomes: dict[bytes, Future[list[WriteOutcome]]] = {}

        def propose_with_rival(proposed: Sequence[commands.Command], *arguments: Any, **options: Any) -> None:
            if isinstance(first := proposed[0], commands.Txn) and first.compares and first.then:
                value = b"%d" % (len(outcomes) + 1)
                outcomes[value] = Future()
                propose([commands.put([(key, value)])], outcomes[value].set_result)
            propose(proposed, *arguments, **options)

        values: dict[int, bytes] = {}
        with patch.object(self._api, "propose", propose_with_rival):
            yield values
        for value, future in outcomes.items():
            (outcome,) = future.result(timeout_s)
            assert isinstance(outcome, WriteResult), outcome
            values[outcome.revision] = value

    def write(self, command: commands.Command, timeout_s: float) -> WriteResult:
        future: Future[list[WriteOutcome]] = Future()
        self._loop.call_soon_threadsafe(self._api.propose, [command], future.set_result)
        (outcome,) = future.result(timeout_s)
        assert isinstance(outcome, WriteResult), outcome
        return outcome

    async def _listen(self) -> None:
        messages = PubSubBroker(self._api.revision, self._api.changes)
        self._redis = RedisConnections(
            cast(Node, self._api), messages, RedisServerIdentity("node0", "model", "0", HOST, 0, 1), 100, 600_000
        )
        messages.on_change = lambda: None  # Otherwise, the records of keyspace events would add revisions.
        self._servers = [
            await self._loop.create_server(self._connections, sock=self._listeners[0]),
            await self._loop.create_server(self._redis, sock=self._listeners[1]),
        ]

    async def _shut_down(self) -> None:
        for server in self._servers:
            server.close()
        self._redis.begin_shutdown()
        self._redis.abort_all()
        await self._redis.wait_closed()
        self._redis.broker.close()
        self._redis.blocked_clients.close()
        self._redis.transactions.script_process.close()
        await super()._shut_down()
