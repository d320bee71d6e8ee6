"""Producers and workers that use a list, a stream's consumer group and a sorted set as queues, through all nodes.

The workers pause regularly, so each queue alternates between a backlog of several pages and blocked workers. Another
client fills and discards a list in various ways, which must leave no page behind, and one imports a list in parts.
Every second client selects database 3, and the others reach the same keys through database 0.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from typing import Any

from bench.chaos.cluster import MachineAddress
from bench.chaos.record import DONE, ClientRecord
from bench.chaos.transports.base import ATTEMPT_TIMEOUT_S
from bench.chaos.transports.native import NativeOpTransport, NativeSocket
from bench.checkers import queues
from bench.checkers.history import UNMODELLED_PREFIX
from bench.checkers.queues import QueueContents, QueueHistory, QueueOp
from bench.checkers.violations import ConsistencyViolation
from bench.load.dialects import redis_command
from vaultdb.errors import Unavailable, Unknown, VaultError
from vaultdb.kv.encoding.parts import ELEMENTS, Part
from vaultdb.runtime.clock import NS_PER_S, NS_PER_US, monotonic_ns

LIST, TAKEN, STREAM, SORTED_SET, SCRATCH, IMPORTED = (
    UNMODELLED_PREFIX + name for name in ("list", "taken", "stream", "sorted-set", "scratch", "imported")
)
KINDS = ("RPUSH", "BLMOVE", "XADD", "XREADGROUP", "XACK", "ZADD", "BZPOPMIN", "Discard", "VAULT.IMPORT")
"""The names under which reports count these operations."""
_PRODUCERS, _WORKERS = 2, 3
_PUSH_INTERVAL_S = 0.4
_CYCLE_S, _PAUSE_S = 6, 2
_PADDING = " " * 600
_GROUP = "workers"
_PARTS, _PART_ELEMENTS = 3, 5
_Words = Sequence[str | int]
_DISCARDS: Sequence[_Words] = (
    ("DEL", SCRATCH),
    ("LTRIM", SCRATCH, 0, 0),
    ("PEXPIRE", SCRATCH, 1),
    ("SET", SCRATCH, "plain", "PX", 1),
    ("RENAME", SCRATCH, f"{SCRATCH}-renamed"),
)


class RedisTransport(NativeOpTransport):
    """Sends each Redis command once, to a random node."""

    async def call(self, *words: str | int) -> Any:
        """Returns the reply. Raises Unknown, or another VaultError if the command had no effect."""
        if self.database:
            words = tuple(str(word).removeprefix(UNMODELLED_PREFIX) for word in words)

        async def attempt(node: MachineAddress, _: str | None) -> Any:
            try:
                return await self._execute(node, *words)
            except VaultError as error:
                kind = {"UNKNOWN": Unknown, "CLUSTERDOWN": Unavailable}.get(str(error).partition(" ")[0])
                raise (error if kind is None else kind(str(error))) from None

        return await self.send_with_retries(attempt, is_write=False, same_node=False)

    async def pipeline(self, requests: Sequence[_Words]) -> list[Any]:
        """Sends all requests at once. Returns their replies, among which are errors. Raises Unavailable or Unknown."""

        async def attempt(node: MachineAddress, _: str | None) -> list[Any]:
            with contextlib.closing(await NativeSocket.open(node)) as connection:
                connection.writer.write(b"".join(redis_command(*map(str, words)) for words in requests))
                try:
                    async with asyncio.timeout(max(self.timeout_s, 2 * ATTEMPT_TIMEOUT_S)):
                        return [await connection.next() for _ in requests]
                except TimeoutError as error:
                    raise Unknown("the node does not answer") from error

        return list(await self.send_with_retries(attempt, is_write=False, same_node=False))


class CollectionLoad:
    def __init__(self, record: ClientRecord, stopping: asyncio.Event) -> None:
        self._record = record
        self._stopping = stopping
        self._numbers = count()
        self._imports: list[list[str]] = [[]]
        """The possible contents of the imported list: the last acknowledged import, and later ones without a reply."""

    async def run(self, kind: type[RedisTransport], addresses: Sequence[MachineAddress], rng: random.Random) -> None:
        clients = [(self._discard, SCRATCH), (self._import, IMPORTED)]
        for key in (LIST, STREAM, SORTED_SET):
            self._record.queues[key] = QueueHistory()
            clients += [(self._produce, key)] * _PRODUCERS + [(self._work, key)] * _WORKERS

        async def repeat(number: int, step: Any, key: str) -> None:
            transport = kind(addresses, random.Random(rng.random()))
            transport.database = 3 if number % 2 else 0
            while not self._stopping.is_set():
                with contextlib.suppress(VaultError):
                    await step(transport, key)
            await transport.close()

        await asyncio.gather(*(repeat(number, *client) for number, client in enumerate(clients)))

    async def _call(self, transport: RedisTransport, words: _Words, kind: str = "") -> Any:
        kind = kind or str(words[0])
        try:
            reply = await transport.call(*words)
        except VaultError as error:
            self._record.count_error(kind, error)
            if str(error).startswith("NOGROUP"):
                await transport.call("XGROUP", "CREATE", STREAM, _GROUP, 0, "MKSTREAM")
            await asyncio.sleep(_PUSH_INTERVAL_S)
            raise
        self._record.outcomes[kind, DONE] += 1
        return reply

    async def _produce(self, transport: RedisTransport, key: str) -> None:
        await asyncio.sleep(transport.rng.uniform(0, 2 * _PUSH_INTERVAL_S))
        element, invoked_ns = f"job-{next(self._numbers)}", monotonic_ns()
        commands: dict[str, _Words] = {
            LIST: ("RPUSH", key),
            STREAM: ("XADD", key, "*", "job"),
            SORTED_SET: ("ZADD", key, invoked_ns // NS_PER_US),
        }
        try:
            await self._call(transport, (*commands[key], element + _PADDING))
        except Unknown:
            self._record.queues[key].pushes.append(QueueOp(element, invoked_ns))
        else:
            self._record.queues[key].pushes.append(QueueOp(element, invoked_ns, monotonic_ns()))

    async def _work(self, transport: RedisTransport, key: str) -> None:
        await asyncio.sleep(max(0.0, _PAUSE_S - monotonic_ns() / NS_PER_S % _CYCLE_S))
        consumer = f"worker-{transport.rng.randrange(_WORKERS)}"
        commands: dict[str, _Words] = {
            LIST: ("BLMOVE", key, TAKEN, "LEFT", "RIGHT", 1),
            STREAM: ("XREADGROUP", "GROUP", _GROUP, consumer, "COUNT", 1, "BLOCK", 1_000, "STREAMS", key, ">"),
            SORTED_SET: ("BZPOPMIN", key, 1),
        }
        history, invoked_ns = self._record.queues[key], monotonic_ns()
        try:
            reply = await self._call(transport, commands[key])
        except Unknown:
            history.unknown_pops += 1
            return
        if reply is None:
            return
        if key == STREAM:
            ((entry_id, reply),) = reply[key.removeprefix(UNMODELLED_PREFIX if transport.database else "").encode()]
        (element,) = _names([reply if key == LIST else reply[1]])
        history.pops.append(QueueOp(element, invoked_ns, monotonic_ns()))
        if key == STREAM:
            await self._call(transport, ("XACK", key, _GROUP, entry_id))

    async def _discard(self, transport: RedisTransport, key: str) -> None:
        await asyncio.sleep(transport.rng.uniform(0, 10 * _PUSH_INTERVAL_S))
        await transport.call("RPUSH", key, *[_PADDING] * 120)
        await self._call(transport, transport.rng.choice(_DISCARDS), "Discard")

    async def _import(self, transport: RedisTransport, key: str) -> None:
        run = next(self._numbers)
        names = [f"import-{run}-{number}" for number in range(_PARTS * _PART_ELEMENTS)]
        for number in range(_PARTS):
            await asyncio.sleep(transport.rng.uniform(0, 2 * _PUSH_INTERVAL_S))
            if (found := _names(await transport.call("LRANGE", key, 0, -1))) not in self._imports:
                self._record.wrong_imports.append(f"{key}: {found} is not the latest complete import")
            elements = [name + _PADDING for name in names[number * _PART_ELEMENTS :][:_PART_ELEMENTS]]
            part = Part("list", number, number < _PARTS - 1, {ELEMENTS: elements})
            if not part.more:
                self._imports.append(names)
            if await self._call(transport, ("VAULT.IMPORT", run, "REPLACE", key, part.packed().decode())) != [1]:
                return  # The first part of an abandoned import may have arrived late.
        self._imports = [names]


async def read_contents(address: MachineAddress) -> dict[str, QueueContents]:
    """Returns the state of all queues at one instant. Raises VaultError."""
    requests: Sequence[_Words] = (
        ("XGROUP", "CREATE", STREAM, _GROUP, 0, "MKSTREAM"),
        ("MULTI",),
        ("LRANGE", LIST, 0, -1),
        ("LRANGE", TAKEN, 0, -1),
        ("ZRANGE", SORTED_SET, 0, -1),
        ("XRANGE", STREAM, "-", "+"),
        ("XINFO", "GROUPS", STREAM),
        ("XPENDING", STREAM, _GROUP, "-", "+", 1_000_000),
        ("EXEC",),
    )
    with contextlib.closing(await NativeSocket.open(address)) as connection:
        *_, replies = [await connection.execute(*words) for words in requests]
    if isinstance(replies, VaultError):
        raise replies
    listed, taken, members, entries, (group,), pending = replies
    jobs = {entry_id: job for entry_id, (_, job) in entries}
    delivered = [b"0-0", *jobs].index(group[b"last-delivered-id"])
    return {
        LIST: QueueContents(_names(listed), _names(taken)),
        STREAM: QueueContents(_names(jobs.values())[delivered:], _names(jobs[entry[0]] for entry in pending)),
        SORTED_SET: QueueContents(_names(members), None),
    }


def violations(records: Sequence[ClientRecord], contents: Mapping[str, QueueContents]) -> list[ConsistencyViolation]:
    return [ConsistencyViolation(message) for record in records for message in record.wrong_imports] + [
        ConsistencyViolation(f"{key}: {message}")
        for record in records
        for key, history in record.queues.items()
        if key in contents
        for message in queues.check(history, contents[key])
    ]


def _names(elements: Iterable[bytes]) -> list[str]:
    return [element.decode().removesuffix(_PADDING) for element in elements]
