"""The interface between the client's logic and its I/O.

The logic is written as generators (`Steps`). They yield a step, such as "send this request" or "sleep", and receive its
result, or have a VaultError thrown into them. `run` executes the steps with blocking I/O and `run_async` with asyncio,
so both clients share one implementation, and tests can run it without I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol, TypeVar

from vaultdb.client._core.requests import NodeReply, RawEvent, Request, WriteId
from vaultdb.client._core.sending.nodes import NodePort
from vaultdb.errors import Unknown, VaultError
from vaultdb.runtime.interrupts import raise_if_foreign


class EventStream(Protocol):
    """The event stream of a watch on one node."""

    @property
    def received_bytes(self) -> int:
        """A count that grows whenever data arrives, even if it is only a part of an event."""

    def close(self) -> None:
        """Close the stream. Only the thread or task that reads it may call this."""

    def abort(self) -> None:
        """Interrupt the stream from any thread. The reader then gets Unavailable."""


class Transport(Protocol):
    """Performs the I/O operations that the client's logic yields. BlockingConnectionPool implements it, and
    AsyncConnectionPool has the same methods as coroutines.

    All errors are from vaultdb.errors. An error is retryable unless its `retry_after_s` is None. Unavailable means that
    the request was not executed, and Unknown that it may have been.
    """

    def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        """Send a request and return the reply. Raises VaultError, or NotConnected if `port` is a Redis protocol port
        that has no free connection.
        """

    def sleep(self, seconds: float) -> None: ...

    def receive(self, stream: Any, timeout_s: float) -> Sequence[RawEvent]:
        """Return the events that have arrived, or none after the timeout. Raises Compacted if the next events are no
        longer kept, and Unavailable if the stream has ended.
        """

    def spawn(self, steps: Steps[None]) -> None:
        """Start to execute the I/O operations that the generator `steps` yields, in the background and on separate
        connections. There is no guarantee that the generator runs to its end.
        """

    def close(self) -> None:
        """Close the idle connections. Later calls open new ones."""


class SendStep(NamedTuple):
    port: NodePort
    request: Request
    write_id: WriteId | None
    timeout_s: float

    def execute(self, transport: Any) -> Any:
        return transport.send(*self)


class SleepStep(NamedTuple):
    seconds: float

    def execute(self, transport: Any) -> Any:
        return transport.sleep(*self)


class WaitStep(NamedTuple):
    """An I/O operation that waits for other calls of the same client, such as earlier writes to the same key or the
    sender of a shared batch. The function `wait` blocks in Client, and returns an awaitable in AsyncClient.
    """

    wait: Callable[[float], Any]
    timeout_s: float

    def execute(self, _transport: Any) -> Any:
        return self.wait(self.timeout_s)


class ReceiveStep(NamedTuple):
    stream: EventStream
    timeout_s: float

    def execute(self, transport: Any) -> Any:
        return transport.receive(*self)


class SpawnStep(NamedTuple):
    steps: Generator[Any, Any, None]

    def execute(self, transport: Any) -> Any:
        return transport.spawn(self.steps)


class AwaitStep(NamedTuple):
    """Awaits the coroutine of a program's callback. The result is the exception that it raised, or None."""

    coroutine: Coroutine[Any, Any, object]

    async def execute(self, _transport: Any) -> BaseException | None:
        import asyncio  # Programs with a blocking client do not load it.

        try:
            await self.coroutine
        except (Exception, asyncio.CancelledError) as error:
            raise_if_foreign(error)
            task = asyncio.current_task()
            if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
                raise
            return error
        return None


Step = SendStep | SleepStep | WaitStep | ReceiveStep | SpawnStep | AwaitStep
T = TypeVar("T")
Steps = Generator[Step, Any, T]


def resumable(step: SleepStep | SpawnStep) -> Steps[None]:
    """Execute a step that sends nothing. If it is interrupted, and another thread calls `resume`, it counts as done."""
    with suppress(Unknown):
        yield step


def run(steps: Steps[T], transport: Transport) -> T:
    """Execute each I/O operation that the generator yields, blocking, and return the generator's result. The generator
    is closed afterwards, even after an interrupt.
    """
    try:
        return resume(steps, transport)
    finally:
        steps.close()


def resume(steps: Steps[T], transport: Transport, interruption: VaultError | None = None) -> T:
    """Execute each I/O operation that the generator yields, and return its result. Unlike `run`, this leaves the
    generator open after an interrupt.

    Another thread can then continue it by calling this with `interruption`, an error that is thrown into the generator.
    """
    try:
        step = next(steps) if interruption is None else steps.throw(interruption)
        while True:
            try:
                received = step.execute(transport)
            except VaultError as error:
                raise_if_foreign(error)
                step = steps.throw(error)
            else:
                step = steps.send(received)
    except StopIteration as end:
        result: T = end.value
        return result


async def run_async(steps: Steps[T], transport: Any) -> T:
    """Await each I/O operation that the generator yields, and return the generator's result."""
    try:
        step = next(steps)
        while True:
            try:
                received = await step.execute(transport)
            except VaultError as error:
                raise_if_foreign(error)
                step = steps.throw(error)
            else:
                step = steps.send(received)
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        steps.close()
