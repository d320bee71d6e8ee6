"""Unusual but valid HTTP either works or is refused with a clear error, and is never misunderstood."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from tests.api.backends import Backends
from tests.api.conversation import statuses
from tests.api.frontends import Frontend
from tests.api.server import ApiServer, exchange, put, rest_of
from vaultdb import limits

OFFER = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
"""The headers that Java's HttpClient adds to each request by default."""
CHUNKED = b"3\r\nval\r\n2;x=y\r\nue\r\n0\r\nUpgrade: h2c\r\n\r\n"


class TestUpgrades:
    """A server may ignore an Upgrade header, and then responds as if it were absent (RFC 9110, 7.8)."""

    @pytest.mark.system
    @pytest.mark.parametrize("piece_bytes", [1, 7, 1 << 20])
    @pytest.mark.parametrize(
        ("framing", "body"),
        [("Content-Length: 5", b"value"), ("Transfer-Encoding: chunked", CHUNKED)],
        ids=["length", "chunks"],
    )
    def test_the_body_of_an_upgrade_request_is_read(
        self, server: ApiServer, backends: Backends, piece_bytes: int, framing: str, body: bytes
    ) -> None:
        """Promise: the whole value is written, and the connection stays open. Planted bug: an empty value is
        written.
        """
        data = put("k", f"{OFFER}{framing}\r\n", body) * 2
        data += f"GET /key/k HTTP/1.1\r\nHost: x\r\n{OFFER}Accept: application/octet-stream\r\n\r\n".encode()
        with closing(server.connect()) as client:
            for begin in range(0, len(data), piece_bytes):
                client.sendall(data[begin : begin + piece_bytes])
            received = b""
            while not received.endswith(b"value") and (chunk := client.recv(65536)):
                received += chunk
        assert statuses(received) == [200, 200, 200]
        assert backends.data == {b"k": (b"value", 2)}

    @pytest.mark.system
    @pytest.mark.parametrize(
        "headers",
        [
            "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n",
            "Connection: upgrade, close\r\nUpgrade: h2c\r\nUpgrade: TLS/1.2\r\n",
            "Upgrade: h2c\r\n",
        ],
        ids=["websocket", "two and close", "unconnected"],
    )
    @pytest.mark.parametrize("version", ["1.1", "1.0"])
    def test_any_upgrade_header_is_ignored(
        self, server: ApiServer, backends: Backends, headers: str, version: str
    ) -> None:
        request = put("k", f"{headers}Content-Length: 5\r\n", b"value").replace(b"HTTP/1.1", f"HTTP/{version}".encode())
        assert statuses(exchange(server, request)) == [200]
        assert backends.data == {b"k": (b"value", 1)}

    @pytest.mark.system
    def test_limits_apply_to_upgrade_requests(self, server: ApiServer, backends: Backends) -> None:
        """Promise: an Upgrade header cannot bypass any check. Planted bug: the headers of such a request are not
        validated again.
        """
        for request, expected in (
            (put("k", OFFER + "Content-Length: 1\r\nContent-Length: 2\r\n", b"vv"), [400]),
            (put("k", OFFER + "Host: y\r\nContent-Length: 1\r\n", b"v"), [400]),
            (put("k", OFFER + f"Content-Length: {limits.VALUE_BYTES_MAX + 1}\r\n", b""), [413]),
            (put("k", OFFER + "X: " + "x" * limits.HTTP_HEADER_BYTES_MAX + "\r\n", b""), [431]),
            (b"CONNECT x:1 HTTP/1.1\r\nHost: x:1\r\n" + OFFER.encode() + b"\r\n", [501]),
        ):
            assert statuses(exchange(server, request, then_close=False)) == expected, request[:200]
        assert backends.data == {}


class TestCodings:
    @pytest.mark.system
    @pytest.mark.parametrize("method", ["GET", "DELETE"])
    @pytest.mark.parametrize(("chunks", "status"), [(b"", 200), (b"1\r\nv\r\n", 400)])
    def test_an_empty_chunked_body_is_no_body(self, server: ApiServer, method: str, chunks: bytes, status: int) -> None:
        """Promise: a gateway may add chunked framing to a request without a body (RFC 9112, 6.1)."""
        assert server.request("PUT", "/key/k", body=b"v").status == 200
        head = f"{method} /key/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
        assert statuses(exchange(server, head.encode() + chunks + b"0\r\n\r\n", then_close=False)) == [status]

    @pytest.mark.parametrize("coding", ["gzip, chunked", "GZIP , Chunked", "deflate,gzip,chunked"])
    def test_a_compressed_transfer_encoding_is_501(self, frontend: Frontend, coding: str) -> None:
        """Promise: a body with a compressing transfer coding is not stored as the value (RFC 9112, 6.1)."""
        reply = frontend.request("PUT", "/key/k", {"Transfer-Encoding": coding}, b"1\r\nv\r\n0\r\n\r\n")
        assert (reply.status, reply.json["code"]) == (501, "not_implemented")
        assert coding in reply.json["detail"]
        assert frontend.backends.data == {}

    @pytest.mark.parametrize("coding", ["gzip", "identity", "chunked, gzip"])
    def test_a_body_without_an_end_is_400(self, frontend: Frontend, coding: str) -> None:
        """Promise: the request is rejected unless `chunked` is the last coding, since its end is unknown (RFC 9112,
        6.3).
        """
        reply = frontend.request("PUT", "/key/k", {"Transfer-Encoding": coding}, b"1\r\nv\r\n0\r\n\r\n")
        assert (reply.status, reply.json["code"]) == (400, "bad_request")
        assert frontend.backends.data == {}

    @pytest.mark.parametrize("coding", ["gzip", "identity, BR"])
    def test_a_compressed_body_is_415(self, frontend: Frontend, coding: str) -> None:
        """Promise: no route treats a compressed body as if it were uncompressed."""
        for method, target in (
            ("PUT", "/key/k"),
            ("PUT", "/key/k?ack=queued"),
            ("POST", "/key"),
            ("POST", "/key/k/increment"),
            ("POST", "/txn"),
            ("POST", "/batch"),
            ("POST", "/lease"),
            ("POST", "/session"),
            ("POST", "/cluster/members"),
            ("POST", "/cluster/leader"),
        ):
            reply = frontend.request(method, target, {"Content-Encoding": coding}, b"\x1f\x8b")
            assert (reply.status, reply.json["code"]) == (415, "unsupported_media"), target
        assert (frontend.backends.data, frontend.backends.admin_requests) == ({}, [])


