"""Sends requests at a steady rate, whether or not the replies keep up.

`schedule` is the loop that paces loads in Python. `PacedClients` uses it to send prepared requests on thousands of
connections from one thread, and counts the latency of each from its scheduled time.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import math
import random
import re
from array import array
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Self

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, deadline_after_ms, monotonic_ns, ms_until

ANSWER_TIMEOUT_S = 10.0
_POLL_S = 0.001
_BURST_MAX = 64
"""A load that is behind its schedule lets the event loop run after this many requests."""
DONE, NO_ANSWER, HUNG_UP = "done", "no answer", "hung up"

ReplyClassifier = Callable[[bytes], str | None]
"""Classifies a reply: returns DONE, or the kind of refusal, or None if the reply is still incomplete."""

_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)


async def schedule(
    per_second: float, seconds: float = math.inf, *, jitter: float = 0.0, is_over: Callable[[], bool] = lambda: False
) -> AsyncIterator[tuple[int, int]]:
    """Yield the number and the scheduled time (`monotonic_ns`) of each request, once that time has come.

    A caller that falls behind gets the overdue requests at once, so none is left out. Each request but the first is
    delayed by a random share of the interval, up to `jitter`, which keeps it out of phase with the server's timers.
    """
    begun_ns, number, offset, total = monotonic_ns(), 0, 0.0, round(per_second * seconds, 6)
    while number < total:
        due_ns = begun_ns + int((number + offset) * NS_PER_S / per_second)
        if (wait_ns := due_ns - monotonic_ns()) > 0 or number % _BURST_MAX == _BURST_MAX - 1:
            await asyncio.sleep(wait_ns / NS_PER_S)
        if is_over():
            return
        yield number, due_ns
        number, offset = number + 1, jitter * random.random()


def classify_http(answer: bytes | bytearray) -> str | None:
    """Classify an HTTP response, or return None if it is incomplete.

    200 and 404 (a missing key) are DONE. Any other response is classified by its status, with a remark if it lacks
    Retry-After.
    """
    end = answer.find(b"\r\n\r\n")
    if end < 0:
        return None
    length = _LENGTH.search(answer, 0, end)
    if not answer.endswith(b"\r\n0\r\n\r\n") if length is None else len(answer) < end + 4 + int(length[1]):
        return None
    if answer.startswith((b"200", b"404"), 9):
        return DONE
    is_dated = b"\r\nretry-after: " in answer[: end + 2].lower()
    return f"{answer[9:12].decode()}{'' if is_dated else ' without Retry-After'}"


def classify_redis(answer: bytes) -> str | None:
    """Classify a Redis reply that is one line or one bulk string. Return DONE, or the first word of the error."""
    line, _, rest = answer.partition(b"\r\n")
    if not answer.endswith(b"\r\n") or (
        line.startswith(b"$") and int(line[1:]) >= 0 and len(rest) != int(line[1:]) + 2
    ):
        return None
    return line[1:].split(b" ", 1)[0].decode() if line.startswith(b"-") else DONE


class LoadStats:
    """The outcomes and latencies of the requests that one call of `PacedClients.offer` sent."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.begun_ns = monotonic_ns()
        self.not_started = 0
        """The number of requests that never started because no connection was free."""
        self.slowest_ms = 0.0
        """The longest time from sending a request to its answer."""
        self.late_s = 0.0
        """The time from the scheduled end of the load until the last reply arrived or was given up on."""
        self.ended: list[dict[str, array[float]]] = [{}]
        """The latencies in ms of the requests that ended in each second, by outcome."""

    def add(self, outcome: str, due_ns: int, sent_ns: int) -> None:
        """Record a request that has just ended."""
        now_ns = monotonic_ns()
        while len(self.ended) <= (now_ns - self.begun_ns) // NS_PER_S:
            self.ended.append({})
        self.ended[-1].setdefault(outcome, array("d")).append((now_ns - due_ns) / NS_PER_MS)
        self.slowest_ms = max(self.slowest_ms, (now_ns - sent_ns) / NS_PER_MS)

    def times_ms(self, *outcomes: str) -> list[float]:
        """Return the sorted latencies of requests with these outcomes, or of all requests if none are given."""
        found = (
            times for second in self.ended for outcome, times in second.items() if not outcomes or outcome in outcomes
        )
        return sorted(took for times in found for took in times)

    def counts(self) -> dict[str, int]:
        """Return the number of requests by outcome."""
        found: dict[str, int] = {}
        for second in self.ended:
            for outcome, times in second.items():
                found[outcome] = found.get(outcome, 0) + len(times)
        return found

    @property
    def done_per_second(self) -> float:
        """The successful requests per second during the load. Replies that arrived after its end do not count."""
        return sum(len(second.get(DONE, ())) for second in self.ended[: int(self.seconds)]) / int(self.seconds)


