"""The ZeroMQ link over real sockets: the other side restarts, and edge-triggered polling loses no message."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import uvloop
import zmq

from vaultdb import limits
from vaultdb.api.gateway.ipc.link import DealerLink
from vaultdb.wire import ipc, sockets

TIMEOUT_S = 120


class Harness:
    """A link in an event loop, and the ROUTER socket that it connects to. The test drives both."""

    def __init__(self, directory: str) -> None:
        self.endpoint = f"ipc://{directory}/s"
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.link = DealerLink(asyncio.get_running_loop(), self.context, self.endpoint)
        self.messages: list[bytes] = []
        self.writable = 0
        self.lost = 0
        self.link.start(self.messages.append, self._on_writable, self._on_lost)

    def bind(self) -> zmq.Socket[bytes]:
        return sockets.bind_router(self.context, self.endpoint)

    def _on_writable(self) -> None:
        self.writable += 1

    def _on_lost(self) -> None:
        self.lost += 1

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            while not condition():
                await asyncio.sleep(0.002)

    async def receive(self, router: zmq.Socket[bytes]) -> list[bytes]:
        """Wait until something has arrived, and return it."""
        frames: list[bytes] = []

        def poll() -> bool:
            frames.extend(received(router))
            return bool(frames)

        await self.until(poll)
        return frames


@pytest.fixture
def directory() -> Iterator[str]:
    with tempfile.TemporaryDirectory(prefix="vdb", dir="/tmp") as path:
        assert Path(path).is_dir()
        yield path


def run(test: Callable[[Harness], object], directory: str) -> None:
    async def main() -> None:
        harness = Harness(directory)
        try:
            await test(harness)  # type: ignore[misc]
        finally:
            harness.link.close()
            harness.context.destroy(linger=0)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())


def received(router: zmq.Socket[bytes]) -> list[bytes]:
    return [frames[1] for frames in sockets.drain(router)]


def test_nothing_is_sent_without_a_peer_and_writability_is_signalled(directory: str) -> None:
    """Promise: while the other process is absent, a send fails and the caller keeps the message. The caller is notified
    when it can send.
    """

    async def test(harness: Harness) -> None:
        assert not harness.link.try_send(b"early")
        router = harness.bind()
        await harness.until(lambda: harness.writable > 0)
        assert harness.link.try_send(b"now")
        assert await harness.receive(router) == [b"now"]

    run(test, directory)


def test_a_burst_larger_than_one_loop_iteration_arrives_complete(directory: str) -> None:
    """Promise: no message has to wait for the next edge. Catches: draining up to the limit without checking EVENTS
    again.
    """

    async def test(harness: Harness) -> None:
        router = harness.bind()
        await harness.until(lambda: harness.writable > 0)
        assert harness.link.try_send(b"hello")
        await harness.until(lambda: received(router) == [b"hello"])
        count = 3 * limits.DRAIN_MESSAGES_MAX + 7
        for number in range(count):
            assert sockets.try_send(router, ipc.API, b"%d" % number)
        await harness.until(lambda: len(harness.messages) == count)
        assert harness.messages == [b"%d" % number for number in range(count)]

    run(test, directory)


def test_answers_come_while_sending(directory: str) -> None:
    """Promise: a reply is received even if a send has consumed the edge that signalled it."""

    async def test(harness: Harness) -> None:
        router = harness.bind()
        await harness.until(lambda: harness.writable > 0)
        for round_ in range(500):
            assert harness.link.try_send(b"q")
            assert harness.link.try_send(b"q")
            assert router.poll(int(1000 * TIMEOUT_S)), "the question did not arrive"
            sockets.try_send(router, ipc.API, b"a")
            harness.link.try_send(b"q")
            await harness.until(lambda expected=round_ + 1: len(harness.messages) == expected)  # type: ignore[misc]
            received(router)

    run(test, directory)


def test_a_lost_process_is_noticed_and_its_successor_found(directory: str) -> None:
    """Promise: each disconnection is reported once. Sends fail until the new process is connected, and then arrive.

    Catches: waiting for the monitor socket's first edge without polling it first.
    """

    async def test(harness: Harness) -> None:
        for generation in range(20):
            before = harness.writable
            router = harness.bind()
            await harness.until(lambda seen=before: harness.writable > seen)  # type: ignore[misc]
            await harness.until(lambda: harness.link.try_send(b"x"))
            assert await harness.receive(router) == [b"x"]
            router.close(linger=0)
            await harness.until(lambda expected=generation + 1: harness.lost == expected)  # type: ignore[misc]
            assert not harness.link.try_send(b"into the void")

    run(test, directory)
