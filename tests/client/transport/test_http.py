"""Parsing of HTTP responses that are split at any byte, or come from a server that is not a node."""

from __future__ import annotations

import json
import tracemalloc
from concurrent.futures import Executor

import pytest

from vaultdb.client._core.requests import (
    Delete,
    Get,
    GetMany,
    HistoryRequest,
    Increment,
    Put,
    RawEvent,
    ReadLevel,
    WriteId,
)
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._transport.http_format import RawResponse, SseParser, decode_response, encode_request
from vaultdb.client._transport.native_format import INCOMPLETE
from vaultdb.client._transport.wires import HttpWire
from vaultdb.errors import (
    Busy,
    Compacted,
    HeadersTooLarge,
    NotFound,
    Rejected,
    TooLarge,
    Unavailable,
    Unknown,
    Untrusted,
    VaultError,
)
from vaultdb.net.tokens import NO_TOKEN

ANSWER = b'HTTP/1.1 200 OK\r\nETag: "7"\r\nVaultdb-Revision: 9\r\nContent-Length: 2\r\n%s\r\nhi'


def read(data: bytes, piece: int = 1 << 20) -> HttpWire:
    wire = HttpWire(NodeEndpoint("host", 1, 0).http, NO_TOKEN)
    for at in range(0, len(data), piece):
        assert wire.reply() is INCOMPLETE
        wire.feed(data[at : at + piece])
    return wire


@pytest.mark.parametrize("piece", [1, 7, 1 << 20])
def test_a_response_can_be_split_anywhere(piece: int) -> None:
    answer = decode_response(Get("k"), read(ANSWER % b"", piece).reply())
    assert (answer.result, answer.revision) == ((b"hi", 7), 9)


def test_a_connection_is_kept_unless_the_node_ends_it() -> None:
    assert read(ANSWER % b"").keeps_alive
    assert not read(ANSWER % b"Connection: close\r\n").keeps_alive


def test_a_write_carries_its_session_and_sequence_number() -> None:
    sent = encode_request(Increment("a b", 2), WriteId("f00", 7, 5), "host:1")
    assert sent == (
        b"POST /batch HTTP/1.1\r\nHost: host:1\r\nVaultdb-Session: f00; seq=7; lowest=5\r\n"
        b'Content-Length: 43\r\n\r\n{"operations":[{"increment":"a b","by":2}]}'
    )


def test_a_node_that_does_not_know_the_request_yet_is_named() -> None:
    refusal = {"code": "not_found", "outcome": "rejected", "detail": "there is no such route"}
    with pytest.raises(NotFound, match="the node at host:1 runs an earlier release"):
        decode_response(HistoryRequest("/retention", {}), RawResponse(404, {}, json.dumps(refusal).encode()), "host:1")


def test_a_server_that_is_not_a_node_is_reported() -> None:
    """The outcome of a write is then unknown, so the client retries it on the next node with the same WriteId."""
    with pytest.raises(Unknown, match="the server at host:1 did not respond with HTTP"):
        read(b"SSH-2.0-OpenSSH_9.2\r\n")
    with pytest.raises(Unknown, match="not the HTTP port of a VaultDB node"):
        decode_response(Increment("n"), RawResponse(200, {}, b"<html>"))


MONITOR = b'{"status": 404, "detail": "there is no such page", "code": "not_found"}'


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (RawResponse(200, {}, b"welcome"), Untrusted),
        (RawResponse(200, {b"etag": b'"a1-5f"'}, b"welcome"), Untrusted),
        (RawResponse(200, {b"etag": b'"7"', b"vaultdb-revision": b"seven"}, b"welcome"), Untrusted),
        (RawResponse(503, {b"retry-after": b"Mon, 21 Dec 2026 20:00:00 GMT"}, b'{"detail": "maintenance"}'), Unknown),
        (RawResponse(404, {}, MONITOR), Untrusted),
        (RawResponse(301, {b"location": b"https://node"}, b""), Untrusted),
    ],
)
def test_a_server_that_answers_in_place_of_the_node_is_detected(response: RawResponse, error: type[VaultError]) -> None:
    """Catches: KeyError and ValueError were raised when a node's headers were missing or had another format; a read
    from the monitor's port returned None for a key that exists.
    """
    for request in (Get("k"), GetMany(["k"]), Get("k", ReadLevel("stale")), Get("a//b")):
        with pytest.raises(error, match="host:1 is not the HTTP port of a VaultDB node") as raised:
            decode_response(request, response, "host:1")
        assert type(raised.value) is error


def test_the_404_of_a_released_node_counts() -> None:
    missing = RawResponse(404, {b"vaultdb-revision": b"9"}, b'{"code": "not_found", "outcome": "rejected"}')
    assert decode_response(Get("k"), missing) == ((None, 0), 9)


