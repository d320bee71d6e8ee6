"""The steps that the core of the client leaves to others: ask a node, wait, take the events of a watch.

The core consists of generators, called *steps*, which yield these and receive the results; a VaultError is thrown into
them. So one core serves threads and event loops, and tests without either. `run` and `run_async` carry steps out.
"""

from __future__ import annotations

from collections.abc import Coroutine, Generator, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from vaultdb.client._core.nodes import NodePort
from vaultdb.client._core.requests import NodeReply, RawEvent, Request, WriteId
from vaultdb.errors import VaultError


class EventStream(Protocol):
    """A watch of one node."""

    def close(self) -> None:
        """Must be called by the thread or task that reads the stream."""

    def abort(self) -> None:
        """May be called from another thread. The reader then gets Unavailable."""


class Transport(Protocol):
    """Communicates with nodes. One implementation is in client/_transport/blocking_connections.py, and tests have
    others. That of event loops, in client/_transport/async_connections.py, has the same methods, to be awaited.

    Errors are those of vaultdb.errors. `retry_after_s` of an error says that another try may end otherwise; it is None
    where the answer is final. Unavailable: nothing was done. Unknown: it may have been.
    """

    def ask(self, port: NodePort, request: Request, name: WriteId | None, timeout_s: float) -> NodeReply:
        """The node's answer. Raises VaultError, or NotConnected where a native port has no free connection."""

    def pause(self, seconds: float) -> None: ...

    def take(self, stream: Any, timeout_s: float) -> Sequence[RawEvent]:
        """The events that have come, or none if none came in time. Raises Compacted if the next events are no longer
        kept, and Unavailable if the stream has ended.
        """

    def close(self) -> None:
        """Close the idle connections. Later calls open new ones."""


class SendStep(NamedTuple):
    port: NodePort
    request: Request
    name: WriteId | None
    timeout_s: float

    def execute(self, transport: Any) -> Any:
        return transport.ask(*self)


class SleepStep(NamedTuple):
    seconds: float

    def execute(self, transport: Any) -> Any:
        return transport.pause(*self)


class ReceiveStep(NamedTuple):
    stream: EventStream
    timeout_s: float

    def execute(self, transport: Any) -> Any:
        return transport.take(*self)


class AwaitStep(NamedTuple):
    """Awaits the coroutine of a program's callback. The result is the exception that it raised, or None."""

    coroutine: Coroutine[Any, Any, object]

    async def execute(self, _transport: Any) -> BaseException | None:
        import asyncio  # Programs with a blocking client do not load it.

        try:
            await self.coroutine
        except (Exception, asyncio.CancelledError) as error:
            task = asyncio.current_task()
            if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
                raise
            return error
        return None


Step = SendStep | SleepStep | ReceiveStep | AwaitStep
T = TypeVar("T")
Steps = Generator[Step, Any, T]


def run(steps: Steps[T], transport: Transport) -> T:
    """The result of the steps. An interruption closes them."""
    try:
        return resume(steps, transport)
    finally:
        steps.close()


def resume(steps: Steps[T], transport: Transport, interruption: VaultError | None = None) -> T:
    """Like `run`, but after an interruption another thread may call this again, and tell the steps about it."""
    try:
        step = next(steps) if interruption is None else steps.throw(interruption)
        while True:
            try:
                received = step.execute(transport)
            except VaultError as error:
                step = steps.throw(error)
            else:
                step = steps.send(received)
    except StopIteration as end:
        result: T = end.value
        return result


async def run_async(steps: Steps[T], transport: Any) -> T:
    """Like `run`, in an event loop."""
    try:
        step = next(steps)
        while True:
            try:
                received = await step.execute(transport)
            except VaultError as error:
                step = steps.throw(error)
            else:
                step = steps.send(received)
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        steps.close()
