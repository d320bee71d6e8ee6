"""Owns the process that scripts run in, on the side of the api process."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, cast

import msgpack

import vaultdb
from vaultdb import limits
from vaultdb.api.resp.replies import OK, Raw, Refusal
from vaultdb.api.scripts.jobs import CHECK, OUTCOMES, Done, Ending, Explored, Job, Outcome, Refused, Wanted
from vaultdb.logs import logger
from vaultdb.versions import FIRST
from vaultdb.wire.codec import packer

_TOO_LONG = f"ERR the script was stopped: it took more than {limits.SCRIPT_CPU_MS} ms of processor time"
_BROKEN = "ERR the script was stopped: it needed too much memory, or made its process fail"
_WAITING_MAX = 10_000
_ENDING_BYTES_MAX = 32
_EMPTY = Job([], {}, 0, None, 2, {}, 0, FIRST.commands)


class _Batch:
    """Jobs that are answered together."""

    def __init__(self, count: int) -> None:
        self.answered: asyncio.Future[list[Outcome]] = asyncio.get_running_loop().create_future()
        self._outcomes: list[Any] = [None] * count
        self._left = count

    def end(self, place: int, outcome: Outcome) -> None:
        self._outcomes[place] = outcome
        self._left -= 1
        if not self._left and not self.answered.done():
            self.answered.set_result(self._outcomes)


class ScriptProcess:
    """Starts with the first job. Jobs that explore have a runner of their own, so that others do not wait with them."""

    def __init__(self, node: str) -> None:
        """`node`: its name, for the log."""
        self._parent = _Parent(node)
        self._jobs, self._explorations = _Slot(self._parent, 0), _Slot(self._parent, 1)
        self._exploring = asyncio.Lock()

    async def carry_out(self, jobs: Sequence[Job]) -> list[Outcome]:
        """Also Refused if a job was stopped."""
        return await self._jobs.carry_out(jobs)

    async def check(self, text: bytes) -> None:
        """Raises Refusal if a script does not compile, or if its flags are invalid."""
        (outcome,) = await self.carry_out([_EMPTY._replace(requests=[[CHECK, text]])])
        if isinstance(outcome, Refused):
            raise Refusal(outcome.reason)
        assert isinstance(outcome, Done), "compiling needs no keys"
        if outcome.answers != [OK]:
            raise Refusal(outcome.answers[0][1:-2].decode(errors="replace"))

    async def explore(self, job: Job, fetch: Callable[[Wanted], Awaitable[Job]]) -> Sequence[bytes] | None:
        """The keys that a job reads, or None if it was stopped. `fetch` returns a job without requests that has what
        is wanted. Raises what `fetch` raises.
        """
        async with self._exploring:
            while True:
                (outcome,) = await self._explorations.carry_out([job._replace(explores=True)])
                if isinstance(outcome, Explored):
                    return outcome.keys
                if not isinstance(outcome, Wanted):
                    await self._abort_exploration()
                    return None
                try:
                    job = await fetch(outcome)
                except Exception:
                    await self._abort_exploration()
                    raise

    async def _abort_exploration(self) -> None:
        """A script that still waits must not take the next job for its answer. An empty answer ends it."""
        await self._explorations.carry_out([_EMPTY])

    def close(self) -> None:
        self._jobs.close()
        self._explorations.close()
        self._parent.close()


class _Parent:
    """The process that forks the runners."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._process: subprocess.Popen[bytes] | None = None
        self._control: socket.socket | None = None
        self._forking = asyncio.Lock()

    async def fork(self, slot: int) -> tuple[Ending, socket.socket]:
        """Replace the runner of a slot. Returns how the last one ended, and the new one's socket. Raises OSError."""
        async with self._forking:
            with contextlib.suppress(OSError):  # somebody has killed the process, perhaps the kernel for want of memory
                return await self._fork(slot)
            return await self._fork(slot)

    async def _fork(self, slot: int) -> tuple[Ending, socket.socket]:
        if self._control is None:
            self._start()
        assert self._control is not None, "the process was started"
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                socket.send_fds(self._control, [bytes([slot])], [theirs.fileno()])
            received = await asyncio.get_running_loop().sock_recv(self._control, _ENDING_BYTES_MAX)
            if not received:
                raise ConnectionError("it ended at once; the log of this node may tell why")
        except BaseException:
            ours.close()
            self.close()
            raise
        return Ending(*msgpack.unpackb(received)), ours

    def _start(self) -> None:
        """Raises OSError."""
        control, theirs = socket.socketpair()
        try:
            with theirs:
                self._process = subprocess.Popen(
                    [sys.executable, "-m", f"{__package__}.process", str(theirs.fileno()), self._node],
                    cwd=Path(vaultdb.__file__).parents[1],
                    stdin=subprocess.DEVNULL,
                    pass_fds=[theirs.fileno()],
                )
        except OSError:
            control.close()
            raise
        control.setblocking(False)
        self._control = control

    def close(self) -> None:
        if self._control is not None:
            self._control.close()
            self._control = None
        if self._process is not None:
            self._process.wait()  # without its control it kills its runners and ends at once
            self._process = None


