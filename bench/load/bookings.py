"""Books fills through the Python client, and prints the counts as JSON. bench/perf/bookings.py runs this file as a
script.

    bookings.py NODES ACCOUNT tasks|threads|transact CALLERS SECONDS

It prints "ready", and starts when its standard input is closed. With 0 seconds, each caller books one fill.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from vaultdb import AsyncClient, Client
from vaultdb.client import JSON, Key
from vaultdb.errors import VaultError

_LIMIT = 10**9
_WARM_UP_CALLS = 30
"""Enough calls for the client to find the leader and its Redis port."""


class Run:
    def __init__(self, seconds: float) -> None:
        print("ready", flush=True)
        sys.stdin.read()
        self._started = time.monotonic()
        self._seconds = seconds
        self._latencies: list[float] = []
        self._errors: list[str] = []

    def fills(self) -> Iterator[str]:
        yield uuid.uuid4().hex
        while time.monotonic() - self._started < self._seconds:
            yield uuid.uuid4().hex

    @contextmanager
    def call(self) -> Iterator[None]:
        started = time.monotonic()
        try:
            yield
        except VaultError as error:
            self._errors.append(repr(error))
        else:
            self._latencies.append(time.monotonic() - started)

    def report(self) -> None:
        counts = {"booked": len(self._latencies), "errors": self._errors, "slowest_s": max(self._latencies, default=0)}
        print(json.dumps(counts | {"seconds": time.monotonic() - self._started}))


def book(client: Any, account: str, fill_id: str) -> Any:
    fill = Key(f"fill/{fill_id}")
    return client.txn(fill.missing, then=[fill.put(1), Key(f"position/{account}").increment(max=_LIMIT)])


def check_and_book(tx: Any, account: str, fill_id: str) -> None:
    position = tx.get(f"position/{account}") or 0
    if position < _LIMIT:
        tx.put(f"fill/{fill_id}", 1)
        tx.put(f"position/{account}", position + 1)


async def in_tasks(nodes: str, account: str, callers: int, seconds: float) -> None:
    async def caller() -> None:
        for fill_id in run.fills():
            with run.call():
                await book(client, account, fill_id)

    async with AsyncClient(nodes, codec=JSON) as client:
        for _ in range(_WARM_UP_CALLS):
            await client.put("warm-up", 0)
        run = Run(seconds)
        await asyncio.gather(*(caller() for _ in range(callers)))
        run.report()


def in_threads(nodes: str, account: str, callers: int, seconds: float, *, is_function: bool) -> None:
    def caller(_: int) -> None:
        for fill_id in run.fills():
            with run.call():
                if is_function:
                    client.transact(check_and_book, account, fill_id)
                else:
                    book(client, account, fill_id)

    with Client(nodes, codec=JSON) as client, ThreadPoolExecutor(callers) as threads:
        for _ in range(_WARM_UP_CALLS):
            client.put("warm-up", 0)
        run = Run(seconds)
        list(threads.map(caller, range(callers)))
        run.report()


def play(nodes: str, account: str, kind: str, callers: str, seconds: str) -> None:
    if kind == "tasks":
        asyncio.run(in_tasks(nodes, account, int(callers), float(seconds)))
    else:
        in_threads(nodes, account, int(callers), float(seconds), is_function=kind == "transact")


if __name__ == "__main__":
    play(*sys.argv[1:])
