"""Runs the script process's real executor and sandbox in greenlets instead of processes."""

from __future__ import annotations

import asyncio
import signal
from contextlib import suppress
from types import SimpleNamespace

import pytest
from greenlet import getcurrent, greenlet

from tests.simulation.transactions.loop import Pipe, VirtualLoop
from vaultdb.api.resp.lua import process
from vaultdb.api.resp.lua.executor import JobExecutor
from vaultdb.api.resp.lua.sandbox import LuaSandbox, ScriptAborted
from vaultdb.api.resp.txn.jobs import RunnerExit
from vaultdb.api.resp.txn.scripts import process_client
from vaultdb.runtime.clock import NS_PER_MS

STEP_MS = 60
"""In the simulation, each call of `redis.log` takes this long."""


class Runner(greenlet):
    """A runner, and both ends of its connection: the api's transport, and the runner's socket."""

    protocol: asyncio.Protocol

    def __init__(self, loop: VirtualLoop, spare: list[JobExecutor]) -> None:
        """`spare` has the executors of ended runners, because a new one takes long to create."""
        super().__init__()
        self.cpu_ns = 0
        self._loop, self._spare = loop, spare
        self._pipe = Pipe(loop, 0.2)
        self._received = b""
        self._is_computing = self._is_killed = False

    def run(self) -> None:
        executor = self._spare.pop() if self._spare else JobExecutor()
        channel = process._ApiConnection(self, [0])
        with suppress(ScriptAborted):
            while True:
                channel.send_outcome(executor.execute(channel.next_job(), channel))
        self._spare.append(executor)

    def compute(self) -> None:
        self._is_computing = True
        self._loop.call_later(STEP_MS / 1_000, self._resume)
        self._suspend()
        self._is_computing = False
        self.cpu_ns += STEP_MS * NS_PER_MS

    def write(self, data: bytes) -> None:
        if data:
            self._pipe.send(self._on_jobs, data)

    def abort(self) -> None:
        self._is_killed = True
        if self:
            self._resume()

    def recv(self, _bytes_max: int) -> bytes:
        while not self._received:
            self._suspend()
        received, self._received = self._received, b""
        return received

    def sendall(self, data: bytearray) -> None:
        if data:
            self._pipe.send(self._on_outcomes, bytes(data))

    def _on_jobs(self, data: bytes) -> None:
        self._received += data
        if not self._is_computing:
            self._resume()

    def _on_outcomes(self, data: bytes) -> None:
        if not self._is_killed:
            self.protocol.data_received(data)

    def _resume(self) -> None:
        if not self.dead:
            self.switch()

    def _suspend(self) -> None:
        if not self._is_killed:
            self.parent.switch()
        if self._is_killed:
            raise ScriptAborted


def use_runners(patches: pytest.MonkeyPatch, loop: VirtualLoop) -> list[Runner]:
    """Replace the fork server. Return the list to which it adds each runner, which must be aborted in the end."""
    spare: list[JobExecutor] = []
    runners: list[Runner] = []

    async def fork(_server: object, _slot: int) -> tuple[RunnerExit, Runner]:
        await asyncio.sleep(0.002)
        runners.append(Runner(loop, spare))
        return RunnerExit(0, 0), runners[-1]

    patches.setattr(process_client._ForkServer, "fork", fork)
    patches.setattr(process, "signal", SimpleNamespace(**vars(signal) | {"setitimer": lambda *_: None}))
    patches.setattr(LuaSandbox, "_log", lambda *_: getcurrent().compute())
    return runners