class _PacedConnection(asyncio.Protocol):
    """One client connection. It puts itself into the queue `idle` whenever its request has ended."""

    transport: asyncio.Transport

    def __init__(self, port: int, classify: ReplyClassifier, idle: asyncio.Queue[_PacedConnection]) -> None:
        self._port, self._classify, self._idle = port, classify, idle
        self._received = b""
        self._request: tuple[LoadStats, int, int] | None = None
        """Where the request in flight is recorded, when it was due, and when it was sent."""

    async def connect(self) -> None:
        try:
            self.transport, _ = await asyncio.get_running_loop().create_connection(
                lambda: self, "127.0.0.1", self._port
            )
        finally:  # If the load ends meanwhile, the next one connects again.
            self._idle.put_nowait(self)

    def send(self, request: bytes, stats: LoadStats, due_ns: int) -> None:
        self._request, self._received = (stats, due_ns, monotonic_ns()), b""
        self.transport.write(request)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if (outcome := self._classify(self._received)) is not None:
            self.end(outcome)

    def eof_received(self) -> None:
        self.transport.abort()

    def connection_lost(self, _error: Exception | None) -> None:
        self.end(HUNG_UP)

    def end(self, outcome: str) -> None:
        """Record the outcome of the request in flight, if there is one."""
        if self._request is None:
            return
        (stats, due_ns, sent_ns), self._request = self._request, None
        stats.add(outcome, due_ns, sent_ns)
        # A request may be refused before all of it has been sent.
        if outcome == NO_ANSWER or self.transport.get_write_buffer_size():
            self.transport.abort()
        self._idle.put_nowait(self)


class PacedClients:
    """A pool of connections that send requests on a schedule.

    The connections stay open from one load to the next. The one that has been idle longest gets the next request.
    """

    def __init__(self, ports: Sequence[int], connections: int, classify: ReplyClassifier) -> None:
        """`connections` is the number of connections to each port."""
        self.timeout_s = ANSWER_TIMEOUT_S
        self._runner = asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)
        self._idle: asyncio.Queue[_PacedConnection] = asyncio.Queue()
        self._connections = [_PacedConnection(port, classify, self._idle) for port in [*ports] * connections]
        for connection in self._connections:
            self._runner.run(connection.connect())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections:
            connection.transport.abort()
        self._runner.close()

    def offer(self, requests: Sequence[bytes], per_second: float, seconds: float, late_s: float = 0.0) -> LoadStats:
        """Send `requests` in rotation at this rate for `seconds`, and return the outcomes.

        A request that found no free connection may still start up to `late_s` after those `seconds` are over. Returns
        when all requests are answered, or after waiting `timeout_s` for the answers.
        """
        gc.disable()  # A collection would pause the load.
        try:
            return self._runner.run(self._offer(requests, per_second, seconds, late_s))
        finally:
            gc.enable()

    async def _offer(self, requests: Sequence[bytes], per_second: float, seconds: float, late_s: float) -> LoadStats:
        stats, started = LoadStats(seconds), 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds + late_s):
                async for number, due_ns in schedule(per_second, seconds):
                    while (connection := await self._idle.get()).transport.is_closing():
                        await connection.connect()
                    connection.send(requests[number % len(requests)], stats, due_ns)
                    started += 1
        stats.not_started = max(0, round(per_second * seconds) - started)
        deadline_ns = deadline_after_ms(1_000 * self.timeout_s)
        while self._idle.qsize() < len(self._connections) and ms_until(deadline_ns) > 0:
            await asyncio.sleep(_POLL_S)
        stats.late_s = max(0.0, (monotonic_ns() - stats.begun_ns) / NS_PER_S - seconds)
        for connection in self._connections:
            connection.end(NO_ANSWER)
        return stats
