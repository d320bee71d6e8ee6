"""Watches every key, over each way of access. Watchers resume at other nodes and record everything they are told."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol

from bench.chaos.asking import Way, text_or_none
from bench.chaos.over_client import Program
from bench.chaos.over_native import Line
from bench.chaos.site import MemberAddress
from bench.checkers.watches import CHANGE, COMPACTED, COMPACTED_ID, DROPPED, PROGRESS, Frame, Watching
from bench.load.watcher import ResumingWatcher
from vaultdb.errors import Compacted, Unavailable, Unknown, VaultError
from vaultdb.runtime.clock import monotonic_ns

_LEAVE_SHARE = 0.002
_SILENCE_S = 12.0
"""A connection that is silent for so long is given up. Progress marks come more often."""
_LOOK_S = 0.5


class Watches(Protocol):
    """A watcher, with all of its connections."""

    watchings: list[Watching]
    position: int | None

    async def run(self, is_over: Callable[[], bool], pause: Callable[[], Awaitable[None]]) -> None: ...


class HttpWatcher(ResumingWatcher):
    def __init__(self, way: Way) -> None:
        nodes = [(address.host, address.http) for address in way.addresses]
        super().__init__(nodes, "prefix=", way.generator.randrange(9), _LEAVE_SHARE, way.generator)


class NativeWatcher(ResumingWatcher):
    def __init__(self, way: Way) -> None:
        nodes = [(address.host, address.native) for address in way.addresses]
        super().__init__(nodes, "", way.generator.randrange(9), _LEAVE_SHARE, way.generator)

    async def _frames(self, host: str, port: int) -> AsyncGenerator[Frame]:
        try:
            line = await Line.open(MemberAddress(host, 0, port))
        except Unavailable as error:
            raise ConnectionError(str(error)) from error
        begin = () if self.position is None else ("FROM", self.position + 1)
        try:
            begun = await line.ask("VAULT.WATCH", "w", *begin)
            if isinstance(begun, VaultError):
                raise ConnectionError(str(begun))
            while True:
                async with asyncio.timeout(_SILENCE_S):
                    push = await line.next()
                yield _frame(push)
        except Unknown as error:
            raise ConnectionError(str(error)) from error
        finally:
            line.close()


def _frame(push: Sequence[Any]) -> Frame:
    kind, _, *told = push
    if kind == b"vault.end":
        is_compacted = told[0] == b"compacted"
        ends, number = (COMPACTED, COMPACTED_ID) if is_compacted else (DROPPED, None)
        return Frame(ends, number, told[2] or 0, at_ns=monotonic_ns())
    revision, previous = told[:2]
    pairs = iter(told[3:])
    changes = {key.decode(): text_or_none(value) for key, value in zip(pairs, pairs, strict=True)}
    return Frame(CHANGE if kind == b"vault.change" else PROGRESS, revision, revision, previous, changes, monotonic_ns())


class ProgramWatcher:
    """Uses the Python client, which resumes by itself, and does not pass on progress marks and `previous`."""

    def __init__(self, way: Way) -> None:
        assert isinstance(way, Program)
        self._client = way.client
        self.position: int | None = 0
        self.watchings = [Watching(None, [Frame(PROGRESS, 0)])]

    async def run(self, is_over: Callable[[], bool], _pause: Callable[[], Awaitable[None]]) -> None:
        while not is_over():
            try:
                await self._watch(is_over)
            except Compacted:
                self.watchings[-1].frames.append(Frame(COMPACTED, COMPACTED_ID, (self.position or 0) + 2))
                self.position = None
            except VaultError:  # no node has served it within the client's time limit
                self.watchings.append(Watching(self.position))

    async def _watch(self, is_over: Callable[[], bool]) -> None:
        begin = None if self.position is None else self.position + 1
        async with self._client.watch(from_revision=begin) as changes:
            while not is_over():
                coming = asyncio.ensure_future(anext(changes))
                while not (await asyncio.wait({coming}, timeout=_LOOK_S))[0]:
                    if is_over():
                        changes.close()
                try:
                    event = await coming
                except StopAsyncIteration:
                    return
                previous = event.revision if self.position is None else self.position
                frame = Frame(CHANGE, event.revision, event.revision, previous, event.changes, monotonic_ns())
                self.watchings[-1].frames.append(frame)
                self.position = event.revision


WATCHERS: Mapping[str, Callable[[Way], Watches]] = {
    "http": HttpWatcher,
    "native": NativeWatcher,
    "client": ProgramWatcher,
    "threads": ProgramWatcher,
}
