"""The clients of a crowd. They run in a few processes, and check everything that they receive."""

from __future__ import annotations

import asyncio
import gc
import logging
import ssl
from multiprocessing.connection import Connection
from typing import NamedTuple

import uvloop

from bench.load.dialects import redis_command
from vaultdb import AsyncClient
from vaultdb.errors import VaultError
from vaultdb.net.tls import Trust
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

REFERENCE = "reference/"
REFERENCE_KEYS = 1_200
REFERENCE_VALUE = b"x" * 1_000
"""Together, the values fill more than one page, so a mirror of all of them needs a cursor."""
SMALL_REFERENCE = REFERENCE + "00"
"""The prefix of the first hundred keys."""
ROUND_KEY = SMALL_REFERENCE + "round"
PATIENCE_S = 120.0
"""How long the clients may take to receive the last changes."""
_IDLE_LAG_MS = 3
_START_INTERVAL_MS_MAX = 100
"""On average, a process starts a client at least this often, however busy it is."""
_END = b"end of the first commands"


class Endpoints(NamedTuple):
    nodes: list[str]
    redis_ports: list[int]
    cacert: str
    tokens: list[str]
    ttl_s: float = 10.0
    """The TTL of each client's lease."""

    def client(self, number: int) -> AsyncClient[bytes]:
        first = number % len(self.nodes)
        nodes = self.nodes[first:] + self.nodes[:first]
        return AsyncClient(nodes, token=self.tokens[number % len(self.tokens)], cacert=self.cacert)


def own_key(number: int) -> str:
    return f"account/{number}/limit"


def missed_changes(what: str, seen: list[bytes | None], rounds: int) -> list[str]:
    """Return a message unless `seen` is the number of each round, once and in order."""
    is_complete = seen == [b"%d" % number for number in range(1, rounds + 1)]
    return [] if is_complete else [f"{what} received {seen} in {rounds} rounds"]


async def first_redis_commands(
    endpoints: Endpoints, number: int, context: ssl.SSLContext
) -> tuple[asyncio.StreamWriter, list[str]]:
    """Connect as a Redis library and its program do. Return the connection and the error replies."""
    port = endpoints.redis_ports[number % len(endpoints.redis_ports)]
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    commands = [
        ("AUTH", endpoints.tokens[number % len(endpoints.tokens)]),
        ("CLIENT", "SETINFO", "LIB-NAME", "crowd"),
        ("PING",),
        ("INFO", "server"),
        ("DBSIZE",),
        ("SCAN", "0", "MATCH", f"account/{number}/*"),
        ("KEYS", f"account/{number}/*"),
        ("PUBSUB", "NUMSUB", "news"),
        ("SCRIPT", "LOAD", f"return {number % 10}"),
        ("ECHO", _END.decode()),
    ]
    writer.write(b"".join(redis_command(*command) for command in commands))
    lines = (await reader.readuntil(_END)).split(b"\r\n")
    return writer, [line.decode() for line in lines if line.startswith(b"-")]


async def run_client(
    endpoints: Endpoints, number: int, context: ssl.SSLContext, started: asyncio.Event, rounds: asyncio.Future[int]
) -> list[str]:
    """Start, set `started`, and follow the changes until the last of the `rounds`. Return what has gone wrong."""
    faults: list[str] = []
    watched: list[bytes | None] = []
    mirrored: list[bytes | None] = []
    prefix, keys = (SMALL_REFERENCE, 100) if number % 10 else (REFERENCE, REFERENCE_KEYS)
    presence = f"account/{number}/online"
    redis = asyncio.ensure_future(first_redis_commands(endpoints, number, context))
    try:
        async with (
            endpoints.client(number) as client,
            client.lease(endpoints.ttl_s) as lease,
            client.mirror(prefix, on_change=lambda event: mirrored.append(event.changes.get(ROUND_KEY))) as mirror,
            client.watch(key=own_key(number)) as events,
        ):
            await client.put(presence, b"", lease=lease)
            connection, faults = await redis
            started.set()

            async def follow() -> None:
                async for event in events:
                    watched.append(event.changes[own_key(number)])

            following = asyncio.ensure_future(follow())
            count = await rounds
            for _ in range(int(10 * PATIENCE_S)):
                if following.done() or watched[-1:] == mirrored[-1:] == [b"%d" % count]:
                    break
                await asyncio.sleep(0.1)
            if not following.cancel():
                following.result()
            faults += missed_changes("the watch", watched, count) + missed_changes("the mirror", mirrored, count)
            if len(mirror) != keys + 1:
                faults.append(f"the mirror has {len(mirror)} keys")
            if not lease.is_held or await client.get(presence) is None:
                faults.append("the lease was lost")
            connection.transport.abort()
    except (VaultError, OSError, EOFError) as error:
        faults.append(f"{type(error).__name__}: {error}")
    started.set()
    return [f"client {number}: {fault}" for fault in faults]


async def _until_idle(deadline_ns: int) -> None:
    """Wait briefly until this process has CPU time to spare. Real clients do not share an event loop, in which they
    would time out while waiting for each other's TLS handshakes. This never waits for a node.
    """
    while (began_ns := monotonic_ns()) < deadline_ns:
        await asyncio.sleep(0.001)
        if monotonic_ns() - began_ns < _IDLE_LAG_MS * NS_PER_MS:
            return


def run_process(endpoints: Endpoints, numbers: range, pipe: Connection) -> None:
    """Report that the process is ready, and start the clients on a message. Then report that they have started,
    receive the number of rounds, and send the faults.
    """

    async def run() -> None:
        context, events = Trust(endpoints.cacert).context(), {number: asyncio.Event() for number in numbers}
        pipe.send(None)
        pipe.recv()
        rounds = asyncio.get_running_loop().run_in_executor(None, pipe.recv)
        clients, began_ns = [], monotonic_ns()
        for number in numbers:
            clients.append(asyncio.ensure_future(run_client(endpoints, number, context, events[number], rounds)))
            await _until_idle(began_ns + len(clients) * _START_INTERVAL_MS_MAX * NS_PER_MS)
        for started in events.values():
            await started.wait()
        pipe.send(None)
        pipe.send([fault for faults in await asyncio.gather(*clients) for fault in faults])

    logging.disable(logging.ERROR)  # uvloop logs an error for each TLS connection that a client aborts.
    gc.disable()  # A collection would pause hundreds of clients at once.
    uvloop.run(run())
