"""Clients that are broken, slow or hostile, on raw sockets against a real api process."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.api.backends import Backends
from tests.api.conversation import MemoryConnection, statuses, turns
from tests.api.frontends import HttpFrontend, ServiceFrontend
from tests.api.server import ApiServer, exchange, put, rest_of
from tests.processes import PATIENCE_S, wait_until
from vaultdb import limits
from vaultdb.api.http.handler import HttpHandler
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import deadline_after_ms, ms_until

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("backends")]


@pytest.mark.parametrize(
    "request_",
    [
        put("k", "Content-Length: 10\r\n", b"half"),
        put("k", "Transfer-Encoding: chunked\r\n", b"4\r\nhalf\r\n"),
        put("k", "Transfer-Encoding: chunked\r\n", b"10\r\nhalf"),
        b'POST /key HTTP/1.1\r\nHost: x\r\nContent-Length: 40\r\n\r\n{"a": "1"}',
        b"DELETE /key/k HTTP/1.1\r\nHost: x\r\n",
        b"PUT /key/k HTTP/1.1\r\nHost: x\r\nContent-Le",
    ],
)
def test_a_truncated_request_changes_nothing(server: ApiServer, backends: Backends, request_: bytes) -> None:
    """Promise: an incomplete request is not executed. Catches: treating the received bytes as the whole body."""
    exchange(server, request_)
    assert server.request("GET", "/key/k").status == 404
    assert (backends.data, backends.proposals) == ({}, 0)


def test_a_truncated_body_changes_nothing_in_either_frontend() -> None:
    http = HttpFrontend()
    assert http.send_part(put("k", "Content-Length: 10\r\n", b"half")) == b""
    assert http.send_part(put("k", "Transfer-Encoding: chunked\r\n", b"1\r\na\r\n1\r\nb\r\n")) == b""
    assert http.backends.data == {}
    flask = ServiceFrontend()
    assert flask.request("PUT", "/key/k", {"Content-Length": "10"}, b"half").status == 400
    assert flask.request("PUT", "/key/k", {"Transfer-Encoding": "chunked"}).status == 400
    assert flask.backends.data == {}


@pytest.mark.parametrize(
    "headers",
    [
        "Content-Length: 1\r\nContent-Length: 2\r\n",
        "Content-Length: 1\r\nContent-Length: 1\r\n",
        "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 1\r\n",
        "Content-Length: -1\r\n",
        "Content-Length: x\r\n",
        "Content-Length: 1e3\r\n",
        "Content-Length: 99999999999999999999999\r\n",
        "Transfer-Encoding: chunked\r\n",
        "Transfer-Encoding: gzip\r\n",
        "Bad Header: x\r\n",
        "Bad\x00Header: x\r\n",
        ": x\r\n",
    ],
)
def test_contradictory_framing_is_400(server: ApiServer, backends: Backends, headers: str) -> None:
    """Promise: if two parsers could disagree about where a request ends, it is rejected and the connection is
    closed.
    """
    received = exchange(server, put("k", headers, b"zz"), then_close=False)
    assert statuses(received) == [400]
    assert b"connection: close" in received
    assert json.loads(received.split(b"\r\n\r\n", 1)[1])["outcome"] == "rejected"
    assert backends.data == {}


def test_bytes_after_the_body_are_the_next_request(server: ApiServer, backends: Backends) -> None:
    """Promise: only Content-Length bytes are stored. The rest is not valid HTTP, so the connection is closed without a
    second response.
    """
    received = exchange(server, put("k", "Content-Length: 2\r\n", b"valuable"))
    assert statuses(received) == [200]
    assert backends.data == {b"k": (b"va", 1)}


def test_garbage_never_replaces_the_answer_to_a_write(server: ApiServer, backends: Backends) -> None:
    """Promise: an applied write never gets the error response that belongs to the bytes after it.

    Catches: sending the 400 immediately, ahead of the pending response.
    """
    for garbage in (
        b"\x00\x01garbage",
        b"GET /key/\xff HTTP/1.1\r\nHost: x\r\n\r\n",
        b"GET /key/k HTTP/1.1\r\n\r\n",
        b"BREW /key/k HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PUT /key/k HTTP/1.1\r\nHost: x\r\nContent-Length: x\r\n\r\n",
    ):
        backends.reset()
        received = exchange(server, put("k", "Content-Length: 1\r\n", b"v") + garbage)
        assert statuses(received) == [200], garbage
        assert backends.data == {b"k": (b"v", 1)}


def test_oversize_by_length_is_413_before_the_body(server: ApiServer, backends: Backends) -> None:
    """Promise: a Content-Length above the limit is rejected immediately, without reading the body."""
    with closing(server.connect()) as client:
        client.sendall(put("k", f"Content-Length: {limits.VALUE_BYTES_MAX + 1}\r\n", b""))
        assert statuses(client.recv(65536)) == [413]
    assert backends.data == {}


def test_oversize_is_still_413_while_the_body_comes(server: ApiServer, backends: Backends) -> None:
    """Promise: a client that sends the whole body before reading gets its 413, not a reset. Catches: closing with
    unread input.
    """
    for size in (limits.VALUE_BYTES_MAX + 1, 2 * limits.VALUE_BYTES_MAX):
        received = exchange(server, put("k", f"Content-Length: {size}\r\n", b"x" * size), then_close=False)
        assert statuses(received) == [413]
    assert backends.data == {}


def test_expect_continue_is_not_encouraged_when_too_large(server: ApiServer, backends: Backends) -> None:
    """Promise: with `Expect: 100-continue`, an oversized body is rejected before it is sent, and a valid one gets
    100.
    """
    with closing(server.connect()) as client:
        headers = f"Content-Length: {limits.VALUE_BYTES_MAX + 1}\r\nExpect: 100-continue\r\n"
        client.sendall(put("k", headers, b""))
        assert statuses(rest_of(client)) == [413]
    with closing(server.connect()) as client:
        client.sendall(put("k", "Content-Length: 1\r\nExpect: 100-continue\r\nConnection: close\r\n", b""))
        assert statuses(client.recv(65536)) == [100]
        client.sendall(b"v")
        assert statuses(rest_of(client)) == [200]
    assert backends.data == {b"k": (b"v", 1)}


def test_oversize_chunked_is_413_when_the_limit_passes(server: ApiServer, backends: Backends) -> None:
    """Promise: the limit also applies without a Content-Length, and is enforced as soon as it is exceeded."""
    chunk = b"10000\r\n" + b"x" * 65536 + b"\r\n"
    body = chunk * (limits.VALUE_BYTES_MAX // 65536 + 1)
    received = exchange(server, put("k", "Transfer-Encoding: chunked\r\n", body), then_close=False)
    assert statuses(received) == [413]
    assert backends.data == {}


def test_the_last_piece_of_a_body_counts_too(server: ApiServer, backends: Backends) -> None:
    """Promise: a route's limit is enforced even if the excess bytes arrive together with the end of the body."""
    with closing(server.connect()) as client:
        client.sendall(b"POST /key/k/increment HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n \r\n")
        assert server.request("GET", "/health/live").status == 200
        client.sendall(b"2710\r\n" + b" " * 10_000 + b"\r\n0\r\n\r\n")
        assert statuses(client.recv(65536)) == [413]
    assert backends.data == {}


