"""An in-memory node: the api of a real node, with backends.py in place of the other two processes."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import tempfile
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any, NoReturn, Self, TypeVar

import flask
import uvloop

from vaultdb.api.extensions.loading import Extension
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.gateway import Gateway
from vaultdb.api.http.app import create_app, default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.responses import HttpAnswer
from vaultdb.api.http.server.connections import HttpConnections
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.results import OnOutcomes, Recheck
from vaultdb.client._core.requests import Duration, seconds_of
from vaultdb.client._core.sending.nodes import DEFAULT_PORT
from vaultdb.client._transport import in_memory
from vaultdb.config import ApiSettings, StorageSettings
from vaultdb.errors import NotFound, Unavailable, Undecided
from vaultdb.kv import effects
from vaultdb.kv.commands import Command
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.testing.authenticator import InMemoryAuthenticator
from vaultdb.testing.backends import InMemoryConsensus, InMemoryStorage
from vaultdb.testing.flask_bridge import bridged
from vaultdb.versions import NEWEST

T = TypeVar("T")

_TICK_S = 0.05
_REFUSAL = "the test has made this node unavailable"
_numbers = count(1)


class MemoryNode:
    """A node without processes, ports or files, for tests of programs that use VaultDB.

    Any client in this process can connect with `Client(node.address)`. The node behaves like a cluster, except that its
    clock stands still: keys and leases expire only when you call `advance`.

    The node is a single-member cluster. Calls from forked processes raise Unavailable.
    """

    def __init__(self, *, history_revisions: int = StorageSettings.history_revisions) -> None:
        """`history_revisions` is the minimum number of revisions that watches can go back."""
        self.address = f"node{next(_numbers)}{in_memory.DOMAIN}"
        """The address for `Client`, `AsyncClient` and VAULTDB_NODES. It works only within this process."""
        self._pid = os.getpid()
        self._loop = loop = uvloop.new_event_loop()
        self._storage = InMemoryStorage(loop, StorageSettings(history_revisions=history_revisions))
        self._consensus = InMemoryConsensus(loop, self._storage, self.address, DEFAULT_PORT)
        settings = ApiSettings()
        self._api = _FaultInjectingGateway(loop, self._consensus.link, self._storage.link, settings)
        self._handler = FastPathHandler(self._api, default_app(), ApiCounters())
        self._tokens = InMemoryAuthenticator(
            self._api, self._api.readiness, lambda: self._consensus.clock_ms * NS_PER_MS
        )
        self._token_handler = FastPathHandler(self._api, default_app(), ApiCounters(), self._tokens)
        """The HTTP handler for requests that carry a token created by `MemoryNode.token`."""
        self._connections = HttpConnections(
            self._handle, settings, ApiCounters(), request_cache=self._handler.request_cache
        )
        self._accepting: set[asyncio.Task[Any]] = set()
        self._instance_dirs = ExitStack()
        self._connect_lock = threading.Lock()
        """Keeps a client from connecting while the node is being closed."""
        loop.call_soon(self._tick)
        self._thread = threading.Thread(target=loop.run_forever, name=f"vaultdb {self.address}", daemon=True)
        self._thread.start()
        in_memory.nodes[self.address] = self._connect

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the node and discard its data. This does nothing if the node is closed already, or in a forked
        process.
        """
        if os.getpid() != self._pid:
            return
        with self._connect_lock:
            if in_memory.nodes.pop(self.address, None) is None:
                return
        asyncio.run_coroutine_threadsafe(self._shut_down(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        self._instance_dirs.close()

    def create_app(self, *extensions: Extension) -> flask.Flask:
        """Return this node's Flask application with these extensions, for use with its `test_client`.

        An extension is a setup function, or its name as in `api.extensions`. The `instance_path` is a temporary
        directory. Requests need no token, and `unavailable` affects only the `Client` of a view.
        """
        app = create_app(extensions, Path(self._instance_dirs.enter_context(tempfile.TemporaryDirectory())))
        app.wsgi_app = bridged(app.wsgi_app, self._handler_of, self._call_in_loop)  # type: ignore[method-assign, assignment]
        return app

    def advance(self, seconds: Duration) -> None:
        """Move the node's clock forward at once, as if all programs had been idle meanwhile.

        Keys and leases that expire in that time are gone when this returns. Mirrors are older by that time until
        they next hear from the node, which `unavailable` prevents. Real time also counts towards their age. The
        unsent values of a feed grow older in the same way.

        To test `client.at(time)`, advance the clock between writes. Retention rules are applied once per simulated
        minute, and whenever a rule changes.
        """
        duration_ms = round(1000 * seconds_of("the time to advance", seconds))

        def advance() -> None:
            in_memory.advanced_ns[self.address] = in_memory.advanced_ns.get(self.address, 0) + duration_ms * NS_PER_MS
            self._consensus.advance(duration_ms)

        self._call_in_loop(advance)

    def token(self, name: str) -> str:
        """Return a token with all rights, whose writes have `name` as their author in watches and in the history.

        Pass it as `Client(node.address, token=…)`. Raises BadRequest if a cluster would refuse the name.
        """
        return self._call_in_loop(lambda: self._tokens.token(name))

    def limit(self, name: str, **limits: int | None) -> None:
        """Limit the `reads`, `writes` or `written_bytes` per second, or the `connections`, of the token `name`.

        As with `vaultdb token limit`, None removes a limit, and those that are left out stay as they are. The token
        starts with one second's allowance, which only `advance` refills. Raises NotFound unless `token` has created
        the token, and BadRequest for an invalid limit.
        """
        self._call_in_loop(lambda: self._tokens.limit(name, limits))

    def lose_next_write(self, *, done: bool) -> None:
        """Make the next write of keys raise Undecided. `done` says whether the write takes effect nevertheless.

        Each further call affects one more write. Transactions that only read are not affected.
        """
        self._call_in_loop(lambda: self._api.lost_writes.append(done))

    @contextmanager
    def unavailable(self) -> Iterator[None]:
        """Refuse all requests and connections inside the `with` block.

        Clients retry until their `timeout_s` has passed, and then raise Unavailable. Watches that have started stay
        open.
        """
        self._connections.is_stopping = True  # each connection is closed after its next response
        try:
            yield
        finally:
            self._connections.is_stopping = False

    def _handle(self, request: HttpRequest) -> HttpAnswer | None:
        if self._connections.is_stopping:
            return responses.problem(Unavailable(_REFUSAL))
        return self._handler_of(request).handle(request)

    def _handler_of(self, request: HttpRequest) -> FastPathHandler:
        has_token = request.headers.get(b"authorization") in self._tokens.headers
        return self._token_handler if has_token else self._handler

    def _connect(self) -> socket.socket:
        if os.getpid() != self._pid:  # the node's thread does not exist in a forked process
            raise ConnectionRefusedError("it was created in another process; create a new node after forking")
        with self._connect_lock:
            if self.address not in in_memory.nodes:
                raise ConnectionRefusedError("the node is closed")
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
        """Run `action` in the node's thread. Raise Unavailable if the node is closed, or in a forked process."""
        if os.getpid() != self._pid:
            raise Unavailable("this in-memory node was created in another process; create a new one after forking")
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
        """Stop everything that runs in the event loop, so that the loop can be closed."""
        self._ticker.cancel()
        self._api.close()
        if self._accepting:
            await asyncio.wait(self._accepting)
        self._connections.begin_shutdown()
        self._connections.abort_all()
        await self._connections.wait_closed()
        for handler in (self._handler, self._token_handler):
            await handler.drain()
        self._storage.close()


class _FaultInjectingGateway(Gateway):
    """A gateway that can report the outcome of writes as unknown, and has no status, tokens or backups."""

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
        """For each upcoming write whose outcome is to be reported as unknown, whether it takes effect."""

    def propose(
        self,
        commands: Sequence[Command],
        callback: OnOutcomes,
        idempotency_keys: IdempotencyKeys = None,
        *,
        queued: bool = False,
        by: str = "",
        recheck: Recheck | None = None,
    ) -> None:
        if not self.lost_writes or not any(map(effects.written_keys, commands)):
            super().propose(commands, callback, idempotency_keys, queued=queued, by=by, recheck=recheck)
            return

        def lose(_: object = None) -> None:
            callback([_undecided() for _ in commands])

        if self.lost_writes.popleft():
            super().propose(commands, lose, idempotency_keys, queued=queued, by=by, recheck=recheck)
        else:
            self._loop.call_soon(lose)

    async def status(self) -> NoReturn:
        raise NotFound("an in-memory node does not support status, load, health, token or backup requests")

    async def load(self, _may_read: object = None) -> NoReturn:
        await self.status()

    async def health(self, _token: str) -> NoReturn:
        await self.status()

    def token_admin(self) -> NoReturn:
        raise NotFound("an in-memory node cannot manage tokens over HTTP; use MemoryNode.token")

    async def backup(self, *, is_stale: bool) -> NoReturn:  # noqa: ARG002
        await self.status()


def _undecided() -> Undecided:
    error = Undecided("the test has made the outcome of this write unknown")
    error.code = in_memory.UNDECIDED
    return error
