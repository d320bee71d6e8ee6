"""Watchers of all keys, one for each transport. They resume on other nodes, and record every event that they
receive.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol

from bench.chaos.cluster import MachineAddress
from bench.chaos.transports.base import OpTransport, text_or_none
from bench.chaos.transports.client import AsyncClientTransport
from bench.chaos.transports.native import NativeSocket
from bench.checkers.watches import CHANGE, COMPACTED, COMPACTED_ID, DROPPED, PROGRESS, WatchFrame, WatchSegment
from bench.load.watcher import FailoverWatcher
from vaultdb.errors import Compacted, Unavailable, Unknown, VaultError
from vaultdb.runtime.clock import monotonic_ns

_RECONNECT_CHANCE = 0.002
_IDLE_TIMEOUT_S = 12.0
"""The idle time after which a connection is abandoned. A healthy node sends progress notifications more often than
this.
"""
_POLL_S = 0.5


class RecordingWatcher(Protocol):
    """A watcher that records the events of all its connections."""

    segments: list[WatchSegment]
    position: int | None

    async def run(self, should_stop: Callable[[], bool], pause: Callable[[], Awaitable[None]]) -> None: ...


class HttpRecordingWatcher(FailoverWatcher):
    def __init__(self, transport: OpTransport) -> None:
        nodes, rng = [(address.host, address.http) for address in transport.addresses], transport.rng
        super().__init__(nodes, "prefix=", rng.randrange(9), _RECONNECT_CHANCE, rng, transport.addresses[0].token)


class NativeRecordingWatcher(FailoverWatcher):
    def __init__(self, transport: OpTransport) -> None:
        nodes, rng = [(address.host, address.native) for address in transport.addresses], transport.rng
        super().__init__(nodes, "", rng.randrange(9), _RECONNECT_CHANCE, rng, transport.addresses[0].token)

    async def _frames(self, host: str, port: int) -> AsyncGenerator[WatchFrame]:
        try:
            connection = await NativeSocket.open(MachineAddress(host, 0, port, self._token))
        except Unavailable as error:
            raise ConnectionError(str(error)) from error
        start = () if self.position is None else ("FROM", self.position + 1)
        try:
            reply = await connection.execute("VAULT.WATCH", "w", *start)
            if isinstance(reply, VaultError):
                raise ConnectionError(str(reply))
            while True:
                async with asyncio.timeout(_IDLE_TIMEOUT_S):
                    push = await connection.next()
                yield _frame(push)
        except Unknown as error:
            raise ConnectionError(str(error)) from error
        finally:
            connection.close()


def _frame(push: Sequence[Any]) -> WatchFrame:
    kind, _, *fields = push
    if kind == b"vault.end":
        is_compacted = fields[0] == b"compacted"
        end_kind, event_id = (COMPACTED, COMPACTED_ID) if is_compacted else (DROPPED, None)
        return WatchFrame(end_kind, event_id, fields[2] or 0, at_ns=monotonic_ns())
    revision, previous = fields[:2]
    pairs = iter(fields[3:])
    changes = {key.decode(): text_or_none(value) for key, value in zip(pairs, pairs, strict=True)}
    return WatchFrame(
        CHANGE if kind == b"vault.change" else PROGRESS, revision, revision, previous, changes, monotonic_ns()
    )


class ClientRecordingWatcher:
    """A watcher that uses the Python client. That client reconnects by itself and exposes neither progress
    notifications nor the `previous` revision of an event, so this class fills in `previous`.
    """

    def __init__(self, transport: OpTransport) -> None:
        assert isinstance(transport, AsyncClientTransport)
        self._client = transport.client
        self.position: int | None = 0
        self.segments = [WatchSegment(None, [WatchFrame(PROGRESS, 0)])]

    async def run(self, should_stop: Callable[[], bool], _pause: Callable[[], Awaitable[None]]) -> None:
        while not should_stop():
            try:
                await self._watch(should_stop)
            except Compacted:
                self.segments[-1].frames.append(WatchFrame(COMPACTED, COMPACTED_ID, (self.position or 0) + 2))
                self.position = None
            except VaultError:  # no node has served it within the client's time limit
                self.segments.append(WatchSegment(self.position))

    async def _watch(self, should_stop: Callable[[], bool]) -> None:
        start = None if self.position is None else self.position + 1
        async with self._client.watch(from_revision=start) as changes:
            while not should_stop():
                next_event = asyncio.ensure_future(anext(changes))
                while not (await asyncio.wait({next_event}, timeout=_POLL_S))[0]:
                    if should_stop():
                        changes.close()
                try:
                    event = await next_event
                except StopAsyncIteration:
                    return
                previous = event.revision if self.position is None else self.position
                frame = WatchFrame(CHANGE, event.revision, event.revision, previous, event.changes, monotonic_ns())
                self.segments[-1].frames.append(frame)
                self.position = event.revision


WATCHERS: Mapping[str, Callable[[OpTransport], RecordingWatcher]] = {
    "http": HttpRecordingWatcher,
    "native": NativeRecordingWatcher,
    "client": ClientRecordingWatcher,
    "threads": ClientRecordingWatcher,
}