@pytest.mark.system
class TestVersion10:
    """HTTP/1.0 clients support neither chunks nor `100 Continue` (RFC 9112, 6.1; RFC 9110, 10.1.1). Streams are tested
    in tests/clients.
    """

    def test_no_100_continue(self, server: ApiServer, backends: Backends) -> None:
        for version, expected in ((b"1.0", [200]), (b"1.1", [100, 200])):
            with closing(server.connect()) as client:
                head = put("k", "Expect: 100-continue\r\nConnection: close\r\nContent-Length: 1\r\n", b"")
                client.sendall(head.replace(b"1.1", version))
                assert server.request("GET", "/health/live").status == 200
                client.sendall(b"v")
                assert statuses(rest_of(client)) == expected
        assert backends.data == {b"k": (b"v", 2)}

    def test_the_connection_ends_with_the_answer(self, server: ApiServer, backends: Backends) -> None:
        """Promise: a client that asks for keep-alive gets `Connection: close`."""
        received = exchange(server, b"GET /health/live HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", then_close=False)
        assert statuses(received) == [200]
        assert b"connection: close" in received
        assert backends.data == {}


@pytest.mark.system
def test_a_refusal_comes_in_place_of_100_continue(server: ApiServer, backends: Backends) -> None:
    """Promise: a client that waits for `100 Continue` need not send an oversized body. The connection is closed,
    because the server cannot know whether the body will follow.
    """
    too_large = f"Expect: 100-continue\r\nContent-Length: {limits.VALUE_BYTES_MAX + 1}\r\n"
    received = exchange(server, put("k", too_large, b""), then_close=False)
    assert statuses(received) == [413]
    assert b"connection: close" in received
    assert backends.data == {}


@pytest.mark.system
class TestTargets:
    @pytest.mark.parametrize(
        ("target", "status", "phrase"),
        [
            ("/key/a#b", 400, "%23"),
            ("/key/a?ack=queued#b", 400, "%23"),
            ("/key/é", 400, "%C3%A9"),
            ("/keys?prefix=é", 400, "%C3%A9"),
            ("?x", 400, "begin with /"),
            ("*", 404, "no such route"),
        ],
    )
    def test_an_ambiguous_target_is_refused(
        self, server: ApiServer, backends: Backends, target: str, status: int, phrase: str
    ) -> None:
        """Promise: a key is never truncated at a "#" that the client meant as part of it."""
        request = f"PUT {target} HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nConnection: close\r\n\r\nv".encode()
        received = exchange(server, request, then_close=False)
        assert statuses(received) == [status]
        assert phrase in json.loads(received.split(b"\r\n\r\n", 1)[1])["detail"]
        assert backends.data == {}

    @pytest.mark.parametrize(
        ("target", "key"),
        [
            ("/key/a%2fb%2Fc", b"a/b/c"),
            ("/key/%61+b%20c", b"a+b c"),
            ("/key/[1]{2}|^`\"<>\\'", b"[1]{2}|^`\"<>\\'"),
            ("/key/a/../b//c/.", b"a/../b//c/."),
            ("http://elsewhere:1/key/a", b"a"),
        ],
    )
    def test_clients_encode_differently(self, server: ApiServer, backends: Backends, target: str, key: bytes) -> None:
        """Promise: the key is the same however much of it is percent-encoded, and in the absolute form that proxies
        use.
        """
        request = f"PUT {target} HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv".encode()
        assert statuses(exchange(server, request)) == [200]
        assert backends.data == {key: (b"v", 1)}

    def test_an_absolute_target_overrides_the_host_header(self, server: ApiServer, backends: Backends) -> None:
        """Promise: the host in an absolute target overrides the Host header (RFC 9112, 3.2.2). An empty path
        means "/".
        """
        request = b"PUT http://[::1]:1/key/k HTTP/1.1\r\nHost: %b\r\nOrigin: http://%b\r\nContent-Length: 1\r\n\r\nv"
        assert statuses(exchange(server, request % (b"b:1", b"[::1]:1"))) == [200]
        assert statuses(exchange(server, request % (b"b:1", b"b:1"))) == [403]
        assert backends.data == {b"k": (b"v", 1)}
        for target in (b"http://a", b"http://a:1?"):
            received = exchange(server, b"GET " + target + b" HTTP/1.1\r\nHost: a\r\n\r\n")
            assert json.loads(received.split(b"\r\n\r\n", 1)[1])["name"] == "VaultDB"

    def test_options_of_the_server(self, server: ApiServer, backends: Backends) -> None:
        received = exchange(server, b"OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n")
        assert statuses(received) == [204]
        assert b"allow: DELETE, GET, HEAD, OPTIONS, POST, PUT\r\n" in received
        assert backends.data == {}
