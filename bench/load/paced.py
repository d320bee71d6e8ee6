"""Sends requests at a steady rate, whether or not the answers keep up. Each has its scheduled time, and its latency
counts from then.

The clients share one thread, and their requests are prepared in advance. At 20,000 requests per second they take about
40 % of a core away from the servers on the same machine.
"""

from __future__ import annotations

import gc
import re
import select
import socket
from array import array
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import cycle
from typing import Self

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, deadline_after_ms, monotonic_ns, ms_until

ANSWER_TIMEOUT_S = 10.0
_READ_BYTES = 65_536
_EVENTS_MAX = 1_024
DONE, NO_ANSWER, HUNG_UP = "done", "no answer", "hung up"

ReplyClassifier = Callable[[bytes], str | None]
"""Classifies a reply: returns DONE, or the kind of refusal, or None if the reply is still incomplete."""

_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)", re.IGNORECASE)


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
        self.not_started = 0
        """The number of requests that never started because no connection was free."""
        self.slowest_ms = 0.0
        """The longest time from sending a request to its answer."""
        self.late_s = 0.0
        """The time from the scheduled end of the load until the last reply arrived or was given up on."""
        self.ended: list[dict[str, array[float]]] = [{}]
        """The latencies in ms of the requests that ended in each second, by outcome."""

    def add(self, outcome: str, took_ms: float, second: int) -> None:
        while len(self.ended) <= second:
            self.ended.append({})
        self.ended[second].setdefault(outcome, array("d")).append(took_ms)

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


class _PacedConnection:
    """One client connection, with the state of its request in flight."""

    __slots__ = ("due_ns", "port", "received", "sent_ns", "socket", "unsent")

    def __init__(self, port: int) -> None:
        self.port = port
        self.due_ns = 0.0
        """The scheduled start of the request in flight, or 0 if the connection is idle."""
        self.sent_ns = 0
        self.received = b""
        self.unsent = memoryview(b"")
        self.socket = socket.create_connection(("127.0.0.1", port), ANSWER_TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def receive(self) -> bytes:
        data = self.socket.recv(_READ_BYTES)
        if not data:
            raise ConnectionError("the server has closed the connection")
        return data


class PacedClients:
    """A pool of connections that send requests on a schedule.

    The connections stay open from one load to the next. The one that has been idle longest gets the next request.
    """

    def __init__(self, ports: Sequence[int], connections: int, classify: ReplyClassifier) -> None:
        """`connections` is the number of connections to each port."""
        self.timeout_s = ANSWER_TIMEOUT_S
        self._classify = classify
        self._epoll = select.epoll()
        self._clients: dict[int, _PacedConnection] = {}
        self._idle: deque[_PacedConnection] = deque()
        for _ in range(connections):
            for port in ports:
                self._open(port)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._clients.values():
            client.socket.close()
        self._epoll.close()

    def offer(self, requests: Sequence[bytes], per_second: float, seconds: float, late_s: float = 0.0) -> LoadStats:
        """Send `requests` in rotation at this rate for `seconds`, and return the outcomes.

        A request that found no free connection may still start up to `late_s` after those `seconds` are over. Returns
        when all requests are answered, or after waiting `timeout_s` for the answers.
        """
        gc.disable()  # collection would only cause pauses: nothing here has cycles
        try:
            return self._offer(cycle(requests), NS_PER_S / per_second, seconds, late_s)
        finally:
            gc.enable()

    def _offer(self, requests: Iterator[bytes], step_ns: float, seconds: float, late_s: float) -> LoadStats:
        stats = LoadStats(seconds)
        idle, clients = self._idle, self._clients
        begun_ns = monotonic_ns()
        end_ns = begun_ns + seconds * NS_PER_S
        due_ns: float = begun_ns
        while due_ns < end_ns and (now_ns := monotonic_ns()) < end_ns + late_s * NS_PER_S:
            while due_ns <= now_ns and due_ns < end_ns and idle:
                client = idle.popleft()
                client.due_ns, client.sent_ns = due_ns, now_ns
                due_ns += step_ns
                request = next(requests)
                sent = client.socket.send(request)
                if sent < len(request):
                    client.unsent = memoryview(request)[sent:]
                    self._epoll.modify(client.socket, select.EPOLLIN | select.EPOLLOUT)
            self._read_replies(stats, begun_ns, (due_ns if idle else end_ns + late_s * NS_PER_S) - monotonic_ns())
        stats.not_started = max(0, int((end_ns - due_ns) / step_ns))
        deadline_ns = deadline_after_ms(1_000 * self.timeout_s)
        while len(idle) < len(clients) and (left_ms := ms_until(deadline_ns)) > 0:
            self._read_replies(stats, begun_ns, left_ms * NS_PER_MS)
        stats.late_s = (monotonic_ns() - end_ns) / NS_PER_S
        for client in [client for client in clients.values() if client.due_ns]:
            self._end(client, NO_ANSWER, stats, begun_ns)
            self._replace(client)
        return stats

    def _read_replies(self, stats: LoadStats, begun_ns: int, rest_ns: float) -> None:
        """Wait up to `rest_ns` for replies, and read those that have arrived.

        The wait uses select, because epoll's timeout has a resolution of whole milliseconds.
        """
        if rest_ns > 0:
            select.select((self._epoll,), (), (), rest_ns / NS_PER_S)
        for descriptor, events in self._epoll.poll(0, _EVENTS_MAX):
            client = self._clients[descriptor]
            try:
                if events == select.EPOLLOUT:
                    self._send_rest(client)
                    continue
                data = client.receive()
            except OSError:
                if client.due_ns:
                    self._end(client, HUNG_UP, stats, begun_ns)
                self._replace(client)
                continue
            if client.received:
                data = client.received = client.received + data
            outcome = self._classify(data)
            if outcome is None:
                client.received = data
            else:
                self._end(client, outcome, stats, begun_ns)
                if client.unsent:  # the request was refused before all of it had arrived
                    self._replace(client)
                else:
                    self._idle.append(client)

    def _send_rest(self, client: _PacedConnection) -> None:
        """Send the rest of a large request."""
        client.unsent = client.unsent[client.socket.send(client.unsent) :]
        if not client.unsent:
            self._epoll.modify(client.socket, select.EPOLLIN)

    def _end(self, client: _PacedConnection, outcome: str, stats: LoadStats, begun_ns: int) -> None:
        now_ns = monotonic_ns()
        stats.add(outcome, (now_ns - client.due_ns) / NS_PER_MS, (now_ns - begun_ns) // NS_PER_S)
        stats.slowest_ms = max(stats.slowest_ms, (now_ns - client.sent_ns) / NS_PER_MS)
        client.due_ns = 0.0
        client.received = b""

    def _open(self, port: int) -> None:
        client = _PacedConnection(port)
        client.socket.setblocking(False)
        self._epoll.register(client.socket, select.EPOLLIN)
        self._clients[client.socket.fileno()] = client
        self._idle.append(client)

    def _replace(self, client: _PacedConnection) -> None:
        """Replace a connection that was closed by the node, or gets no answer."""
        del self._clients[client.socket.fileno()]
        if client in self._idle:
            self._idle.remove(client)
        client.socket.close()
        self._open(client.port)