class _Slot:
    """One runner and its jobs. If a job brings the runner down, that job fails, and a new runner gets the others."""

    def __init__(self, parent: _Parent, number: int) -> None:
        self._parent = parent
        self._number = number
        self._connection: _Connection | None = None
        self._open: deque[tuple[bytes, _Batch, int]] = deque()
        """Jobs without an outcome, in the order in which they are carried out, each with its place in a batch."""
        self._answered = 0
        """By the present runner."""
        self._renewing: asyncio.Task[None] | None = None

    async def carry_out(self, jobs: Sequence[Job]) -> list[Outcome]:
        if len(self._open) + len(jobs) > _WAITING_MAX:
            return [Refused(f"TRYAGAIN {_WAITING_MAX} scripts are waiting already")] * len(jobs)
        batch, packed = _Batch(len(jobs)), packer()
        jobs_packed = [packed(job) for job in jobs]
        for place, one in enumerate(jobs_packed):
            if len(one) <= limits.SCRIPT_JOB_BYTES_MAX:
                self._open.append((one, batch, place))
            else:
                most = f"{limits.SCRIPT_JOB_BYTES_MAX} bytes"
                batch.end(place, Refused(f"ERR the script and its keys have over {most} together"))
                jobs_packed[place] = b""
        if self._connection is not None:
            self._connection.transport.write(b"".join(jobs_packed))
        elif self._renewing is None:
            self._renewing = asyncio.ensure_future(self._renew())
        return await batch.answered

    def close(self) -> None:
        if self._renewing is not None:
            self._renewing.cancel()
        if self._connection is not None:
            self._connection.on_end = None
            self._connection.transport.abort()

    async def _renew(self) -> None:
        """Get a runner, and give it all open jobs. If that is impossible, they fail, and the next job tries again."""
        try:
            ending, ours = await self._parent.fork(self._number)
            connect = partial(_Connection, self._take, self._on_end)
            _, self._connection = await asyncio.get_running_loop().create_connection(connect, sock=ours)
        except OSError as fault:
            self._fail_all(f"TRYAGAIN this node cannot start its process for scripts: {fault.strerror or fault}")
        else:
            if ending.signal:
                self._fail(ending.jobs - self._answered, _TOO_LONG if ending.signal == signal.SIGPROF else _BROKEN)
            self._answered = 0
            self._connection.transport.write(b"".join([packed for packed, *_ in self._open]))
        self._renewing = None

    def _fail_all(self, reason: str) -> None:
        logger("api.scripts").error("scripts cannot run", reason=reason)
        while self._open:
            _, batch, place = self._open.popleft()
            batch.end(place, Refused(reason))

    def _fail(self, position: int, reason: str) -> None:
        """Fail the job that has brought its runner down."""
        if position < len(self._open):
            _, batch, place = self._open[position]
            del self._open[position]
            batch.end(place, Refused(reason))
        logger("api.scripts").warning("a script was stopped", reason=reason)

    def _take(self, kind: int, *fields: Any) -> None:
        _, batch, place = self._open.popleft()
        self._answered += 1
        outcome = OUTCOMES[kind](*fields)
        if isinstance(outcome, Done):
            outcome = Done([*map(Raw, outcome.answers)], outcome.command)
        batch.end(place, outcome)

    def _on_end(self) -> None:
        self._connection = None
        self._renewing = asyncio.ensure_future(self._renew())


class _Connection(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self, take: Any, on_end: Any) -> None:
        self._take = take
        self.on_end = on_end
        self._unpacker = msgpack.Unpacker(max_buffer_size=limits.SCRIPT_JOB_BYTES_MAX, strict_map_key=False)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._unpacker.feed(data)
        for outcome in self._unpacker:
            self._take(*outcome)

    def connection_lost(self, _: Exception | None) -> None:
        if self.on_end is not None:
            self.on_end()
