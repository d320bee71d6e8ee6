"""Native connections: pipelined calls, and replies that arrive after a call was abandoned."""

from __future__ import annotations

import asyncio
import gc
import socket
import threading
import warnings
from typing import Any

import pytest

from tests.client.native_node import NativeNode
from tests.client.transports import AsyncNativeOnlyPool, NativeOnlyPool
from tests.processes import PATIENCE_S
from vaultdb.client._core.requests import Batch, Get, GetMany, Increment, KeyRange, Put, ScanPage, WatchRequest, WriteId
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort
from vaultdb.client._transport.async_connections import AsyncConnection
from vaultdb.client._transport.native_format import NotNative, decode_reply, encode_request, parse_error_reply
from vaultdb.client._transport.wires import wire_of
from vaultdb.errors import OutOfRange, PreconditionFailed, Unavailable, Unknown
from vaultdb.net.tokens import NO_TOKEN


def echo(command: list[bytes]) -> bytes:
    """Reply to a read with the key as its value."""
    key = command[-1]
    return b"*3\r\n:9\r\n$%d\r\n%b\r\n:7\r\n" % (len(key), key)


@pytest.mark.parametrize("reply", [7, [7, 3], [7, 3, b"a"], {"a": 1}, "OK"])
def test_a_malformed_reply_is_rejected(reply: Any) -> None:
    """Catches: AttributeError was raised for a numeric cursor, and KeyError for a map."""
    with pytest.raises(Unknown, match="could not parse"):
        decode_reply(ScanPage(KeyRange(prefix="a")), reply)


class GatedScript:
    """A script that withholds its replies until `go` is set."""

    def __init__(self) -> None:
        self.go = threading.Event()

    def __call__(self, command: list[bytes]) -> bytes:
        self.go.wait(PATIENCE_S)
        return echo(command)


def value(answer: Any) -> bytes:
    found: bytes = answer.result.value
    return found


async def connected(port: NodePort, timeout_s: float = 30) -> AsyncConnection:
    ends = asyncio.get_running_loop().time() + timeout_s
    return await AsyncConnection(port, wire_of(port, NO_TOKEN)).open(None, ends)


def test_one_connection_carries_many_calls() -> None:
    async def main(server: NativeNode) -> None:
        line = await connected(server.native())
        ends = asyncio.get_running_loop().time() + 30
        gets = [Get(f"k{number}") for number in range(100)]
        replies = await asyncio.gather(*(line.request(encode_request(get, None), ends) for get in gets))
        assert [value(decode_reply(*one)) for one in zip(gets, replies, strict=True)] == [
            get.key.encode() for get in gets
        ]
        line.close()

    with NativeNode(echo) as server:
        asyncio.run(main(server))
        assert server.accepted == 1


@pytest.mark.parametrize("end", ["timeout", "cancellation"])
def test_a_call_that_ends_early_does_not_affect_other_replies(end: str) -> None:
    """Planted bug: the call is removed from the reply queue, so each later call gets its predecessor's reply."""
    held = GatedScript()

    async def main(server: NativeNode) -> None:
        line = await connected(server.native())
        now = asyncio.get_running_loop().time()
        early = asyncio.create_task(
            line.request(encode_request(Get("early"), None), now + (0.05 if end == "timeout" else 30))
        )
        later = [asyncio.create_task(line.request(encode_request(Get(f"k{n}"), None), now + 30)) for n in range(3)]
        await asyncio.sleep(0)
        if end == "timeout":
            with pytest.raises(Unknown, match="did not respond"):
                await early
            assert not line.is_usable, "no others are to wait for it"
        else:
            early.cancel()
        held.go.set()
        assert [reply[1] for reply in await asyncio.gather(*later)] == [b"k0", b"k1", b"k2"]
        line.close()

    with NativeNode(held) as server:
        asyncio.run(main(server))


@pytest.mark.filterwarnings("error")
def test_a_connection_given_up_while_it_opens_leaves_no_message() -> None:
    """Planted bug: an error is set on the future for the second handshake reply, which nothing awaits any more, so
    asyncio logs it.
    """
    with warnings.catch_warnings(action="ignore"):
        gc.collect()  # Collect the garbage of earlier tests.
    results: list[dict[str, Any]] = []

    async def main(port: NodePort) -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: results.append(context))
        for _ in range(3):
            with pytest.raises(Unavailable):
                await connected(port, 0.05)
            await asyncio.sleep(0)
        gc.collect()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.run(main(NodePort(NodeEndpoint("127.0.0.1", 1, 0), listener.getsockname()[1], "c1")))
    assert results == []


def test_an_abandoned_watch_closes_its_connection() -> None:
    async def main(server: NativeNode) -> None:
        answer: Any = await AsyncNativeOnlyPool().send(server.native(), WatchRequest(KeyRange("")), None, 30)
        line = answer.result._connection
        del answer
        while line.is_usable:
            await asyncio.sleep(0)

    with NativeNode(lambda _: b":1\r\n") as server:
        asyncio.run(asyncio.wait_for(main(server), PATIENCE_S))


