"""Runs a group of clients in a separate process. They all use the same transport, and keep going through every
fault.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import multiprocessing
import os
import random
import signal
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from bench.chaos.cluster import MachineAddress
from bench.chaos.controls import UncomparedReads, WrongPushes, with_planted_bug
from bench.chaos.mirrors import BOUNDS_S, read_mirrors
from bench.chaos.record import DONE, ClientRecord
from bench.chaos.transports.base import DirectTransport, OpTransport
from bench.chaos.transports.client import AsyncClientTransport
from bench.chaos.transports.http import HttpOpTransport
from bench.chaos.transports.native import NativeOpTransport
from bench.chaos.transports.registry import TRANSPORTS
from bench.chaos.transports.sentinel import SentinelTransport
from bench.chaos.watchers import WATCHERS
from bench.chaos.workload import conflated, feed, pipelines, queued
from bench.chaos.workload.base import WorkloadOp, WorkloadState
from bench.chaos.workload.collections import CollectionLoad, RedisTransport
from bench.chaos.workload.expiring import ExpiringCounters
from bench.chaos.workload.hot_keys import HotKeyLoad, HotKeyNode
from bench.chaos.workload.limited import LimitedPutOp
from bench.chaos.workload.locks import ELECTION, LOCK, LockClient
from bench.chaos.workload.mix import next_request
from bench.chaos.workload.scripts import ScriptLoad
from bench.chaos.workload.tapes import ConsumerClient
from bench.chaos.workload.writes import SentinelOp
from vaultdb.errors import VaultError

_THREADS = 64
_LIMITED_CLIENT, _SENTINEL_CLIENT = 50, 51
"""The ids of two special clients, as offsets from the first client id of their process: the client whose token has a
rate limit, and the client that finds its node through Sentinel.
"""
_CONSUMER_CLIENT = 60
"""The id of the client that consumes the tape (a sequence of appended entries), as an offset from the first client id
of its process.
"""
_MIRROR_IDS = 90
"""The first client id for reads of mirrors (client-side copies of a key range), as an offset from the first client id
of the process.
"""
_HOT_KEY_IDS = 80
"""The first id of the clients that read and write hot keys, as an offset from the first client id of their process."""
_FEED_CLIENT = 70
"""The first id of the clients that publish quotes, counted from the first id of their process."""
_QUEUED_CLIENT = 75
"""The id of the client that sends asynchronous writes, counted from the first id of its process."""
_SCRIPT_CLIENT = 76
"""The id under which prices are set and scripts book orders, counted from the first id of their process."""
_CATCH_UP_S = 120.0
"""How long watchers may take to catch up once the cluster is healed."""
_FINISH_S = 120.0
"""How long to wait for a client process to finish its requests in flight. The limit is generous, because after a short
run the process may still be starting.
"""


class ClientProcessSpec(NamedTuple):
    """The configuration of one client process."""

    transport: str
    first_id: int
    """The id of the process's first client. Client ids are unique across processes."""
    clients: int
    rate: float
    """The operations per second that all clients of the process start, if the cluster keeps up."""
    seed: int
    addresses: Sequence[MachineAddress]
    limited_token: str = ""
    """The token for an additional client whose writes exceed the token's rate limit. It is empty if the cluster does
    not use tokens.
    """
    is_control: bool = False
    """Whether to plant violations that the checkers must find."""


class ClientProcess:
    """Runs clients in a new process, on the same host (network namespace) as the calling thread."""

    def __init__(self, spec: ClientProcessSpec) -> None:
        self.transport = spec.transport
        spawn = multiprocessing.get_context("spawn")
        self._connection, child_end = spawn.Pipe()
        self._process = spawn.Process(target=_run, args=(spec, child_end), daemon=True)
        self._process.start()
        child_end.close()

    def stop(self) -> None:
        """Stops sending requests. Watchers continue."""
        self._connection.send(None)

    def wait(self) -> None:
        """Waits until all requests have ended. Raises EOFError if the process has failed, and TimeoutError if it takes
        too long.
        """
        self._receive(_FINISH_S)

    def record(self, revision: int) -> ClientRecord:
        """Returns the history that the process recorded, once its watcher has reached `revision` or has timed out."""
        self._connection.send(revision)
        record: ClientRecord = self._receive(_CATCH_UP_S + _FINISH_S)
        return record

    def _receive(self, timeout_s: float) -> Any:
        if not self._connection.poll(timeout_s):
            raise TimeoutError(f"clients have not ended within {timeout_s} s")
        return self._connection.recv()

    def close(self) -> None:
        self._process.kill()
        self._process.join()


