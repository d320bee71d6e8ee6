"""Tests how `python -m bench neighbours` times and checks requests, and that all stores answer them correctly."""

from __future__ import annotations

import asyncio
import shutil
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import closing

import pytest

from bench.harness import tables
from bench.load.dialects import http_request, redis_command
from bench.perf.neighbours import main
from bench.perf.neighbours.connection import Address, Connection, Exchange
from bench.perf.neighbours.main import OURS, Times
from bench.perf.neighbours.workloads import ROWS
from tests.patient import PatientCluster
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

PIPELINE = Exchange(2 * redis_command("GET", "a"), b"$1\r\n1\r\n$1\r\n1\r\n")
READ = Exchange(http_request("GET", "/key/a"), b"right")


def test_a_stall_counts_for_every_request_that_fell_due_during_it(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ms, durations_ms = 0, iter([250, 2_500, 250])

    async def every_second() -> AsyncIterator[tuple[int, int]]:
        nonlocal now_ms
        for number in range(5):
            now_ms = max(now_ms, 1_000 * number)
            yield number, number * NS_PER_S

    def request() -> None:
        nonlocal now_ms
        now_ms += next(durations_ms)

    monkeypatch.setattr(main, "monotonic_ns", lambda: now_ms * NS_PER_MS)
    assert asyncio.run(main.timed(request, every_second())) == [250, 2_500, 1_500, 500, 250]


@pytest.mark.parametrize(
    ("exchange", "reply", "error"),
    [
        (PIPELINE, b"$1\r\n1\r\n$1\r\n2\r\n", ValueError),
        (PIPELINE, b"-ERR\r\n", ValueError),
        (PIPELINE, b"$1\r\n1\r\n", ConnectionError),
        (READ, b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nwrong", ValueError),
        (READ, b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nright", ConnectionError),
    ],
)
def test_a_wrong_or_incomplete_reply_is_an_error(exchange: Exchange, reply: bytes, error: type[Exception]) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        closing(Connection(Address(server.getsockname()[1]))) as connection,
        server.accept()[0] as accepted,
    ):
        accepted.sendall(reply)
        accepted.shutdown(socket.SHUT_WR)
        with pytest.raises(error):
            connection.check(exchange)


def test_a_row_pools_its_turns() -> None:
    assert main.cells([Times([1] * 198, [8], [10]), Times([6, 90], [8], [30])]) == ["6.0", "8.0", "20.0"]


@pytest.mark.long
@pytest.mark.system
@pytest.mark.skipif(not all(map(shutil.which, ("etcd", "redis-server"))), reason="etcd or Redis is not installed")
def test_every_row_is_measured_beside_another_store(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(main, "LocalCluster", PatientCluster)
    monkeypatch.setattr("os.nice", lambda _: 0)  # A busy machine would starve the neighbour.
    monkeypatch.setattr(sys, "argv", ["neighbours", "--seconds", "0.1", "--turns", "1"])
    assert main.main() == 0
    lines = tables.find(capsys.readouterr().out)[tables.row(main.COLUMNS)].splitlines()
    rows = [[cell.strip() for cell in line.split("|")[1:3]] for line in lines]
    assert [title for title, store in rows if store == OURS] == list(ROWS.values())
    assert all(rows[at + 1][1] in main.PEERS for at, (_, store) in enumerate(rows) if store == OURS)
