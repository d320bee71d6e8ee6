"""The api process's side of the script process: it starts that process, sends it jobs, and replaces runners that
die.
"""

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
from vaultdb.api.resp.replies import OK, CommandError, EncodedReply, Refusal, RefusalReply
from vaultdb.api.resp.txn.buffer import StepChanges
from vaultdb.api.resp.txn.jobs import (
    CHECK,
    EMPTY_JOB,
    OUTCOMES,
    JobDone,
    JobOutcome,
    JobRefused,
    MissingData,
    RunnerExit,
    ScriptJob,
)
from vaultdb.api.resp.txn.permits import PERMITS_MAX
from vaultdb.kv.commands import LargeTxn, decode_ops, decode_txn
from vaultdb.runtime.logs import logger
from vaultdb.wire.codec import packer

START_TIMEOUT_S = 10
_TOO_LONG = (
    f"ERR the script was stopped: it took more than {limits.SCRIPT_CPU_MS} ms of processor time"
    " without calling a command"
)
_CRASHED = "ERR the script was stopped: it needed too much memory, or crashed the script process"
_WAITING_MAX = 10_000
_EXIT_MESSAGE_BYTES_MAX = 32
_WAITING_RUNNERS = 2
_PROGRAM = "vaultdb.api.resp.lua.process"


def _report_failure(error: OSError) -> JobRefused:
    """Log that the script process cannot be started, and return the outcome of the jobs that needed it."""
    reason = f"TRYAGAIN this node cannot start its script process: {error.strerror or error}"
    logger("api.scripts").error("scripts cannot run", reason=reason)
    return JobRefused(reason, is_temporary=True)


class _JobBatch:
    """Collects the outcomes of jobs that were submitted together."""

    def __init__(self, count: int) -> None:
        self.future: asyncio.Future[list[JobOutcome]] = asyncio.get_running_loop().create_future()
        self._outcomes: list[Any] = [None] * count
        self._remaining = count

    def set_outcome(self, index: int, outcome: JobOutcome) -> None:
        self._outcomes[index] = outcome
        self._remaining -= 1
        if not self._remaining and not self.future.done():
            self.future.set_result(self._outcomes)


class ScriptProcess:
    """Executes jobs in the script process. One runner takes batches of jobs. A job that may wait for data has a runner
    to itself, so that it does not delay others, and those with a permit have a pool of their own.
    """

    def __init__(self, node: str) -> None:
        """`node` is the name of this node, for the log."""
        self._fork_server = _ForkServer(node)
        self._runners = [_RunnerSlot(self._fork_server, number) for number in range(1 + _WAITING_RUNNERS + PERMITS_MAX)]
        self._idle: dict[bool, asyncio.LifoQueue[_RunnerSlot]] = {False: asyncio.LifoQueue(), True: asyncio.LifoQueue()}
        """The idle runners for jobs without and with a permit. The one that was used last has the warmest caches."""
        for position, runner in enumerate(self._runners[1:]):
            self._idle[position >= _WAITING_RUNNERS].put_nowait(runner)

    async def start(self) -> None:
        """Start the process, and wait until it is ready for jobs. If that fails, the reason is logged, and the next job
        tries again.
        """
        try:
            await asyncio.wait_for(self._fork_server.start(), START_TIMEOUT_S)
        except TimeoutError:
            _report_failure(TimeoutError(f"it was not ready after {START_TIMEOUT_S} s"))
        except OSError as error:
            _report_failure(error)

    async def execute(self, jobs: Sequence[ScriptJob]) -> list[JobOutcome]:
        """Execute jobs and return their outcomes. A job that exceeded its limits yields JobRefused."""
        return await self._runners[0].execute(jobs)

    async def check(self, source: bytes) -> None:
        """Compile a script without running it. Raises CommandError if it or its flags are invalid."""
        (outcome,) = await self.execute([EMPTY_JOB._replace(requests=[[CHECK, source]])])
        if isinstance(outcome, JobRefused):
            raise outcome.error()
        assert isinstance(outcome, JobDone), "internal error: a script requested keys while being compiled"
        if outcome.replies != [OK]:
            raise CommandError(outcome.replies[0][1:-2].decode(errors="replace"))

    async def execute_alone(self, job: ScriptJob, fetch: Callable[[MissingData], Awaitable[ScriptJob]]) -> JobOutcome:
        """Execute a job that may wait for data. Cancelling this stops the script.

        `fetch` must return a job without requests that carries the missing data. Its exceptions are passed on.
        """
        runner = await self._idle[job.has_permit].get()
        is_reusable = False
        try:
            (outcome,) = await runner.execute([job._replace(may_wait=True)])
            while isinstance(outcome, MissingData) and outcome.is_waiting:
                try:
                    data = await fetch(outcome)
                except Exception:
                    await runner.execute([EMPTY_JOB])  # The script would mistake the next job for its data.
                    is_reusable = True
                    raise
                (outcome,) = await runner.execute([data])
            is_reusable = not isinstance(outcome, JobRefused)
            # A job without replies means that a new runner has taken the data for a job.
            return JobRefused(_CRASHED) if isinstance(outcome, JobDone) and not outcome.replies else outcome
        finally:
            if job.has_permit or not is_reusable:  # A long job may leave much memory behind.
                runner.replace()
            self._idle[job.has_permit].put_nowait(runner)

    def close(self) -> None:
        for runner in self._runners:
            runner.close()
        self._fork_server.close()


