"""Positive controls: bugs planted between the clients and the nodes, to prove that a run would detect them."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from bench.chaos.record import ClientRecord
from bench.chaos.transports.base import OpResult, OpTransport, SendableOp
from bench.chaos.workload.collections import RedisTransport
from bench.chaos.workload.historical import ReadThenOp
from bench.chaos.workload.reads import ReadOp
from bench.chaos.workload.scripts import COPIES, PRICE
from bench.chaos.workload.writes import IncrementOp
from bench.checkers.history import DiffResult, KeyHistoryResult, RangeHistoryResult
from bench.checkers.watches import CHANGE

_BUG_CHANCE = 0.2
_COMMIT_DELAY_S = 0.1


class _BuggyTransport(OpTransport):
    def __init__(self, transport: OpTransport) -> None:
        super().__init__(transport.addresses, transport.rng)
        self._transport = transport

    async def close(self) -> None:
        await self._transport.close()


class StaleReads(_BuggyTransport):
    """Serves some linearizable reads from an earlier result, as a cache that is never invalidated would."""

    def __init__(self, transport: OpTransport) -> None:
        super().__init__(transport)
        self._cache: dict[SendableOp, OpResult] = {}

    async def execute(self, request: SendableOp) -> OpResult:
        if not isinstance(request, ReadOp) or request.level.name != "linearizable":
            return await self._transport.execute(request)
        if request not in self._cache or self.rng.random() > _BUG_CHANCE:
            self._cache[request] = await self._transport.execute(request)
        return self._cache[request]


class DoubleIncrements(_BuggyTransport):
    """Sends some increments twice, without an idempotency key that marks the second one as a retry."""

    async def execute(self, request: SendableOp) -> OpResult:
        if isinstance(request, IncrementOp) and self.rng.random() < _BUG_CHANCE:
            await self._transport.execute(request)
        return await self._transport.execute(request)


class WrongHistory(_BuggyTransport):
    """Serves historical reads from an older revision than requested, and drops the first entry of histories and
    diffs, as a lookup that skips a change would.
    """

    async def execute(self, request: SendableOp) -> OpResult:
        if isinstance(request, ReadThenOp):
            result = await self._transport.execute(replace(request, revision=request.revision * 2 // 3))
            return result._replace(revision=request.revision)
        result = await self._transport.execute(request)
        if isinstance(result.output, KeyHistoryResult):
            return result._replace(output=replace(result.output, changes=result.output.changes[1:]))
        if isinstance(result.output, RangeHistoryResult):
            return result._replace(output=replace(result.output, changes=result.output.changes[1:]))
        if isinstance(result.output, DiffResult):
            return result._replace(output=replace(result.output, differences=result.output.differences[1:]))
        return result


class WrongPushes(RedisTransport):
    """Acknowledges some pushes without sending them, sends some twice, and the others to the front of the list.

    It also ends every import with its first part.
    """

    async def call(self, *words: str | int) -> Any:
        words = (*words[:-1], str(words[-1]).replace('"more":true', '"more":false'))
        if words[0] in ("RPUSH", "XADD", "ZADD"):
            if self.rng.random() < _BUG_CHANCE:
                return 1
            if self.rng.random() < _BUG_CHANCE:
                await super().call(*words)
            elif words[0] == "RPUSH":
                words = ("LPUSH", *words[1:])
        return await super().call(*words)


class UncomparedReads(RedisTransport):
    """Executes a script as a node would that omits the comparison of a key that is only read.

    It also leaves out a key of some bookings.
    """

    async def call(self, *words: str | int) -> Any:
        if words[0] != "EVAL":
            return await super().call(*words)
        price = (await super().call("GET", PRICE) or b"").decode()
        await asyncio.sleep(_COMMIT_DELAY_S)
        keys = words[4:][: COPIES - (self.rng.random() < _BUG_CHANCE)]
        return await super().call("MSET", *(word for key in keys for word in (key, price)))


PLANTED_BUGS: Mapping[str, type[_BuggyTransport]] = {
    "http": StaleReads,
    "native": DoubleIncrements,
    "threads": WrongHistory,
}
"""Maps a transport's name to the wrapper that plants a bug in that transport. The transport "client" has no wrapper,
because its bug is planted after the run, by `drop_watch_event`.
"""
_EXPECTED_MESSAGES = {
    "stale reads": "had been seen before it began",
    "increments that are sent twice": "nobody asked for that",
    "a change that a watcher does not receive": "over client: reliable",
    "an earlier state in the place of another": "was right at revision",
    "a history without a change": "the history of",
    "a range's history without a change": "the changes from revision",
    "differences without a key": "the differences between",
}
"""Maps each planted bug to a fragment of the message with which a checker reports it."""
QUEUE_MESSAGES = {
    "a lost element": "elements were lost",
    "an element that is popped twice": "left the queue 2 times",
    "elements out of order": "overtook",
    "half an import": "not the latest complete import",
}
"""The same for the bugs that are planted only if the cluster supports collections."""
SCRIPT_MESSAGES = {
    "a key that is read but not compared": "but the price was already",
    "half a commit": "only a part of the booking",
}
"""The same for scripts, which run in the same clusters."""


def with_planted_bug(name: str, transport: OpTransport) -> OpTransport:
    return PLANTED_BUGS[name](transport) if name in PLANTED_BUGS else transport


def drop_watch_event(record: ClientRecord) -> None:
    """Removes one change from the middle of the events that the watcher received."""
    frames = max((segment.frames for segment in record.segments[0]), key=len)
    changes = [index for index, frame in enumerate(frames) if frame.kind == CHANGE]
    del frames[changes[len(changes) // 2]]


def undetected_bugs(messages: Sequence[str], *, has_collections: bool = False) -> list[str]:
    """Returns the planted bugs that no checker reported."""
    expected = _EXPECTED_MESSAGES | (QUEUE_MESSAGES | SCRIPT_MESSAGES if has_collections else {})
    return [bug for bug, fragment in expected.items() if not any(fragment in message for message in messages)]
