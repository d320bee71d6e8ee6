"""Runs clients in a process of their own. They all reach the cluster the same way, and go on through every fault."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import multiprocessing
import os
import random
import signal
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from bench.chaos.controls import planted
from bench.chaos.locks import ELECTION, LOCK, Turns
from bench.chaos.operations import drawn
from bench.chaos.over_client import Program
from bench.chaos.record import DONE, Record
from bench.chaos.requests import Hand
from bench.chaos.site import MemberAddress
from bench.chaos.watching import WATCHERS
from bench.chaos.ways import WAYS
from vaultdb.errors import VaultError

_THREADS = 64
_CATCH_UP_S = 60.0
"""How long watchers may take to catch up once the cluster is healed."""
_FINISH_S = 30.0
"""How long requests that are under way may take to end."""


class Order(NamedTuple):
    """The work of one client process."""

    way: str
    first: int
    """The number of its first client. No two processes share a number."""
    clients: int
    rate: float
    """Operations that its clients together start per second, as far as the cluster keeps up."""
    seed: int
    addresses: Sequence[MemberAddress]
    is_control: bool = False
    """Whether to plant violations that the checkers must find."""


class Clients:
    """Carries out an Order in a new process, on the same host as the calling thread."""

    def __init__(self, order: Order) -> None:
        self.way = order.way
        spawn = multiprocessing.get_context("spawn")
        self._connection, there = spawn.Pipe()
        self._process = spawn.Process(target=_run, args=(order, there), daemon=True)
        self._process.start()
        there.close()

    def stop(self) -> None:
        """Stops sending requests. Watchers continue."""
        self._connection.send(None)

    def wait(self) -> None:
        """Waits until all requests have ended. Raises EOFError if the process has failed, and TimeoutError if it takes
        too long.
        """
        self._receive(_FINISH_S)

    def record(self, revision: int) -> Record:
        """Returns the record once the watchers have reached this revision, or have run out of time."""
        self._connection.send(revision)
        found: Record = self._receive(_CATCH_UP_S + _FINISH_S)
        return found

    def _receive(self, within_s: float) -> Any:
        if not self._connection.poll(within_s):
            raise TimeoutError(f"clients have not ended within {within_s} s")
        return self._connection.recv()

    def close(self) -> None:
        self._process.kill()
        self._process.join()


def _run(order: Order, connection: Connection) -> None:
    """Runs in the new process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)  # it logs every wait, and here it waits all the time
    asyncio.run(_Work(order, connection).run())


class _Work:
    def __init__(self, order: Order, connection: Connection) -> None:
        self._order = order
        self._connection = connection
        self._generator = random.Random(order.seed)
        self._record = Record(order.way)
        self._is_over = asyncio.Event()
        self._last: int | None = None
        """The revision that watchers must reach."""

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(_THREADS))
        loop.add_reader(self._connection.fileno(), self._hear)
        order = self._order
        watching = asyncio.create_task(self._watch())
        load = [self._ask(number) for number in range(order.first, order.first + order.clients)]
        if issubclass(WAYS[order.way], Program):
            load += [self._take_turns(order.first + order.clients + n, key) for n, key in enumerate((LOCK, ELECTION))]
        await asyncio.gather(*load)
        self._connection.send(None)
        await watching
        self._connection.send(self._record)

    def _hear(self) -> None:
        try:
            told = self._connection.recv()
        except EOFError:  # the parent process has ended
            os._exit(1)
        if self._is_over.is_set():
            self._last = told
        self._is_over.set()

    async def _ask(self, number: int) -> None:
        """Sends the requests of one client, one at a time."""
        order, generator = self._order, random.Random(self._generator.random())
        way = WAYS[order.way](order.addresses, generator)
        if order.is_control:
            way = planted(order.way, way)
        hand = Hand(number, generator)
        pause_s = order.clients / order.rate
        loop = asyncio.get_running_loop()
        next_at = loop.time()
        while not self._is_over.is_set():
            await self._record.ask(way, drawn(hand, order.way), hand)
            next_at = max(next_at + generator.uniform(0, 2 * pause_s), loop.time() - 1)
            await asyncio.sleep(max(0.0, next_at - loop.time()))
        await way.close()

    async def _take_turns(self, number: int, key: str) -> None:
        generator = random.Random(self._generator.random())
        way = WAYS[self._order.way](self._order.addresses, generator)
        assert isinstance(way, Program)
        turns = Turns(way.client, Hand(number, generator))
        while not self._is_over.is_set():
            try:
                await turns.take(key)
            except VaultError as error:
                self._record.failed("Turn", error)
            else:
                self._record.fates["Turn", DONE] += 1
        self._record.operations += turns.operations
        self._record.holdings += turns.holdings

    async def _watch(self) -> None:
        way = WAYS[self._order.way](self._order.addresses, random.Random(self._generator.random()))
        watcher = WATCHERS[self._order.way](way)

        async def give_up() -> None:
            while self._last is None:
                await asyncio.sleep(0.1)
            await asyncio.sleep(_CATCH_UP_S)

        def is_over() -> bool:
            return self._last is not None and (watcher.position or 0) >= self._last

        async def no_pause() -> None:
            pass

        running = asyncio.ensure_future(watcher.run(is_over, no_pause))
        limit = asyncio.create_task(give_up())
        await asyncio.wait({running, limit}, return_when=asyncio.FIRST_COMPLETED)
        limit.cancel()
        if not running.cancel():
            running.result()
        with contextlib.suppress(asyncio.CancelledError):
            await running
        self._record.watchings.append(watcher.watchings)