class _ForkServer:
    """Starts and controls the fork server, from which the processes that run scripts ("runners") are forked."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._process: subprocess.Popen[bytes] | None = None
        self._control: socket.socket | None = None
        self._has_forked = False
        self._forking = asyncio.Lock()

    async def fork(self, slot: int) -> tuple[RunnerExit, socket.socket]:
        """Fork a new process that runs scripts, in place of the one numbered `slot`. Return how the previous process
        ended, and a socket to the new one. Raises OSError.
        """
        async with self._forking:
            with contextlib.suppress(OSError):  # retry once: the server may have been killed, e.g. for memory
                return await self._fork(slot)
            return await self._fork(slot)

    async def _fork(self, slot: int) -> tuple[RunnerExit, socket.socket]:
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                received = await self._request(slot, [theirs.fileno()])
        except BaseException:
            ours.close()
            raise
        return RunnerExit(*msgpack.unpackb(received)), ours

    async def start(self) -> None:
        """Start the fork server, and wait until it answers. Raises OSError."""
        async with self._forking:
            await self._request(0, [])

    async def _request(self, slot: int, descriptors: list[int]) -> bytes:
        """Return the server's reply. If this fails or is cancelled, the server is stopped. Raises OSError."""
        self._spawn()
        self._has_forked |= bool(descriptors)
        assert self._control is not None, "internal error: the script process was not started"
        try:
            with contextlib.suppress(ConnectionError):
                socket.send_fds(self._control, [bytes([slot])], descriptors)
                if received := await asyncio.get_running_loop().sock_recv(self._control, _EXIT_MESSAGE_BYTES_MAX):
                    return received
            raise ConnectionError("it exited unexpectedly; see the node's log for details")
        except BaseException:
            self.close()
            raise

    def _spawn(self) -> None:
        """Create the server's process, unless it is running. Raises OSError."""
        if self._control is not None:
            return
        control, theirs = socket.socketpair()
        try:
            with theirs:
                self._process = subprocess.Popen(
                    [sys.executable, "-m", _PROGRAM, str(theirs.fileno()), self._node],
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
            if not self._has_forked:
                self._process.kill()  # It may still be importing.
            self._process.wait()  # it kills its runners and exits as soon as its control socket closes
            self._process, self._has_forked = None, False


class _RunnerSlot:
    """One process that runs scripts (a "runner"), and its pending jobs. If a job crashes the process, that job fails,
    and a new process gets the others.
    """

    def __init__(self, fork_server: _ForkServer, number: int) -> None:
        self._fork_server = fork_server
        self._number = number
        self._connection: _RunnerConnection | None = None
        self._pending: deque[tuple[bytes, _JobBatch, int]] = deque()
        """The serialized jobs that have no outcome yet, in execution order. Each comes with the batch in which it was
        submitted, and its index in that batch.
        """
        self._outcomes_received = 0
        """The number of outcomes received from the current runner."""
        self._restarting: asyncio.Task[None] | None = None
        self._is_replaced = False
        """Whether the previous runner has been given up, so that its end concerns no pending job."""

    async def execute(self, jobs: Sequence[ScriptJob]) -> list[JobOutcome]:
        if len(self._pending) + len(jobs) > _WAITING_MAX:
            reason = f"TRYAGAIN the limit of {_WAITING_MAX} waiting scripts has been reached"
            return [JobRefused(reason, is_temporary=True)] * len(jobs)
        batch, packed = _JobBatch(len(jobs)), packer()
        jobs_packed = [packed(job) for job in jobs]
        for index, packed_job in enumerate(jobs_packed):
            if len(packed_job) <= limits.SCRIPT_JOB_BYTES_MAX:
                self._pending.append((packed_job, batch, index))
            else:
                limit = f"{limits.SCRIPT_JOB_BYTES_MAX} bytes"
                batch.set_outcome(
                    index, JobRefused(f"ERR the script and its keys together exceed the limit of {limit}")
                )
                jobs_packed[index] = b""
        if self._connection is not None:
            self._connection.transport.write(b"".join(jobs_packed))
        elif self._restarting is None:
            self._restarting = asyncio.ensure_future(self._restart())
        return await batch.future

    def close(self) -> None:
        if self._restarting is not None:
            self._restarting.cancel()
        if self._connection is not None:
            self._connection.on_end = None
            self._connection.transport.abort()
            self._connection = None

    def replace(self) -> None:
        """Drop the pending jobs, and kill the runner even if it is busy."""
        self._pending.clear()
        self._is_replaced = True
        if self._connection is not None:
            self.close()
            self._on_end()

    async def _restart(self) -> None:
        """Start a new process that runs scripts, and send it all pending jobs. If the process cannot be started, the
        pending jobs fail, and the next job to be submitted triggers another start.
        """
        try:
            runner_exit, ours = await self._fork_server.fork(self._number)
            connect = partial(_RunnerConnection, self._on_outcome, self._on_end)
            _, self._connection = await asyncio.get_running_loop().create_connection(connect, sock=ours)
        except OSError as error:
            self._fail_all(_report_failure(error))
        else:
            if runner_exit.signal and not self._is_replaced:
                self._fail(
                    runner_exit.jobs - self._outcomes_received,
                    _TOO_LONG if runner_exit.signal == signal.SIGPROF else _CRASHED,
                )
            self._outcomes_received, self._is_replaced = 0, False
            self._connection.transport.write(b"".join([packed for packed, *_ in self._pending]))
        self._restarting = None

    def _fail_all(self, refusal: JobRefused) -> None:
        while self._pending:
            _, batch, index = self._pending.popleft()
            batch.set_outcome(index, refusal)

    def _fail(self, position: int, reason: str) -> None:
        """Fail the pending job at `position`, which has crashed its runner."""
        if position < len(self._pending):
            _, batch, index = self._pending[position]
            del self._pending[position]
            batch.set_outcome(index, JobRefused(reason))
        logger("api.scripts").warning("a script was stopped", reason=reason)

    def _on_outcome(self, kind: int, is_large: bool, *fields: Any) -> None:
        _, batch, index = self._pending.popleft()
        self._outcomes_received += 1
        outcome = OUTCOMES[kind](*fields)
        if isinstance(outcome, JobDone):
            replies, command, collection_bytes, used_keys, refusals, records, steps = fields
            command = command and (LargeTxn(*decode_txn(command)) if is_large else decode_txn(command))
            steps = tuple(StepChanges(*map(decode_ops, step)) for step in steps)
            replies = [*map(EncodedReply, replies)]
            outcome = JobDone(replies, command, collection_bytes, tuple(used_keys), (), records, steps)
            for position, name, reason in refusals:  # They travel with the reply, which reaches the right client once.
                reply = outcome.replies[position]
                earlier = reply.refusals if type(reply) is RefusalReply else ()
                outcome.replies[position] = RefusalReply.of(reply, [*earlier, Refusal(name, reason)])
        batch.set_outcome(index, outcome)

    def _on_end(self) -> None:
        self._connection = None
        self._restarting = asyncio.ensure_future(self._restart())


class _RunnerConnection(asyncio.Protocol):
    """The connection to one process that runs scripts. It calls `on_outcome` for each job result that arrives."""

    transport: asyncio.Transport

    def __init__(self, on_outcome: Any, on_end: Any) -> None:
        self._on_outcome = on_outcome
        self.on_end = on_end
        self._unpacker = msgpack.Unpacker(max_buffer_size=limits.SCRIPT_JOB_BYTES_MAX, strict_map_key=False)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._unpacker.feed(data)
        for outcome in self._unpacker:
            self._on_outcome(*outcome)

    def connection_lost(self, _: Exception | None) -> None:
        if self.on_end is not None:
            self.on_end()