def test_reads_and_writes_do_not_wait_for_each_other() -> None:
    """Reads and writes use separate connections, because a node replies to the requests of one connection in order."""
    held = GatedScript()

    async def main(server: NativeNode) -> None:
        native, port = AsyncNativeOnlyPool(), server.native()
        write = asyncio.create_task(native.send(port, Increment("n"), None, 30))
        assert value(await native.send(port, Get("k"), None, 30)) == b"k"
        assert not write.done()
        held.go.set()
        await write
        await native.close()

    def answer(command: list[bytes]) -> bytes:
        return b"*2\r\n:1\r\n:1\r\n" if b"n" in command and held(command) else echo(command)

    with NativeNode(answer) as server:
        asyncio.run(main(server))


def test_a_broken_connection_ends_all_its_calls_as_unknown() -> None:
    held = GatedScript()

    async def main(server: NativeNode) -> None:
        native, port = AsyncNativeOnlyPool(), server.native()
        line = await native.line(port, Get("k"))
        calls = [asyncio.create_task(native.send(port, Get(f"k{number}"), None, 30)) for number in range(5)]
        while not server.requests:
            await asyncio.sleep(0.001)
        server.hang_up()
        result = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(one) for one in result} == {Unknown}
        assert not line.is_usable
        held.go.set()
        assert value(await native.send(port, Get("k"), None, 30)) == b"k"
        await native.close()

    with NativeNode(held) as server:
        asyncio.run(main(server))


def test_a_thread_that_gives_up_leaves_no_reply_to_the_next_call() -> None:
    held = GatedScript()
    with NativeNode(held) as server:
        native, port = NativeOnlyPool(), server.native()
        with pytest.raises(Unknown):
            native.send(port, Get("early"), None, 0.05)
        held.go.set()
        assert value(native.send(port, Get("later"), None, 30)) == b"later"
        assert server.accepted == 2
        native.close()


def test_no_request_is_sent_to_a_different_cluster() -> None:
    """A tunnel can make the port lead to another cluster. Planted bug: the cluster id in the handshake is not
    checked.
    """
    with NativeNode(echo, "c2") as server:
        with pytest.raises(NotNative, match="does not belong to the same cluster"):
            NativeOnlyPool().send(server.native(), Increment("n"), None, 30)
        with pytest.raises(NotNative, match="does not belong to the same cluster"):
            asyncio.run(AsyncNativeOnlyPool().send(server.native(), Increment("n"), None, 30))
        assert server.requests == []


def test_a_server_with_another_protocol_is_not_treated_as_a_node() -> None:
    with NativeNode(echo, "x\r\nSSH-2.0") as server, pytest.raises(Unavailable):
        NativeOnlyPool().send(server.native(), Increment("n"), None, 30)


# The wire format.


def test_a_write_carries_its_session_and_sequence_number() -> None:
    assert encode_request(Increment("a b", 2), WriteId("f00", 7, 5)) == (
        b"*8\r\n$10\r\nVAULT.ONCE\r\n$3\r\nf00\r\n$1\r\n7\r\n$1\r\n5\r\n"
        b"$15\r\nVAULT.INCREMENT\r\n$3\r\na b\r\n$2\r\nBY\r\n$1\r\n2\r\n"
    )


def test_errors_have_the_code_and_details_from_the_node() -> None:
    error = parse_error_reply(
        'ERR the sum is 11\t{"code":"out_of_range","outcome":"rejected","key":"n","value":10,"max":10}'
    )
    assert isinstance(error, OutOfRange)
    assert (str(error), error.retry_after_s) == ("the sum is 11", None)
    assert error.about == {"key": "n", "value": 10, "max": 10}
    refused = parse_error_reply('ERR no\t{"code":"precondition_failed","outcome":"rejected","revision":8}')
    assert isinstance(refused, PreconditionFailed)
    assert refused.key_revision == 8
    assert isinstance(
        parse_error_reply('UNKNOWN lost\t{"code":"unknown_outcome","outcome":"unknown","retry_after_s":1}'), Unknown
    )
    assert isinstance(parse_error_reply("ERR unknown command 'VAULT.PUT'"), NotNative)
    assert isinstance(parse_error_reply("ERR no\t{"), Unknown)


def test_each_operation_of_a_batch_has_a_result_or_an_error() -> None:
    error = parse_error_reply('ERR no\t{"code":"out_of_range","outcome":"rejected"}')
    batch = Batch([Put("a", b"1"), Increment("n"), Get("b"), Get("c")])
    answer = decode_reply(batch, [9, 9, error, None, [b"x", 3]])
    assert (answer.result, answer.revision) == ([9, error, (None, 0), (b"x", 3)], 9)
    with pytest.raises(Unknown, match="could not parse"):
        decode_reply(batch, [9, 9])


@pytest.mark.parametrize("reply", [[9], [9, b"1", b"2", b"3"]])
def test_a_reply_has_at_least_one_and_at_most_the_requested_values(reply: list[Any]) -> None:
    """Planted bug: the number of values is not checked, so the client requests the remaining keys forever."""
    with pytest.raises(Unknown, match="could not parse"):
        decode_reply(GetMany(["a", "b"]), reply)