def _run(spec: ClientProcessSpec, connection: Connection) -> None:
    """The entry point of the client process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)  # retries are constant here, and each one is logged
    asyncio.run(_ClientWorker(spec, connection).run())


class _ClientWorker:
    def __init__(self, spec: ClientProcessSpec, connection: Connection) -> None:
        self._spec = spec
        self._connection = connection
        self._generator = random.Random(spec.seed)
        self._record = ClientRecord(spec.transport)
        self._stopping = asyncio.Event()
        self._final_revision: int | None = None
        """The revision that the watcher must reach before it stops, or None until the parent process has sent it."""

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(_THREADS))
        loop.add_reader(self._connection.fileno(), self._on_parent_message)
        spec = self._spec
        watch_task = asyncio.create_task(self._watch())
        kind, mix = TRANSPORTS[spec.transport], functools.partial(next_request, transport=spec.transport)
        load = [self._run_client(number, kind, spec.addresses, mix) for number in range(spec.clients)]
        if spec.limited_token:
            addresses = [address._replace(token=spec.limited_token) for address in spec.addresses]
            load.append(self._run_client(_LIMITED_CLIENT, kind, addresses, LimitedPutOp.generate))
        if kind is HttpOpTransport:
            load.append(self._run_queued_writes(spec.first_id + _QUEUED_CLIENT))
        if kind is NativeOpTransport:
            load.append(self._run_client(_SENTINEL_CLIENT, SentinelTransport, spec.addresses, SentinelOp.generate))
            redis = WrongPushes if spec.is_control else RedisTransport
            load.append(CollectionLoad(self._record, self._stopping).run(redis, spec.addresses, self._generator))
            load.append(self._run_scripts(spec.first_id + _SCRIPT_CLIENT))
        if issubclass(kind, AsyncClientTransport):
            load += [
                self._run_lock_client(spec.first_id + spec.clients + n, key) for n, key in enumerate((LOCK, ELECTION))
            ]
            load.append(self._run_consumer(spec.first_id + _CONSUMER_CLIENT))
            load += [self._read_mirrors(spec.first_id + _MIRROR_IDS + n, bound_s) for n, bound_s in enumerate(BOUNDS_S)]
        if kind is AsyncClientTransport:  # A pool of threads would start the puts in any order.
            load.append(self._run_feed(spec.first_id + _FEED_CLIENT))
            for client_id, delay_s in enumerate(conflated.MAX_DELAYS_S, spec.first_id + _FEED_CLIENT + 1):
                load.append(self._run_conflated_feed(client_id, delay_s))
        if issubclass(kind, DirectTransport):
            load.append(self._run_hot_keys())
        await asyncio.gather(*load)
        self._connection.send(None)
        await watch_task
        self._connection.send(self._record)

    def _on_parent_message(self) -> None:
        try:
            message = self._connection.recv()
        except EOFError:  # the parent process has ended
            os._exit(1)
        if self._stopping.is_set():
            self._final_revision = message
        self._stopping.set()

    async def _run_client(
        self,
        number: int,
        kind: type[OpTransport],
        addresses: Sequence[MachineAddress],
        generate: Callable[[WorkloadState], WorkloadOp],
    ) -> None:
        """Sends the requests of one client, one at a time. The client's id is the first client id of the process plus
        `number`.
        """
        spec, rng = self._spec, random.Random(self._generator.random())
        transport = kind(addresses, rng)
        if spec.is_control:
            transport = with_planted_bug(spec.transport, transport)
        workload = WorkloadState(spec.first_id + number, rng)
        pause_s = spec.clients / spec.rate
        loop = asyncio.get_running_loop()
        next_at = loop.time()
        while not self._stopping.is_set():
            await self._record.invoke(transport, generate(workload), workload)
            next_at = max(next_at + rng.uniform(0, 2 * pause_s), loop.time() - 1)
            await asyncio.sleep(max(0.0, next_at - loop.time()))
        await transport.close()

    async def _run_feed(self, client_id: int) -> None:
        rng = random.Random(self._generator.random())
        transport = TRANSPORTS[self._spec.transport](self._spec.addresses, rng)
        await feed.publish(transport, WorkloadState(client_id, rng), self._record, self._stopping)

    async def _run_queued_writes(self, client_id: int) -> None:
        rng = random.Random(self._generator.random())
        transport = HttpOpTransport(self._spec.addresses, rng)
        nodes = [transport.connection(address) for address in self._spec.addresses]
        await queued.send_bursts(nodes, WorkloadState(client_id, rng), self._record, self._stopping)
        await transport.close()

    async def _run_scripts(self, client_id: int) -> None:
        kind = UncomparedReads if self._spec.is_control else RedisTransport
        workload = WorkloadState(client_id, random.Random(self._generator.random()))
        scripts = ScriptLoad(kind, self._spec.addresses, workload, self._record)
        counters = ExpiringCounters(RedisTransport(self._spec.addresses, workload.rng), workload, self._record)
        transports = [RedisTransport(self._spec.addresses, workload.rng) for _ in range(pipelines.CLIENTS)]
        mixed = [pipelines.send_rounds(one, workload, self._record, self._stopping) for one in transports]
        await asyncio.gather(scripts.run(self._stopping), counters.run(self._stopping), *mixed)

    async def _run_conflated_feed(self, client_id: int, max_delay_s: float | None) -> None:
        rng = random.Random(self._generator.random())
        client = AsyncClientTransport(self._spec.addresses, rng).client
        await conflated.publish(client, max_delay_s, WorkloadState(client_id, rng), self._record, self._stopping)

    async def _run_hot_keys(self) -> None:
        spec, rng = self._spec, random.Random(self._generator.random())
        nodes = [
            HotKeyNode(functools.partial(TRANSPORTS[spec.transport], [address], rng), WorkloadState(client_id, rng))
            for client_id, address in enumerate(spec.addresses, spec.first_id + _HOT_KEY_IDS)
        ]
        await HotKeyLoad(nodes, self._record, self._stopping).run()

    async def _run_lock_client(self, client_id: int, key: str) -> None:
        rng = random.Random(self._generator.random())
        transport = TRANSPORTS[self._spec.transport](self._spec.addresses, rng)
        assert isinstance(transport, AsyncClientTransport)
        lock_client = LockClient(transport.client, WorkloadState(client_id, rng))
        while not self._stopping.is_set():
            try:
                await lock_client.hold(key)
            except VaultError as error:
                self._record.count_error("Turn", error)
            else:
                self._record.outcomes["Turn", DONE] += 1
        self._record.operations += lock_client.operations
        self._record.lock_holds += lock_client.lock_holds

    async def _read_mirrors(self, client_id: int, bound_s: float) -> None:
        transport = TRANSPORTS[self._spec.transport](self._spec.addresses, random.Random(self._generator.random()))
        assert isinstance(transport, AsyncClientTransport)
        await read_mirrors(transport.client, bound_s, client_id, self._record, self._stopping.is_set)

    async def _run_consumer(self, client_id: int) -> None:
        rng = random.Random(self._generator.random())
        transport = TRANSPORTS[self._spec.transport](self._spec.addresses, rng)
        assert isinstance(transport, AsyncClientTransport)
        await ConsumerClient(transport.client, WorkloadState(client_id, rng), self._record).run(self._stopping)

    async def _watch(self) -> None:
        transport = TRANSPORTS[self._spec.transport](self._spec.addresses, random.Random(self._generator.random()))
        watcher = WATCHERS[self._spec.transport](transport)

        async def catch_up_timeout() -> None:
            while self._final_revision is None:
                await asyncio.sleep(0.1)
            await asyncio.sleep(_CATCH_UP_S)

        def should_stop() -> bool:
            return self._final_revision is not None and (watcher.position or 0) >= self._final_revision

        async def no_pause() -> None:
            pass

        running = asyncio.ensure_future(watcher.run(should_stop, no_pause))
        timeout = asyncio.create_task(catch_up_timeout())
        await asyncio.wait({running, timeout}, return_when=asyncio.FIRST_COMPLETED)
        timeout.cancel()
        if not running.cancel():
            running.result()
        with contextlib.suppress(asyncio.CancelledError):
            await running
        self._record.segments.append(watcher.segments)