def test_chunked_at_the_limit_is_accepted_and_trailers_are_not_headers(server: ApiServer, backends: Backends) -> None:
    """Promise: chunked bodies work; a trailer cannot smuggle in a header. Catches: trailers read as headers."""
    chunk = b"10000\r\n" + b"x" * 65536 + b"\r\n"
    body = chunk * (limits.VALUE_BYTES_MAX // 65536) + b"0\r\n\r\n"
    headers = "Transfer-Encoding: chunked\r\nConnection: close\r\n"
    assert statuses(exchange(server, put("k", headers, body))) == [200]
    assert len(backends.data[b"k"][0]) == limits.VALUE_BYTES_MAX
    body = b"1\r\nv\r\n0\r\nIf-Match: x\r\nContent-Encoding: gzip\r\n\r\n"
    assert statuses(exchange(server, put("t", headers, body))) == [200]
    assert backends.data[b"t"][0] == b"v"


def test_endless_framing_is_bounded(server: ApiServer, backends: Backends) -> None:
    """Promise: tiny chunks with long extensions, or endless trailers, cannot bypass the limits."""
    with closing(server.connect()) as client:
        client.sendall(put("k", "Transfer-Encoding: chunked\r\n", b""))
        piece = b"1;" + b"x" * 60_000 + b"\r\nv\r\n"
        with pytest.raises((ConnectionError, TimeoutError)):
            client.sendall(piece * 2_000)
    assert backends.data == {}


@pytest.mark.parametrize("in_one_piece", [True, False])
def test_headers_over_the_limit_are_431(server: ApiServer, in_one_piece: bool) -> None:
    """Promise: HTTP_HEADER_BYTES_MAX applies however the bytes are split, and a request just below it succeeds."""
    over = limits.HTTP_HEADER_BYTES_MAX
    for head in (
        b"GET /key/k HTTP/1.1\r\nHost: x\r\nX: " + b"x" * over + b"\r\n\r\n",
        b"GET /key/" + b"k" * over + b" HTTP/1.1\r\nHost: x\r\n\r\n",
        b"GET /key/k HTTP/1.1\r\nHost: x\r\n" + b"".join(b"X%d: x\r\n" % i for i in range(over // 8)) + b"\r\n",
    ):
        with closing(server.connect()) as client:
            if in_one_piece:
                client.sendall(head)
            else:
                for start in range(0, len(head), 8_000):
                    client.sendall(head[start : start + 8_000])
            assert statuses(rest_of(client)) == [431]
    fill = limits.HTTP_HEADER_BYTES_MAX - 200
    head = b"GET /health/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX: " + b"x" * fill + b"\r\n\r\n"
    received = exchange(server, head)
    assert statuses(received) == [200]


@pytest.fixture(scope="module")
def impatient() -> Iterator[ApiServer]:
    """An api process with a short body timeout."""
    with closing(ApiServer(body_timeout_ms=4_000)) as server:
        yield server.wait_until_up()


def stored_keys(server: ApiServer) -> set[bytes]:
    return set(server.backends.data)


def test_slow_senders_get_408_and_do_not_block_others(impatient: ApiServer) -> None:
    """Promise: clients that stall in their headers or body do not block others, and eventually get 408."""
    slow = []
    for i in range(60):
        client = impatient.connect()
        client.sendall(b"PUT /key/k HTTP/1.1\r\nHost" if i % 2 else put("k", "Content-Length: 9\r\n", b"h"))
        slow.append(client)
    try:
        for i in range(20):
            assert impatient.request("PUT", f"/key/fast{i}", body=b"v").status == 200
            assert impatient.request("GET", "/status").status == 200
        for client in slow:
            received = rest_of(client)
            assert statuses(received) == [408], received
    finally:
        for client in slow:
            client.close()
    assert b"k" not in stored_keys(impatient)


def test_a_trickle_does_not_extend_the_deadline(impatient: ApiServer) -> None:
    """Promise: the deadline applies to the whole body, not to the next byte. Catches: every byte renews the
    deadline.
    """
    with closing(impatient.connect()) as client:
        client.sendall(put("k", "Content-Length: 100000\r\n", b""))
        client.settimeout(0.02)
        deadline_ns, received = deadline_after_ms(1_000 * PATIENCE_S), b""
        while not received and ms_until(deadline_ns) > 0:
            client.sendall(b"x")
            try:
                received = client.recv(65536)
            except TimeoutError:
                continue
        assert statuses(received) == [408]
    assert b"k" not in stored_keys(impatient)


def test_a_silent_connection_is_closed(impatient: ApiServer) -> None:
    """Promise: a connection that never sends a request is closed."""
    with closing(impatient.connect()) as client:
        assert rest_of(client) == b""
    assert b"k" not in stored_keys(impatient)


def test_excess_connections_get_an_error_until_slots_are_free(server: ApiServer, backends: Backends) -> None:
    """Promise: a connection beyond `connections_max` gets 503 with an error message, and existing connections keep
    working.
    """
    clients = [server.connect() for _ in range(200)]
    try:
        first = b"GET /health/live HTTP/1.1\r\nHost: x\r\n\r\n"
        clients[-1].sendall(first)
        assert statuses(clients[-1].recv(65536)) == [200]
        with closing(server.connect()) as over:
            received = rest_of(over)
            assert statuses(received) == [503]
            assert b"200 open connections" in received
        for request, status in ((first, 200), (first.replace(b"live", b"ready"), 503)):
            with closing(server.connect()) as over:
                over.sendall(request + put("k", "Content-Length: 1\r\n", b"v"))
                assert statuses(rest_of(over)) == [status], "only a liveness probe is answered beyond the limit"
    finally:
        for client in clients:
            client.close()
    assert backends.data == {}
    wait_until(lambda: server.request("GET", "/").status == 200, "room comes back")


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(4))
def test_garbage_bytes(server: ApiServer, seed: int) -> None:
    """Promise: random and mutated requests never crash the server or cause an internal error."""
    rng = random.Random(seed)
    good = put("k", "Content-Length: 5\r\nAccept: */*\r\n", b"value")
    for _ in range(60):
        if rng.random() < 0.3:
            data = rng.randbytes(rng.randrange(1, 4_000))
        else:
            mutable = bytearray(good * rng.randrange(1, 4))
            for _ in range(rng.randrange(1, 8)):
                mutable[rng.randrange(len(mutable))] = rng.randrange(256)
            data = bytes(mutable)
        for status in statuses(exchange(server, data)):
            assert status != 500, data


@pytest.mark.parametrize(
    ("request_", "status", "phrase"),
    [
        (b"PUT /key/k HTTP/1.1\r\nContent-Length: 1\r\n\r\nv", 400, "no Host"),
        (put("k", "Host: x\r\nContent-Length: 1\r\n", b"v"), 400, "2 Host"),
        (put("k", "Host: y\r\nContent-Length: 1\r\n", b"v"), 400, "2 Host"),
        (b"PUT /key/k HTTP/1.0\r\nHost: x\r\nHost: x\r\nContent-Length: 1\r\n\r\nv", 400, "2 Host"),
        (b"GET /key/k HTTP/1.1\r\nHost: x, y\r\n\r\n", 400, "host or host:port"),
        (b"GET /key/k HTTP/1.1\r\nHost: a@b/c\r\n\r\n", 400, "host or host:port"),
        (b"GET /key/k\r\n\r\n", 400, "HTTP/0.9"),
        (b"GET /key/k HTTP/0.9\r\n\r\n", 400, "HTTP/0.9"),
        (b"BREW /key/k HTTP/1.1\r\nHost: x\r\n\r\n", 501, "BREW"),
        (b"\r\nGETS /key/k HTTP/1.1\r\nHost: x\r\n\r\n", 501, "GETS"),
        (b"get /key/k HTTP/1.1\r\nHost: x\r\n\r\n", 501, "get"),
        (b"BREW", 400, "not valid HTTP/1.1"),
        (b"BREW /key/k COFFEE/1\r\n\r\n", 400, "not valid HTTP/1.1"),
        (b"CONNECT x:1 HTTP/1.1\r\nHost: x:1\r\n\r\n", 501, "CONNECT"),
    ],
)
def test_a_malformed_request_head_is_refused_with_a_reason(
    server: ApiServer, backends: Backends, request_: bytes, status: int, phrase: str
) -> None:
    """Promise: a request is not executed if it lacks exactly one Host header, or has an unsupported version or an
    unknown method. The response gives the reason (RFC 9112, 3.2; RFC 9110, 9.1).
    """
    received = exchange(server, request_, then_close=False)
    assert statuses(received) == [status]
    fields = json.loads(received.split(b"\r\n\r\n", 1)[1])
    assert (fields["outcome"], fields["status"]) == ("rejected", status)
    assert phrase in fields["detail"]
    assert (backends.data, backends.reads) == ({}, 0)


@pytest.mark.parametrize("host", ["", "x", "127.0.0.1:11000", "[::1]:11000", "a-b.example.", "x:"])
def test_a_valid_host_is_accepted(server: ApiServer, host: str) -> None:
    request = f"GET /health/live HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode()
    assert statuses(exchange(server, request)) == [200]


def test_tls_and_http2_prefaces_are_400(server: ApiServer, backends: Backends) -> None:
    """Promise: a client that uses the wrong protocol gets a response instead of hanging."""
    for preface in (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"):
        assert statuses(exchange(server, preface, then_close=False)) == [400]
    assert backends.data == {}


@pytest.mark.parametrize("command", [b"*2\r\n$3\r\nGET\r\n$5\r\nprice\r\n", b"*1\r\n$4\r\nPING\r\n"])
def test_a_redis_client_gets_a_wrong_port_error(server: ApiServer, command: bytes) -> None:
    """Planted bug: the reply is in HTTP, so a Redis client reports `Protocol error, got "H" as reply type byte`."""
    result = exchange(server, command, then_close=False)
    assert result.startswith(b"-ERR this is the HTTP port; connect to the Redis port")
    assert result.endswith(b"\r\n")


def test_pipelined_requests_are_answered_in_order(server: ApiServer, backends: Backends) -> None:
    """Promise: pipelined requests are answered in order, even when slow and fast routes are mixed."""
    requests = b"".join(
        put(f"k{i}", "Content-Length: 1\r\n", b"v")
        + b"GET /digest HTTP/1.1\r\nHost: x\r\n\r\n"
        + b"HEAD /key/k0 HTTP/1.1\r\nHost: x\r\n\r\n"
        for i in range(10)
    )
    received = exchange(server, requests)
    assert statuses(received) == [200] * 30
    assert [backends.data[b"k%d" % i][1] for i in range(10)] == list(range(1, 11))


@pytest.mark.long
def test_any_number_of_pipelined_requests_is_answered(server: ApiServer, backends: Backends) -> None:
    writes = b"".join(put(f"k{i}", "Content-Length: 1\r\n", b"v") for i in range(300))
    received = exchange(server, writes + b"GET /health/live HTTP/1.1\r\nHost: x\r\n\r\n" * 500)
    assert statuses(received) == [200] * 800
    assert [backends.data[b"k%d" % i][1] for i in range(300)] == list(range(1, 301))


@pytest.mark.usefixtures("backends")
@pytest.mark.parametrize("space", [" ", "\t", " \t "], ids=["space", "tab", "both"])
def test_whitespace_around_a_header_value_is_not_part_of_it(server: ApiServer, space: str) -> None:
    headers = {"Host": "[::1]", "Origin": "http://[::1]", "Idempotency-Key": "once", "X-Request-Id": "mine"}
    padded = "".join(f"{name}:{space}{value}{space}\r\n" for name, value in headers.items())
    first = f"PUT /key/k HTTP/1.1\r\n{padded}Content-Length:{space}1{space}\r\n\r\nv".encode()
    received = exchange(server, first + put("k", "Idempotency-Key: once\r\nContent-Length: 1\r\n", b"v"))
    assert statuses(received) == [200, 200]
    assert b"x-request-id: mine\r\n" in received
    assert b"idempotent-replayed: true\r\n" in received


def test_half_closed_client_gets_its_answer(server: ApiServer, backends: Backends) -> None:
    """Promise: a client that half-closes the connection after its request still gets the response."""
    for _ in range(20):
        assert statuses(exchange(server, put("k", "Content-Length: 1\r\n", b"v"))) == [200]
    assert backends.revision == 20


def test_rejections_do_not_close_good_connections(server: ApiServer, backends: Backends) -> None:
    """Promise: the connection stays open after an error response, provided that the whole request was received."""
    backends.failure = Unavailable("no quorum")
    with closing(server.connect()) as client:
        for _ in range(3):
            client.sendall(put("k", "Content-Length: 1\r\n", b"v"))
            assert statuses(client.recv(65536)) == [503]


def test_a_body_in_pieces_keeps_the_connection(server: ApiServer, backends: Backends) -> None:
    """Promise: a request whose body arrives in pieces is answered normally, and the connection stays open."""
    with closing(server.connect()) as client:
        for i in range(3):
            client.sendall(put(f"k{i}", "Content-Length: 200000\r\n", b"a" * 50_000))
            client.sendall(b"b" * 50_000)
            assert server.request("GET", "/health/live").status == 200
            client.sendall(b"c" * 100_000)
            received = client.recv(65536)
            assert statuses(received) == [200]
            assert b"connection: close" not in received
    assert [len(versioned[0]) for versioned in backends.data.values()] == [200_000] * 3


@pytest.mark.parametrize("piece_bytes", [50_000, 150_000])
def test_the_total_size_of_bodies_in_flight_is_bounded(monkeypatch: pytest.MonkeyPatch, piece_bytes: int) -> None:
    """Promise: the total memory of incomplete bodies is limited, whether they are many or large, and is released
    afterwards. Catches: small bodies are not counted; the memory is never released.
    """
    monkeypatch.setattr(limits, "API_OUTBOX_BYTES_MAX", 300_000)
    piece = b"%x\r\n%b\r\n" % (piece_bytes, b"x" * piece_bytes)
    fitting = 300_000 // piece_bytes

    async def fill(handler: HttpHandler) -> None:
        connections = MemoryConnection(handler.handle).connections
        with ExitStack() as stack:
            senders = [
                stack.enter_context(MemoryConnection(handler.handle, connections=connections))
                for _ in range(fitting + 1)
            ]
            for sender in senders:
                sender.send(put("k", "Transfer-Encoding: chunked\r\n", piece))
            assert [sender.client.statuses for sender in senders] == [[]] * fitting + [[429]]
            senders[0].send(b"0\r\n\r\n")
            senders[1].connection.connection_lost(None)
            await turns()
            assert senders[0].client.statuses == [200]
        assert connections.unfinished_bytes == 0

    frontend = HttpFrontend()
    asyncio.run(fill(frontend.handler))
    assert frontend.backends.revision == 1