@pytest.mark.parametrize(
    ("status", "error"),
    [
        *((status, Untrusted) for status in (400, 401, 403, 404, 405)),
        *((413, TooLarge), (414, HeadersTooLarge), (431, HeadersTooLarge), (429, Unavailable)),
        *((status, Unknown) for status in (200, 408, 500, 502, 503, 504)),
    ],
)
def test_proxy_responses_to_a_write_are_classified(status: int, error: type[VaultError]) -> None:
    """An error from a proxy counts as a rejection, unless the proxy may have forwarded the request. Catches: every
    status raised Unknown, so the client retried until its timeout and then reported an unknown outcome.
    """
    response = RawResponse(status, {b"server": b"nginx/1.22"}, b"<html><h1>It is  refused</h1></html>")
    with pytest.raises(
        error, match=f"not a VaultDB node but nginx/1.22: HTTP status {status}, 'It is refused'"
    ) as raised:
        decode_response(Put("k", b""), response, "host:1")
    assert type(raised.value) is error


@pytest.mark.parametrize("key", ["a//b", "/a", "a/", "a/../b", "./a", "..", "a b", "ü", "a%2Fb", "a?b", "a#b", "a;b"])
def test_no_proxy_sees_a_key_that_it_would_rewrite(key: str) -> None:
    """Catches: nginx rewrote h//a to h/a, so a put replaced the value of another key."""
    for request in (
        Get(key),
        Put(key, b""),
        Delete(key),
        Increment(key),
        GetMany([key]),
        GetMany([key], ReadLevel("stale")),
    ):
        _, target, _ = encode_request(request, None, "host:1").split(b" ", 2)
        assert target == b"/batch" or target.startswith(b"/keys?")


@pytest.mark.parametrize("event", [b"retry: 5", b"data: soon", b"data: {}", b'event: compacted\ndata: {"reason": 1}'])
def test_an_invalid_event_ends_the_watch(event: bytes) -> None:
    """The error must be Unavailable, so that the watch resumes on another node. Catches: KeyError and ValueError were
    raised instead.
    """
    with pytest.raises(Unavailable, match="could not parse"):
        SseParser().feed(event + b"\n\n")


def refused(status: int, code: str, outcome: str = "rejected") -> RawResponse:
    return RawResponse(status, {}, json.dumps({"code": code, "detail": "a sentence", "outcome": outcome}).encode())


def test_errors_keep_the_code_of_the_node_even_if_it_is_unknown() -> None:
    with pytest.raises(Busy, match="a sentence") as busy:
        decode_response(Increment("n"), refused(429, "busy"))
    assert busy.value.retry_after_s is not None
    with pytest.raises(Rejected) as unheard:
        decode_response(Increment("n"), refused(409, "of_next_year"))
    assert (unheard.value.code, unheard.value.retry_after_s) == ("of_next_year", None)
    with pytest.raises(Unknown):
        decode_response(Increment("n"), refused(500, "internal_error", "unknown"))


def test_events_can_be_split_anywhere() -> None:
    stream = (
        b'id: 3\nevent: progress\ndata: {"revision":3,"previous":3}\n\n'
        b'id: 4\nevent: change\ndata: {"revision":4,"previous":3,"time_ms":8,'
        b'"changes":[{"key":"a","value":"1"},{"key":"b","value_base64":"/w=="},{"key":"c","deleted":true}]}\n\n'
    )
    events = SseParser()
    results = [one for at in range(len(stream)) for one in events.feed(stream[at : at + 1])]
    assert [one.revision for one in results] == [3, 4]
    assert results[1].changes == [("a", b"1"), ("b", b"\xff"), ("c", None)]
    with pytest.raises(Compacted, match="oldest available revision is 9") as compacted:
        events.feed(b'event: compacted\ndata: {"oldest_revision":9,"reason":"r"}\n\n')
    assert compacted.value.about == {"oldest_revision": 9}
    with pytest.raises(Unavailable, match="too slow"):
        events.feed(b'event: dropped\ndata: {"reason":"too slow"}\n\n')


def bytes_allocated_per_byte_of_a_large_event() -> float:
    value, parser, events, allocated = "x" * (1 << 22), SseParser(), list[RawEvent](), 0
    document = {"revision": 2, "previous": 1, "changes": [{"key": "a", "value": value}]}
    text = b"id: 2\nevent: change\ndata: %b\n\n" % json.dumps(document).encode()
    tracemalloc.start()
    for at in range(0, len(text), 1 << 14):
        before, _ = tracemalloc.get_traced_memory()
        tracemalloc.reset_peak()
        events += parser.feed(text[at : at + (1 << 14)])
        allocated += tracemalloc.get_traced_memory()[1] - before
    tracemalloc.stop()
    assert [event.changes for event in events] == [[("a", value.encode())]]
    return allocated / len(text)


@pytest.mark.long
def test_a_large_event_is_not_copied_for_each_of_its_parts(fresh_process: Executor) -> None:
    assert fresh_process.submit(bytes_allocated_per_byte_of_a_large_event).result() < 20
