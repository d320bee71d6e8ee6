"""A node in memory: the api of a real node, over backends.py in place of its other processes."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any, NoReturn, Self, TypeVar

import uvloop
from werkzeug.exceptions import NotFound as NoPage

from vaultdb.api.gateway.gateway import Gateway
from vaultdb.api.gateway.writes import IdempotencyKeys, OnOutcomes
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.http.server.handler import HttpHandler
from vaultdb.api.http.server.request import HttpAnswer, HttpRequest
from vaultdb.api.model.results import ApiCounters
from vaultdb.client._core.nodes import DEFAULT_PORT
from vaultdb.client._core.requests import seconds_of
from vaultdb.client._transport import in_memory
from vaultdb.config import ApiSettings, StorageSettings
from vaultdb.errors import NotFound, Unavailable, Undecided
from vaultdb.kv import commands
from vaultdb.kv.commands import Command
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.testing.backends import InMemoryConsensus, InMemoryStorage
from vaultdb.versions import NEWEST

T = TypeVar("T")

_TICK_S = 0.05
_REFUSAL = "the test has made this node unavailable"
_KEY_WRITE_KINDS = (commands.PUT, commands.DELETE, commands.TXN, commands.INCREMENT, commands.DELETE_RANGE)
_numbers = count(1)


class MemoryNode:
    """A node without processes, ports and files, for tests of programs that use VaultDB.

    Any client of this process reaches it: `Client(node.address)`. It behaves as a cluster does, except that its clock
    stands still: keys and leases only expire by `advance`.
    """

    def __init__(self, *, history_revisions: int = StorageSettings.history_revisions) -> None:
        """`history_revisions` is how many revisions watches can go back at least."""
        self.address = f"node{next(_numbers)}{in_memory.DOMAIN}"
        """For `Client`, `AsyncClient` and the variable VAULTDB_NODES, within this process."""
        self._pid = os.getpid()
        self._loop = loop = uvloop.new_event_loop()
        self._storage = InMemoryStorage(loop, StorageSettings(history_revisions=history_revisions))
        self._consensus = InMemoryConsensus(loop, self._storage, self.address, DEFAULT_PORT)
        settings = ApiSettings()
        self._api = _FaultInjectingGateway(loop, self._consensus.link, self._storage.link, settings)
        self._handler = HttpHandler(self._api, NoPage(), ApiCounters())
        self._connections = HttpConnections(
            self._handle, settings, ApiCounters(), request_cache=self._handler.request_cache
        )
        self._accepting: set[asyncio.Task[Any]] = set()
        self._connect_lock = threading.Lock()
        """Held while a client connects, and while that ends for all."""
        loop.call_soon(self._tick)
        self._thread = threading.Thread(target=loop.run_forever, name=f"vaultdb {self.address}", daemon=True)
        self._thread.start()
        in_memory.nodes[self.address] = self._connect

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the node with its data. Clients can no longer reach it. Idempotent. In a fork, this does nothing."""
        if os.getpid() != self._pid:
            return
        with self._connect_lock:
            if in_memory.nodes.pop(self.address, None) is None:
                return
        asyncio.run_coroutine_threadsafe(self._shut_down(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def advance(self, seconds: float) -> None:
        """Let time pass at once, as if no program had done anything meanwhile: keys whose time to live is over, and
        leases that were not renewed in it, are gone when this returns.
        """
        duration_ms = round(1000 * seconds_of("what a node advances", seconds))
        self._call_in_loop(lambda: self._consensus.advance(duration_ms))

    def lose_next_write(self, *, done: bool) -> None:
        """Let the next write of keys end with Undecided. `done` tells whether it happens. Further calls are for the
        writes behind it.
        """
        self._call_in_loop(lambda: self._api.lost_writes.append(done))

    @contextmanager
    def unavailable(self) -> Iterator[None]:
        """Until the end of the `with`, the node refuses all requests and connections. Clients wait, for as long as
        their `timeout_s` allows, and then raise Unavailable. Watches that have begun stay open.
        """
        self._connections.is_stopping = True  # the next answer on each connection is its last
        try:
            yield
        finally:
            self._connections.is_stopping = False

    def _handle(self, request: HttpRequest) -> HttpAnswer | None:
        if self._connections.is_stopping:
            return responses.problem(Unavailable(_REFUSAL))
        return self._handler.handle(request)

    def _connect(self) -> socket.socket:
        if os.getpid() != self._pid:  # its thread is not in this fork
            raise ConnectionRefusedError("this in-memory node is in another process")
        with self._connect_lock:
            if self.address not in in_memory.nodes:
                raise ConnectionRefusedError("this in-memory node is closed")
            if self._connections.is_stopping:
                raise ConnectionRefusedError(_REFUSAL)
            server_end, client_end = socket.socketpair()
            self._loop.call_soon_threadsafe(self._accept, server_end)
            return client_end

    def _accept(self, connection: socket.socket) -> None:
        task = self._loop.create_task(self._loop.connect_accepted_socket(self._connections, connection))
        self._accepting.add(task)
        task.add_done_callback(self._accepting.discard)

    def _call_in_loop(self, action: Callable[[], T]) -> T:
        """Have the thread of the node do something. Raises Unavailable if the node is closed, or in a fork."""
        if os.getpid() != self._pid:
            raise Unavailable(f"the in-memory node {self.address} is in another process")
        if self._loop.is_closed():
            raise Unavailable(f"the in-memory node {self.address} is closed")

        async def do() -> T:
            return action()

        return asyncio.run_coroutine_threadsafe(do(), self._loop).result()

    def _tick(self) -> None:
        self._ticker = self._loop.call_later(_TICK_S, self._tick)
        now_ns = monotonic_ns()
        self._connections.sweep(now_ns)
        self._api.sweep(now_ns)
        self._storage.advance()

    async def _shut_down(self) -> None:
        """End everything that runs in the loop, which can then be closed."""
        self._ticker.cancel()
        self._api.close()
        if self._accepting:
            await asyncio.wait(self._accepting)
        self._connections.begin_shutdown()
        self._connections.abort_all()
        await self._connections.wait_closed()
        await self._handler.drain()
        self._storage.close()


class _FaultInjectingGateway(Gateway):
    """The gateway of a node, with the answers that a test wants."""

    def __init__(self, loop: asyncio.AbstractEventLoop, consensus: Any, storage: Any, settings: ApiSettings) -> None:
        super().__init__(
            loop,
            consensus,
            storage,
            settings,
            instance_id=secrets.randbits(63),
            counters=ApiCounters(),
            commands_in_use=lambda: NEWEST.commands,
        )
        self.lost_writes: deque[bool] = deque()
        """For each write whose outcome is to be unknown, whether it happens."""

    def propose(
        self,
        commands: Sequence[Command],
        callback: OnOutcomes,
        idempotency_keys: IdempotencyKeys = None,
        *,
        queued: bool = False,
        by: str = "",
    ) -> None:
        if not self.lost_writes or all(command[0] not in _KEY_WRITE_KINDS for command in commands):
            super().propose(commands, callback, idempotency_keys, queued=queued, by=by)
            return

        def lose(_: object = None) -> None:
            callback([_undecided() for _ in commands])

        if self.lost_writes.popleft():
            super().propose(commands, lose, idempotency_keys, queued=queued, by=by)
        else:
            self._loop.call_soon(lose)

    async def status(self) -> NoReturn:
        raise NotFound("an in-memory node has no status, members' health, tokens or backups")

    async def health(self, _token: str) -> NoReturn:
        await self.status()

    async def tokens(self, _plan: object, _body: bytes) -> NoReturn:
        await self.status()

    async def backup(self, *, is_stale: bool) -> NoReturn:  # noqa: ARG002
        await self.status()


def _undecided() -> Undecided:
    error = Undecided("the test has made the outcome of this write unknown")
    error.code = in_memory.UNDECIDED
    return error
