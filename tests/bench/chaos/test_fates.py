"""What became of a request is told apart truly: done, refused, unknown. Against a node that says what it is told to."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Sequence

import pytest

from bench.chaos.asking import Direct
from bench.chaos.over_http import Http
from bench.chaos.over_native import Native
from bench.chaos.reads import Read
from bench.chaos.record import DONE, REFUSED, UNKNOWN, Record
from bench.chaos.requests import Hand, Request
from bench.chaos.site import MemberAddress
from bench.chaos.writes import Batch, CompareAndSet, Increment, Put

BROKEN = b""
"""The node closes the connection, and has perhaps done what it was asked."""


def http(status: int, body: str) -> bytes:
    return f"HTTP/1.1 {status} X\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


HTTP = {
    DONE: http(200, '{"revision": 7}'),
    "failed": http(412, '{"code": "precondition_failed", "outcome": "rejected"}'),
    REFUSED: http(503, '{"code": "unavailable", "outcome": "rejected"}'),
    UNKNOWN: http(504, '{"code": "unknown_outcome", "outcome": "unknown"}'),
}
NATIVE = {
    DONE: b":7\r\n",
    "failed": b'-ERR no\t{"code":"precondition_failed","outcome":"rejected"}\r\n',
    REFUSED: b'-CLUSTERDOWN no\t{"code":"unavailable","outcome":"rejected"}\r\n',
    UNKNOWN: b'-UNKNOWN no\t{"code":"unknown_outcome","outcome":"unknown"}\r\n',
}


class Node:
    """Answers one request after the other as its script says."""

    def __init__(self, greets: bool, script: Sequence[bytes]) -> None:
        self._greets = greets
        self._script = iter(script)
        self.asked: list[bytes] = []

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._greets:
            await reader.read(1_000)
            writer.write(b"%0\r\n")
        while asked := await reader.read(1_000):
            self.asked.append(asked)
            reply = next(self._script)
            if reply is BROKEN:
                break
            writer.write(reply)
        writer.close()


WRITE = CompareAndSet("register/1", "new", "old", 3)


def fate_of(
    kind: type[Direct], script: Sequence[bytes], request: Request = WRITE, *, is_careful: bool
) -> tuple[Record, Node]:
    record, node = Record("x"), Node(kind is Native, script)

    async def ask() -> None:
        server = await asyncio.start_server(node, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        way = kind([MemberAddress("127.0.0.1", port, port)], random.Random(1))
        way._is_careful = is_careful
        await record.ask(way, request, Hand(1, random.Random(1)))
        await way.close()
        server.close()

    asyncio.run(ask())
    return record, node


WAYS = pytest.mark.parametrize(("kind", "replies"), [(Http, HTTP), (Native, NATIVE)], ids=["http", "native"])


@WAYS
def test_an_answer_a_refusal_and_doubt_are_told_apart(kind: type[Direct], replies: dict[str, bytes]) -> None:
    record, _ = fate_of(kind, [replies[DONE]], is_careful=False)
    (operation,) = record.operations
    assert (operation.answer, operation.revision, operation.returned_ns is None) == (None, 7, False)
    record, _ = fate_of(kind, [replies["failed"]], is_careful=False)
    assert record.operations[0].answer == "precondition_failed", "which says something of the state"
    record, _ = fate_of(kind, [replies[REFUSED]], is_careful=False)
    assert (record.operations, record.fates["CompareAndSet", REFUSED]) == ([], 1)
    for doubt in (replies[UNKNOWN], BROKEN):
        record, _ = fate_of(kind, [doubt], is_careful=False)
        assert record.operations[0].returned_ns is None
        assert record.fates["CompareAndSet", UNKNOWN] == 1


@WAYS
def test_a_careful_client_sends_again_under_the_same_name(kind: type[Direct], replies: dict[str, bytes]) -> None:
    """Planted bug: a refusal that follows doubt is taken for the end."""
    record, node = fate_of(kind, [BROKEN, replies[UNKNOWN], replies[REFUSED], replies[DONE]], is_careful=True)
    assert record.operations[0].revision == 7
    assert len(node.asked) == 4
    assert len(set(node.asked)) == 1


@pytest.mark.parametrize("kind", [Http, Native])
def test_a_batch_that_is_refused_after_doubt_stays_in_doubt(kind: type[Direct]) -> None:
    """Planted bug: the parts that a later try refuses are taken for refused."""
    parts = '{"status": 503, "code": "unavailable", "outcome": "rejected"}'
    done = '{"status": 200, "revision": 7, "value": 5}'
    found = '{"status": 200, "revision": 1, "value": "x"}'
    part = b'-CLUSTERDOWN no\t{"code":"unavailable","outcome":"rejected"}\r\n'
    script = {
        Http: [BROKEN, *(http(200, f'{{"results": [{one}, {one}, {found}]}}') for one in (parts, done))],
        Native: [BROKEN, b"*4\r\n:0\r\n" + 3 * part, b"*4\r\n:7\r\n:7\r\n:5\r\n*2\r\n$1\r\nx\r\n:1\r\n"],
    }[kind]
    batch = Batch(Put("register/1", "new"), Increment("counter/1", 5), Read("register/2"))
    record, node = fate_of(kind, script, batch, is_careful=True)
    assert len(node.asked) == 3
    assert [operation.answer for operation in record.operations] == [None, 5, "x"]


def test_a_node_that_cannot_be_reached_has_done_nothing() -> None:
    with socket.socket() as held:  # the port is this test's, and nothing listens there
        held.bind(("127.0.0.1", 0))
        port = held.getsockname()[1]
        for kind in (Http, Native):
            record = Record("x")
            way = kind([MemberAddress("127.0.0.1", port, port)], random.Random(1))
            asyncio.run(record.ask(way, Put("register/1", "new"), Hand(1, random.Random(1))))
            assert (record.operations, record.fates["Put", REFUSED]) == ([], 1)
