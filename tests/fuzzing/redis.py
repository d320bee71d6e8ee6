"""Fuzzes the Redis protocol, from the raw bytes of a connection to the replies."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from bench.load import messages
from tests.api.node import close_nodes
from tests.api.resp.client import Client
from tests.api.resp.test_parser import read
from tests.api.resp.wire import encoded, replies_of
from tests.fuzzing.target import cut, target
from vaultdb.api.resp.parser import keys_of_gets

_NATIVE = messages.native()
_WORDS = (
    *(
        b"*",
        b"$",
        b"\r\n*1\r\n$4\r\nPING\r\n",
        b"*-1\r\n",
        b"*2000000\r\n",
        b"$-1\r\n",
        b":1\r\n",
        b"%1\r\n",
        b"'",
        b'"',
    ),
    *(b"\\x41", b"PING\r\n", b"$1\r\na\r\n", b"$0\r\n\r\n", b"inf", b"nan", b"1e400", b"-9223372036854775808", b"NX"),
)


@target([*_NATIVE, _NATIVE[0] + _NATIVE[1]], _WORDS, weight=3)
def redis_requests(data: bytes) -> None:
    """api/resp/parser.py: the same requests however the bytes are cut, and those that they are when written again.

    Parts of an array in other forms than `$` are left out. No client sends them, and a line behind them may be misread.
    """
    if not data or b"\n+" in data or b"\n=" in data:
        return
    requests, fault = read(data)
    in_pieces, _ = read(*cut(data))
    assert in_pieces[: len(requests)] == requests
    if not fault:
        assert in_pieces == requests
    if requests:
        assert read(b"".join(encoded(*request) for request in requests)) == (requests, "")
    if (keys := keys_of_gets(data)) is not None:
        assert (requests, fault) == ([[b"GET", key] for key in keys], "")


_loop = asyncio.new_event_loop()


async def _answers(pieces: Iterable[bytes]) -> bytes:
    """Send `pieces` to a node that holds a few keys, and return its replies."""
    connection = Client()
    connection.protocol.data_received(encoded("MSET", "a", "1", "n", "7", "h", '{"f":"1"}'))
    for piece in pieces:
        connection.protocol.data_received(piece)
        for _ in range(8):
            await asyncio.sleep(0)
    await connection.settle()
    connection.protocol.connection_lost(None)
    unfinished = asyncio.all_tasks() - {asyncio.current_task()}
    for task in unfinished:  # they would otherwise resume during the next input, on a node that is closed
        task.cancel()
    await asyncio.gather(*unfinished, return_exceptions=True)
    await asyncio.sleep(0)
    return connection.client.received


@target(_NATIVE, _WORDS, weight=4)
def redis_conversation(data: bytes) -> None:
    """api/resp: every request has an answer in the form of the protocol, and none of them is a bug's."""
    try:
        received = _loop.run_until_complete(_answers(cut(data)))
    finally:
        close_nodes()
    assert b"internal error" not in received
    answers, _, http = received.partition(b"HTTP/1.1 400")
    if not http:
        replies_of(answers)
