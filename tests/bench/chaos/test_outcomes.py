"""Requests are correctly classified as done, refused or unknown. The node is a fake with scripted replies."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Sequence

import pytest

from bench.chaos.cluster import MachineAddress
from bench.chaos.record import DONE, REFUSED, UNKNOWN, ClientRecord
from bench.chaos.transports.base import DirectTransport
from bench.chaos.transports.http import HttpOpTransport
from bench.chaos.transports.native import NativeOpTransport
from bench.chaos.transports.sentinel import SentinelTransport
from bench.chaos.workload.base import WorkloadOp, WorkloadState
from bench.chaos.workload.reads import ReadOp
from bench.chaos.workload.writes import BatchOp, CompareAndSetOp, IncrementOp, PutOp

DISCONNECT = b""
"""The script entry for closing the connection without a reply. The request may have been executed."""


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


class ScriptedReplyNode:
    """A fake node that sends the next reply of its script for each request."""

    def __init__(self, answers_hello: bool, script: Sequence[bytes]) -> None:
        self._answers_hello = answers_hello
        self._script = iter(script)
        self.received: list[bytes] = []

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._answers_hello:
            await reader.read(1_000)
            writer.write(b"%0\r\n")
        while received := await reader.read(1_000):
            self.received.append(received)
            reply = next(self._script)
            if reply is DISCONNECT:
                break
            writer.write(reply)
        writer.close()


WRITE = CompareAndSetOp("register/1", "new", "old", 3)


def record_request(
    kind: type[DirectTransport], script: Sequence[bytes], request: WorkloadOp = WRITE, *, retries_writes: bool
) -> tuple[ClientRecord, ScriptedReplyNode]:
    record, node = ClientRecord("x"), ScriptedReplyNode(issubclass(kind, NativeOpTransport), script)

    async def run() -> None:
        server = await asyncio.start_server(node, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        transport = kind([MachineAddress("127.0.0.1", port, port)], random.Random(1))
        transport._retries_writes = retries_writes
        await record.invoke(transport, request, WorkloadState(1, random.Random(1)))
        await transport.close()
        server.close()

    asyncio.run(run())
    return record, node


TRANSPORTS = pytest.mark.parametrize(
    ("kind", "replies"), [(HttpOpTransport, HTTP), (NativeOpTransport, NATIVE)], ids=["http", "native"]
)


@TRANSPORTS
def test_done_refused_and_unknown_are_distinguished(kind: type[DirectTransport], replies: dict[str, bytes]) -> None:
    record, _ = record_request(kind, [replies[DONE]], retries_writes=False)
    (operation,) = record.operations
    assert (operation.output, operation.revision, operation.returned_ns is None) == (None, 7, False)
    record, _ = record_request(kind, [replies["failed"]], retries_writes=False)
    assert record.operations[0].output == "precondition_failed", "which says something of the state"
    record, _ = record_request(kind, [replies[REFUSED]], retries_writes=False)
    assert (record.operations, record.outcomes["CompareAndSet", REFUSED]) == ([], 1)
    for unknown in (replies[UNKNOWN], DISCONNECT):
        record, _ = record_request(kind, [unknown], retries_writes=False)
        assert record.operations[0].returned_ns is None
        assert record.outcomes["CompareAndSet", UNKNOWN] == 1


@TRANSPORTS
def test_a_retry_uses_the_same_idempotency_key(kind: type[DirectTransport], replies: dict[str, bytes]) -> None:
    """Planted bug: a refusal that follows an unknown outcome is treated as final."""
    record, node = record_request(
        kind, [DISCONNECT, replies[UNKNOWN], replies[REFUSED], replies[DONE]], retries_writes=True
    )
    assert record.operations[0].revision == 7
    assert len(node.received) == 4
    assert len(set(node.received)) == 1


@pytest.mark.parametrize("kind", [HttpOpTransport, NativeOpTransport])
def test_a_batch_refused_after_an_unknown_outcome_is_retried(kind: type[DirectTransport]) -> None:
    """Planted bug: the parts that a retry refuses are recorded as refused."""
    parts = '{"status": 503, "code": "unavailable", "outcome": "rejected"}'
    done = '{"status": 200, "revision": 7, "value": 5}'
    found = '{"status": 200, "revision": 1, "value": "x"}'
    part = b'-CLUSTERDOWN no\t{"code":"unavailable","outcome":"rejected"}\r\n'
    script = {
        HttpOpTransport: [
            DISCONNECT,
            *(http(200, f'{{"results": [{result}, {result}, {found}]}}') for result in (parts, done)),
        ],
        NativeOpTransport: [DISCONNECT, b"*4\r\n:0\r\n" + 3 * part, b"*4\r\n:7\r\n:7\r\n:5\r\n*2\r\n$1\r\nx\r\n:1\r\n"],
    }[kind]
    batch = BatchOp(PutOp("register/1", "new"), IncrementOp("counter/1", 5), ReadOp("register/2"))
    record, node = record_request(kind, script, batch, retries_writes=True)
    assert len(node.received) == 3
    assert [operation.output for operation in record.operations] == [None, 5, "x"]


@pytest.mark.parametrize("reply", [DISCONNECT, b"-ERR unknown command 'SENTINEL'\r\n", b"-CLUSTERDOWN no\r\n"])
def test_nothing_is_sent_if_a_sentinel_names_no_master(reply: bytes) -> None:
    record, node = record_request(SentinelTransport, [reply], retries_writes=True)
    assert (record.operations, record.errors, len(node.received)) == ([], {"unavailable": 1}, 1)


def test_a_wrong_master_is_recorded_as_an_output() -> None:
    script = [b"*1\r\n%1\r\n+name\r\n+local\r\n", b"*2\r\n+127.0.0.1\r\n+0\r\n"]
    record, _ = record_request(SentinelTransport, script, retries_writes=True)
    assert [operation.output for operation in record.operations] == ["wrong_master"]


def test_a_request_to_an_unreachable_node_counts_as_refused() -> None:
    with socket.socket() as held:  # bound but not listening, so connections are refused
        held.bind(("127.0.0.1", 0))
        port = held.getsockname()[1]
        for kind in (HttpOpTransport, NativeOpTransport):
            record = ClientRecord("x")
            transport = kind([MachineAddress("127.0.0.1", port, port)], random.Random(1))
            asyncio.run(record.invoke(transport, PutOp("register/1", "new"), WorkloadState(1, random.Random(1))))
            assert (record.operations, record.outcomes["Put", REFUSED]) == ([], 1)
