"""The paced load sends and counts every request, even if the server replies late and in pieces."""

from __future__ import annotations

import asyncio
import socketserver
import threading
from collections.abc import Iterator
from itertools import pairwise

import pytest

from bench.harness.results import percentile
from bench.load import paced
from bench.load.paced import DONE, LoadStats, PacedClients
from tests.processes import PATIENCE_S
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

_REQUEST = b"how are you?"


class _Handler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        received = b""
        while data := self.request.recv(4096):
            received += data
            while received.startswith(_REQUEST):
                received = received[len(_REQUEST) :]
                if self.server.left == 0:  # type: ignore[attr-defined]
                    return
                self.server.left -= 1  # type: ignore[attr-defined]
                for piece in (b"very ", b"well"):
                    self.request.sendall(piece)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[socketserver.ThreadingTCPServer]:
    monkeypatch.setattr(paced, "ANSWER_TIMEOUT_S", PATIENCE_S)
    # Clients reconnect faster than the server accepts, and the kernel retries a dropped connection only after seconds.
    monkeypatch.setattr(socketserver.ThreadingTCPServer, "request_queue_size", 1_000)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), _Handler) as running:
        running.daemon_threads = True
        running.left = 1_000_000  # type: ignore[attr-defined]
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield running
        running.shutdown()


def _offer(server: socketserver.ThreadingTCPServer) -> LoadStats:
    """Send 300 requests in 0.3 s on three connections."""
    with PacedClients([server.server_address[1]], 3, lambda reply: DONE if reply == b"very well" else None) as clients:
        return clients.offer([_REQUEST], 1_000, 0.3, paced.ANSWER_TIMEOUT_S)


def test_the_schedule_is_never_early_and_leaves_nothing_out_after_a_stall() -> None:
    async def follow() -> list[int]:
        due_times = []
        async for number, due_ns in paced.schedule(1_000, 0.1):
            assert monotonic_ns() >= due_ns
            due_times.append(due_ns)
            sleep_ms(30 if number == 0 else 0)
        return due_times

    assert [after - before for before, after in pairwise(asyncio.run(follow()))] == [NS_PER_MS] * 99


def test_every_scheduled_request_is_sent_however_late_the_replies_are(server: socketserver.ThreadingTCPServer) -> None:
    stats = _offer(server)
    assert server.left == 1_000_000 - 300  # type: ignore[attr-defined]
    assert stats.counts() == {DONE: 300}
    assert 0 < percentile(stats.times_ms(), 0.5) <= percentile(stats.times_ms(), 0.99)


def test_a_closed_connection_is_not_counted_as_a_reply(server: socketserver.ThreadingTCPServer) -> None:
    server.left = 10  # type: ignore[attr-defined]
    counts = _offer(server).counts()
    assert counts.keys() == {DONE, paced.HUNG_UP}
    assert counts[DONE] <= 12, "the server's three threads may race for the last reply"


def test_a_request_without_a_free_connection_is_counted(server: socketserver.ThreadingTCPServer) -> None:
    """Every scheduled request is accounted for, whether the server hangs or closes the connection."""
    server.left = 3  # type: ignore[attr-defined]
    with PacedClients([server.server_address[1]], 2, lambda answer: DONE if answer == b"never" else None) as clients:
        clients.timeout_s = 0.1
        tally = clients.offer([_REQUEST], 100, 0.2)
    assert tally.not_started + sum(tally.counts().values()) == 20
    assert tally.counts().keys() <= {paced.NO_ANSWER, paced.HUNG_UP}


@pytest.mark.parametrize(
    ("answer", "verdict"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", DONE),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{", None),
        (b"HTTP/1.1 200 OK\r\nContent-Le", None),
        (b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", DONE),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n", DONE),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n", None),
        (b"HTTP/1.1 429 Too Many Requests\r\nretry-after: 1\r\ncontent-length: 0\r\n\r\n", "429"),
        (b"HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n", "429 without Retry-After"),
    ],
)
def test_http_replies_are_classified(answer: bytes, verdict: str | None) -> None:
    assert paced.classify_http(answer) == verdict


@pytest.mark.parametrize(
    ("answer", "verdict"),
    [
        (b"+OK\r\n", DONE),
        (b"+OK", None),
        (b"$-1\r\n", DONE),
        (b"$4\r\na\r\nb\r\n", DONE),
        (b"$4\r\na\r\n", None),
        (b"-TRYAGAIN later\r\n", "TRYAGAIN"),
    ],
)
def test_redis_replies_are_classified(answer: bytes, verdict: str | None) -> None:
    assert paced.classify_redis(answer) == verdict
