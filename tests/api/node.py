"""The real gateway over in-memory backends, with a layer that records calls, holds them back and injects errors."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, cast

from tests.api.backends import Backends
from vaultdb.api.gateway.backup import Backup
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.gateway import Gateway
from vaultdb.api.load.node_load import NodeLoad
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import Fields, OnOutcomes, OnValues, ReadValues, Recheck, WriteOutcome
from vaultdb.config import ApiSettings
from vaultdb.errors import Conflict, Rejected, VaultError
from vaultdb.kv.commands import Command
from vaultdb.testing.backends import InMemoryLink

SLOW_MS = 3_600_000
_open_nodes: list[LoopNode] = []


def close_nodes() -> None:
    """Close the databases of all nodes that have been created since the last call."""
    while _open_nodes:
        node = _open_nodes.pop()
        node.closed = True
        node.backends.close()


class _RunningLoop:
    """Forwards to the event loop that is running, so that a node can be created before a loop and used in several."""

    def __getattr__(self, name: str) -> Any:
        return getattr(asyncio.get_running_loop(), name)


class _MessageQueue:
    """Holds the messages for the backends until the next iteration of the event loop, or until `drain` is called."""

    def __init__(self) -> None:
        self._calls: deque[Callable[[], None]] = deque()

    def call_soon(self, handler: Callable[[Any], None], message: Any) -> None:
        self._calls.append(partial(handler, message))
        asyncio.get_running_loop().call_soon(self.drain)

    def drain(self) -> None:
        while self._calls:
            self._calls.popleft()()


class LoopNode(Gateway):
    """A gateway in the test's own event loop. `close_nodes` releases its database.

    Each read or write of keys completes within one iteration of the loop. The gateway's own batching depends on real
    time, which would make the order of events depend on the load of the machine.
    """

    def __init__(self) -> None:
        self.backends = backends = Backends()
        self.counters = ApiCounters(NodeLoad(SLOW_MS))
        self._queue = _MessageQueue()
        consensus = InMemoryLink(cast(Any, self._queue), backends.on_consensus_message)
        storage = InMemoryLink(cast(Any, self._queue), backends.on_storage_message)
        super().__init__(
            cast(Any, _RunningLoop()),
            consensus,
            storage,
            ApiSettings(request_timeout_ms=600_000),
            instance_id=1,
            counters=self.counters,
            commands_in_use=lambda: backends.in_use.commands,
        )
        backends.send_from_consensus, backends.send_from_storage = consensus.deliver, storage.deliver
        self.read_cached = self._read_cached
        self.messages: list[tuple[str, int]] = []
        """The kind and size of each read and write."""
        self.authors: list[str] = []
        """The token name that each write was proposed with."""
        self.levels: list[ConsistencyLevel] = []
        """The level of each read."""
        self.refusal: VaultError | None = None
        """If set, the error with which all reads and writes are rejected."""
        self.error_after_write: VaultError | None = None
        """If set, the error that writes return although they are executed."""
        self.before_write: Callable[[], Any] = lambda: None
        self.cache: dict[bytes, bytes] | None = None
        """If set, the values that reads get without storage. Reads that need consensus still have to wait."""
        self.is_paused = False
        """Whether reads and writes are held back until the test calls `release`."""
        self._held: list[Callable[[], None]] = []
        _open_nodes.append(self)

    def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        self.levels.append(level)
        if (error := self.refusal or (self._fault if level.needs_consensus else None)) is not None:
            self._schedule(partial(callback, None, error))
        elif self.cache is not None:
            self._schedule(lambda: callback(self._cached_values(keys), None))
        else:
            self.messages.append(("read", len(keys)))
            self._schedule(partial(self.execute_read, keys, level, callback))

    def execute_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        """Pass a read on to the gateway. A subclass can override this to interfere at that moment."""
        super().submit_read(keys, level, callback)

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
        def on_outcomes(outcomes: list[WriteOutcome]) -> None:
            callback([self.error_after_write or outcome for outcome in outcomes])

        def execute() -> None:
            self.before_write()
            Gateway.propose(self, commands, on_outcomes, idempotency_keys, queued=queued, by=by, recheck=recheck)

        self.authors.append(by)
        self.messages.append(("write", len(commands)))
        error = self.refusal or self._fault
        self._schedule(execute if error is None else partial(callback, [error] * len(commands)))

    def release(self) -> None:
        """Complete the reads and writes that were held back, in order."""
        held, self._held = self._held, []
        for action in held:
            self._complete(action)

    def resume_together(self) -> None:
        """End the pause, and let the writes that were held back form runs."""
        held, self._held, self.is_paused = self._held, [], False
        for action in held:
            action()
        self._complete(lambda: None)

    async def ask_consensus(self, operation: str, argument: Any = None) -> Fields:
        if self._fault is not None:
            raise self._fault
        return await super().ask_consensus(operation, argument)

    # An api process adds the following methods to the gateway, in `LocalNode`.

    async def status(self) -> Fields:
        return {"node": "node0"}

    async def load(self, may_read: Callable[[bytes], bool] = bool) -> Fields:
        return {"node": "node0"} | self.counters.load.report(may_read)

    async def health(self, token: str) -> Fields:
        return {"serves": True, "findings": [], "token": token}

    def token_admin(self) -> NoReturn:
        raise Conflict("no tokens here")

    async def backup(self, *, is_stale: bool) -> Backup:
        if not is_stale:
            await self.revision()
        directory = Path(tempfile.mkdtemp(prefix="vdb"))
        manifest = self.backends.make_checkpoint(directory / "checkpoint")
        return Backup(directory / "checkpoint", manifest, partial(shutil.rmtree, directory))

    @property
    def _fault(self) -> VaultError | None:
        """The failure of the backends, if no message from consensus can carry it."""
        return None if isinstance(self.backends.failure, Rejected) else self.backends.failure

    def _read_cached(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues | None:
        return None if self.cache is None or level.needs_consensus else self._cached_values(keys)

    def _cached_values(self, keys: Sequence[bytes]) -> ReadValues:
        assert self.cache is not None
        found = [(self.cache[key], 1) if key in self.cache else None for key in keys]
        return ReadValues(found, self.backends.revision, self.backends.applied_index)

    def _schedule(self, action: Callable[[], None]) -> None:
        if self.is_paused:
            self._held.append(action)
        else:
            self._loop.call_soon(self._complete, action)

    def _complete(self, action: Callable[[], None]) -> None:
        action()
        self._flush()
        self._queue.drain()
